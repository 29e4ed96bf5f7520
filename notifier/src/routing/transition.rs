//! Patterns for changes of verdict, such as `* -> UNDER_ATTACK`.

use std::str::FromStr;

use common::schema::UNDETERMINED;

use super::Level;

/// Stands for "no previous state".
const NEW: &str = "NEW";
/// Stands for any verdict.
const ANY: &str = "*";
const EXAMPLES: &str = r#"Examples: "* -> UNDER_ATTACK", "UNDER_ATTACK -> *", "NEW -> *""#;

/// A pattern for changes of verdict: `FROM -> TO`. `*` matches any verdict. `NEW` on the left matches an object without a
/// previous state. `*` matches such an object only if its first verdict is an alarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransitionPattern {
    from: String,
    to: String,
}

impl TransitionPattern {
    /// Does the pattern match a change from `previous` to `verdict`, which has this level?
    pub(crate) fn matches(&self, previous: Option<&str>, verdict: &str, level: Level) -> bool {
        let is_any = self.from == ANY && (previous.is_some() || level == Level::Alarm);
        (is_any || self.from == previous.unwrap_or(NEW)) && (self.to == ANY || self.to == verdict)
    }

    /// The verdicts on the left and on the right; `None` for `*` and `NEW`.
    pub(crate) fn verdicts(&self) -> [Option<&str>; 2] {
        [&self.from, &self.to].map(|side| (side != ANY && side != NEW).then_some(side.as_str()))
    }

    /// Is it a single change, such as `CLEAR -> UNDER_ATTACK`, and not a pattern with `*`?
    pub(crate) fn is_a_change(&self) -> bool {
        self.from != ANY && self.to != ANY
    }
}

impl FromStr for TransitionPattern {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = |why: &str| Err(format!("{text:?} is not a transition: {why}. {EXAMPLES}"));
        let Some((from, to)) = text.split_once("->") else {
            return wrong("there is no ->");
        };
        let (from, to) = (from.trim(), to.trim());
        let legal = |c: char| c.is_ascii_alphanumeric() || c == '_';
        for verdict in [from, to] {
            if verdict != ANY && (verdict.is_empty() || !verdict.chars().all(legal)) {
                return wrong("a verdict has only letters, digits and _");
            }
            if let Some(meant) = misspelt(verdict) {
                return wrong(&format!("{verdict} seems to be {meant}"));
            }
        }
        if to == NEW {
            return wrong("NEW can only be on the left");
        }
        if from == to && from != ANY {
            return wrong("the verdict does not change, so it never matches");
        }
        let (from, to) = (from.to_owned(), to.to_owned());
        Ok(Self { from, to })
    }
}

/// The known verdict that `verdict` seems to misspell. Other names are accepted, because scenarios define their own
/// verdicts.
fn misspelt(verdict: &str) -> Option<&'static str> {
    let known = ["UNDER_ATTACK", UNDETERMINED, "CLEAR", NEW];
    let upper = verdict.to_uppercase();
    let is_meant = |known: &&str| {
        let distance = strsim::osa_distance(known, &upper);
        // Another letter in a short name can give another valid name, such as CLEAN.
        let is_other_letter = strsim::hamming(known, &upper) == Ok(1);
        match known.len() {
            ..=3 => distance == 0,
            4..=8 => distance <= 1 && !is_other_letter,
            _ => distance <= 2,
        }
    };
    let meant = known.into_iter().find(is_meant);
    meant.filter(|known| *known != verdict)
}
