//! Asks the rule about the past, when a finding has arrived after others of its time have stopped counting. A held alarm that it
//! finds there is raised now. Any other alarm is over, so the watchdog names its object. Times are in ms since 1970.

use std::{cmp::Reverse, ops::Range};

use common::schema::{Severity, Verdict as _, urls::without_secrets};
use itertools::Itertools as _;

use crate::{
    object::{MAX_WHY_BYTES, Object, verdict_index},
    scenario::{Scenario, judge::Judge},
    update::{LateAlarm, ObjectUpdate},
    votes::checks::Check,
};

/// Maximum number of moments that are decided for one finding. Those with the most findings come first.
const MAX_MOMENTS: usize = 32;

/// A finding with the time in which it counts.
struct Dated<'c> {
    agent_id: &'c str,
    check: &'c Check,
    span: Range<i64>,
    is_past: bool,
}

/// A time, and the findings that count then.
struct Moment<'d> {
    at_ms: i64,
    findings: Vec<&'d Dated<'d>>,
}

impl<S: Scenario> ObjectUpdate<'_, S> {
    /// Call this after the finding `new` was stored, or was kept as a past one.
    pub(crate) fn decide_past(&mut self, object: &mut Object<S>, agent_id: &str, new: &Check) {
        let lifetimes = &self.processor.lifetimes;
        let span = new.observed_at_ms..new.expiry_ms(lifetimes).min(self.now_ms);
        let mut past = object.past.iter().flat_map(|past| &past.findings);
        if past.any(|old| overlap(&old.span(lifetimes), &span))
            && let Some(held) = self.find_past_alarms(object, (agent_id, new), &span)
        {
            object.hold.get_or_insert_default().verdict = Some(verdict_index(held));
        }
    }

    /// Returns the alarm that must be held now, and notes one that was missed.
    #[cold]
    fn find_past_alarms(
        &mut self,
        object: &Object<S>,
        (agent_id, new): (&str, &Check),
        span: &Range<i64>,
    ) -> Option<S::Verdict> {
        let scenario = self.processor.judge();
        let present = object.ruling(scenario, self.now_ms).decision.alarm();
        let counted = object.counted_checks(&scenario);
        let (findings, statuses): (Vec<_>, Vec<_>) = counted
            .iter()
            .partition(|(_, check)| self.is_problem_finding(check));
        let dated = self.dated_findings(object, &findings, span);
        let mut held = object.held_alarm(&scenario);
        let mut raising = None;
        let mut is_missed = false;
        for mut moment in moments(&dated, span) {
            moment.findings = self.without_milder_repeats(&moment.findings);
            let then = moment.object(&*scenario, &statuses, |_| true);
            let Some(alarm) = then.alarm_at(scenario, moment.at_ms) else {
                continue;
            };
            if !scenario.held_verdicts().contains(&alarm) {
                let is_other = |one: &Dated<'_>| one.agent_id != agent_id || one.check.id != new.id;
                let without = moment.object(&*scenario, &statuses, is_other);
                let known = severity(without.alarm_at(scenario, moment.at_ms));
                is_missed |= Some(alarm.severity()) > known.max(severity(present));
            } else if Some(alarm.severity()) > severity(held) {
                held = Some(alarm);
                raising = Some(moment.late_alarm(&then, scenario, alarm));
            }
        }
        if is_missed && raising.is_none() {
            self.note_missed(self.object_id());
        }
        self.late_alarm = Some(Box::new(raising?));
        held
    }

    /// The present `findings` and the past ones that count at some time in `span`.
    fn dated_findings<'c>(
        &self,
        object: &'c Object<S>,
        findings: &[&'c (&'c str, Check)],
        span: &Range<i64>,
    ) -> Vec<Dated<'c>> {
        let lifetimes = &self.processor.lifetimes;
        let mutes = self.processor.partition.mutes();
        let present = findings.iter().map(|(agent_id, check)| Dated {
            agent_id,
            check,
            span: check.observed_at_ms..check.expiry_ms(lifetimes),
            is_past: self.has_expired(check),
        });
        let past = object.past.iter().flat_map(|past| &past.findings);
        let past = past
            .filter(|old| old.kept_until_ms(lifetimes) > self.now_ms)
            .map(|old| Dated {
                agent_id: &old.agent_id,
                check: &old.check,
                span: old.span(lifetimes),
                is_past: self.has_expired(&old.check),
            });
        let counts = |one: &Dated<'_>| !object.is_excluded(one.agent_id, mutes, self.now_ms);
        (present.chain(past))
            .filter(|one| overlap(&one.span, span) && counts(one))
            .sorted_by_key(|one| (one.agent_id, &one.check.id))
            .collect()
    }

    /// `findings` are sorted by agent and name.
    fn without_milder_repeats<'d>(&self, findings: &[&'d Dated<'d>]) -> Vec<&'d Dated<'d>> {
        let by_name =
            findings.chunk_by(|a, b| (a.agent_id, &a.check.id) == (b.agent_id, &b.check.id));
        let worst = by_name.flat_map(|repeats| {
            repeats.iter().filter(|one| {
                repeats.len() == 1
                    || !repeats
                        .iter()
                        .any(|other| self.is_milder_repeat(one.check, other.check))
            })
        });
        worst.copied().collect()
    }
}

/// The moments in `span` that can have another alarm than the present. While findings only join, just the last moment is needed.
fn moments<'d>(dated: &'d [Dated<'d>], span: &Range<i64>) -> Vec<Moment<'d>> {
    let starts = dated.iter().map(|one| one.span.start.max(span.start));
    let starts = starts.sorted_unstable().dedup().collect_vec();
    let ends = dated
        .iter()
        .map(|one| one.span.end)
        .sorted_unstable()
        .collect_vec();
    let ended_by = |at_ms: i64| ends.partition_point(|end_ms| *end_ms <= at_ms);
    let next_starts = starts.iter().copied().skip(1).chain([i64::MAX]);
    let fullest = (starts.iter().copied().zip(next_starts))
        .filter(|(at_ms, next_ms)| ended_by(*next_ms) > ended_by(*at_ms))
        .map(|(at_ms, _)| Moment {
            at_ms,
            findings: dated
                .iter()
                .filter(|one| one.span.contains(&at_ms))
                .collect(),
        });
    fullest
        .filter(|moment| moment.findings.iter().any(|one| one.is_past))
        .sorted_by_key(|moment| Reverse(moment.findings.len()))
        .take(MAX_MOMENTS)
        .collect()
}

impl Moment<'_> {
    /// The object at this moment, with the findings that are wanted. Past statuses are not kept, so the present ones stand in.
    fn object<S: Scenario>(
        &self,
        scenario: &S,
        statuses: &[&(&str, Check)],
        is_wanted: impl Fn(&Dated<'_>) -> bool,
    ) -> Object<S> {
        let findings = self.findings.iter().filter(|one| is_wanted(one));
        let findings = findings.map(|one| (one.agent_id, one.check, one.span.start));
        let normal = statuses.iter().filter(|(_, check)| !check.is_trouble);
        let normal = normal.map(|(agent_id, check)| (*agent_id, check, self.at_ms));
        Object::imagine(scenario, findings.chain(normal).collect())
    }

    fn late_alarm<S: Scenario>(
        &self,
        then: &Object<S>,
        scenario: Judge<'_, S>,
        alarm: S::Verdict,
    ) -> LateAlarm {
        let why = scenario.why(&then.case(scenario, self.at_ms), Some(alarm));
        let findings = self.findings.iter().map(|one| {
            let first = Check {
                observed_at_ms: one.span.start,
                ..one.check.clone()
            };
            (one.agent_id.to_owned(), first)
        });
        LateAlarm {
            why: match why {
                Some(why) => {
                    let why = without_secrets(&why);
                    let why = &why[..why.floor_char_boundary(MAX_WHY_BYTES)];
                    format!("{why}, reported late")
                }
                None => "findings that were reported late".to_owned(),
            },
            findings: findings.collect(),
        }
    }
}

impl<S: Scenario> Object<S> {
    fn alarm_at(&self, scenario: Judge<'_, S>, at_ms: i64) -> Option<S::Verdict> {
        scenario.decide_case(&self.case(scenario, at_ms)).alarm()
    }
}

fn severity<V: common::schema::Verdict>(alarm: Option<V>) -> Option<Severity> {
    alarm.map(V::severity)
}

fn overlap(a: &Range<i64>, b: &Range<i64>) -> bool {
    a.start.max(b.start) < a.end.min(b.end)
}
