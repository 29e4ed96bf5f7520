//! Counts the items that a mapping has skipped although none of their fields says that they are harmless.

use std::{collections::BTreeMap, fmt, sync::Arc};

/// Maximum number of agents in one count.
const MAX_AGENTS: usize = 100;

/// Why an item could not be judged, from the most to the least serious cause.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum SkipCause {
    /// The result depends on the field with this path, which is missing or null.
    FieldAbsent(Arc<str>),
    /// The table with this name has no entry for it.
    NotInTable(Arc<str>),
    /// The key `unclear` applies.
    Unclear,
}

impl fmt::Display for SkipCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FieldAbsent(path) => write!(f, "field {path} is absent"),
            Self::NotInTable(table) => write!(f, "not in table {table}"),
            Self::Unclear => f.write_str("not understood"),
        }
    }
}

/// The fields by which a mapping judges its items. A set of them is a number with one bit for each. Those after the 64th share the last bit.
#[derive(Debug, Clone, Default)]
pub(crate) struct DecidingFields(Arc<Vec<Arc<str>>>);

impl DecidingFields {
    /// Returns the bit of the field.
    pub(crate) fn add(&mut self, name: &Arc<str>) -> u64 {
        let names = Arc::make_mut(&mut self.0);
        let known = names.iter().position(|known| known == name);
        bit_at(known.unwrap_or_else(|| {
            names.push(Arc::clone(name));
            names.len() - 1
        }))
    }
}

fn bit_at(index: usize) -> u64 {
    1 << index.min(63)
}

/// What one mapping could not judge, for each agent.
#[derive(Debug, Default)]
pub struct Skips(BTreeMap<String, AgentSkips>);

/// What a mapping could not judge of one agent's items.
#[derive(Debug)]
pub struct AgentSkips {
    /// The number of items for each cause.
    pub counts: BTreeMap<SkipCause, u64>,
    fields: DecidingFields,
    present: u64,
}

impl AgentSkips {
    /// The fields that some item has needed to be judged, and has had.
    pub fn present_fields(&self) -> impl Iterator<Item = &Arc<str>> {
        let all = self.fields.0.iter().enumerate();
        all.filter_map(|(index, name)| (self.present & bit_at(index) != 0).then_some(name))
    }
}

impl Skips {
    /// Notes an item: those of the `fields` that were `present`, and the `cause` if it could not be judged.
    pub(crate) fn note(
        &mut self,
        agent: &str,
        fields: &DecidingFields,
        present: u64,
        cause: Option<&SkipCause>,
    ) {
        if present == 0 && cause.is_none() {
            return;
        }
        let Some(known) = self.entry(agent, fields) else {
            return;
        };
        known.present |= present;
        if let Some(cause) = cause {
            *known.counts.entry(cause.clone()).or_default() += 1;
        }
    }

    /// Adds the skips of further items of the same mapping.
    pub fn merge(&mut self, other: Self) {
        for (agent, skips) in other.0 {
            let Some(known) = self.entry(&agent, &skips.fields) else {
                continue;
            };
            known.present |= skips.present;
            for (cause, count) in skips.counts {
                *known.counts.entry(cause).or_default() += count;
            }
        }
    }

    /// The id and the skips of each agent.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &AgentSkips)> {
        self.0.iter().map(|(agent, skips)| (agent.as_str(), skips))
    }

    /// Each cause with its number of items, for one agent after the other.
    pub fn counts(&self) -> impl Iterator<Item = (&SkipCause, u64)> {
        let all = self.0.values().flat_map(|skips| &skips.counts);
        all.map(|(cause, count)| (cause, *count))
    }

    fn entry(&mut self, agent: &str, fields: &DecidingFields) -> Option<&mut AgentSkips> {
        if self.0.len() < MAX_AGENTS && !self.0.contains_key(agent) {
            let none = AgentSkips {
                counts: BTreeMap::new(),
                fields: fields.clone(),
                present: 0,
            };
            self.0.insert(agent.to_owned(), none);
        }
        self.0.get_mut(agent)
    }
}
