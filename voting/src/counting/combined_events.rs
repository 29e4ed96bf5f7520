//! Counts the events of all agents of an object together, and describes them. Times are in ms since 1970.

use std::collections::BTreeMap;

use common::schema::Phase;
use itertools::Itertools as _;

use crate::{
    agents::mutes::Mutes,
    object::Object,
    scenario::Scenario,
    votes::{
        Lifetimes, StoredValue,
        checks::{Burst, Check, Checks, ChecksExpired, Events, Period, describe},
    },
};

/// An alarm begins with the first few events, so its state is published again after this time, in ms. That is less than a
/// notifier waits by default.
const FIRST_UPDATE_MS: i64 = 2_000;
/// Each further update comes when the incident is this many times as old.
const UPDATE_FACTOR: i64 = 10;
/// A description names keys until they have this length, in bytes.
const KEYS_BYTES: usize = 100;

/// What [`Object::follow_events`] has done.
#[derive(Debug, Default)]
pub(crate) struct EventsFollowed {
    pub(crate) has_trouble_begun: bool,
    pub(crate) has_trouble_ended: bool,
    /// Must the state be published, even if its verdict stays?
    pub(crate) is_update: bool,
    /// When the function must be called again.
    pub(crate) next_ms: Option<i64>,
}

/// The checks of all agents that have this id and window.
struct EventGroup {
    check_id: String,
    window_ms: Option<i64>,
    /// Set while their events together reach the threshold.
    burst: Option<Burst>,
}

/// What one check of one agent has seen of the trouble.
struct EventTotal<'c> {
    agent_id: &'c str,
    period: &'c Period,
    has_all_clients: bool,
}

/// Events without a key count requests, whoever has sent them. If their summary knows senders, those include ordinary visitors.
fn counts_all_clients(check: &Check, total: &Period) -> bool {
    let mut events = check.events.iter().flat_map(|events| &events.newest);
    total.has_senders() && events.all(|event| event.key.is_none())
}

impl<S: Scenario> Object<S> {
    /// Is this a late event from the time of an alarm that has ended, or from before it? Such an event must not raise a
    /// second alarm for the same attack.
    pub(crate) fn is_told(&self, new: &Check, now_ms: i64) -> bool {
        let Some((window, alarm)) = new.window().zip(self.event_alarm.as_ref()) else {
            return false;
        };
        self.trouble.is_empty()
            && new.observed_at_ms < alarm.covers_ms.min(now_ms.saturating_sub(window.length_ms))
    }

    /// Like [`Self::is_told`], for stored events. An old burst can show again when the checks of some agents have expired.
    fn is_burst_told(&self, burst: &Burst, window_ms: Option<i64>, now_ms: i64) -> bool {
        let Some((window_ms, alarm)) = window_ms.zip(self.event_alarm.as_ref()) else {
            return false;
        };
        let covers_ms = burst.first_ms.saturating_add(window_ms);
        let has_ended = self
            .incident
            .as_ref()
            .is_none_or(|incident| incident.phase == Phase::Calm);
        covers_ms <= now_ms
            && (covers_ms < alarm.covers_ms || covers_ms == alarm.covers_ms && has_ended)
    }

    /// Call this after each change of an object with checks and an incident.
    #[inline(never)]
    pub(crate) fn note_event_alarm(&mut self) {
        let windows = self
            .unmuted_checks()
            .filter(|check| check.is_trouble)
            .filter_map(Check::window);
        let ends = windows
            .filter_map(|window| Some(window.burst?.first_ms.saturating_add(window.length_ms)));
        if let Some(covers_ms) = ends.max() {
            let alarm = self.event_alarm.get_or_insert_default();
            alarm.covers_ms = alarm.covers_ms.max(covers_ms);
        }
    }

    /// Call this when an event with a window was stored.
    pub(crate) fn plan_update(&mut self) {
        if self.is_alarm_by_votes()
            && let Some(alarm) = &mut self.event_alarm
            && let Some(incident) = &self.incident
            && let Some(current) = &self.current
        {
            let age_ms = (current.since_ms - incident.began_ms).saturating_mul(UPDATE_FACTOR);
            alarm.update_ms = Some(
                incident
                    .began_ms
                    .saturating_add(age_ms.max(FIRST_UPDATE_MS)),
            );
        }
    }

    /// Call this in each change of an object with checks, before its exclusions are applied.
    #[inline(never)]
    pub(crate) fn follow_events(
        &mut self,
        scenario: &S,
        mutes: &Mutes,
        lifetimes: &Lifetimes,
        now_ms: i64,
    ) -> EventsFollowed {
        if scenario.verdict_of_combined_events().is_some() {
            self.note_first_event();
        }
        let mut followed = match scenario
            .vote_of_combined_events()
            .and_then(|alarm| Some([self.normal_vote()?, StoredValue::of(alarm)]))
        {
            Some(votes) => self.count_together(votes, mutes, lifetimes, now_ms),
            None => EventsFollowed::default(),
        };
        let is_alarm = self.is_alarm_by_votes();
        if let Some(alarm) = &mut self.event_alarm {
            followed.is_update = alarm
                .update_ms
                .take_if(|at_ms| *at_ms <= now_ms || !is_alarm)
                .is_some()
                && is_alarm;
            followed.next_ms = followed.next_ms.into_iter().chain(alarm.update_ms).min();
        }
        followed
    }

    /// Checks expire, so the object must remember that it has had events.
    fn note_first_event(&mut self) {
        let mut checks = self.checks.iter().flat_map(|checks| checks.iter());
        if self.event_alarm.is_none() && checks.any(|(_, check)| check.events.is_some()) {
            self.event_alarm = Some(Box::default());
        }
    }

    #[inline(always)]
    pub(crate) fn has_had_events(&self) -> bool {
        self.event_alarm.is_some()
    }

    /// Counts the events of all checks with the same id and window together, and lets each of these checks vote by the
    /// result. The threshold n is the lowest among them. Each check has kept its n newest attackers, so together they
    /// have the n newest of all. `votes` are the normal vote and the alarm.
    fn count_together(
        &mut self,
        votes: [StoredValue; 2],
        mutes: &Mutes,
        lifetimes: &Lifetimes,
        now_ms: i64,
    ) -> EventsFollowed {
        let mut checks = self.checks.take().unwrap_or_default();
        let mut followed = EventsFollowed::default();
        for group in self.groups_of_events(&checks, mutes, now_ms) {
            checks.change_each(|agent_id, agent| {
                let member = agent.get_mut(&group.check_id).filter(|check| {
                    self.combined_events(agent_id, check, mutes, now_ms)
                        .is_some_and(|events| events.window_ms() == group.window_ms)
                });
                let Some(check) = member else {
                    return 0;
                };
                let was_trouble = check.is_trouble;
                let grown = check.follow_burst(group.burst, votes, now_ms);
                let expiry_ms = check.expiry_ms(lifetimes);
                followed.next_ms = followed.next_ms.into_iter().chain([expiry_ms]).min();
                if check.is_trouble != was_trouble {
                    followed.has_trouble_begun |= !was_trouble;
                    followed.has_trouble_ended |= was_trouble;
                    if let Some(incident) = self.incident.as_mut().filter(|_| !was_trouble) {
                        incident.agree(agent_id);
                    }
                    self.vote_by_checks(agent_id, agent, &ChecksExpired::default());
                }
                grown
            });
        }
        self.checks = Some(checks);
        followed
    }

    /// The events of a check, if they count together with those of other agents.
    fn combined_events<'c>(
        &self,
        agent_id: &str,
        check: &'c Check,
        mutes: &Mutes,
        now_ms: i64,
    ) -> Option<&'c Events> {
        let events = check.events.as_deref()?;
        (check.weight > 0 && !self.is_excluded(agent_id, mutes, now_ms)).then_some(events)
    }

    fn groups_of_events(&self, checks: &Checks, mutes: &Mutes, now_ms: i64) -> Vec<EventGroup> {
        let mut members = BTreeMap::<_, Vec<_>>::new();
        for (agent_id, check) in checks.iter() {
            if let Some(events) = self.combined_events(agent_id, check, mutes, now_ms) {
                let group = (&check.id, events.window_ms());
                members.entry(group).or_default().push(events);
            }
        }
        let groups = members.into_iter().map(|((id, window_ms), members)| {
            let needed = members
                .iter()
                .fold(u8::MAX, |lowest, events| lowest.min(events.needed));
            let lists = members.iter().map(|events| &events.newest[..]);
            EventGroup {
                check_id: id.clone(),
                window_ms,
                burst: Burst::find_open(lists, needed, window_ms, now_ms)
                    .filter(|burst| !self.is_burst_told(burst, window_ms, now_ms)),
            }
        });
        groups.collect()
    }

    fn unmuted_checks(&self) -> impl Iterator<Item = &Check> {
        self.unmuted_checks_with_agents().map(|(_, check)| check)
    }

    fn unmuted_checks_with_agents(&self) -> impl Iterator<Item = (&str, &Check)> {
        let checks = self.checks.iter().flat_map(|checks| checks.iter());
        checks.filter(|(agent_id, _)| !self.is_suspended(agent_id.as_bytes()))
    }

    /// The summaries of the trouble that is open, or has been during the open incident. An agent's summary of all requests has the
    /// refused ones too, so it replaces that agent's summary of attacks.
    fn totals_of_events(&self) -> Vec<EventTotal<'_>> {
        let began_ms = self
            .incident
            .as_ref()
            .map_or(i64::MAX, |incident| incident.began_ms);
        let totals = self
            .unmuted_checks_with_agents()
            .filter_map(|(agent_id, check)| {
                let window = check.window()?;
                let period = window.total.as_ref()?;
                let is_part = check.is_trouble || window.burst?.end_ms > began_ms;
                is_part.then(|| EventTotal {
                    agent_id,
                    period,
                    has_all_clients: counts_all_clients(check, period),
                })
            });
        let mut totals = totals.collect_vec();
        let of_floods = totals.iter().filter(|total| total.has_all_clients);
        let flooded = of_floods.map(|total| total.agent_id).collect_vec();
        totals.retain(|total| total.has_all_clients || !flooded.contains(&total.agent_id));
        totals
    }

    /// Describes the events that have reached their threshold, now or during the open incident.
    pub(crate) fn describe_events(&self) -> Option<String> {
        let open = self
            .unmuted_checks()
            .filter(|check| check.has_enough_events());
        let events = open
            .flat_map(|check| &check.events)
            .flat_map(|events| events.counted(true));
        let totals = self.totals_of_events();
        let periods = totals.iter().map(|total| total.period.clone());
        let Some(total) = periods.reduce(Period::merged) else {
            return describe(events);
        };
        let has_visitors = totals.iter().any(|total| total.has_all_clients);
        let mut text = total.describe(if has_visitors { "client" } else { "attacker" });
        let mut separator = "; latest attackers: ";
        let limit = text.len() + KEYS_BYTES;
        let newest = events.sorted_by_key(|event| event.observed_at_ms).rev();
        for key in newest.filter_map(|event| event.key.as_deref()).unique() {
            if text.len() < limit {
                text.extend([std::mem::replace(&mut separator, ", "), key]);
            }
        }
        Some(text)
    }
}
