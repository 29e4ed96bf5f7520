//! The rule of the chain, in both directions. Within a time limit, mail, pager and page agree with what the agents said, or a
//! person is told that they may not. Each outage message and each warning needs a fault that explains it, and none may begin
//! during planned work. When that work has ended, the channels agree with the agents, or a message has named the gap.
//!
//! The checker has no clock and does no I/O. Times are in ms since 1970.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

mod blockage;
mod faults;

use blockage::Blockage;
use faults::FaultLog;
pub(super) use faults::{Cause, FaultRules, Harm};

/// Linux writes a file back about 30 s after its change. So a power cut loses reports from this long before the outage.
const WRITE_BACK_MS: i64 = 30_000;
/// The notifier delays the end of an outage that flaps by up to this multiple of `--outage-after`.
const FLAPPING_FACTOR: i64 = 16;

/// Where a person learns of an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Channel {
    Mail,
    Pager,
    Page,
    /// The page's hint that no route covers an alarm.
    NoRouteHint,
}

/// What shows that alarms cannot get through.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OutageSign {
    OutageMail,
    OutageAlert,
    NoHeartbeat,
    /// The page has a problem that blocks alarms. Unlike the other signs, this one excuses no disagreement.
    PageBlocked,
}

/// What agents, people and the soak itself do and see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Observation {
    /// From now on, all agents of the site say whether it has an alarm.
    Said(String, bool),
    /// From now on, the channel shows whether the site has an alarm; `None` if it shows neither.
    Shown(Channel, String, Option<bool>),
    /// A sign of an outage begins or ends.
    Signalled(OutageSign, bool),
    /// A person gets a warning.
    Warned(Cause),
    Heartbeat,
    /// A mail says that alerting is restored.
    Restored,
    /// A mail says that reports from this period may be missing.
    Gap(RangeInclusive<i64>),
    /// The site had an attack while the service was stopped, so it must get a mail.
    Missed(String),
    /// The site's recipient gets a mail.
    Mailed(String),
    /// The site's only report, which was sent at this time, is lost.
    Lost(String, i64),
    /// The operator has made the site's agents repeat a lost report.
    Repeated(String),
    FaultBegan(FaultRules),
    FaultEnded,
    /// All has been calm for a while.
    Settled,
    /// Does any instance run from now on?
    ServiceRuns(bool),
    /// The notifier was stopped, so there is no heartbeat until it is back.
    NotifierStopped,
    /// Are all objects silenced from now on?
    PlannedWork(bool),
    /// From now on, no alarm can begin, so only an outage is right; or that is over.
    AlarmsBlocked(bool),
    /// From now on, a person must get one of these warnings, or an outage.
    WarningDue(&'static [Cause]),
    /// While Kafka is down, a read with `?stale=` lacks this site.
    NoLastKnownState(String),
    /// The pager has refused an event, for this reason.
    PagerRefused(String),
}

/// A breach of the rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Breach {
    /// The channel has disagreed with the site's agents for too long, and no warning excuses that.
    Disagrees(Channel, String),
    /// The channel has ended the alarm of a site that stayed under attack.
    FalseAllClear(Channel, String),
    HeartbeatWithoutService,
    RestoredWithoutService,
    FalseOutage(OutageSign),
    FalseWarning(Cause),
    /// A mail names a period that begins after the last fault.
    FalseGap,
    /// No person has learned of a fault that needs a warning.
    Untold,
    /// No alarm can begin, but no outage is open, or the heartbeat goes on.
    OutageUntold,
    /// The outage has ended, or the heartbeat has returned, while still no alarm can begin.
    OutageEndedEarly,
    LastKnownStateMissing(String),
    /// The site's attack has waited in Kafka, and was never mailed.
    Unmailed(String),
    InvalidPagerEvent(String),
}

#[derive(Debug, Default)]
struct SiteTruth {
    has_alarm: bool,
    views: BTreeMap<Channel, ChannelView>,
    /// When the report was sent that is lost.
    lost_ms: Option<i64>,
    /// Has a mail named the time of that report, without a repetition so far?
    needs_repeat: bool,
    /// When it must have got a mail about an attack that is over.
    mail_due_ms: Option<i64>,
}

#[derive(Debug, Default)]
struct ChannelView {
    shown: Option<bool>,
    /// While the channel disagrees: when it must agree.
    due_ms: Option<i64>,
    /// When it ended an alarm that goes on.
    cleared_ms: Option<i64>,
}

#[derive(Debug, Default)]
pub(super) struct ChainChecker {
    limit_ms: i64,
    sites: BTreeMap<String, SiteTruth>,
    /// The present signs, with their beginnings.
    signs: BTreeMap<OutageSign, i64>,
    started_ms: Option<i64>,
    heartbeat_ms: Option<i64>,
    faults: FaultLog,
    now_ms: i64,
    without_service_since_ms: Option<i64>,
    planned_work_since_ms: Option<i64>,
    is_notifier_stopped: bool,
    blockage: Option<Blockage>,
    pub(super) breaches: BTreeSet<Breach>,
}

impl ChainChecker {
    /// The notifier must run with a third of `limit_ms` as `--outage-after`.
    pub(super) fn new(limit_ms: i64) -> Self {
        Self {
            limit_ms,
            faults: FaultLog::new(limit_ms),
            ..Self::default()
        }
    }

    /// Adds a site without an alarm, which these channels must show.
    pub(super) fn add_site(&mut self, site: &str, channels: &[Channel]) {
        let view = || ChannelView {
            shown: Some(false),
            ..ChannelView::default()
        };
        let views = channels.iter().map(|channel| (*channel, view()));
        self.site(site).views.extend(views);
    }

    fn site(&mut self, site: &str) -> &mut SiteTruth {
        self.sites.entry(site.to_owned()).or_default()
    }

    fn outage_after_ms(&self) -> i64 {
        self.limit_ms / 3
    }

    /// How long a message may be on its way.
    fn in_flight_ms(&self) -> i64 {
        self.limit_ms / 9
    }

    /// Has no instance run for longer than a message is on its way?
    fn is_dead(&self, now_ms: i64) -> bool {
        self.without_service_since_ms
            .is_some_and(|since_ms| now_ms - since_ms > self.in_flight_ms())
    }

    /// Had the planned work that lasts now begun so long before `at_ms` that no earlier message was on its way?
    fn is_in_planned_work(&self, at_ms: i64) -> bool {
        self.planned_work_since_ms
            .is_some_and(|since_ms| at_ms - since_ms > self.in_flight_ms())
    }

    fn breach_if(&mut self, is_breached: bool, breach: Breach) {
        if is_breached {
            self.breaches.insert(breach);
        }
    }

    pub(super) fn observe(&mut self, observation: Observation, now_ms: i64) {
        match observation {
            Observation::Said(site, has_alarm) => self.site(&site).say(has_alarm),
            Observation::Shown(channel, site, shown) => {
                self.site(&site).show(channel, shown, now_ms);
            }
            Observation::Signalled(sign, true) => _ = self.signs.entry(sign).or_insert(now_ms),
            Observation::Signalled(sign, false) => _ = self.signs.remove(&sign),
            Observation::Warned(cause) => {
                let is_explained = self.faults.warned(cause, now_ms);
                self.breach_if(
                    !is_explained || self.is_in_planned_work(now_ms),
                    Breach::FalseWarning(cause),
                );
            }
            Observation::Heartbeat => {
                self.heartbeat_ms = Some(now_ms);
                self.is_notifier_stopped = false;
                self.signs.remove(&OutageSign::NoHeartbeat);
                self.breach_if(self.is_dead(now_ms), Breach::HeartbeatWithoutService);
            }
            Observation::Restored => {
                // The mail counts as an all-clear only if no other outage is open.
                let is_all_clear = !self.signs.contains_key(&OutageSign::OutageMail);
                self.breach_if(
                    is_all_clear && self.is_dead(now_ms),
                    Breach::RestoredWithoutService,
                );
            }
            Observation::Gap(period) => self.gap(&period, now_ms),
            Observation::Missed(site) => {
                self.site(&site).mail_due_ms = Some(now_ms + self.limit_ms);
            }
            Observation::Mailed(site) => self.site(&site).mail_due_ms = None,
            Observation::Lost(site, at_ms) => self.site(&site).lost_ms = Some(at_ms),
            Observation::Repeated(site) => self.site(&site).repeat(),
            Observation::FaultBegan(rules) => self.faults.begin(rules),
            Observation::FaultEnded => self.faults.end(now_ms),
            Observation::Settled => self.faults.settle(now_ms),
            Observation::ServiceRuns(runs) => {
                self.without_service_since_ms = (!runs).then_some(now_ms);
            }
            Observation::NotifierStopped => self.is_notifier_stopped = true,
            Observation::PlannedWork(lasts) => self.planned_work_since_ms = lasts.then_some(now_ms),
            Observation::AlarmsBlocked(are_blocked) => {
                let due_ms = now_ms + self.limit_ms;
                self.blockage = are_blocked.then_some(Blockage::Untold { due_ms });
            }
            Observation::WarningDue(causes) => self.faults.demand(causes, now_ms),
            Observation::NoLastKnownState(site) => {
                self.breaches.insert(Breach::LastKnownStateMissing(site));
            }
            Observation::PagerRefused(why) => {
                self.breaches.insert(Breach::InvalidPagerEvent(why));
            }
        }
        self.advance(now_ms);
    }

    fn gap(&mut self, period: &RangeInclusive<i64>, now_ms: i64) {
        let began_ms = Some(*period.start().min(&now_ms));
        self.breach_if(
            began_ms > self.faults.effects_until_ms(Harm::PlannedStop),
            Breach::FalseGap,
        );
        let named = period.start() - WRITE_BACK_MS..=*period.end();
        for site in self.sites.values_mut() {
            site.needs_repeat |= site.lost_ms.is_some_and(|ms| named.contains(&ms));
        }
    }

    /// Lets time pass. Must be called about once a second.
    pub(super) fn advance(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        let first_due_ms = *self.started_ms.get_or_insert(now_ms) + self.limit_ms;
        if now_ms
            > self
                .heartbeat_ms
                .map_or(first_due_ms, |ms| ms + self.outage_after_ms())
        {
            self.signs.entry(OutageSign::NoHeartbeat).or_insert(now_ms);
        }
        for (sign, since_ms) in self.signs.clone() {
            self.breach_if(
                !self.is_justified(sign, since_ms),
                Breach::FalseOutage(sign),
            );
        }
        self.faults.note_told(self.is_outage_told());
        self.breach_if(
            self.faults.message_due_ms().is_some_and(|ms| now_ms > ms),
            Breach::Untold,
        );
        self.check_blockage(now_ms);
        self.check_sites(now_ms);
    }

    fn check_blockage(&mut self, now_ms: i64) {
        let is_shown = self.has_open_outage() && self.signs.contains_key(&OutageSign::NoHeartbeat);
        if let Some(blockage) = &mut self.blockage {
            self.breaches.extend(blockage.advance(is_shown, now_ms));
        }
    }

    /// Has a fault caused the sign that began at `since_ms`, and may the sign still last?
    fn is_justified(&self, sign: OutageSign, since_ms: i64) -> bool {
        let after_ms = self.outage_after_ms();
        let (harm, factor) = match sign {
            // The page may show a takeover while it lasts.
            OutageSign::PageBlocked if self.now_ms - since_ms <= after_ms => return true,
            OutageSign::PageBlocked if self.planned_work_since_ms.is_some() => return true,
            OutageSign::NoHeartbeat if self.is_notifier_stopped => (Harm::PlannedStop, 3),
            _ if self.is_in_planned_work(since_ms) => return false,
            OutageSign::PageBlocked | OutageSign::NoHeartbeat => (Harm::PlannedStop, 3),
            OutageSign::OutageMail | OutageSign::OutageAlert => (Harm::Outage, FLAPPING_FACTOR),
        };
        // Each failed probe begins the wait for the end again, and a rolling restart can cause one.
        let is_overdue =
            Some(self.now_ms - factor * after_ms) > self.faults.effects_until_ms(Harm::Routine);
        Some(since_ms) <= self.faults.interrupts_until_ms(harm) && !is_overdue
    }

    fn check_sites(&mut self, now_ms: i64) {
        // A person who has silenced all objects knows that no alarm is sent.
        let is_told = self.is_told() || self.planned_work_since_ms.is_some();
        let has_open_outage = self.has_open_outage();
        let limit_ms = self.limit_ms;
        let in_flight_ms = self.in_flight_ms();
        // Corrections may still be on their way when the excuse ends.
        let excused_ms = now_ms + self.outage_after_ms();
        for (name, site) in &mut self.sites {
            if site.mail_due_ms.is_some_and(|due_ms| now_ms > due_ms) {
                self.breaches.insert(Breach::Unmailed(name.clone()));
            }
            // The message about the end of an outage will name the time of a lost report.
            let is_excused = is_told || has_open_outage && site.lost_ms.is_some();
            for (&channel, view) in &mut site.views {
                if view.shown == Some(site.has_alarm) {
                    view.due_ms = None;
                    view.cleared_ms = None;
                    continue;
                }
                let due_ms = view.due_ms.get_or_insert(now_ms + limit_ms);
                if is_excused {
                    *due_ms = (*due_ms).max(excused_ms);
                }
                if now_ms > *due_ms {
                    self.breaches
                        .insert(Breach::Disagrees(channel, name.clone()));
                }
                let is_false = |cleared_ms| match channel {
                    Channel::Mail => true,
                    // To page again, the notifier resolves an alert and triggers a new one.
                    Channel::Pager => now_ms - cleared_ms > in_flight_ms,
                    Channel::Page | Channel::NoRouteHint => false,
                };
                if view.cleared_ms.is_some_and(is_false) {
                    self.breaches
                        .insert(Breach::FalseAllClear(channel, name.clone()));
                }
            }
        }
    }

    pub(super) fn has_open_outage(&self) -> bool {
        let signs = [OutageSign::OutageMail, OutageSign::OutageAlert];
        signs.iter().any(|sign| self.signs.contains_key(sign))
    }

    /// An outage that only waits for its end, because it may be flapping, excuses nothing.
    fn is_outage_told(&self) -> bool {
        let is_current = self.faults.interrupts_until_ms(Harm::Outage) >= Some(self.now_ms);
        self.has_open_outage() && is_current || self.signs.contains_key(&OutageSign::NoHeartbeat)
    }

    /// Does a person know that alarms may be missing?
    pub(super) fn is_told(&self) -> bool {
        self.is_outage_told() || self.faults.is_warned()
    }

    /// Has a person got each warning and each outage that is due?
    pub(super) fn lacks_no_message(&self) -> bool {
        self.faults.message_due_ms().is_none()
            && !matches!(self.blockage, Some(Blockage::Untold { .. }))
    }

    /// The sites about which all channels agree with the agents, and whether each has an alarm.
    pub(super) fn agreeing(&self) -> BTreeMap<String, bool> {
        let agreeing = (self.sites.iter())
            .filter(|(_, site)| site.views.values().all(|view| view.due_ms.is_none()));
        agreeing
            .map(|(name, site)| (name.clone(), site.has_alarm))
            .collect()
    }

    pub(super) fn attacked(&self) -> BTreeSet<String> {
        let attacked = self.sites.iter().filter(|(_, site)| site.has_alarm);
        attacked.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn all_agree(&self) -> bool {
        self.agreeing().len() == self.sites.len()
    }

    /// Does everything agree, with a recent heartbeat, and without a missing message or a current outage?
    pub(super) fn is_calm(&self) -> bool {
        self.all_agree()
            && self.heartbeat_ms >= Some(self.now_ms - self.in_flight_ms())
            && self.sites.values().all(|site| site.mail_due_ms.is_none())
            && self.lacks_no_message()
            && !self.signs.contains_key(&OutageSign::PageBlocked)
            && !self.is_outage_told()
    }

    /// The sites whose monitors an operator would check, after a mail about a period with missing reports.
    pub(super) fn to_repeat(&self) -> Vec<String> {
        let named = self.sites.iter().filter(|(_, site)| site.needs_repeat);
        named.map(|(name, _)| name.clone()).collect()
    }
}

impl SiteTruth {
    fn say(&mut self, has_alarm: bool) {
        self.has_alarm = has_alarm;
        self.lost_ms = None;
        self.needs_repeat = false;
    }

    fn repeat(&mut self) {
        self.needs_repeat = false;
        for view in self.views.values_mut() {
            view.due_ms = None;
        }
    }

    fn show(&mut self, channel: Channel, shown: Option<bool>, now_ms: i64) {
        let Some(view) = self.views.get_mut(&channel) else {
            return;
        };
        if self.has_alarm && self.lost_ms.is_none() && shown == Some(false) && view.shown != shown {
            view.cleared_ms = Some(now_ms);
        }
        view.shown = shown;
    }
}

#[cfg(test)]
mod tests;
