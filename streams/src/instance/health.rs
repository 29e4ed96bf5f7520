//! Why this instance is not ready: what prevents it from processing reports or answering reads.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use itertools::Itertools as _;

use crate::{
    membership::{PartitionRole, controller::Controller, lease::Lease, local::PartitionPhase},
    metrics::GROUP_MEMBERS,
    worker::watchdog::{self, Pulse, Watchdog},
};

/// The instance is not ready if no heartbeat has returned for this time, or if its lease has been expired for this time.
/// Reads wait a little longer for a lease before they fail.
const SILENT_AFTER: Duration = Duration::from_secs(4);
/// This instance is not ready while one of its threads has not responded for this time. After
/// [`stuck_after`](super::InstanceSettings::stuck_after), the instance ends.
const SLOW: Duration = Duration::from_secs(10);

/// The present reasons why this instance is not ready.
#[derive(Debug, Default)]
pub(super) struct InstanceHealth {
    /// Deleted topics or missing permissions of the application; `None` if there are none.
    brokers: Option<String>,
    /// Why workers cannot process reports, by worker number.
    workers: BTreeMap<u32, String>,
    /// Why reads are not answered.
    reads: Option<String>,
    is_kafka_silent: bool,
    /// Since when the plan includes this instance, which needs that for a lease.
    member_since: Option<Duration>,
    watchdog: Watchdog,
    watchdog_checked: Option<Instant>,
    /// Address of another process with the id of this instance, after it was logged.
    rival: Option<String>,
    /// Names a thread that is stuck.
    pub(super) stuck: Option<String>,
    /// Consumers that have joined the application's group by mistake.
    pub(super) strangers: Vec<String>,
}

impl InstanceHealth {
    /// Watches a thread, which must beat the returned pulse.
    pub(super) fn watch(&mut self, name: String) -> Pulse {
        let pulse = Pulse::default();
        self.watchdog.watch(name, pulse.clone());
        pulse
    }

    /// Watches a worker and its committer, and returns their pulses.
    pub(super) fn watch_worker(&mut self, number: u32) -> (Pulse, Pulse) {
        threads_of(number).map(|name| self.watch(name)).into()
    }

    pub(super) fn forget_worker(&mut self, number: u32) {
        for name in threads_of(number) {
            self.watchdog.forget(&name);
        }
    }

    /// Returns the reason to end if a thread has shown no sign of life for `limit`. The time without Kafka does not count: a
    /// committer may be waiting for it, and a new process could not even answer stale reads.
    pub(super) fn check_threads(&mut self, limit: Duration) -> Option<String> {
        let passed = self.watchdog_checked.replace(Instant::now())?.elapsed();
        if self.is_kafka_silent {
            return None;
        }
        let name = self.watchdog.look(passed, limit)?;
        Some(self.stuck.insert(watchdog::stuck(name, limit)).clone())
    }

    pub(super) fn on_strangers(&mut self, strangers: Vec<String>, group: &str) {
        for stranger in strangers.iter().filter(|s| !self.strangers.contains(s)) {
            tracing::error!(
                stranger,
                group,
                "a consumer has joined the group of this application and can change its offsets: \
                 stop it, or give it another group.id"
            );
        }
        let count = u32::try_from(strangers.len()).unwrap_or(u32::MAX);
        metrics::gauge!(GROUP_MEMBERS).set(f64::from(count));
        self.strangers = strangers;
    }

    /// Takes note of what the membership topics show. Logs changes.
    pub(super) fn on_group(&mut self, controller: &Controller, lease: &Lease, now: Duration) {
        let cluster = controller.cluster();
        if cluster.rival() != self.rival.as_deref() {
            self.rival = cluster.rival().map(str::to_owned);
            tracing::error!(
                endpoint = self.rival,
                "another process has the same instance id: give each its own --instance-id and --state-dir"
            );
        }
        let is_member = cluster.is_member() && controller.is_running();
        self.member_since = is_member.then(|| self.member_since.unwrap_or(now));
        let member_for = self.member_since.map(|since| now.saturating_sub(since));
        let expired_for = lease.expired_for(now).min(member_for);
        let reads = why_no_reads(controller, expired_for.unwrap_or_default(), now);
        match (&self.reads, &reads) {
            (None, Some(why)) => tracing::warn!("{why}"),
            (Some(_), None) => tracing::info!("heartbeats return in time again"),
            _ => {}
        }
        self.reads = reads;
        self.is_kafka_silent = controller.returns().is_silent(SILENT_AFTER, now);
    }

    /// Sets or clears the not-ready reason that concerns topics or permissions. Logs a change.
    pub(super) fn on_brokers(&mut self, not_ready: Option<String>) {
        if not_ready == self.brokers {
            return;
        }
        match &not_ready {
            Some(not_ready) => {
                tracing::error!(obstacle = not_ready, "this instance cannot process reports");
            }
            None => tracing::info!("all topics and permissions are there again"),
        }
        self.brokers = not_ready;
    }

    /// Sets or clears the not-ready reason of a worker. Returns `false` if it has not changed.
    pub(super) fn on_worker(&mut self, number: u32, not_ready: Option<String>) -> bool {
        match not_ready {
            Some(not_ready) => self.workers.insert(number, not_ready.clone()) != Some(not_ready),
            None => self.workers.remove(&number).is_some(),
        }
    }

    /// The not-ready reason that a worker has last reported.
    pub(super) fn of_worker(&self, number: u32) -> Option<&String> {
        self.workers.get(&number)
    }

    /// Why the instance is not ready; `None` if it is.
    pub(super) fn not_ready(&self, controller: &Controller) -> Option<String> {
        let (cluster, local) = (controller.cluster(), controller.local());
        // These come first, because they cause most of the other problems below.
        if let Some(not_ready) = [&self.stuck, &self.brokers, &self.reads]
            .into_iter()
            .flatten()
            .next()
        {
            return Some(not_ready.clone());
        }
        if !cluster.is_announced() {
            return Some("joining the application".into());
        }
        if let Some(version) = cluster.outdated_by() {
            return Some(format!(
                "the current plan has version {version}, which this program does not support: upgrade it"
            ));
        }
        if let Some(not_ready) = self.workers() {
            return Some(format!("reports are not processed: {not_ready}"));
        }
        if let Some(thread) = self.watchdog.silent(SLOW) {
            return Some(watchdog::stuck(thread, SLOW));
        }
        if !cluster.is_member() {
            return Some("the current plan does not include this instance yet".into());
        }
        if !local.all_ready() {
            return Some("a worker is still initialising its producer".into());
        }
        let roles = cluster.roles().into_iter();
        let mine: Vec<u32> = roles
            .filter(|(_, role)| matches!(role, PartitionRole::Owner(_)))
            .map(|(partition, _)| partition)
            .collect();
        let partitions = local.partitions();
        let running = |partition: &&u32| {
            let here = partitions.get(partition);
            here.is_some_and(|here| here.phase == PartitionPhase::Running)
        };
        let missing = mine.len() - mine.iter().filter(running).count();
        (missing > 0).then(|| format!("{missing} of {} tasks are not running yet", mine.len()))
    }

    /// The not-ready reasons of all workers, each once.
    fn workers(&self) -> Option<String> {
        let reasons: BTreeSet<&String> = self.workers.values().collect();
        (!reasons.is_empty()).then(|| reasons.iter().join("; "))
    }
}

fn threads_of(worker: u32) -> [String; 2] {
    [format!("worker {worker}"), format!("committer {worker}")]
}

/// Why reads have not been answered for a while, if so. `expired_for` is how long the instance has lacked its lease.
fn why_no_reads(controller: &Controller, expired_for: Duration, now: Duration) -> Option<String> {
    let returns = controller.returns();
    if returns.is_silent(SILENT_AFTER, now) {
        let cause = common::kafka::last_connection_error()
            .map_or_else(String::new, |words| format!(": {words}"));
        return Some(format!(
            "Kafka does not answer: this instance cannot read its own heartbeats, so reads are not answered{cause}"
        ));
    }
    (expired_for > SILENT_AFTER).then(|| {
        format!(
            "reads are not answered, because Kafka does not confirm in time that this instance still owns its \
             partitions: heartbeats return after {} ms; check the network and the quotas of the brokers",
            returns.delay().as_millis()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_not_ready_until_it_reports_that_it_is() {
        let text = |text: &str| Some(text.to_owned());
        let mut health = InstanceHealth::default();
        assert!(health.on_worker(1, text("a.states is full")));
        assert!(!health.on_worker(1, text("a.states is full")));
        assert!(health.on_worker(1, text("fenced")), "another reason");
        assert!(!health.on_worker(0, None));
        assert_eq!(health.workers(), text("fenced"));
        assert!(health.on_worker(0, text("fenced")));
        assert!(health.on_worker(2, text("too slow")));
        assert_eq!(health.workers(), text("fenced; too slow"));
        assert!(health.on_worker(0, None) && health.on_worker(2, None));
        assert!(health.on_worker(1, None));
        assert_eq!(health.workers(), None);
    }
}
