//! What the numbers in stored rows stand for. A row has the index of a verdict or of a vote, and not its name.

use serde::{Deserialize, Serialize};

use super::{Scenario, Verdict as _, VoteOf, VoteValue};

/// The names of a scenario's verdicts and votes. Kafka and export files store this type as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vocabulary {
    /// By index.
    pub(crate) verdicts: Vec<String>,
    /// By index. An unused index has an empty text.
    pub(crate) votes: Vec<String>,
    /// See [`Scenario::vote_field`].
    vote_field: Option<String>,
}

/// The label of the vote with this index; empty if there is no such vote.
fn label<S: Scenario>(index: u8) -> String {
    VoteOf::<S>::from_index(index).map_or_else(String::new, |vote| vote.label().into_owned())
}

/// The names, with an empty one in place of each that is not `used`.
fn only(names: &[String], used: &[&str]) -> Vec<String> {
    let mut names = names.to_vec();
    for name in &mut names {
        if !used.contains(&name.as_str()) {
            name.clear();
        }
    }
    names
}

impl Vocabulary {
    /// The vocabulary of this program.
    #[must_use]
    pub fn of<S: Scenario>() -> Self {
        let mut votes = Vec::from_iter((0..=u8::MAX).map(label::<S>));
        while votes.pop_if(|last| last.is_empty()).is_some() {}
        Self {
            verdicts: S::Verdict::all()
                .iter()
                .map(|one| one.name().to_owned())
                .collect(),
            votes,
            vote_field: S::vote_field().map(str::to_owned),
        }
    }

    /// How a program with the vocabulary `new` would misread rows that were written with this one; `None` if it would not.
    #[must_use]
    pub fn conflict_with(&self, new: &Self) -> Option<String> {
        first_change("verdict", &self.verdicts, &new.verdicts).or_else(|| self.vote_conflict(new))
    }

    /// The part of this vocabulary that has these names.
    pub(crate) fn restricted_to(&self, verdicts: &[&str], votes: &[&str]) -> Self {
        Self {
            verdicts: only(&self.verdicts, verdicts),
            votes: only(&self.votes, votes),
            vote_field: self.vote_field.clone().filter(|_| !votes.is_empty()),
        }
    }

    fn vote_conflict(&self, new: &Self) -> Option<String> {
        match (&self.vote_field, &new.vote_field) {
            (Some(old), Some(new)) if old != new => Some(format!(
                "stored values of {old} would be read as values of {new}"
            )),
            _ => first_change("vote", &self.votes, &new.votes),
        }
    }

    /// Must votes be computed again from their reports, because their names do not say enough? With another step, for
    /// example, an index stands for another number.
    pub(crate) fn needs_reports_for(&self, new: &Self) -> bool {
        let are_verdicts = self.votes == self.verdicts && new.votes == new.verdicts;
        !are_verdicts && self.vote_conflict(new).is_some()
    }
}

fn first_change(what: &str, old: &[String], new: &[String]) -> Option<String> {
    let mut used = old.iter().enumerate().filter(|(_, name)| !name.is_empty());
    let (index, name) = used.find(|(index, name)| new.get(*index) != Some(name))?;
    Some(match new.get(index).filter(|other| !other.is_empty()) {
        Some(other) => format!("the stored {what} {name} would be read as {other}"),
        None => format!("the stored {what} {name} would be unknown"),
    })
}

#[test]
fn only_appended_names_leave_stored_rows_their_meaning() {
    let parse = |text: &str| {
        let mut parts = text.split('/');
        let mut names = || Some(Vec::from_iter(parts.next()?.split(' ').map(str::to_owned)));
        let verdicts = names().unwrap();
        Vocabulary {
            votes: names().unwrap_or_else(|| verdicts.clone()),
            vote_field: names().map(|field| field.concat()),
            verdicts,
        }
    };
    for (old, new, conflict, needs_reports) in [
        ("UP DOWN", "UP DOWN SLOW", "", false),
        (
            "UP DOWN",
            "UP SLOW DOWN",
            "the stored verdict DOWN would be read as SLOW",
            false,
        ),
        (
            "UP DOWN SLOW",
            "UP DOWN",
            "the stored verdict SLOW would be unknown",
            false,
        ),
        (
            "A B",
            "A B/0 1/ms",
            "the stored vote A would be read as 0",
            true,
        ),
        (
            "A B/0 2/ms",
            "A B/0 4/ms",
            "the stored vote 2 would be read as 4",
            true,
        ),
        (
            "A B/0 2/ms",
            "B A/0 2/ms",
            "the stored verdict A would be read as B",
            false,
        ),
        (
            "A/0 2/ms",
            "A/0 2/loss",
            "stored values of ms would be read as values of loss",
            true,
        ),
        ("A/0  2", "A/0 1 2", "", false),
    ] {
        let (old, new) = (parse(old), parse(new));
        assert_eq!(old.conflict_with(&new).unwrap_or_default(), conflict);
        assert_eq!(old.needs_reports_for(&new), needs_reports, "{conflict}");
    }
}
