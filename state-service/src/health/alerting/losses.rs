//! Reports that have not counted, and logins that were refused.

use std::collections::{BTreeMap, BTreeSet};

use common::http::alerting::{AlertingProblem, ProblemReason};
use serde::{Deserialize, Serialize};
use streams::task::fates::Fates;
use voting::agents::missed::MissedTrouble;

use super::Application;
use crate::{cluster::lag::MAX_LAG_MS, health::list::Fault};

/// A loss is a problem for this time, in ms.
const SHOWN_FOR_MS: i64 = 2 * 60_000;

/// The last report that was refused, came too late, or became a dead letter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Loss {
    pub(super) at_ms: i64,
    reason: String,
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

    pub(super) fn is_recent(&self, now_ms: i64) -> bool {
        (-MAX_LAG_MS..=SHOWN_FOR_MS).contains(&now_ms.saturating_sub(self.at_ms))
    }

    /// Must people be warned even though reports have counted since? Yes, if the sender does not know of the loss. After a single
    /// rejected request, no. An agent that has had rejections for a while must go without one for twice as long.
    pub(super) fn outlasts_valid_reports(&self, now_ms: i64) -> bool {
        let quiet_ms = now_ms.saturating_sub(self.at_ms).max(0);
        self.series_ms
            .is_none_or(|series_ms| quiet_ms < series_ms.saturating_mul(2))
    }

    /// `what` says which reports are lost.
    pub(super) fn problem(&self, what: &str) -> AlertingProblem {
        let detail = format!("{what}: {}", self.reason);
        let mut problem = AlertingProblem::new(ProblemReason::ReportsLost, false, detail);
        problem.at_ms = Some(self.at_ms);
        problem
    }
}

/// The objects come last, because messages cut a long text.
pub(super) fn missed_trouble(missed: &MissedTrouble) -> AlertingProblem {
    let mut objects = Vec::from_iter(missed.objects.iter().map(String::as_str));
    if missed.has_more_objects {
        objects.push("and others");
    }
    let detail = format!(
        "other reports about the same objects have overtaken these, so let all agents use one topic and one partitioner. \
         They may have been enough for an alarm, so check {}",
        objects.join(", ")
    );
    let mut problem = AlertingProblem::new(ProblemReason::TroubleMissed, false, detail);
    problem.at_ms = Some(missed.first_ms);
    problem
}

/// For each agent: when it was last heard, and its addresses.
type Heard = BTreeMap<String, (i64, BTreeSet<String>)>;

/// The latest report with a wrong login that may be from an agent. A caller without a login must not wake anybody, so this
/// never blocks alarms.
pub(super) fn refused_login(
    heard: &Heard,
    application: &Application<'_>,
) -> Option<AlertingProblem> {
    let mut refusals = application
        .unknown_senders
        .iter()
        .filter(|fault| is_refused_report(fault));
    refusals.find_map(|fault| {
        let address = fault.address.as_ref()?;
        let agent_id = suspect(heard, address, fault.at_ms, application)?;
        let detail = format!(
            "a report from {address} was rejected because its login failed, and agent {agent_id} has not reported since: check its token"
        );
        let mut problem = AlertingProblem::new(ProblemReason::LoginRefused, false, detail);
        problem.at_ms = Some(fault.at_ms);
        Some(problem)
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
