//! Remembers which missing value a result depends on.

use std::sync::Arc;

use minijinja::Value;

use super::values::is_missing;
use crate::skips::SkipCause;

/// A field of the item or an entry of a table, as an expression names it.
#[derive(Debug)]
pub(crate) struct Place {
    /// The path of the field, or the name of the table.
    pub(crate) name: Arc<str>,
    pub(crate) is_table: bool,
    /// Stands for the field in a set of [`DecidingFields`](crate::skips::DecidingFields); 0 if it is not one of them.
    pub(crate) bit: u64,
}

/// What a missing value has done to a result, from the weakest to the strongest effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effect {
    /// It was passed on, or was false in a condition.
    Passed,
    /// It was unequal to another value.
    Compared,
    /// It has left a hole in a text.
    Hole,
    /// There is no result, because a missing value has no order and no sum.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Gap<'e> {
    pub(crate) place: &'e Place,
    pub(crate) effect: Effect,
}

/// The result of an expression.
#[derive(Debug, Clone)]
pub(crate) struct Outcome<'e> {
    pub(crate) value: Value,
    /// `None` if the values that the item has are enough for this result.
    pub(crate) gap: Option<Gap<'e>>,
}

impl Gap<'_> {
    pub(crate) fn cause(self) -> SkipCause {
        let name = Arc::clone(&self.place.name);
        match self.place.is_table {
            true => SkipCause::NotInTable(name),
            false => SkipCause::FieldAbsent(name),
        }
    }

    pub(super) fn at_least(self, effect: Effect) -> Self {
        Self {
            effect: self.effect.max(effect),
            ..self
        }
    }

    /// The gap with the stronger effect. Of equal ones, an absent field says more than a table without an entry.
    pub(crate) fn worse(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        let rank = |gap: Option<Self>| gap.map(|gap| (gap.effect, !gap.place.is_table));
        if rank(other) > rank(one) { other } else { one }
    }
}

impl<'e> Outcome<'e> {
    pub(super) fn new(value: impl Into<Value>, gap: Option<Gap<'e>>) -> Self {
        let value = value.into();
        Self { value, gap }
    }

    pub(super) fn certain(value: impl Into<Value>) -> Self {
        Self::new(value, None)
    }

    pub(super) fn missing(gap: Option<Gap<'e>>) -> Self {
        Self::new(Value::UNDEFINED, gap)
    }

    pub(super) fn is_missing(&self) -> bool {
        is_missing(&self.value)
    }

    pub(super) fn is_unknown(&self) -> bool {
        self.gap.is_some_and(|gap| gap.effect == Effect::Unknown)
    }

    /// Is the value certain to be this in a condition?
    pub(super) fn is_certainly(&self, truth: bool) -> bool {
        self.gap.is_none() && self.value.is_true() == truth
    }

    /// The gap, which has at least this effect if the value is missing.
    pub(super) fn gap_with(&self, effect: Effect) -> Option<Gap<'e>> {
        match self.is_missing() {
            true => self.gap.map(|gap| gap.at_least(effect)),
            false => self.gap,
        }
    }
}
