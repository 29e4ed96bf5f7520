//! The position of a record in the reports topic, and the outcome of processing it.

use axum::http::HeaderValue;
use streams::{instance::query::RecordOutcome, task::processor::Reason};

/// Where a command or a report was written in the reports topic. In the API, it has the form `partition:offset`, such as `3:1042`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordPosition {
    /// Partition of the reports topic.
    pub(crate) partition: u32,
    /// Offset in that partition.
    pub(crate) offset: i64,
}

impl std::fmt::Display for RecordPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.partition, self.offset)
    }
}

impl std::str::FromStr for RecordPosition {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.split_once(':').and_then(|(partition, offset)| {
            Some(Self {
                partition: partition.parse().ok()?,
                offset: offset.parse().ok()?,
            })
        });
        parsed.ok_or_else(|| format!("{text:?} is not a position, such as 3:1042"))
    }
}

/// The outcome of a record that a request has waited for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CommandOutcome {
    Accepted,
    /// The record was not processed in time, or its owner no longer knows the outcome.
    Unknown,
    /// The record became a dead letter. `reason` is `None` if a newer instance names a reason that this one lacks.
    Rejected {
        reason: Option<Reason>,
        detail: String,
    },
}

impl From<RecordOutcome> for CommandOutcome {
    fn from(outcome: RecordOutcome) -> Self {
        match outcome {
            RecordOutcome::Accepted => Self::Accepted,
            RecordOutcome::Unknown => Self::Unknown,
            RecordOutcome::Rejected(why) => Self::Rejected {
                reason: Some(why.reason),
                detail: why.detail,
            },
        }
    }
}

impl CommandOutcome {
    /// The value of the header [`OUTCOME`](super::client::OUTCOME), such as `rejected=too-large%3A+…`.
    pub(crate) fn to_header(&self) -> HeaderValue {
        let text = match self {
            Self::Accepted => "accepted".to_owned(),
            Self::Unknown => "unknown".to_owned(),
            Self::Rejected { reason, detail } => {
                let why = format!("{}: {detail}", reason.map_or("refused", Reason::name));
                let why: String = form_urlencoded::byte_serialize(why.as_bytes()).collect();
                format!("rejected={why}")
            }
        };
        HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static("unknown"))
    }

    /// Reads what [`Self::to_header`] has written.
    pub(super) fn from_header(header: Option<&HeaderValue>) -> Self {
        let Some(header) = header else {
            return Self::Unknown;
        };
        if header == "accepted" {
            return Self::Accepted;
        }
        let mut pairs = form_urlencoded::parse(header.as_bytes());
        let Some((_, why)) = pairs.find(|(name, _)| name == "rejected") else {
            return Self::Unknown;
        };
        let (name, detail) = why.split_once(": ").unwrap_or(("", &why));
        Self::Rejected {
            reason: Reason::named(name),
            detail: detail.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_survives_its_header() {
        let rejected = CommandOutcome::Rejected {
            reason: Some(Reason::VersionChanged),
            detail: "größer: a\nb".to_owned(),
        };
        // Instances of the previous release read this text.
        assert_eq!(
            rejected.to_header(),
            "rejected=version-changed%3A+gr%C3%B6%C3%9Fer%3A+a%0Ab"
        );
        for outcome in [CommandOutcome::Accepted, CommandOutcome::Unknown, rejected] {
            let header = outcome.to_header();
            assert_eq!(CommandOutcome::from_header(Some(&header)), outcome);
        }
        assert_eq!(CommandOutcome::from_header(None), CommandOutcome::Unknown);
    }
}
