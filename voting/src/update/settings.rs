//! The processor of one partition, and its settings.

use std::{cell::Cell, collections::BTreeMap, sync::Arc};

use common::{process::panics, schema::incident::CALM_FOR_MS};
use streams::task::rules_id::RulesId;

use super::{Codecs, partition};
use crate::{
    agents::{activity::AgentActivity, late::LateReports, signatures::Keyring},
    object::Object,
    scenario::{Scenario, SharedFlags, judge::Judge},
    votes::{Lifetimes, first_report::TroubleThreshold},
};

/// Processes the objects of one task.
pub struct ScenarioProcessor<S: Scenario> {
    /// The rules.
    pub scenario: Arc<S>,
    /// The encoders and decoders of its records.
    pub codecs: Arc<Codecs<S>>,
    pub(crate) max_skew_ms: i64,
    pub(crate) lifetimes: Lifetimes,
    /// Is an object without votes normal even during an alarm, as with `--quorum 0`? Then each problem report is a finding.
    pub(crate) problems_are_findings: bool,
    /// See [`keeps_past_problems`].
    pub(crate) keeps_past_problems: bool,
    /// An idle object is removed after this time, in ms.
    pub(crate) forget_after_ms: Option<i64>,
    pub(crate) rules: RulesId,
    /// From which number on a vote reports a problem.
    pub(crate) threshold: TroubleThreshold,
    /// From `--weight`, by agent.
    pub(crate) weights: BTreeMap<String, u32>,
    /// See [`set_new_rules`](streams::task::hooks::TaskProcessor::set_new_rules).
    pub(crate) new_rules_ms: Option<i64>,
    /// An incident is over when its object has been normal for this time, in ms.
    pub(crate) calm_for_ms: i64,
    /// When a late report may be logged again, in ms since 1970: a normal one, and one of trouble.
    pub(crate) warns_again_ms: [Cell<i64>; 2],
    pub(crate) late: Arc<LateReports>,
    /// When a report was last added to `late`, in ms since 1970.
    pub(crate) late_added_ms: Cell<i64>,
    pub(crate) partition: partition::PartitionState,
    pub(crate) activity: Option<Arc<AgentActivity>>,
    /// Set if all records need signatures.
    pub(crate) keys: Option<Arc<Keyring>>,
    /// Without `keys`, these say whether commands need signatures.
    pub(crate) command_keys: Arc<Keyring>,
    /// Set by a replay for a record that the service has refused.
    pub(crate) ignores_records: bool,
}

fn problems_are_findings<S: Scenario>(scenario: &S) -> bool {
    panics::catch(|| Object::is_absence_normal(Judge::without_reports(scenario))).unwrap_or(false)
}

/// Are findings kept for late ones even if they have no name? They are if the rule counts findings, or holds an alarm.
pub(super) fn keeps_past_problems<S: Scenario>(scenario: &S) -> bool {
    (scenario.counts_findings() || !scenario.held_verdicts().is_empty())
        && problems_are_findings(scenario)
}

impl<S: Scenario> ScenarioProcessor<S> {
    /// Creates a processor. Reports observed more than `max_skew_ms` in the future count from their arrival.
    #[must_use]
    pub fn new(scenario: Arc<S>, codecs: Arc<Codecs<S>>, max_skew_ms: i64) -> Self {
        Self {
            forget_after_ms: scenario.forget_after_ms(),
            lifetimes: Lifetimes::new(scenario.freshness_ms(), scenario.is_freshness_a_limit()),
            problems_are_findings: problems_are_findings(&*scenario),
            keeps_past_problems: keeps_past_problems(&*scenario),
            rules: RulesId::default(),
            threshold: TroubleThreshold::new(scenario.trouble_from()),
            weights: BTreeMap::new(),
            new_rules_ms: None,
            scenario,
            codecs,
            max_skew_ms,
            calm_for_ms: CALM_FOR_MS,
            warns_again_ms: [i64::MIN; 2].map(Cell::new),
            late: Arc::default(),
            late_added_ms: Cell::new(i64::MIN),
            partition: partition::PartitionState::default(),
            activity: None,
            keys: None,
            command_keys: Arc::default(),
            ignores_records: false,
        }
    }

    #[inline(always)]
    pub(crate) fn judge(&self) -> Judge<'_, S> {
        self.codecs.judge(&self.scenario)
    }

    /// Replaces the scenario, as a restart with other rules does. Call this before [`Self::with_flags`].
    #[must_use]
    pub fn with_scenario(self, scenario: Arc<S>) -> Self {
        let new = Self::new(scenario, Arc::clone(&self.codecs), self.max_skew_ms);
        Self {
            scenario: new.scenario,
            threshold: new.threshold,
            problems_are_findings: new.problems_are_findings,
            keeps_past_problems: new.keeps_past_problems,
            lifetimes: new.lifetimes,
            ..self
        }
        .with_max_validity(self.lifetimes.max_validity_ms)
    }

    /// Applies the flags that a scenario need not pass on: `--weight`, for each vote that it leaves at the weight 1, and whether
    /// the user has set `--freshness`.
    #[must_use]
    pub fn with_flags(mut self, flags: &SharedFlags) -> Self {
        self.weights = flags.weights();
        if flags.has_freshness() {
            self.lifetimes.limit_to_freshness();
        }
        self
    }

    /// Sets how long an object must be normal until its incident is over, in ms. The default is a minute.
    #[must_use]
    pub fn with_calm_for(mut self, calm_for_ms: i64) -> Self {
        self.calm_for_ms = calm_for_ms;
        self
    }

    /// Sets the longest time for which a report with `valid_until_ms` counts, in ms. The default is a week.
    #[must_use]
    pub fn with_max_validity(mut self, max_validity_ms: i64) -> Self {
        self.lifetimes.max_validity_ms = max_validity_ms;
        self
    }

    /// Removes objects that have had no fresh vote, override, silence or incident for this time, in ms. With `None`,
    /// [`Scenario::forget_after_ms`] decides.
    #[must_use]
    pub fn with_forget_after(mut self, forget_after_ms: Option<i64>) -> Self {
        self.forget_after_ms = forget_after_ms.or(self.scenario.forget_after_ms());
        self
    }

    /// Sets where the processor notes reports that are too old to count.
    #[must_use]
    pub fn with_late_reports(mut self, late: Arc<LateReports>) -> Self {
        self.late = late;
        self
    }

    /// Sets where the processor notes which agents it hears.
    #[must_use]
    pub fn with_activity(mut self, activity: Arc<AgentActivity>) -> Self {
        self.activity = Some(activity);
        self
    }

    /// With `keys`, records count only if they are signed with one of them.
    #[must_use]
    pub fn with_signatures(mut self, keys: Option<Arc<Keyring>>) -> Self {
        self.keys = keys;
        self
    }

    /// Commands count only if an instance has signed them, from the time that `keys` name.
    #[must_use]
    pub fn with_signed_commands(mut self, keys: Arc<Keyring>) -> Self {
        self.command_keys = keys;
        self
    }

    /// Does not log reports that are too old to count.
    #[must_use]
    pub fn without_warnings(mut self) -> Self {
        self.warns_again_ms = [i64::MAX; 2].map(Cell::new);
        self
    }

    /// Sets the fingerprint of the rules, by which `verify` finds those that were in force.
    #[must_use]
    pub fn with_rules_id(self, rules_id: u64) -> Self {
        self.with_rules(RulesId::new(rules_id, 0))
    }

    /// Like [`Self::with_rules_id`], with the meaning of the rules.
    #[must_use]
    pub fn with_rules(mut self, rules: RulesId) -> Self {
        self.rules = rules;
        self
    }
}
