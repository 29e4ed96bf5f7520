//! What an item says.

use common::schema::events::{EventDetails, EventSummary};
use serde_json::Value;

use super::{busy_clients::PageRequest, pages::is_page};
use crate::{
    fields::Fields,
    mapping::terms::{RankedVerdict, ScenarioTerms},
    skips::SkipCause,
};

/// The place of a vote: an agent has one for each object and check.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Slot {
    pub(crate) object: String,
    pub(crate) agent: String,
    pub(crate) check: Option<String>,
}

/// What an item says. Most events of a log are never sent, so only `into_report` makes the fields of a report.
pub struct Vote {
    pub(crate) slot: Slot,
    pub(crate) verdict: RankedVerdict,
    /// The item's `time` if it `has_time`, or else its arrival, in ms since 1970.
    pub observed_ms: i64,
    pub(crate) has_time: bool,
    pub(crate) began_ms: Option<i64>,
    pub(crate) valid_until_ms: Option<i64>,
    /// `None` if the item is a vote by itself.
    pub event: Option<Event>,
    /// The report's other fields, such as those of the table `[fields]`.
    pub(crate) more_fields: Fields<'static>,
}

impl Vote {
    /// The id of the object.
    pub fn object(&self) -> &str {
        &self.slot.object
    }

    pub(crate) fn agent(&self) -> &str {
        &self.slot.agent
    }

    pub(crate) fn check(&self) -> Option<&str> {
        self.slot.check.as_deref()
    }

    /// The second in which it was observed, since 1970.
    pub fn second(&self) -> i64 {
        self.observed_ms.div_euclid(1_000)
    }

    pub(crate) fn details(&self) -> Option<&EventDetails> {
        Some(&self.event.as_ref()?.details)
    }

    /// The request, if it can make its client busy.
    pub(crate) fn page_request(&self) -> Option<PageRequest<'_>> {
        let event = self.event.as_ref();
        let event = event.filter(|event| event.has_window && event.is_page())?;
        Some(PageRequest {
            client: event.details.key.as_deref()?,
            is_proxy: event.details.is_proxy,
            forwards: event.details.forwards,
            path: event.details.path.as_deref(),
            status: event.details.status,
            at_ms: self.observed_ms,
        })
    }

    /// Lets the report carry a summary, if it has a window.
    pub(crate) fn set_summary(&mut self, summary: &EventSummary) {
        if self.event.as_ref().is_some_and(|event| event.has_window) {
            self.more_fields.set("event_summary", summary.encode());
        }
    }

    /// The fields of the report that casts this vote.
    pub(crate) fn into_report(self, terms: &ScenarioTerms) -> Fields<'static> {
        let event = self.event.as_ref();
        let key = event.and_then(|event| event.details.key.as_deref());
        let rule = event.and_then(|event| event.details.rule.as_deref());
        let window_ms = event.and_then(|event| event.has_window.then_some(event.within_ms));
        let observed_ms = self.has_time.then_some(self.observed_ms);
        let known = [
            ("object_id", Value::from(self.slot.object)),
            ("agent_id", self.slot.agent.into()),
            ("verdict", self.verdict.name.into()),
            ("observed_at_ms", observed_ms.into()),
            ("check_id", self.slot.check.into()),
            ("began_at_ms", self.began_ms.into()),
            ("valid_until_ms", self.valid_until_ms.into()),
            ("events_needed", event.map(|event| event.needed).into()),
            ("event_key", key.into()),
            ("event_window_ms", window_ms.into()),
        ];
        let mut fields =
            Fields::of_distinct(known.into_iter().filter(|(_, value)| !value.is_null()));
        if let Some(rule) = rule {
            for name in &terms.rule_fields {
                fields.set(*name, rule);
            }
        }
        fields.set_all(self.more_fields);
        fields
    }
}

/// Why an item does not become a vote.
#[derive(Debug)]
pub enum NoVote {
    /// The mapping skips it, because of a field that it has.
    Harmless,
    /// The mapping cannot judge it.
    Unjudged(SkipCause),
    /// It is a message of the server about itself.
    Message,
    /// It shows no attack, but lacks the evidence that it is harmless. Has the value of the key `unclear`.
    Unclear(String),
    /// It has matched this rule, which is one of `--ignore-rule`.
    Ignored(String),
    /// It is about this site, which is not ours.
    OtherSite(String),
    /// It is too old to count.
    TooLate,
    /// It cannot be read, for this reason.
    Refused(String),
}

impl NoVote {
    /// A skip that depends on a missing value, or on none.
    pub(crate) fn skipped(cause: Option<SkipCause>) -> Self {
        cause.map_or(Self::Harmless, Self::Unjudged)
    }

    /// `None` if the item is rejected, or if it shows that its agent works.
    pub(crate) fn skip_cause(&self) -> Option<&SkipCause> {
        match self {
            Self::Unjudged(cause) => Some(cause),
            Self::Unclear(_) => Some(&SkipCause::Unclear),
            _ => None,
        }
    }
}

impl From<String> for NoVote {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

/// What makes a report an event.
pub struct Event {
    pub needed: u8,
    pub within_ms: i64,
    pub(crate) has_window: bool,
    /// If not, it counts only as a request.
    pub is_attack: bool,
    /// Set if it is no attack only because a value is missing.
    pub(crate) doubt: Option<SkipCause>,
    /// Is an event with the same id in its details a repeat, even within one batch?
    pub has_unique_id: bool,
    /// Does its log have ordinary requests, too?
    pub(crate) is_of_access_log: bool,
    /// Does it count towards the default threshold for requests?
    pub(crate) is_of_busy_client: bool,
    pub details: EventDetails,
}

impl Event {
    pub(crate) fn is_page(&self) -> bool {
        let details = &self.details;
        is_page(details.path.as_deref(), details.status, self.is_attack)
    }
}
