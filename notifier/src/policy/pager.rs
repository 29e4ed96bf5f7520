//! The rules for pagers.
//!
//! A pager keeps each alert until it is resolved. So each notice is one event about one alert, and the notification log
//! has what the pager has accepted of it. Events can be repeated without harm: if an outcome is unknown, the alert counts
//! as open, and the event is sent again in its turn.

use super::{
    notice::{AlertIdentity, NoticeEntry, NoticeItem},
    pending::{Delay, NotificationLogEntry, NotifyReason, RecipientCase, Update},
};

/// With this number of superseded alerts, an object gets no new alert until one of them is resolved.
const MAX_SUPERSEDED: usize = 8;

impl RecipientCase<'_> {
    /// The next event. `usual` is the update that any other recipient would need if the object were not silenced.
    pub(super) fn next_event(&self, usual: Option<Update>) -> Option<Update> {
        use NotifyReason::{Downgrade, Firing, Paused, Reminder, Repeat, Resolved};
        let tracked = self.tracked;
        let known = self.known;
        let own = match usual {
            Some((Paused | Resolved, _)) if !known.is_open => None,
            Some((reason @ (Firing | Downgrade), _)) if tracked.state.silence.is_some() => {
                Some((reason, Err(Delay::Silenced)))
            }
            // This opens the alert again if an operator has resolved it at the pager.
            Some((Reminder, due)) => Some((Repeat, due)),
            other => other,
        };
        let soon_ms = self.grouped(tracked.changed_ms.max(tracked.unattended_ms));
        let is_new_alarm = matches!(own, Some((Firing, Ok(due_ms))) if due_ms <= soon_ms);
        // While the pager rejects events, the new alert and the old ones take turns.
        let alarm_goes_first = is_new_alarm
            && known.superseded.len() < MAX_SUPERSEDED
            && known.rejections.is_multiple_of(2);
        let lacks_acknowledgement =
            known.is_open && !known.is_acknowledged && tracked.state.acknowledgement.is_some();
        if !known.superseded.is_empty() && !alarm_goes_first {
            Some((NotifyReason::Superseded, Ok(0)))
        } else if lacks_acknowledgement && !is_new_alarm && self.is_firing() {
            Some((NotifyReason::Acknowledged, Ok(0)))
        } else {
            own
        }
    }

    /// The alert that an event is about. `new` describes the present alarm. A pager rings only for a new alert, so one
    /// begins when the severity rises, and when an acknowledgement or a silence has ended.
    pub(super) fn pager_alert(
        &self,
        reason: NotifyReason,
        mut new: AlertIdentity,
    ) -> AlertIdentity {
        let tracked = self.tracked;
        let known = self.known;
        new.since_ms = Some(tracked.alert_since_ms());
        let old = match reason {
            NotifyReason::Superseded => known.superseded.first(),
            NotifyReason::Firing | NotifyReason::Downgrade => known
                .alert
                .as_ref()
                .filter(|old| !self.is_alert_outdated(old, &new)),
            _ => known.alert.as_ref(),
        };
        old.cloned().unwrap_or(new)
    }

    /// Must the pager get a new alert, because the open one is milder or from before the alarm was last unattended?
    fn is_alert_outdated(&self, old: &AlertIdentity, new: &AlertIdentity) -> bool {
        let since_ms = old.since_ms.unwrap_or(self.known.sent_ms);
        old.is_milder_than(new)
            || since_ms < self.tracked.alert_since_ms() && !self.tracked.is_attended()
    }
}

impl NotificationLogEntry {
    /// Forgets everything but the alerts that are open at the pager. They will be resolved.
    pub(super) fn supersede(&mut self) {
        let old = std::mem::take(self);
        self.superseded = old.superseded;
        self.superseded.extend(old.alert.filter(|_| old.is_open));
    }

    /// Takes an event of `at_ms` that the pager has, or may have unless `is_certain`. If `is_past`, another incident has
    /// begun since then.
    pub(super) fn learn_event(
        &mut self,
        (cover, item): (&NoticeEntry, &NoticeItem),
        at_ms: i64,
        is_past: bool,
        is_certain: bool,
    ) {
        let alert = item.alert.clone();
        let alert = alert.unwrap_or_else(|| AlertIdentity::of(&cover.verdict));
        let is_current = self.alert.iter().any(|own| own.has_key_of(&alert));
        if item.is_acknowledgement {
            self.is_acknowledged |= is_current && is_certain;
            return;
        }
        if cover.is_open || is_certain {
            self.superseded.retain(|old| !old.has_key_of(&alert));
        }
        match (cover.is_open, is_current) {
            (false, false) => return,
            (true, false) if is_past => return self.superseded.push(alert),
            (true, false) => self.supersede(),
            (_, true) => {}
        }
        self.is_open = cover.is_open || !is_certain;
        self.is_owed = !is_certain;
        // If the last trigger was lost, the pager has ignored an acknowledgement that came after it.
        let was_certain = self.verdict.is_some();
        self.is_acknowledged &= cover.is_open && is_certain && was_certain;
        self.verdict = is_certain.then(|| cover.verdict.clone());
        self.alert = self.is_open.then_some(alert);
        self.sent_ms = at_ms;
    }
}
