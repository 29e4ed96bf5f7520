//! The parts that only some objects have. Their logic is in the folder of the question that they help to answer.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroI64,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::votes::checks::Check;

/// An operator has discarded a vote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Withdrawal {
    /// Name of the operator.
    pub operator: Option<String>,
    /// The operator's reason.
    pub note: Option<String>,
    /// When the operator sent the command, in ms since 1970.
    pub set_at_ms: i64,
    /// Until this time, later reports of the agent do not count either; in ms since 1970.
    pub expires_at_ms: Option<i64>,
}

/// The excluded votes of an object. Stored rows contain this type, so a change needs a new layout.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Exclusions {
    /// The agents whose vote is fresh, but muted or withdrawn.
    #[serde(rename = "held")]
    pub(crate) suspended: BTreeSet<String>,
    /// Each withdrawal has the time and the sequence number of the discarded vote.
    pub(crate) withdrawals: BTreeMap<String, (Withdrawal, (i64, i64))>,
    /// The agents whose vote never counts again, because it is from before their mute, or has expired during that. They stay here
    /// while they are suspended, or an incident is open. Rows have them in a section of their own.
    #[serde(skip)]
    pub(crate) from_before_mute: BTreeSet<String>,
}

/// The votes that an object has lost to an outage. Stored rows contain this type, so a change needs a new section.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct GracePeriod {
    /// By agent and check.
    pub(crate) awaited: BTreeMap<(String, String), AwaitedVote>,
    /// Has trouble with an announced end not been repeated in time?
    pub(crate) has_trouble_ended: bool,
}

/// Times are in ms since 1970.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AwaitedVote {
    /// The last report. It has its bytes only if the scenario reads reports.
    pub(crate) check: Check,
    /// The end of the outage.
    pub(crate) resumed_ms: i64,
    /// The end of the wait.
    pub(crate) until_ms: i64,
}

/// Stored rows contain this type, so a change needs a new section.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AlarmHold {
    /// Index of the held verdict. The state has another verdict during an override or a more serious alarm.
    pub(crate) verdict: Option<u8>,
    /// The last dismissal.
    pub(crate) dismissal: Option<Dismissal>,
}

/// An operator has dismissed or released an alarm, and so discarded all findings up to a time.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dismissal {
    pub(crate) at_ms: i64,
    pub(crate) operator: Option<String>,
    /// Set while the dismissal stands in for a missing verdict: for one freshness, or until the next alarm.
    pub(crate) is_fresh: bool,
}

/// Stored rows contain this type.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct CopiedVotes {
    /// When the last of them expires.
    pub(crate) expiry_ms: NonZeroI64,
    pub(crate) ways: CopyWays,
}

/// Which ways the copies have taken. Stored rows and exports contain this type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyWays {
    /// The [`Original::partition`](streams::task::Original::partition) of the last copy.
    pub(crate) last: Option<u32>,
    /// When the last vote expires that has taken another way.
    pub(crate) others_expiry_ms: Option<NonZeroI64>,
}

impl CopyWays {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The last alarm that events with a window have raised. If events need no vote, an object has the default value from its first event
/// on. Stored rows contain this type, so a change needs a new section.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct EventAlarm {
    /// When the alarm would have ended if its events had arrived at once.
    pub(crate) covers_ms: i64,
    /// When the state is published again, because more events have come.
    pub(crate) update_ms: Option<i64>,
}
