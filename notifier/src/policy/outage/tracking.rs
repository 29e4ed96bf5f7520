//! Tracks outages as incidents, so that they are grouped, retried and reminded of like any other subject.

use common::schema::Silence;
use itertools::Itertools as _;

use super::{
    Outage, OutageDetector, OutageScope, ProbeRound,
    checkpoint::{OutageReceipt, StoredOutage},
};
use crate::{
    policy::{
        NotificationPolicy, Timing, TrackedObject,
        incident::normal_state,
        notice::{AlertIdentity, NoticeItem},
        pending::NotificationLogEntry,
        subject::Subject,
    },
    routing::contact::RecipientKind,
};

/// The message about an end is retried for this time.
const MAX_END_AGE_MS: i64 = 24 * 60 * 60_000;

impl Timing {
    /// The times for outages. The detector has already waited before it ends one, so they are only grouped.
    pub(crate) fn for_outages(self, group_wait_ms: i64) -> Self {
        Self {
            group_wait_ms,
            group_interval_ms: 0,
            keep_firing_ms: Some(0),
            ..self
        }
    }
}

impl Outage {
    /// Gives `item` the period of the outage, which is earlier than its detection.
    pub(in crate::policy) fn describe(&self, item: &mut NoticeItem, kind: RecipientKind) {
        item.started_ms = self.began_ms;
        item.changed_ms = self.ended_ms.unwrap_or(self.began_ms);
        // The advice in the routes is about their objects.
        item.runbook = None;
        item.contact = None;
        // Kafka may have worked during a gap. Other recipients need its name to resolve the alert.
        if kind.is_for_people() && self.is_gap() && self.scope == OutageScope::Kafka {
            "notifier".clone_into(&mut item.state.object_id);
        }
    }
}

impl NotificationPolicy {
    /// Takes an outage that is new or has changed.
    pub(crate) fn outage(&mut self, outage: &Outage, now_ms: i64) {
        let name = outage.scope.name();
        let subject = Subject::Outage(outage.clone().into());
        let condition = outage.condition();
        match self.objects.get_mut(name) {
            Some(open) if open.tracked.may_be_alarm() => {
                let told = open
                    .tracked
                    .subject
                    .outage()
                    .map(|told| told.condition().level);
                open.tracked.subject = subject.clone();
                if Some(outage.condition().level) > told {
                    // Recipients get the outage again, as they would an alarm whose acknowledgement has ended.
                    open.tracked.unattended_ms = now_ms;
                    open.compare(&self.routes, self.timing);
                }
            }
            ended => {
                // A recipient that still waits for the end of the previous outage gets the end of this one.
                let mut told = ended
                    .map(|o| std::mem::take(&mut o.told))
                    .unwrap_or_default();
                told.retain(|(_, known)| known.is_open);
                let mut state = normal_state(
                    name,
                    condition.alert_name,
                    condition.verdict,
                    outage.began_ms,
                );
                state.severity = Some(condition.severity());
                self.insert(subject.clone(), state, told, now_ms);
            }
        }
        if outage.is_open() {
            return;
        }
        let end = normal_state(name, condition.alert_name, condition.end_verdict, now_ms);
        self.track(subject, end, now_ms);
        // One message covers the gap of all applications, but a pager can have an open alert for each.
        let is_covered = outage.is_gap() && outage.scope != OutageScope::Kafka;
        if let Some(object) = self.objects.get_mut(name) {
            for (to, known) in &mut object.told {
                // Another notifier may have sent the beginning.
                known.is_open |= !is_covered || self.routes.kind(to) == RecipientKind::Pager;
                known.is_owed = false;
            }
            object.compare(&self.routes, self.timing);
        }
    }

    /// Takes an outage of another notifier, with what that one has delivered.
    pub(crate) fn restore_outage(&mut self, stored: &StoredOutage, now_ms: i64) {
        self.outage(&stored.outage, now_ms);
        let condition = stored.outage.condition();
        let Some(object) = self.objects.get_mut(stored.outage.scope.name()) else {
            return;
        };
        // A pager whose routes no longer have the outage gets the end of its alert, so its receipt is taken too.
        for (to, receipt) in &stored.receipts {
            let is_pager = self.routes.kind(to) == RecipientKind::Pager;
            let verdict = if receipt.has_end {
                condition.end_verdict
            } else {
                condition.verdict
            };
            let known = NotificationLogEntry {
                verdict: Some(verdict.to_owned()),
                is_open: !receipt.has_end,
                thread: Some(receipt.thread_ms),
                sent_ms: now_ms,
                alert: is_pager.then(|| AlertIdentity::of(condition.verdict)),
                ..NotificationLogEntry::default()
            };
            object.told.retain(|(other, _)| other != to);
            object.told.push((to.clone(), known));
        }
        object.compare(&self.routes, self.timing);
    }

    /// Holds back the ends that `round` contradicts, and gives up those that are too old.
    pub(crate) fn probed(&mut self, round: &ProbeRound, now_ms: i64) {
        self.objects.awake_mut().retain(|_, object| {
            let Some(Outage {
                scope,
                ended_ms: Some(_),
                ..
            }) = object.tracked.subject.outage()
            else {
                return true;
            };
            object.set_unconfirmed(!round.confirms(scope), &self.routes, self.timing);
            now_ms - object.tracked.changed_ms < MAX_END_AGE_MS
        });
    }

    /// Silences the open outages during planned work. Afterwards, an outage is sent again if a probe fails, as any alarm
    /// would be. One that only waits for its end is not.
    pub(crate) fn silence_outages(
        &mut self,
        detector: &OutageDetector,
        round: &ProbeRound,
        now_ms: i64,
    ) {
        for object in self.objects.awake_mut().values_mut() {
            let tracked = &mut object.tracked;
            let Some(outage) = tracked.subject.outage().filter(|one| one.is_open()) else {
                continue;
            };
            let was_silenced = tracked.state.silence.is_some();
            let is_silenced = detector.is_excused(&outage.scope, now_ms)
                || was_silenced && round.is_recovering(&outage.scope);
            if is_silenced != was_silenced {
                tracked.state.silence = is_silenced.then_some(Silence {
                    operator: None,
                    note: None,
                    set_at_ms: now_ms,
                    expires_at_ms: i64::MAX,
                });
                tracked.unattended_ms = now_ms;
                object.compare(&self.routes, self.timing);
            }
        }
    }

    /// The outages that are open, or whose end is not delivered yet.
    pub(crate) fn unfinished_outages(&self) -> Vec<StoredOutage> {
        let stored = self.objects.awake().filter_map(unfinished);
        stored
            .sorted_by_key(|one| one.outage.scope.clone())
            .collect()
    }
}

fn unfinished(object: &TrackedObject) -> Option<StoredOutage> {
    let outage = object.tracked.subject.outage()?;
    let delivered = object
        .told
        .iter()
        .filter(|(_, known)| known.verdict.is_some());
    let receipts = delivered.map(|(to, known)| {
        let thread_ms = known.thread.unwrap_or(known.sent_ms);
        let has_end = !known.is_open;
        (to.clone(), OutageReceipt { thread_ms, has_end })
    });
    let is_waiting = object
        .told
        .iter()
        .any(|(_, known)| known.awaits_resolution());
    (outage.is_open() || is_waiting).then(|| StoredOutage {
        outage: outage.clone(),
        receipts: receipts.collect(),
    })
}
