//! Decides when failed probes are an outage, during which alarms cannot get through, and when that is over.
//!
//! Times are in ms since 1970.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) mod checkpoint;
mod notice;
pub(crate) mod outbox;

/// A longer time between two probes counts as this, because the clock has jumped or the process was suspended.
const MAX_STEP_MS: i64 = 20_000;
/// An outage that begins within this time after the previous one is flapping.
const FLAPPING_WINDOW_MS: i64 = 30 * 60_000;
/// While an outage flaps, the wait before its end doubles at most this many times.
const MAX_DOUBLINGS: u32 = 5;

/// What an outage affects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OutageScope {
    /// All applications.
    Kafka,
    Application(String),
}

impl OutageScope {
    pub(crate) fn application_id(&self) -> Option<&str> {
        match self {
            Self::Kafka => None,
            Self::Application(id) => Some(id),
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.application_id().unwrap_or("Kafka")
    }
}

/// Why alarms cannot get through.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OutageCause {
    KafkaUnreachable,
    ServiceUnavailable,
    /// The state service does not process a partition, or has been behind for at least this time.
    PartitionStuck {
        for_ms: i64,
    },
    /// The notifier does not get the states, for example because it waits for a schema.
    StatesUnreadable,
    /// No notifier has written the journal. It is not known whether one was running.
    Unwatched,
    /// The application was removed from the settings during its outage.
    Removed,
}

/// The result of a failed probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbeFailure {
    pub cause: OutageCause,
    /// The error, for people. It can come from outside.
    pub detail: String,
}

/// The results of probing everything once.
#[derive(Debug, Clone)]
pub(crate) struct ProbeRound {
    pub kafka: Result<(), ProbeFailure>,
    pub applications: Vec<ApplicationProbe>,
}

#[derive(Debug, Clone)]
pub(crate) struct ApplicationProbe {
    pub id: String,
    pub result: Result<(), ProbeFailure>,
    /// Is another notifier known to be the active one?
    pub is_standby: bool,
}

impl ProbeRound {
    /// Does this round allow a heartbeat? One from a standby would hide that the active notifier cannot deliver.
    pub(crate) fn allows_heartbeat(&self) -> bool {
        self.kafka.is_ok()
            && self.applications.iter().all(|probe| probe.result.is_ok())
            && self.applications.iter().any(|probe| !probe.is_standby)
    }
}

/// A period in which alarms could not get through.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outage {
    pub scope: OutageScope,
    /// The failure with which the outage was declared.
    pub failure: ProbeFailure,
    pub began_ms: i64,
    pub ended_ms: Option<i64>,
    /// Does this notifier send the messages? Once true, it stays so: the notifier that opens an alert also resolves it.
    pub is_ours: bool,
}

impl Outage {
    pub(crate) fn is_open(&self) -> bool {
        self.ended_ms.is_none()
    }
}

/// Turns rounds of probes into outages.
#[derive(Debug)]
pub(crate) struct OutageDetector {
    after_ms: i64,
    /// The times of the first and the latest round.
    started_ms: Option<i64>,
    probed_ms: Option<i64>,
    scopes: BTreeMap<OutageScope, ScopeHistory>,
}

#[derive(Debug, Default)]
struct ScopeHistory {
    is_failing: bool,
    /// The time with failures minus the time without. So a crash loop adds up, and a rolling restart does not.
    downtime_ms: i64,
    /// When `downtime_ms` began to grow.
    first_failure_ms: i64,
    /// When the probes began to succeed, and for how long they have.
    recovery: Option<(i64, i64)>,
    doublings: u32,
    /// The open outage may have begun at this earlier time. Only the message about its end says so.
    gap_began_ms: Option<i64>,
    latest: Option<Outage>,
}

impl OutageDetector {
    /// An outage begins after `after_ms` of failures, and ends after half of that time without one.
    pub(crate) fn new(after_ms: i64) -> Self {
        Self {
            after_ms,
            started_ms: None,
            probed_ms: None,
            scopes: BTreeMap::new(),
        }
    }

    /// Takes the next round. Returns [`Self::outages`].
    pub(crate) fn observe(&mut self, round: &ProbeRound, now_ms: i64) -> Vec<Outage> {
        self.started_ms.get_or_insert(now_ms);
        let before_ms = self.probed_ms.replace(now_ms).unwrap_or(now_ms);
        let step_ms = (now_ms - before_ms).clamp(0, MAX_STEP_MS);
        let mut probes = Vec::new();
        // While Kafka is down, every application fails too, so only Kafka is reported.
        for probe in round.applications.iter().filter(|_| round.kafka.is_ok()) {
            let scope = OutageScope::Application(probe.id.clone());
            probes.push((scope, &probe.result, probe.is_standby));
        }
        // The leader election needs Kafka, so standby notifiers report its outage too.
        probes.push((OutageScope::Kafka, &round.kafka, false));
        // Alerting is not restored with Kafka alone. Each application must work again, or have an outage of its own.
        let mut is_recovering = false;
        for (scope, result, is_standby) in probes {
            let history = self.scopes.entry(scope.clone()).or_default();
            // It is not known when between two probes the result has changed, so that time does not count.
            let was_failing = std::mem::replace(&mut history.is_failing, result.is_err());
            let step_ms = (was_failing == result.is_err()).then_some(step_ms);
            match result {
                Ok(()) => {
                    history.succeed(step_ms.unwrap_or(0), now_ms);
                    if scope != OutageScope::Kafka || !is_recovering {
                        history.end_if_stable(self.after_ms);
                    }
                }
                Err(failure) => {
                    history.fail(failure.cause, step_ms, now_ms);
                    if history.downtime_ms >= self.after_ms && history.open().is_none() {
                        history.declare(scope, failure.clone());
                    }
                    is_recovering |= history.open().is_none();
                }
            }
            if let Some(outage) = history.open() {
                outage.is_ours |= !is_standby;
            }
        }
        self.outages()
    }

    /// The latest outage of each scope that has had one.
    pub(crate) fn outages(&self) -> Vec<Outage> {
        let histories = self.scopes.values();
        histories
            .filter_map(|history| history.latest.clone())
            .collect()
    }
}

impl ScopeHistory {
    fn open(&mut self) -> Option<&mut Outage> {
        self.latest.as_mut().filter(|outage| outage.is_open())
    }

    /// `step_ms` is `None` if the previous probe has succeeded.
    fn fail(&mut self, cause: OutageCause, step_ms: Option<i64>, now_ms: i64) {
        if step_ms.is_none() && self.downtime_ms == 0 {
            self.first_failure_ms = match cause {
                OutageCause::PartitionStuck { for_ms } => now_ms - for_ms,
                _ => now_ms,
            };
        }
        self.downtime_ms += step_ms.unwrap_or(0);
        self.recovery = None;
    }

    fn declare(&mut self, scope: OutageScope, failure: ProbeFailure) {
        let began_ms = self.first_failure_ms;
        self.doublings = match self.latest.as_ref().and_then(|outage| outage.ended_ms) {
            Some(ended_ms) if began_ms - ended_ms < FLAPPING_WINDOW_MS => {
                MAX_DOUBLINGS.min(self.doublings + 1)
            }
            _ => 0,
        };
        self.latest = Some(Outage {
            scope,
            failure,
            began_ms,
            ended_ms: None,
            is_ours: false,
        });
    }

    fn succeed(&mut self, step_ms: i64, now_ms: i64) {
        self.downtime_ms = (self.downtime_ms - step_ms).max(0);
        let (since_ms, uptime_ms) = self.recovery.unwrap_or((now_ms, 0));
        self.recovery = Some((since_ms, uptime_ms + step_ms));
    }

    fn end_if_stable(&mut self, after_ms: i64) {
        if let Some((since_ms, uptime_ms)) = self.recovery
            && uptime_ms >= (after_ms / 2).saturating_mul(1 << self.doublings)
            && let Some(outage) = self.latest.as_mut().filter(|outage| outage.is_open())
        {
            if let Some(began_ms) = self.gap_began_ms.take() {
                outage.began_ms = outage.began_ms.min(began_ms);
            }
            outage.ended_ms = Some(since_ms);
            self.downtime_ms = 0;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
