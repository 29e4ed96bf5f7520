//! Holds the tracked objects, so that those to which nothing happens cost no time.
//!
//! Most open alarms were told to all recipients, and only wait for a reminder. Such an object *rests*: the search for due
//! notices skips it. It wakes when it is changed, or when its time has come.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use itertools::Itertools as _;

use super::{Timing, TrackedObject, recipient::Recipient};
use crate::routing::Address;

/// An object rests only if it can do so for this time, in ms. All objects wake together, so that happens no more often.
const MIN_REST_MS: i64 = 5_000;

type ById = HashMap<String, Box<TrackedObject>>;

#[derive(Debug, Default)]
pub(super) struct Objects {
    awake: ById,
    resting: ById,
    /// The ids of the resting alarms that no route reports.
    unrouted: BTreeSet<String>,
    /// When the first resting object needs attention, in ms since 1970.
    wake_ms: Option<i64>,
    /// The second since 1970 in which [`Self::rest`] has last visited the objects.
    rested_s: i64,
    /// May an object have changed since the last call of [`Self::take_touched`]?
    is_touched: bool,
}

impl Objects {
    pub(super) fn len(&self) -> usize {
        self.awake.len() + self.resting.len()
    }

    pub(super) fn get(&self, id: &str) -> Option<&TrackedObject> {
        let object = self.awake.get(id).or_else(|| self.resting.get(id))?;
        Some(object)
    }

    /// Wakes the object.
    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut TrackedObject> {
        if let Some((id, object)) = self.resting.remove_entry(id) {
            self.unrouted.remove(&id);
            self.awake.insert(id, object);
        }
        let object = self.awake.get_mut(id)?;
        self.is_touched = true;
        Some(object)
    }

    pub(super) fn insert(&mut self, id: String, object: Box<TrackedObject>) {
        self.remove(&id);
        self.awake.insert(id, object);
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.awake_mut().remove(id);
        self.resting.remove(id);
        self.unrouted.remove(id);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&String, &TrackedObject)> {
        let all = self.awake.iter().chain(&self.resting);
        all.map(|(id, object)| (id, &**object))
    }

    /// The objects that are awake, and the others too if they should be by `now_ms`.
    pub(super) fn awake_at(&self, now_ms: i64) -> impl Iterator<Item = (&String, &TrackedObject)> {
        let count = if self.is_rest_over(now_ms) {
            self.len()
        } else {
            self.awake.len()
        };
        self.all().take(count)
    }

    pub(super) fn resting(&self) -> impl Iterator<Item = (&String, &TrackedObject)> {
        self.resting.iter().map(|(id, object)| (id, &**object))
    }

    pub(super) fn awake(&self) -> impl Iterator<Item = &TrackedObject> {
        self.awake.values().map(AsRef::as_ref)
    }

    pub(super) fn awake_mut(&mut self) -> &mut ById {
        self.is_touched = true;
        &mut self.awake
    }

    /// Wakes all objects, and returns them.
    pub(super) fn wake_all(&mut self) -> &mut ById {
        self.awake.extend(std::mem::take(&mut self.resting));
        self.unrouted.clear();
        self.wake_ms = None;
        self.awake_mut()
    }

    pub(super) fn is_touched(&self) -> bool {
        self.is_touched
    }

    pub(super) fn take_touched(&mut self) -> bool {
        std::mem::take(&mut self.is_touched)
    }

    pub(super) fn is_rest_over(&self, now_ms: i64) -> bool {
        self.wake_ms.is_some_and(|wake_ms| wake_ms <= now_ms)
    }

    /// Lets the objects rest that need no attention soon. `wake_ms` says when one does, or `None` if it must stay awake.
    pub(super) fn rest(&mut self, wake_ms: impl Fn(&TrackedObject) -> Option<i64>, now_ms: i64) {
        // In a storm, there are many scans, and few objects can rest.
        if std::mem::replace(&mut self.rested_s, now_ms / 1_000) == now_ms / 1_000 {
            return;
        }
        let idle = self.awake.extract_if(|_, object| {
            let Some(own_ms) = wake_ms(object).filter(|ms| *ms >= now_ms + MIN_REST_MS) else {
                return false;
            };
            self.wake_ms = Some(self.wake_ms.map_or(own_ms, |ms| ms.min(own_ms)));
            true
        });
        for (id, object) in idle {
            if object.is_unrouted() {
                self.unrouted.insert(id.clone());
            }
            self.resting.insert(id, object);
        }
        // A walk through a map takes time for each empty slot, too.
        self.awake.shrink_to(4 * self.awake.len());
    }

    /// The number of alarms that no route reports, and the first `max_ids` of their ids.
    pub(super) fn unrouted(&self, max_ids: usize) -> (usize, Vec<String>) {
        let awake = self.awake.iter();
        let awake = awake.filter(|(_, one)| one.tracked.subject.is_object() && one.is_unrouted());
        let mut ids: Vec<&String> = awake.map(|(id, _)| id).collect();
        let count = ids.len() + self.unrouted.len();
        ids.extend(self.unrouted.iter().take(max_ids));
        let first = ids.into_iter().k_smallest(max_ids);
        (count, first.cloned().collect())
    }
}

impl TrackedObject {
    /// When time alone can make this object matter, in ms since 1970. `None` if each scan must see it.
    pub(super) fn wake_ms(
        &self,
        recipients: &BTreeMap<Address, Recipient>,
        timing: Timing,
    ) -> Option<i64> {
        let tracked = &self.tracked;
        if !tracked.subject.is_object() || tracked.deferral.is_some() || tracked.is_unconfirmed {
            return None;
        }
        let mut wake_ms = tracked.silence_end_ms().unwrap_or(i64::MAX);
        if self.is_settled() {
            // The object is forgotten once it has no open incident.
            tracked.last_alarm.as_ref()?;
            wake_ms = wake_ms.min(tracked.over_ms(&timing).unwrap_or(i64::MAX));
        }
        for (to, known) in &self.told {
            let recipient = recipients.get(to).filter(|_| !known.is_refused)?;
            if let Some(pending) = &known.pending {
                wake_ms = wake_ms.min(recipient.matters_from(pending, timing.of(recipient.kind))?);
            }
        }
        Some(wake_ms)
    }
}
