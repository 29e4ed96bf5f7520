//! Finds out until when a search for due notices would find the same as the last one.
//!
//! Objects whose notices are due cannot [rest](super::objects). After a storm, many of them wait for a recipient's rate limit or
//! backoff, and visiting them five times a second would keep a core busy. Times are in ms since 1970.

use super::{NotificationPolicy, Timing, TrackedObject};

impl NotificationPolicy {
    /// The time of the last scan, if nothing has changed since then, and time alone has made no difference.
    pub(crate) fn quiet_since_ms(&self, now_ms: i64) -> Option<i64> {
        let is_waiting = self.catch_up_end_ms.is_some() || self.reconciliation.has_deadline();
        let is_quiet = !is_waiting
            && !self.objects.is_touched()
            && !self.objects.is_rest_over(now_ms)
            && now_ms < self.quiet_until_ms;
        self.scanned_ms.filter(|at_ms| is_quiet && *at_ms <= now_ms)
    }

    /// Call this at the end of a scan. If the objects were touched before it, more changes are likely, and looking ahead would not pay.
    pub(super) fn note_quiet(&mut self, was_touched: bool, now_ms: i64) {
        self.objects.take_touched();
        let is_busy = was_touched
            || self.has_changed()
            || self.recipients.values().any(|one| one.sending.is_some());
        self.quiet_until_ms = if is_busy {
            now_ms
        } else {
            self.next_deadline_ms(now_ms)
        };
    }

    fn next_deadline_ms(&self, now_ms: i64) -> i64 {
        let of_objects = self
            .objects
            .awake()
            .flat_map(|one| one.deadlines(self.timing));
        let recipients = self.recipients.values();
        let of_recipients = recipients.flat_map(|one| one.deadlines(self.timing.of(one.kind)));
        let future = of_objects.chain(of_recipients).filter(|ms| *ms > now_ms);
        future.min().unwrap_or(i64::MAX)
    }
}

impl TrackedObject {
    /// All times with which a scan compares the clock for this object.
    fn deadlines(&self, timing: Timing) -> impl Iterator<Item = i64> {
        let updates = self.told.iter().filter_map(|(_, known)| known.pending);
        let of_updates = updates.flat_map(move |pending| {
            let due_ms = pending.due.unwrap_or(i64::MAX);
            let soon_ms = due_ms.saturating_sub(timing.group_wait_ms);
            [soon_ms, due_ms, pending.fresh_until_ms]
        });
        of_updates
            .chain(self.tracked.silence_end_ms())
            .chain(self.tracked.over_ms(&timing))
    }
}
