//! Reports that have not counted, and logins that were refused.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use streams::task::fates::Fates;

use super::{Application, Condition};
use crate::health::list::Fault;

/// The last report that was refused, came too late, or became a dead letter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::health) struct Loss {
    pub(super) at_ms: i64,
    pub(super) reason: String,
    /// See [`Fates::series_ms`]. Set only if the sender got an error, and so knows of the loss.
    #[serde(default)]
    series_ms: Option<i64>,
}

impl Loss {
    pub(super) fn of(fates: &Fates) -> Option<Self> {
        Some(Self {
            at_ms: fates.last_lost_ms()?,
            reason: fates.reason.clone(),
            series_ms: None,
        })
    }

    /// Like [`Self::of`], for requests that were rejected.
    pub(super) fn of_requests(fates: &Fates) -> Option<Self> {
        Some(Self {
            series_ms: Some(fates.series_ms),
            ..Self::of(fates)?
        })
    }

    /// Must people be warned even though reports have counted since? Yes, if the sender does not know of the loss. After a single
    /// rejected request, no. An agent that has had rejections for a while must go without one for twice as long.
    pub(super) fn outlasts_valid_reports(&self, now_ms: i64) -> bool {
        let quiet_ms = now_ms.saturating_sub(self.at_ms).max(0);
        self.series_ms
            .is_none_or(|series_ms| quiet_ms < series_ms.saturating_mul(2))
    }
}

/// For each agent: when it was last heard, and its addresses.
type Heard = BTreeMap<String, (i64, BTreeSet<String>)>;

/// The latest report with a wrong login that may be from an agent.
pub(super) fn refused_login<'a>(
    heard: &'a Heard,
    application: &Application<'a>,
) -> Option<Condition<'a>> {
    let mut refusals = application
        .unknown_senders
        .iter()
        .filter(|fault| is_refused_report(fault));
    refusals.find_map(|fault| {
        let address = fault.address.as_ref()?;
        let agent_id = suspect(heard, address, fault.at_ms, application)?;
        Some(Condition::LoginRefused {
            address,
            agent_id,
            at_ms: fault.at_ms,
        })
    })
}

fn is_refused_report(fault: &Fault) -> bool {
    let paths = ["/v1/", "/api/v2/"];
    fault.status == Some(401) && paths.iter().any(|path| fault.reason.starts_with(path))
}

/// Of the agents at `address` that were not heard since `refused_ms`, the one that was heard longest ago.
fn suspect<'h>(
    heard: &'h Heard,
    address: &str,
    refused_ms: i64,
    application: &Application<'_>,
) -> Option<&'h String> {
    // After a restart, only the votes of an agent are known, and not its addresses.
    let is_address_known = heard
        .values()
        .any(|(_, addresses)| addresses.contains(address));
    let suspects = heard.iter().filter(|(agent_id, (at_ms, addresses))| {
        let may_be_there = addresses.contains(address) || addresses.is_empty() && !is_address_known;
        may_be_there && *at_ms < refused_ms && !application.is_muted(agent_id)
    });
    let (agent_id, _) = suspects.min_by_key(|(_, (at_ms, _))| *at_ms)?;
    Some(agent_id)
}
