//! What each fault allows and demands. Times are in ms since 1970.

use std::collections::BTreeSet;

/// What a fault does to alerting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::chain) enum Harm {
    /// Nothing is wrong, so not even a warning is right.
    Routine,
    /// Alarms get through, so at most a warning is right.
    None,
    /// Programs stop as planned. The heartbeat may pause, but nothing may ring.
    PlannedStop,
    /// Alarms may not get through, so the pager may ring.
    Outage,
    /// Kafka also loses records.
    LostRecords,
}

/// What a message says that does not ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::chain) enum Cause {
    ReportsLost,
    LoginRefused,
    /// An expected agent is silent.
    AgentSilent,
    /// Too few steady agents are left, and the message has the `--expect-agent` to paste.
    TooFewSteadyAgents,
    /// An object has lost the voters that an alarm needs.
    VotersLost,
    StaleVotes,
    TroubleMissed,
    ChannelDown,
    /// The pager has got a warning, because no other recipient has accepted it.
    Undelivered,
    RecipientsMissing,
    Stops,
    UncleanStop,
    RecordsLost,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::chain) struct FaultRules {
    pub(in crate::chain) harm: Harm,
    /// If there are any, a person must get one of these warnings or an outage.
    pub(in crate::chain) told_by: &'static [Cause],
    /// Does that warning excuse a disagreement while the fault lasts?
    pub(in crate::chain) hides_alarms: bool,
}

#[derive(Debug)]
struct Fault {
    rules: FaultRules,
    ended_ms: Option<i64>,
    /// When all was calm again.
    settled_ms: Option<i64>,
    is_told: bool,
}

/// All faults so far, and the warnings that people have got.
#[derive(Debug, Default)]
pub(super) struct FaultLog {
    /// How long a fault may have effects after its end.
    limit_ms: i64,
    faults: Vec<Fault>,
    warned: BTreeSet<Cause>,
    /// A person must get one of these warnings or an outage by this time, even if the fault lasts.
    demand: Option<(&'static [Cause], i64)>,
}

impl FaultLog {
    pub(super) fn new(limit_ms: i64) -> Self {
        Self {
            limit_ms,
            ..Self::default()
        }
    }

    pub(super) fn begin(&mut self, rules: FaultRules) {
        // Each takeover is a warning of its own.
        self.warned.remove(&Cause::RecipientsMissing);
        self.faults.push(Fault {
            rules,
            ended_ms: None,
            settled_ms: None,
            is_told: rules.told_by.is_empty(),
        });
    }

    pub(super) fn demand(&mut self, causes: &'static [Cause], now_ms: i64) {
        self.demand = Some((causes, now_ms + self.limit_ms));
    }

    /// Ends the latest fault that lasts.
    pub(super) fn end(&mut self, now_ms: i64) {
        if let Some(fault) = self
            .faults
            .iter_mut()
            .rfind(|fault| fault.ended_ms.is_none())
        {
            fault.ended_ms = Some(now_ms);
        }
    }

    pub(super) fn settle(&mut self, now_ms: i64) {
        for fault in self
            .faults
            .iter_mut()
            .filter(|fault| fault.ended_ms.is_some())
        {
            fault.settled_ms.get_or_insert(now_ms);
        }
    }

    /// Until when faults with at least this `harm` may have effects.
    pub(super) fn effects_until_ms(&self, harm: Harm) -> Option<i64> {
        let faults = self.faults.iter().filter(|fault| fault.rules.harm >= harm);
        faults.map(|fault| self.until_ms(fault)).max()
    }

    /// Like [`Self::effects_until_ms`], but a fault after which all was calm interrupts nothing any more.
    pub(super) fn interrupts_until_ms(&self, harm: Harm) -> Option<i64> {
        let faults = self.faults.iter().filter(|fault| fault.rules.harm >= harm);
        faults
            .map(|fault| {
                self.until_ms(fault)
                    .min(fault.settled_ms.unwrap_or(i64::MAX))
            })
            .max()
    }

    fn until_ms(&self, fault: &Fault) -> i64 {
        fault.ended_ms.map_or(i64::MAX, |ms| ms + self.limit_ms)
    }

    /// Takes a warning. Returns `false` if no fault explains it.
    pub(super) fn warned(&mut self, cause: Cause, now_ms: i64) -> bool {
        self.warned.insert(cause);
        match cause {
            // Such a warning can wait for long, so its periods are checked instead.
            Cause::Stops => true,
            Cause::RecordsLost => self.effects_until_ms(Harm::LostRecords) >= Some(now_ms),
            Cause::UncleanStop => self.effects_until_ms(Harm::PlannedStop) >= Some(now_ms),
            _ => self.effects_until_ms(Harm::None) >= Some(now_ms),
        }
    }

    /// Notes which faults a person knows of. A warning is not repeated while its cause keeps coming back, so an earlier one
    /// counts too.
    pub(super) fn note_told(&mut self, has_outage: bool) {
        let is_told =
            |causes: &[Cause]| has_outage || causes.iter().any(|cause| self.warned.contains(cause));
        for fault in &mut self.faults {
            fault.is_told |= is_told(fault.rules.told_by);
        }
        self.demand.take_if(|(causes, _)| is_told(causes));
    }

    /// Does a person know of a lasting fault that hides some alarms?
    pub(super) fn is_warned(&self) -> bool {
        let mut lasting = self.faults.iter().filter(|fault| fault.ended_ms.is_none());
        lasting.any(|fault| fault.is_told && fault.rules.hides_alarms)
    }

    /// The time by which a person must have been told of some fault; `None` if no message is missing.
    pub(super) fn message_due_ms(&self) -> Option<i64> {
        let untold = self.faults.iter().filter(|fault| !fault.is_told);
        let demanded_ms = self.demand.map(|(_, due_ms)| due_ms);
        untold
            .map(|fault| self.until_ms(fault))
            .chain(demanded_ms)
            .min()
    }
}
