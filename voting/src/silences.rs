//! The silences for patterns, which belong to a whole partition. This code is pure.

use std::sync::{Arc, OnceLock};

use common::schema::{
    SetPatternSilence, Silence,
    incident::shortened,
    pattern::{InvalidPattern, ObjectPatterns, ParsedId},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Each new object is compared with all silences.
const MAX_SILENCES: usize = 100;
const MAX_PATTERNS: usize = 200;
/// For all silences together, because they are stored in one row.
const MAX_PATTERN_BYTES: usize = 64 << 10;
const MAX_ID_BYTES: usize = 64;

/// A silence for all objects that match some patterns. Stores keep this type. Times are in ms since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PatternSilence {
    /// The name under which it can be changed or ended.
    pub id: String,
    /// The patterns of the object ids.
    pub objects: Vec<String>,
    /// Who has set it.
    pub operator: Option<String>,
    /// Why it was set.
    pub note: Option<String>,
    /// When it was set.
    pub set_at_ms: i64,
    /// When it begins.
    pub starts_at_ms: i64,
    /// When it ends.
    pub expires_at_ms: i64,
}

impl PatternSilence {
    /// A silence that is not planned for later begins at once, even if the sender's clock is ahead of the broker's.
    fn has_begun(&self, now_ms: i64) -> bool {
        self.starts_at_ms <= now_ms.max(self.set_at_ms)
    }
}

/// Why a silence is refused.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant is explained by its message")]
pub enum InvalidSilence {
    #[error("the id of a silence must have 1 to {MAX_ID_BYTES} letters, digits or . _ -")]
    Id,
    #[error("objects: {0}")]
    Pattern(#[from] InvalidPattern),
    #[error("a silence may have at most {MAX_PATTERNS} patterns")]
    TooManyPatterns,
    #[error(
        "at most {MAX_SILENCES} silences can be in force or planned, with {MAX_PATTERN_BYTES} bytes of patterns together"
    )]
    Full,
}

/// The silences of a partition, sorted by id. Some may have expired.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PatternSilences {
    /// When the last command was sent, in ms since 1970.
    pub changed_ms: i64,
    silences: Vec<Entry>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(transparent)]
struct Entry {
    silence: PatternSilence,
    /// Compiled at the first use, because the API reads the list often.
    #[serde(skip)]
    patterns: Arc<OnceLock<ObjectPatterns>>,
}

impl Entry {
    fn matches(&self, object_id: &ParsedId<'_>) -> bool {
        // The patterns were checked when the silence was set.
        let compile = || ObjectPatterns::new(&self.silence.objects).unwrap_or_default();
        self.patterns.get_or_init(compile).contains(object_id)
    }
}

/// What the silences of its partition mean for one object. The object's row keeps this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SilenceSchedule {
    /// Of the silences in force, the one that ends last.
    pub(crate) active: Option<Silence>,
    /// When that one ends or another one begins, in ms since 1970.
    pub(crate) next_ms: i64,
}

impl FromIterator<PatternSilence> for PatternSilences {
    fn from_iter<I: IntoIterator<Item = PatternSilence>>(all: I) -> Self {
        let entry = |silence| Entry {
            silence,
            patterns: Arc::default(),
        };
        Self {
            changed_ms: 0,
            silences: all.into_iter().map(entry).collect(),
        }
    }
}

impl PatternSilences {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.silences.is_empty()
    }

    /// All silences, in force or planned.
    pub fn iter(&self) -> impl Iterator<Item = &PatternSilence> {
        self.silences.iter().map(|entry| &entry.silence)
    }

    /// Returns `true` if a silence was removed.
    pub fn retain(&mut self, keep: impl Fn(&PatternSilence) -> bool) -> bool {
        let before = self.silences.len();
        self.silences.retain(|entry| keep(&entry.silence));
        self.silences.len() < before
    }

    /// Sets, replaces or ends a silence. After an error, nothing has changed.
    pub fn apply(&mut self, command: &SetPatternSilence) -> Result<(), InvalidSilence> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if !(1..=MAX_ID_BYTES).contains(&command.id.len()) || !command.id.bytes().all(is_allowed) {
            return Err(InvalidSilence::Id);
        }
        let is_end = command.objects.is_empty() || command.expires_at_ms <= command.starts_at_ms;
        let entry = (!is_end).then(|| self.admit(command)).transpose()?;
        self.retain(|other| other.id != command.id);
        self.silences.extend(entry);
        self.silences
            .sort_by(|a, b| a.silence.id.cmp(&b.silence.id));
        self.changed_ms = command.issued_at_ms;
        Ok(())
    }

    fn admit(&self, command: &SetPatternSilence) -> Result<Entry, InvalidSilence> {
        if command.objects.len() > MAX_PATTERNS {
            return Err(InvalidSilence::TooManyPatterns);
        }
        let others = || self.iter().filter(|other| other.id != command.id);
        let patterns = others()
            .flat_map(|other| &other.objects)
            .chain(&command.objects);
        if others().count() >= MAX_SILENCES
            || patterns.map(String::len).sum::<usize>() > MAX_PATTERN_BYTES
        {
            return Err(InvalidSilence::Full);
        }
        let cut = |text: &Option<String>| text.as_deref().map(|text| shortened(text).to_owned());
        Ok(Entry {
            patterns: Arc::new(ObjectPatterns::new(&command.objects)?.into()),
            silence: PatternSilence {
                id: command.id.clone(),
                objects: command.objects.clone(),
                operator: cut(&command.operator),
                note: cut(&command.note),
                set_at_ms: command.issued_at_ms,
                starts_at_ms: command.starts_at_ms,
                expires_at_ms: command.expires_at_ms,
            },
        })
    }

    fn find(&self, id: &str) -> Option<&Entry> {
        self.silences.iter().find(|entry| entry.silence.id == id)
    }

    pub(crate) fn contains(&self, id: &str) -> bool {
        self.find(id).is_some()
    }

    /// Is there a silence with this id whose patterns match the object?
    pub(crate) fn covers(&self, id: &str, object_id: &ParsedId<'_>) -> bool {
        self.find(id).is_some_and(|entry| entry.matches(object_id))
    }

    /// Lets the silences that `other` has too be compiled only once.
    pub(crate) fn share_patterns(&mut self, other: &Self) {
        for entry in &mut self.silences {
            if let Some(same) = other
                .find(&entry.silence.id)
                .filter(|one| one.silence == entry.silence)
            {
                entry.patterns = Arc::clone(&same.patterns);
            }
        }
    }

    /// `None` if no silence for the object `key` is in force or planned at `now_ms`.
    pub(crate) fn schedule(&self, key: &[u8], now_ms: i64) -> Option<SilenceSchedule> {
        let object_id = &ParsedId::new(str::from_utf8(key).ok()?);
        let matching = self
            .silences
            .iter()
            .filter(|entry| entry.silence.expires_at_ms > now_ms && entry.matches(object_id));
        let (begun, planned): (Vec<_>, Vec<_>) = matching
            .map(|entry| &entry.silence)
            .partition(|one| one.has_begun(now_ms));
        let active = begun.into_iter().max_by_key(|one| one.expires_at_ms);
        let starts = planned.iter().map(|one| one.starts_at_ms);
        Some(SilenceSchedule {
            next_ms: starts.chain(active.map(|one| one.expires_at_ms)).min()?,
            active: active.map(|one| Silence {
                operator: one.operator.clone(),
                note: one.note.clone(),
                set_at_ms: one.set_at_ms,
                expires_at_ms: one.expires_at_ms,
            }),
        })
    }
}

impl SilenceSchedule {
    /// Estimated size in memory.
    pub(crate) fn bytes(&self) -> usize {
        let texts = self
            .active
            .iter()
            .flat_map(|one| [&one.operator, &one.note]);
        size_of::<Self>() + texts.flatten().map(String::len).sum::<usize>()
    }
}
