//! The only rule of the chain: within a time limit, mail, pager and page agree with what the agents said, or a person is told
//! that they may not. The checker has no clock and does no I/O. Times are in ms since 1970.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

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

/// How a person is told that alarms may not get through.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Warning {
    OutageMail,
    OutageAlert,
    NoHeartbeat,
    /// The page has a problem that blocks alarms.
    PageBlocked,
    /// The page says that an agent may be locked out. Any caller can cause this, so it is never a false warning.
    PageHint,
}

/// What agents, people and the soak itself do and see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Observation {
    /// From now on, all agents of the site say whether it has an alarm.
    Said(String, bool),
    /// From now on, the channel shows whether the site has an alarm; `None` if it shows neither.
    Shown(Channel, String, Option<bool>),
    /// A warning begins or ends.
    Warned(Warning, bool),
    Heartbeat,
    /// A mail says that alerting is restored, and that reports from this period may be missing.
    Restored(RangeInclusive<i64>),
    /// Kafka has lost the site's only report, which it had accepted at this time.
    Lost(String, i64),
    /// The operator has made the site's agents repeat a lost report.
    Repeated(String),
    /// A fault begins. For an agent with a wrong token, a hint on the page is warning enough.
    FaultBegan {
        page_suffices: bool,
    },
    FaultEnded,
    /// Does any instance run from now on?
    ServiceRuns(bool),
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
    FalseWarning(Warning),
    InvalidPagerEvent(String),
}

#[derive(Debug, Default)]
struct SiteTruth {
    has_alarm: bool,
    views: BTreeMap<Channel, ChannelView>,
    /// When Kafka accepted the report that it has lost.
    lost_ms: Option<i64>,
    /// Has a mail named the time of that report, without a repetition so far?
    needs_repeat: bool,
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
    /// The present warnings, with their beginnings.
    warnings: BTreeMap<Warning, i64>,
    started_ms: Option<i64>,
    heartbeat_ms: Option<i64>,
    /// Until when the last fault may have effects; `i64::MAX` while it lasts.
    disturbed_until_ms: Option<i64>,
    page_suffices: bool,
    without_service_since_ms: Option<i64>,
    pub(super) breaches: BTreeSet<Breach>,
}

impl ChainChecker {
    /// The notifier must run with a third of `limit_ms` as `--outage-after`.
    pub(super) fn new(limit_ms: i64) -> Self {
        Self {
            limit_ms,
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

    pub(super) fn observe(&mut self, observation: Observation, now_ms: i64) {
        let is_dead = (self.without_service_since_ms)
            .is_some_and(|since_ms| now_ms - since_ms > self.in_flight_ms());
        match observation {
            Observation::Said(site, has_alarm) => {
                let site = self.site(&site);
                (site.has_alarm, site.lost_ms, site.needs_repeat) = (has_alarm, None, false);
            }
            Observation::Shown(channel, site, shown) => {
                self.site(&site).show(channel, shown, now_ms);
            }
            Observation::Warned(warning, true) => {
                _ = self.warnings.entry(warning).or_insert(now_ms);
            }
            Observation::Warned(warning, false) => _ = self.warnings.remove(&warning),
            Observation::Heartbeat => {
                self.heartbeat_ms = Some(now_ms);
                self.warnings.remove(&Warning::NoHeartbeat);
                self.breaches
                    .extend(is_dead.then_some(Breach::HeartbeatWithoutService));
            }
            Observation::Restored(period) => self.restored(&period, is_dead, now_ms),
            Observation::Lost(site, at_ms) => self.site(&site).lost_ms = Some(at_ms),
            Observation::Repeated(site) => {
                let site = self.site(&site);
                site.needs_repeat = false;
                site.views.values_mut().for_each(|view| view.due_ms = None);
            }
            Observation::FaultBegan { page_suffices } => {
                (self.disturbed_until_ms, self.page_suffices) = (Some(i64::MAX), page_suffices);
            }
            Observation::FaultEnded => self.disturbed_until_ms = Some(now_ms + self.limit_ms),
            Observation::ServiceRuns(runs) => {
                self.without_service_since_ms = (!runs).then_some(now_ms);
            }
            Observation::PagerRefused(why) => {
                _ = self.breaches.insert(Breach::InvalidPagerEvent(why));
            }
        }
        self.advance(now_ms);
    }

    fn restored(&mut self, period: &RangeInclusive<i64>, is_dead: bool, now_ms: i64) {
        // A mail about the end of an outage counts as an all-clear only if no other outage is open.
        if !self.warnings.contains_key(&Warning::OutageMail) && is_dead {
            self.breaches.insert(Breach::RestoredWithoutService);
        }
        if Some(*period.start().min(&now_ms)) > self.disturbed_until_ms {
            self.breaches
                .insert(Breach::FalseWarning(Warning::OutageMail));
        }
        let named = period.start() - WRITE_BACK_MS..=*period.end();
        for site in self.sites.values_mut() {
            site.needs_repeat |= site.lost_ms.is_some_and(|ms| named.contains(&ms));
        }
    }

    /// Lets time pass. Must be called about once a second.
    pub(super) fn advance(&mut self, now_ms: i64) {
        let (after_ms, in_flight_ms) = (self.outage_after_ms(), self.in_flight_ms());
        let first_due_ms = *self.started_ms.get_or_insert(now_ms) + self.limit_ms;
        if now_ms > self.heartbeat_ms.map_or(first_due_ms, |ms| ms + after_ms) {
            self.warnings.entry(Warning::NoHeartbeat).or_insert(now_ms);
        }
        let is_open = self.warnings.contains_key(&Warning::OutageMail);
        let factor = if is_open { FLAPPING_FACTOR } else { 3 };
        for (&warning, &since_ms) in &self.warnings {
            let is_justified =
                |until_ms| since_ms <= until_ms && now_ms - factor * after_ms <= until_ms;
            // The page may show a takeover while it lasts.
            let is_brief = warning == Warning::PageBlocked && now_ms - since_ms <= after_ms;
            if warning != Warning::PageHint
                && !is_brief
                && !self.disturbed_until_ms.is_some_and(is_justified)
            {
                self.breaches.insert(Breach::FalseWarning(warning));
            }
        }
        let is_told = self.is_told();
        for (name, site) in &mut self.sites {
            for (&channel, view) in &mut site.views {
                if view.shown == Some(site.has_alarm) {
                    (view.due_ms, view.cleared_ms) = (None, None);
                    continue;
                }
                let due_ms = view.due_ms.get_or_insert(now_ms + self.limit_ms);
                if is_told {
                    // Corrections may still be on their way when the warning ends.
                    *due_ms = (*due_ms).max(now_ms + after_ms);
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

    /// Does a person know that alarms may not get through?
    pub(super) fn is_told(&self) -> bool {
        self.warnings.keys().any(|warning| match warning {
            Warning::OutageMail | Warning::OutageAlert | Warning::NoHeartbeat => true,
            Warning::PageBlocked | Warning::PageHint => {
                self.page_suffices && self.disturbed_until_ms == Some(i64::MAX)
            }
        })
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

    /// Does everything agree, without a warning, and with a recent heartbeat?
    pub(super) fn is_calm(&self, now_ms: i64) -> bool {
        self.all_agree()
            && self.warnings.keys().all(|one| *one == Warning::PageHint)
            && self.heartbeat_ms >= Some(now_ms - self.in_flight_ms())
    }

    /// The sites whose monitors an operator would check, after a mail about a period with missing reports.
    pub(super) fn to_repeat(&self) -> Vec<String> {
        let named = self.sites.iter().filter(|(_, site)| site.needs_repeat);
        named.map(|(name, _)| name.clone()).collect()
    }
}

impl SiteTruth {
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
