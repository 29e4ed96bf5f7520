//! The faults of the chain. Each one changes some sites, breaks something, and mends it as an operator would.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

use anyhow::Result;
use common::kafka::partitioner::partition_of;
use serde_json::json;

use super::{
    agents::{PAIRS, UNROUTED},
    broker_files::{self, SegmentSizes},
    checker::Observation,
    installation::{INSTANCES, NOTIFIER, PARTITIONS},
    run::ChainRun,
};

/// A fault of the whole chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ChainFault {
    /// Broker and programs are killed, and each partition loses its end at a moment of its own
    PowerCut,
    /// The same, but the programs keep running
    BrokerCut,
    /// The registry comes back empty, and instances are restarted
    RegistryEmpty,
    /// The same, and other schemas get the first ids
    RegistryReused,
    /// An instance's clock is 15 s behind
    ClockBehind,
    /// An instance's clock is half an hour ahead for some seconds
    ClockAhead,
    /// The broker's clock is a minute ahead for some seconds, or 15 s behind
    BrokerClock,
    /// Kafka comes back without its topics
    TopicsLost,
    /// One of two agents has a wrong token
    WrongToken,
    /// Broker and programs are suspended
    Pause,
    /// A site without a route is attacked
    NoRoute,
    /// One program or the broker is killed
    Kill,
    /// All programs are killed, and the notifier is back first
    Reboot,
    /// No fault, so no warning is allowed: garbage, wrong logins and a rolling restart
    Noise,
}

impl ChainRun {
    pub(super) async fn inject(&mut self, fault: ChainFault) -> Result<()> {
        let is_outage = !matches!(fault, ChainFault::Noise | ChainFault::NoRoute);
        if is_outage {
            let page_suffices = fault == ChainFault::WrongToken;
            self.timeline.add(Observation::FaultBegan { page_suffices });
        }
        let coin = self.random.percent(50);
        let either = usize::from(coin);
        match fault {
            ChainFault::PowerCut | ChainFault::BrokerCut => self.cut_power(fault, coin).await?,
            ChainFault::RegistryEmpty => self.lose_schemas(0).await?,
            ChainFault::RegistryReused => self.lose_schemas(if coin { 3 } else { 30 }).await?,
            ChainFault::ClockBehind => self.shift_clock(Some(either), -15).await?,
            ChainFault::ClockAhead => self.shift_clock(Some(either), 1_800).await?,
            ChainFault::BrokerClock => self.shift_clock(None, if coin { 60 } else { -15 }).await?,
            ChainFault::TopicsLost => self.lose_topics().await?,
            ChainFault::WrongToken => self.lock_out(either).await?,
            ChainFault::Pause => self.pause().await?,
            ChainFault::NoRoute => {
                self.say(UNROUTED, true);
                self.wait_for_agreement().await?;
                self.say(UNROUTED, false);
            }
            ChainFault::Kill => self.kill_one().await?,
            ChainFault::Reboot => self.reboot().await?,
            ChainFault::Noise => self.make_noise().await?,
        }
        if is_outage {
            self.timeline.add(Observation::FaultEnded);
        }
        Ok(())
    }

    async fn kill_instances(&mut self) -> Result<()> {
        for index in INSTANCES {
            self.installation.programs[index].kill().await?;
        }
        self.timeline.add(Observation::ServiceRuns(false));
        Ok(())
    }

    async fn start_instances(&mut self) -> Result<()> {
        self.timeline.add(Observation::ServiceRuns(true));
        for index in INSTANCES {
            self.restart(index).await?;
        }
        Ok(())
    }

    /// A cut that is not long can be over before `--outage-after`.
    async fn cut_power(&mut self, fault: ChainFault, is_long: bool) -> Result<()> {
        let data = self.installation.broker_data();
        let stored_alerts = self.receivers.open_alerts();
        let mut moments = vec![SegmentSizes::of(&data)?];
        for _ in 0..self.random.between(2, 7) {
            self.change_sites(20);
            self.wait(Duration::from_secs(1)).await?;
            moments.push(SegmentSizes::of(&data)?);
        }
        self.installation.kafka.kill_broker(0).await?;
        if fault == ChainFault::PowerCut {
            self.installation.programs[NOTIFIER].kill().await?;
            self.kill_instances().await?;
        }
        self.receivers.orphan_alerts(&stored_alerts);
        let reports = self.installation.app.names().reports;
        for partition in broker_files::partitions(&data)? {
            let is_spared = self.random.percent(35);
            let Some(moment) = self.random.pick(&moments).filter(|_| !is_spared) else {
                continue;
            };
            let bytes = moment.cut(&partition)?;
            self.timeline
                .note(&format!("{partition} loses {bytes} bytes"));
            for (site, at_ms) in self.fleet.single_reports() {
                let own = format!("{reports}-{}", partition_of(site.as_bytes(), PARTITIONS));
                if own == partition && at_ms >= moment.at_ms {
                    self.timeline.add(Observation::Lost(site, at_ms));
                }
            }
        }
        if is_long {
            self.wait(self.outage_after).await?;
        }
        self.installation.kafka.start_broker(0).await?;
        if fault == ChainFault::PowerCut {
            self.restart(NOTIFIER).await?;
            self.start_instances().await?;
        }
        Ok(())
    }

    /// Another team then registers `foreign` schemas.
    async fn lose_schemas(&mut self, foreign: usize) -> Result<()> {
        *self.installation.registry.schemas.lock() = None;
        self.change_sites(25);
        self.wait(self.outage_after / 3).await?;
        let fields = json!([{"name": "id", "type": "long"}]);
        let order = |n| json!({"type": "record", "name": format!("Order{n}"), "fields": fields});
        let orders = (0..foreign).map(|number| order(number).to_string());
        *self.installation.registry.schemas.lock() = Some(orders.collect());
        for index in 0..=NOTIFIER {
            if index == 0 || self.random.percent(50) {
                self.restart(index).await?;
            }
        }
        self.change_sites(50);
        self.hold().await
    }

    /// Without an `instance`, shifts the broker's clock.
    async fn shift_clock(&mut self, instance: Option<usize>, seconds: i64) -> Result<()> {
        let shift = |run: &Self, seconds| {
            run.timeline.note(&format!(
                "the clock of instance {instance:?} is shifted by {seconds} s"
            ));
            let all = &run.installation;
            instance
                .map_or(&all.broker_clock, |index| &all.clocks[index])
                .shift(seconds)
        };
        shift(self, seconds)?;
        self.wait(Duration::from_secs(6)).await?;
        self.change_sites(40);
        self.wait(Duration::from_secs(6)).await?;
        if seconds < 0 {
            self.hold().await?;
        }
        shift(self, 0)
    }

    async fn lose_topics(&mut self) -> Result<()> {
        self.installation.kafka.kill_broker(0).await?;
        self.kill_instances().await?;
        broker_files::lose_topics(&self.installation.broker_data())?;
        self.receivers.orphan_alerts(&BTreeSet::new());
        let lost = self.fleet.single_reports();
        for (site, at_ms) in &lost {
            self.timeline.add(Observation::Lost(site.clone(), *at_ms));
        }
        self.installation.kafka.start_broker(0).await?;
        self.start_instances().await?;
        let (exits, began) = (self.instance_exits, Instant::now());
        while self.instance_exits == exits {
            // A service that does not refuse to start gives the operator no reason to act.
            if self.installation.is_ready(0).await || began.elapsed() > 3 * self.outage_after {
                return Ok(());
            }
            self.step().await?;
        }
        self.kill_instances().await?;
        self.wait(self.outage_after * 3 / 2).await?;
        for index in INSTANCES {
            let name = self.installation.programs[index].name();
            fs::remove_dir_all(self.installation.app.state_dir(name))?;
        }
        // If the registry has lost its schemas earlier, the last copy of the agents' schema was in the topics.
        self.fleet.restart(&self.installation.app).await?;
        self.start_instances().await?;
        lost.into_keys().for_each(|site| self.repeat(site));
        // The notifier cannot end an incident that it has not seen again. So no site changes before then.
        self.timeline.add(Observation::FaultEnded);
        self.settle().await
    }

    async fn lock_out(&mut self, pair: usize) -> Result<()> {
        let ([site, ..], [agent, _]) = (PAIRS[pair].routed_sites(), PAIRS[pair].agents());
        self.say(&site, false);
        self.wait_for_agreement().await?;
        *self.fleet.locked_out.lock() = Some(agent);
        self.say(&site, true);
        self.hold().await?;
        *self.fleet.locked_out.lock() = None;
        Ok(())
    }

    async fn pause(&mut self) -> Result<()> {
        self.installation.kafka.pause_broker(0).await?;
        self.installation
            .programs
            .iter_mut()
            .try_for_each(e2e::Service::pause)?;
        self.change_sites(40);
        self.wait(self.outage_after * 3 / 2).await?;
        self.installation
            .programs
            .iter_mut()
            .try_for_each(e2e::Service::resume)?;
        self.installation.kafka.resume_broker(0).await
    }

    async fn kill_one(&mut self) -> Result<()> {
        self.change_sites(40);
        let delay = Duration::from_millis(self.random.below(3_000));
        self.wait(delay).await?;
        let index = usize::try_from(self.random.below(4))?;
        let Some(program) = self.installation.programs.get_mut(index) else {
            self.installation.kafka.kill_broker(0).await?;
            return self.installation.kafka.start_broker(0).await;
        };
        program.kill().await?;
        self.wait(3 * delay).await?;
        self.restart(index).await
    }

    async fn reboot(&mut self) -> Result<()> {
        self.installation.programs[NOTIFIER].kill().await?;
        self.kill_instances().await?;
        self.change_sites(40);
        self.wait(self.outage_after).await?;
        self.restart(NOTIFIER).await?;
        self.wait(self.outage_after * 3 / 2).await?;
        self.start_instances().await
    }

    /// Takes longer than the time limit, so that the previous fault excuses no warning at its end.
    async fn make_noise(&mut self) -> Result<()> {
        let garbage: [&[u8]; 3] = [b"{\"not\": \"avro\"}", b"\0\0\x0f\0\0unknown id", b"\0\0"];
        for (index, value) in garbage.into_iter().enumerate() {
            // Several bad reports in a row are an outage. So agents that report only changes rarely send one.
            let sender = PAIRS[usize::from(index == 1 && self.random.percent(15))];
            let ([site, ..], [agent, _]) = (PAIRS[index].routed_sites(), sender.agents());
            drop(self.fleet.produce(&site, value).await);
            for (login, verdict) in [("stranger", "UNDER_ATTACK"), (&agent, "NONSENSE")] {
                drop(
                    self.fleet
                        .post(login, json!([{"object_id": site, "verdict": verdict}]))
                        .await,
                );
            }
            self.wait(self.outage_after * 4 / 3).await?;
            self.roll(index).await?;
        }
        Ok(())
    }
}
