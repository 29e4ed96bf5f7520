//! Tells the operators when alarms cannot get through, and calls the heartbeat URL while they can. It also sends warnings,
//! which do not ring, and stop the heartbeat only if they reach nobody.
//!
//! The watchdog runs beside the leader loops from the start of the process, and needs neither Kafka nor the schema
//! registry. What it reports is the table in [`crate::policy::conditions`], and its rules are in [`crate::policy::outage`] and
//! [`crate::policy::warning`].

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use ::metrics::gauge;
use anyhow::Result;
use common::{http::access::Access, now_ms};
use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};

mod heartbeat;
mod messages;
mod probes;
pub(crate) mod service;
mod stored_work;

use heartbeat::Heartbeat;
use messages::OutageMessages;
use probes::{ApplicationProber, KafkaProber};

use crate::{
    config::{
        Config, millis,
        settings::{NotifierSettings, OUTAGE_AFTER},
    },
    delivery::Dispatcher,
    health::{Component, Health},
    leader::checkpoints::SharedCheckpoints,
    metrics,
    policy::{
        outage::{
            ApplicationProbe, Outage, OutageDetector, OutageScope, ProbeRound,
            checkpoint::OutageCheckpoint,
        },
        warning::{Warning, WarningDetector},
    },
    routing::routes::RoutesWatch,
};

/// Bounds of the pause between two rounds of probes. Between them, it is a thirtieth of `--outage-after`.
const MIN_PROBE_PAUSE: Duration = Duration::from_millis(200);
const MAX_PROBE_PAUSE: Duration = Duration::from_secs(2);

/// Watches Kafka and all applications.
pub(crate) struct Watchdog {
    kafka: KafkaProber,
    applications: Vec<ApplicationProber>,
    pause: Duration,
    detector: OutageDetector,
    warnings: WarningDetector,
    pub(crate) checkpoints: SharedCheckpoints,
    checkpoint_interval_ms: i64,
    /// `None` with `--outage-after 0s`.
    messages: Option<OutageMessages>,
    heartbeat: Option<Heartbeat>,
}

impl Watchdog {
    /// `dispatcher` is that of the first of the `applications`.
    pub(crate) fn new(
        settings: &NotifierSettings,
        applications: &[(Config, Health)],
        access: &Access,
        routes: RoutesWatch,
        dispatcher: Arc<Dispatcher>,
    ) -> Result<Self> {
        let sends = !settings.outage_after.is_zero();
        let after = if sends {
            settings.outage_after
        } else {
            OUTAGE_AFTER
        };
        let pause = (after / 30).clamp(MIN_PROBE_PAUSE, MAX_PROBE_PAUSE);
        // Services that stop together can be found in different rounds.
        let timing = settings.config.timing().for_outages(millis(2 * pause));
        let ids = applications
            .iter()
            .map(|(config, _)| config.application_id.clone());
        let prober = |(config, health): &(Config, Health)| {
            ApplicationProber::new(config, health, access, &routes, after / 2)
        };
        let heartbeat =
            |url| Heartbeat::new(url, settings.heartbeat_interval, Arc::clone(&dispatcher));
        Ok(Self {
            kafka: KafkaProber::new(&applications[0].0),
            applications: applications.iter().map(prober).collect(),
            pause,
            detector: OutageDetector::new(millis(after)),
            warnings: WarningDetector::new(millis(after)),
            checkpoints: SharedCheckpoints::default(),
            checkpoint_interval_ms: millis(after / 6),
            heartbeat: settings.heartbeat_url()?.map(heartbeat),
            messages: sends.then(|| OutageMessages::new(dispatcher, routes, ids.collect(), timing)),
        })
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) -> Infallible {
        let mut known: Vec<Outage> = Vec::new();
        loop {
            let round = self.probe().await;
            let outages = self.process(&round);
            let is_new = |new: &&Outage| {
                !known
                    .iter()
                    .any(|old| old.scope == new.scope && old.ended_ms == new.ended_ms)
            };
            outages.iter().filter(is_new).for_each(log);
            self.publish(&round, &outages);
            let is_well = self.allows_heartbeat(&round);
            if let Some(heartbeat) = &mut self.heartbeat
                && is_well
            {
                heartbeat.beat();
            }
            known = outages;
            sleep(self.pause).await;
        }
    }

    /// Probes everything once.
    async fn probe(&mut self) -> ProbeRound {
        let outages = self.detector.outages();
        let probers = self.applications.iter_mut();
        let applications = join_all(probers.map(|prober| prober.probe(&outages)));
        let probing = join(self.kafka.probe(), applications);
        let (kafka, mut applications) = while_awake(&mut self.detector, probing).await;
        if let Some(OutageMessages { policy, .. }) = &self.messages {
            for probe in &mut applications {
                let undelivered = policy.find_undelivered(probe, now_ms());
                probe.findings.extend(undelivered);
            }
        }
        ProbeRound {
            kafka,
            applications,
        }
    }

    fn allows_heartbeat(&self, round: &ProbeRound) -> bool {
        let now_ms = now_ms();
        let cannot_warn = |probe: &ApplicationProbe| {
            let mut messages = self.messages.iter();
            messages.any(|messages| messages.policy.cannot_warn(probe, now_ms))
                && !self.detector.is_planned(&probe.id, now_ms)
        };
        let mut probers = self.applications.iter();
        probers.all(|prober| prober.health.is_working(Component::SERVICE))
            && self.detector.allows_heartbeat(round, now_ms)
            && !round.applications.iter().any(cannot_warn)
    }

    /// Updates the outages, the warnings, their messages and the checkpoint. Returns the outages.
    fn process(&mut self, round: &ProbeRound) -> Vec<Outage> {
        for (id, gap) in self.checkpoints.take_gaps() {
            self.detector.add_gap(OutageScope::Application(id), gap);
        }
        let events = self.checkpoints.take_warnings();
        self.checkpoints.clone().exchange(|loaded, latest| {
            self.restore(&loaded);
            let outages = self.detector.observe(round, now_ms());
            let warnings = self.find_warnings(round, events);
            if let Some(messages) = &mut self.messages {
                messages.send(&self.detector, &warnings, round);
            }
            self.renew_checkpoint(latest, round);
            outages
        })
    }

    /// Continues from the checkpoints of the journals that were just opened, by application.
    fn restore(&mut self, loaded: &BTreeMap<String, OutageCheckpoint>) {
        let Some(messages) = &mut self.messages else {
            return;
        };
        for (id, checkpoint) in loaded {
            messages.restore(id, checkpoint, &mut self.detector);
            messages.restore_warnings(id, checkpoint, &mut self.warnings);
        }
    }

    /// Takes the findings of `round`, and the `events` of the leader loops. Returns the open warnings.
    fn find_warnings(&mut self, round: &ProbeRound, events: Vec<Warning>) -> Vec<Warning> {
        let known = self.warnings.warnings();
        for warning in events.into_iter().chain(self.detector.take_warnings()) {
            self.warnings.raise(warning);
        }
        for probe in &round.applications {
            self.warnings
                .observe(&self.detector.warning_probe(round, probe), now_ms());
        }
        let open = self.warnings.warnings();
        for warning in &open {
            if known.iter().all(|old| old.cause != warning.cause) {
                tracing::warn!(
                    cause = warning.id(),
                    why = warning.detail,
                    "warning the operators"
                );
            }
        }
        open
    }

    /// Replaces `latest` if anything but its time has changed, or if it is old.
    fn renew_checkpoint(&self, latest: &mut Option<OutageCheckpoint>, round: &ProbeRound) {
        let Some(OutageMessages { policy, .. }) = &self.messages else {
            return;
        };
        let mut warnings = policy.open_warnings();
        warnings.extend(self.warnings.deferred_warnings());
        let outages = policy.unfinished_outages();
        let new = OutageCheckpoint {
            stopped_since: self.warnings.stopped_since(),
            ..OutageCheckpoint::new(now_ms(), outages, warnings, &self.detector)
        };
        if latest.as_ref().is_none_or(|old| {
            let is_due = (new.at_ms - old.at_ms).abs() >= self.checkpoint_interval_ms;
            !new.repeats(old) || is_due && round.kafka.is_ok()
        }) {
            *latest = Some(new);
        }
    }

    /// Shows the open outages in the metrics, and on `/readyz` as long as the probes fail.
    fn publish(&self, round: &ProbeRound, outages: &[Outage]) {
        for (prober, probe) in self.applications.iter().zip(&round.applications) {
            let is_own = |outage: &Outage| {
                outage.scope == OutageScope::Kafka
                    || outage.scope.application_id() == Some(&probe.id)
            };
            let is_open = outages
                .iter()
                .any(|outage| outage.is_open() && is_own(outage));
            gauge!(metrics::OUTAGE, prober.health.labels()).set(u8::from(is_open));
            match round.kafka.as_ref().and(probe.result.as_ref()) {
                Err(failure) if is_open => {
                    prober.health.set_failed(Component::OUTAGE, &failure.detail);
                }
                _ => prober.health.set_ok(Component::OUTAGE),
            }
        }
    }
}

/// Keeps reading the clock during `work`, so that a slow probe is not taken for a paused process.
async fn while_awake<T>(detector: &mut OutageDetector, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        let done = timeout(Duration::from_secs(1), &mut work).await;
        detector.awake(now_ms());
        if let Ok(result) = done {
            return result;
        }
    }
}

fn log(outage: &Outage) {
    let (scope, why) = (outage.scope.name(), &outage.failure.detail);
    match (&outage.scope, outage.is_open()) {
        (OutageScope::Disk, true) => tracing::warn!(why, "a disk is almost full"),
        (OutageScope::Disk, false) => tracing::info!("the disks have room again"),
        (_, true) => tracing::warn!(scope, why, "alerting is interrupted"),
        (_, false) => tracing::info!(scope, "alerting is restored"),
    }
}
