//! Decides when failed probes are an outage, during which alarms cannot get through, and when that is over.
//!
//! Times are in ms since 1970.

use std::collections::BTreeMap;

use common::http::alerting::{PlannedWork, ProblemReason};
use serde::{Deserialize, Serialize};

pub(crate) mod checkpoint;
pub(crate) mod gap;
mod planned;
mod tracking;

use gap::Gap;
use planned::WorkPlan;

use super::{
    conditions::{self, Broken, Condition, ConditionLevel},
    warning::{Finding, Warning, WarningProbe},
};

/// A longer time between two probes counts as this, because the clock has jumped or the process was suspended.
const MAX_STEP_MS: i64 = 20_000;
/// After a takeover, the journal says which outages were already reported. Messages wait at most this long for it, in ms.
const MAX_JOURNAL_WAIT_MS: i64 = 20_000;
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
    /// Nothing yet: a disk is almost full. One message covers all applications, because they often share the disk.
    Disk,
}

impl OutageScope {
    pub(crate) fn application_id(&self) -> Option<&str> {
        match self {
            Self::Kafka | Self::Disk => None,
            Self::Application(id) => Some(id),
        }
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Kafka => "Kafka",
            Self::Application(id) => id,
            Self::Disk => "disk space",
        }
    }

    /// The condition that `failure` is in this scope.
    fn condition(&self, failure: &ProbeFailure) -> Condition {
        match self {
            Self::Kafka | Self::Application(_) => conditions::of_failure(failure),
            Self::Disk => conditions::LOW_DISK_SPACE,
        }
    }
}

/// Why alarms cannot get through. The previous release refuses a journal with another variant, so further causes go into
/// [`ProbeFailure::problem`].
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
    /// The reason that the state service has given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<ProblemReason>,
    /// Does the notifier have the alarms, while no recipient accepts them?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undelivered: bool,
}

impl ProbeFailure {
    pub(crate) fn new(cause: OutageCause, detail: String) -> Self {
        Self {
            cause,
            detail,
            problem: None,
            is_undelivered: false,
        }
    }

    pub(crate) fn undelivered(detail: String) -> Self {
        Self {
            is_undelivered: true,
            ..Self::new(OutageCause::StatesUnreadable, detail)
        }
    }

    fn level(&self) -> ConditionLevel {
        conditions::of_failure(self).level
    }

    /// Does Kafka or the service not answer at all?
    fn is_stop(&self) -> bool {
        self.level() == ConditionLevel::Outage(Broken::Everything)
    }

    /// Is it a stop, or is a partition not processed?
    fn is_down(&self) -> bool {
        self.is_stop() || self.level() == ConditionLevel::Outage(Broken::Partition)
    }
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
    /// Have the disks of the service enough room? `None` if it has not answered.
    pub disk: Option<Result<(), ProbeFailure>>,
    /// Is another notifier known to be the active one?
    pub is_standby: bool,
    /// Is this notifier the active one, and has it read the journal?
    pub is_active: bool,
    /// The problems that do not block alarms.
    pub findings: Vec<Finding>,
    pub planned_work: Option<PlannedWork>,
    /// When the silences that `planned_work` follows from were last changed.
    pub silences_changed_ms: Option<i64>,
}

impl ProbeRound {
    /// Is the cause of an outage of `scope` absent in this round?
    fn is_recovering(&self, scope: &OutageScope) -> bool {
        match scope {
            OutageScope::Disk => self.disks() == Some(Ok(())),
            _ => self.confirms(scope),
        }
    }

    /// Have all probes succeeded that alerting in `scope` depends on?
    fn confirms(&self, scope: &OutageScope) -> bool {
        let mut own = self
            .applications
            .iter()
            .filter(|probe| scope.application_id().is_none_or(|id| id == probe.id));
        self.kafka.is_ok() && own.all(|probe| probe.result.is_ok())
    }

    /// Have all disks enough room? `None` if that is not known.
    fn disks(&self) -> Option<Result<(), ProbeFailure>> {
        let mut all = self.applications.iter().map(|probe| probe.disk.clone());
        let low = all.clone().flatten().find(Result::is_err);
        low.or_else(|| all.all(|disk| disk.is_some()).then_some(Ok(())))
    }
}

/// A period in which alarms could not get through.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outage {
    pub scope: OutageScope,
    /// The latest failure that has lasted long enough for an outage.
    pub failure: ProbeFailure,
    pub began_ms: i64,
    pub ended_ms: Option<i64>,
    /// Does this notifier send the messages? Once true, it stays so: the notifier that opens an alert also resolves it.
    pub is_ours: bool,
}

impl Outage {
    fn begin(scope: OutageScope, failure: ProbeFailure, began_ms: i64) -> Self {
        Self {
            scope,
            failure,
            began_ms,
            ended_ms: None,
            is_ours: false,
        }
    }

    pub(crate) fn condition(&self) -> Condition {
        self.scope.condition(&self.failure)
    }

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
    /// When the process was last seen running.
    awake_ms: Option<i64>,
    scopes: BTreeMap<OutageScope, ScopeHistory>,
    /// By application.
    plans: BTreeMap<String, WorkPlan>,
    /// See [`Self::take_warnings`].
    warnings: Vec<Warning>,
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
    /// For how long the probes have failed for another cause than that of the open outage.
    other_cause_ms: i64,
    /// What is left of [`MAX_JOURNAL_WAIT_MS`].
    journal_wait_ms: i64,
    /// Reported when the probes succeed again. If an outage is open by then, the message about its end includes the gap.
    gap: Option<Gap>,
    latest: Option<Outage>,
}

/// The time of a round of probes.
#[derive(Debug, Clone, Copy)]
struct Tick {
    now_ms: i64,
    /// Since the previous round.
    step_ms: i64,
    /// The value of `--outage-after`.
    after_ms: i64,
    /// How long the probes must succeed before a gap is reported.
    gap_wait_ms: i64,
}

impl OutageDetector {
    /// `after_ms` is the value of `--outage-after`, with which the delays of the [conditions] scale.
    pub(crate) fn new(after_ms: i64) -> Self {
        Self {
            after_ms,
            started_ms: None,
            probed_ms: None,
            awake_ms: None,
            scopes: BTreeMap::new(),
            plans: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    /// Takes the next round. Returns [`Self::outages`].
    pub(crate) fn observe(&mut self, round: &ProbeRound, now_ms: i64) -> Vec<Outage> {
        let tick = self.tick(now_ms);
        for probe in &round.applications {
            let plan = self.plans.entry(probe.id.clone()).or_default();
            plan.observe(probe);
        }
        let mut recovering = None;
        for probe in &round.applications {
            if self.observe_application(round, probe, tick) {
                recovering = Some(probe.id.as_str());
            }
        }
        self.observe_kafka(round, recovering, tick);
        self.observe_disks(round, tick);
        self.outages()
    }

    fn tick(&mut self, now_ms: i64) -> Tick {
        self.started_ms.get_or_insert(now_ms);
        let before_ms = self.probed_ms.replace(now_ms).unwrap_or(now_ms);
        let kafka = self.scopes.entry(OutageScope::Kafka).or_default();
        let has_rung = kafka.open().is_some();
        Tick {
            now_ms,
            step_ms: (now_ms - before_ms).clamp(0, MAX_STEP_MS),
            after_ms: self.after_ms,
            // The wait lets gaps that are found one after another share a message, also with the end of Kafka's outage.
            gap_wait_ms: self.after_ms / if has_rung { 2 } else { 6 },
        }
    }

    /// Returns `true` if Kafka works, and the application has not recovered yet.
    fn observe_application(
        &mut self,
        round: &ProbeRound,
        probe: &ApplicationProbe,
        tick: Tick,
    ) -> bool {
        let scope = OutageScope::Application(probe.id.clone());
        let is_planned = self.is_planned(&probe.id, tick.now_ms);
        let history = self.scopes.entry(scope.clone()).or_default();
        // While Kafka is down, every application fails too, so only Kafka is reported.
        if round.kafka.is_err() {
            history.recovery = None;
            return false;
        }
        history.take(&scope, &probe.result, is_planned, tick);
        let loss = history.report_loss(&probe.id, tick.gap_wait_ms, tick.now_ms);
        self.warnings.extend(loss);
        history.end_if_stable(tick.after_ms);
        if !is_planned {
            history.report_gap(scope, tick.gap_wait_ms, probe.is_standby);
        }
        history.journal_wait_ms = if probe.is_standby {
            MAX_JOURNAL_WAIT_MS
        } else {
            (history.journal_wait_ms - tick.step_ms).max(0)
        };
        let may_report = history.journal_wait_ms == 0;
        if let Some(outage) = history.open() {
            outage.is_ours |= may_report;
        }
        history.is_failing || history.open().is_some() || history.gap.is_some() && !is_planned
    }

    /// Alerting is not restored with Kafka alone, while an application is `recovering`.
    fn observe_kafka(&mut self, round: &ProbeRound, recovering: Option<&str>, tick: Tick) {
        let scope = OutageScope::Kafka;
        let is_planned = self.is_excused(&scope, tick.now_ms);
        let kafka = self.scopes.entry(scope.clone()).or_default();
        kafka.take(&scope, &round.kafka, is_planned, tick);
        if recovering.is_none() {
            let first = round.applications.first();
            let is_standby = first.is_some_and(|probe| probe.is_standby);
            kafka.end_if_stable(tick.after_ms);
            if !is_planned {
                kafka.report_gap(scope, tick.gap_wait_ms, is_standby);
            }
        }
        if let Some(outage) = kafka.open() {
            // The leader election needs Kafka, so standby notifiers report its outage too.
            outage.is_ours = true;
            // Reminders must say what is wrong now.
            if let Some(id) = recovering {
                outage.failure.detail =
                    format!("Kafka answers again, but {id} has not recovered yet");
            } else if let Err(failure) = &round.kafka {
                outage.failure.clone_from(failure);
            }
        }
    }

    /// The active notifier of the first application reports them.
    fn observe_disks(&mut self, round: &ProbeRound, tick: Tick) {
        let Some((result, first)) = round.disks().zip(round.applications.first()) else {
            return;
        };
        let of_first = self.scopes.get(&OutageScope::Application(first.id.clone()));
        let may_report = of_first.is_some_and(|history| history.journal_wait_ms == 0);
        let is_planned = self.is_excused(&OutageScope::Disk, tick.now_ms);
        let history = self.scopes.entry(OutageScope::Disk).or_default();
        history.take(&OutageScope::Disk, &result, is_planned, tick);
        history.end_if_stable(tick.after_ms);
        if let Some(outage) = history.open() {
            outage.is_ours |= may_report;
        }
    }

    /// The warnings about gaps with lost records that have ended since the last call.
    pub(crate) fn take_warnings(&mut self) -> Vec<Warning> {
        std::mem::take(&mut self.warnings)
    }

    /// What `round` means for the warnings about the application of `probe`. Call this after [`Self::observe`].
    pub(crate) fn warning_probe<'p>(
        &self,
        round: &ProbeRound,
        probe: &'p ApplicationProbe,
    ) -> WarningProbe<'p> {
        let scopes = [
            OutageScope::Kafka,
            OutageScope::Application(probe.id.clone()),
        ];
        let histories = || scopes.iter().filter_map(|scope| self.scopes.get(scope));
        let outages = histories().filter_map(|history| history.latest.as_ref());
        let periods = outages.map(|outage| outage.began_ms..outage.ended_ms.unwrap_or(i64::MAX));
        let failure = round.kafka.as_ref().and(probe.result.as_ref()).err();
        WarningProbe {
            application_id: &probe.id,
            is_active: probe.is_active,
            is_standby: probe.is_standby,
            is_stopped: failure.is_some_and(ProbeFailure::is_stop),
            is_down: failure.is_some_and(ProbeFailure::is_down),
            outage: periods.max_by_key(|period| period.end),
            has_unreported_gap: histories().any(|history| history.gap.is_some()),
            planned_work: self.announced_work(&probe.id),
            findings: &probe.findings,
        }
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

    /// Takes the result of a probe. Downtime during planned work does not count, but an outage that outlasts the work is
    /// dated from its first failure.
    fn take(
        &mut self,
        scope: &OutageScope,
        result: &Result<(), ProbeFailure>,
        is_planned: bool,
        tick: Tick,
    ) {
        // It is not known when between two probes the result has changed, so that time does not count.
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        let step_ms = (was_failing == result.is_err()).then_some(tick.step_ms);
        let Err(failure) = result else {
            return self.succeed(step_ms.unwrap_or(0), tick.now_ms);
        };
        self.fail(failure.cause, step_ms, tick.now_ms);
        let wait_ms = scope.condition(failure).wait_ms(tick.after_ms);
        if is_planned {
            self.downtime_ms = 0;
        } else if self.open().is_some() {
            self.follow_cause(failure, step_ms.unwrap_or(0), wait_ms);
        } else if self.downtime_ms >= wait_ms {
            self.declare(scope.clone(), failure.clone());
        }
    }

    /// Gives the open outage another cause, once that has lasted as long as a new outage would need.
    fn follow_cause(&mut self, failure: &ProbeFailure, step_ms: i64, wait_ms: i64) {
        let Some(outage) = &mut self.latest else {
            return;
        };
        if outage.failure.level() == failure.level() {
            self.other_cause_ms = 0;
            return;
        }
        self.other_cause_ms += step_ms;
        if self.other_cause_ms > wait_ms {
            outage.failure = failure.clone();
            self.other_cause_ms = 0;
        }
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
        self.latest = Some(Outage::begin(scope, failure, began_ms));
    }

    fn succeed(&mut self, step_ms: i64, now_ms: i64) {
        self.downtime_ms = (self.downtime_ms - step_ms).max(0);
        self.other_cause_ms = 0;
        self.recovery = Some(match self.recovery {
            Some((since_ms, uptime_ms)) => (since_ms, uptime_ms + step_ms),
            None => (now_ms, 0),
        });
    }

    fn end_if_stable(&mut self, after_ms: i64) {
        if let Some((since_ms, uptime_ms)) = self.recovery
            && let Some(outage) = self.latest.as_mut().filter(|outage| outage.is_open())
            && let quiet_ms = outage.condition().quiet_ms(after_ms)
            && uptime_ms >= quiet_ms.saturating_mul(1 << self.doublings)
        {
            if let Some(gap) = self.gap.take_if(|gap| gap.warning_kind().is_none()) {
                outage.began_ms = outage.began_ms.min(gap.began_ms);
            }
            outage.ended_ms = Some(since_ms);
            self.downtime_ms = 0;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
