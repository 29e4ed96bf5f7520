//! The expressions of a mapping. minijinja parses them, and provides values, filters and arithmetic. We walk the syntax tree
//! ourselves, because minijinja takes a missing or mistyped value for an answer. ADR 47 has the reasons.

use std::sync::Arc;

use minijinja::Value;

use self::tree::{Term, TreeBuilder};
pub(crate) use self::{
    evaluate::Scope,
    gap::{Effect, Gap, Outcome, Place},
    language::fingerprint,
    values::{is_missing, shown},
};

mod evaluate;
mod filters;
mod gap;
mod language;
mod providers;
mod tree;
mod values;

/// A parsed expression, whose variables, filters and tests exist.
#[derive(Debug)]
pub(super) struct Expression {
    root: Term,
    /// Terms refer to these by index.
    pub(super) places: Vec<Place>,
    pub(super) inputs: Inputs,
}

/// What an expression reads.
#[derive(Debug, Default)]
pub(super) struct Inputs {
    /// The parts of the item, each as far as it consists of names: `item.a['b'][0].c` is `["a", "b"]`.
    pub(super) paths: Vec<Vec<String>>,
    /// All names of the item's fields, at any depth.
    pub(super) names: Vec<String>,
    pub(super) tables: Vec<TableUse>,
    pub(super) has_object: bool,
    has_variables: bool,
}

/// As in `tables.ip[item.src].host`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TableUse {
    pub(super) table: Arc<str>,
    pub(super) column: Option<String>,
}

/// What a value is needed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Value,
    /// Only whether it is true. A quoted `false` or `0` is then false.
    Condition,
}

impl Expression {
    pub(super) fn parse(formula: &str) -> Result<Self, String> {
        let syntax = minijinja::machinery::parse_expr(formula).map_err(|e| e.to_string())?;
        TreeBuilder::expression(&syntax)
    }

    /// The expression that a JSON pointer with these parts stands for.
    pub(super) fn of_pointer(parts: Vec<String>) -> Self {
        TreeBuilder::pointer(parts)
    }

    /// The parts of the pointer, if the expression only names a field.
    pub(super) fn as_field(&self) -> Option<(&[String], &Place)> {
        match &self.root {
            Term::Field { path, place } => Some((path, &self.places[*place])),
            _ => None,
        }
    }

    /// Its value, if it has no variables.
    pub(super) fn as_constant(&self) -> Option<Value> {
        if self.inputs.has_variables {
            return None;
        }
        Some(self.evaluate(&Scope::default(), Purpose::Value).ok()?.value)
    }
}

#[cfg(test)]
mod tests;
