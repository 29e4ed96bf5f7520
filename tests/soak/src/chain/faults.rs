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
    agents::{Defect, UNROUTED},
    broker_files::{self, SegmentSizes},
    checker::{Cause, FaultRules, Harm, Observation},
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
    /// Garbage, wrong logins, typos and a rolling restart
    Noise,
    /// One of two agents writes JSON instead of Avro
    JsonAgent,
    /// The clock of an agent is 30 s ahead
    AgentClock,
    /// The only recipient of a site refuses its alarm
    MailboxClosed,
    /// The mail server is down, while chat and pager work
    MailDown,
    /// A standby notifier with older routes takes over
    OlderRoutes,
    /// The instances crash four times, each time for a moment
    CrashLoop,
    /// Attacks begin and end during a short stop, and their reports are forwarded
    Backlog,
    /// Broker and programs are stopped in order, and started again
    PlannedReboot,
    /// A firewall reports each second, and then falls silent
    Burst,
    /// A wrong clock or a closed mailbox, and a power cut, a kill, a pause or a reboot meanwhile
    TwoAtOnce,
    /// One of two expected monitors dies, and no steady agent stands in for it
    MonitorDies,
    /// Both expected monitors die, and are muted
    MonitorsMuted,
    /// No agent is expected, and all steady agents but one die
    SteadyAgentsDie,
    /// One monitor stops checking one of its sites
    CheckHangs,
    /// One of two monitors dies during an alarm, while a third agent sees nothing
    MonitorDiesInAlarm,
    /// An operator dismisses an alarm, and the site is attacked again later
    AlarmDismissed,
    /// All steady agents get new names
    Rollout,
    /// Two test agents become steady, and stop
    TestAgent,
    /// All steady agents get an interval of two minutes
    LongerInterval,
    /// The monitors are paused while all objects are silenced
    MonitorsPaused,
    /// A backup is restored while all objects are silenced
    PlannedRestore,
    /// The state is repaired while all objects are silenced, and monitors lose their reports of changes
    PlannedRepair,
    /// The silence for all objects expires while the instances are still stopped
    WorkOverruns,
    /// A restore without a silence, whose import is killed
    ImportKilled,
    /// The broker stalls for less than an outage, and reports of trouble get 503
    BrokerStalls,
    /// The broker dies during a commit, and the last known state is read
    BrokerDiesInCommit,
    /// Mail and chat are down when a warning is due
    OnlyPagerLeft,
    /// Mail, chat and pager are down when a warning is due
    NoChannelLeft,
}

impl ChainFault {
    fn rules(self) -> FaultRules {
        let (harm, told_by): (Harm, &[Cause]) = match self {
            Self::PowerCut | Self::BrokerCut | Self::TopicsLost => (Harm::LostRecords, &[]),
            Self::RegistryEmpty
            | Self::RegistryReused
            | Self::ClockBehind
            | Self::ClockAhead
            | Self::BrokerClock
            | Self::Pause
            | Self::Kill
            | Self::Reboot
            | Self::MailboxClosed
            | Self::Backlog
            | Self::MonitorDies
            | Self::MonitorsMuted
            | Self::WorkOverruns
            | Self::ImportKilled
            | Self::BrokerStalls
            | Self::BrokerDiesInCommit
            | Self::NoChannelLeft => (Harm::Outage, &[]),
            Self::CrashLoop => (Harm::Outage, &[Cause::Stops]),
            Self::PlannedReboot | Self::PlannedRestore | Self::PlannedRepair => {
                (Harm::PlannedStop, &[])
            }
            Self::WrongToken => (Harm::None, &[Cause::LoginRefused]),
            Self::JsonAgent => (Harm::None, &[Cause::ReportsLost]),
            Self::MailDown => (Harm::None, &[Cause::ChannelDown]),
            Self::OlderRoutes => (Harm::None, &[Cause::RecipientsMissing]),
            Self::NoRoute
            | Self::Noise
            | Self::Burst
            | Self::TwoAtOnce
            | Self::SteadyAgentsDie
            | Self::CheckHangs
            | Self::MonitorDiesInAlarm
            | Self::TestAgent
            | Self::LongerInterval
            | Self::OnlyPagerLeft => (Harm::None, &[]),
            Self::Rollout | Self::AgentClock | Self::AlarmDismissed | Self::MonitorsPaused => {
                (Harm::Routine, &[])
            }
        };
        let hides_alarms = matches!(self, Self::WrongToken | Self::JsonAgent | Self::MailDown);
        FaultRules {
            harm,
            told_by,
            hides_alarms,
        }
    }
}

impl ChainRun {
    pub(super) async fn inject(&mut self, fault: ChainFault) -> Result<()> {
        self.begin(fault).await?;
        self.end(fault);
        Ok(())
    }

    async fn begin(&mut self, fault: ChainFault) -> Result<()> {
        self.timeline.add(Observation::FaultBegan(fault.rules()));
        let coin = self.random.percent(50);
        let either = usize::from(coin);
        match fault {
            ChainFault::PowerCut | ChainFault::BrokerCut => self.cut_power(fault, coin).await,
            ChainFault::RegistryEmpty => self.lose_schemas(0).await,
            ChainFault::RegistryReused => self.lose_schemas(if coin { 3 } else { 30 }).await,
            ChainFault::ClockBehind => self.shift_clock(Some(either), -15).await,
            ChainFault::ClockAhead => self.shift_clock(Some(either), 1_800).await,
            ChainFault::BrokerClock => self.shift_clock(None, if coin { 60 } else { -15 }).await,
            ChainFault::TopicsLost => self.lose_topics().await,
            ChainFault::WrongToken => self.break_agent(either, Defect::WrongToken).await,
            ChainFault::Pause => self.pause().await,
            ChainFault::NoRoute => self.attack_without_route().await,
            ChainFault::Kill => self.kill_one().await,
            ChainFault::Reboot => self.reboot().await,
            ChainFault::Noise => self.make_noise().await,
            ChainFault::JsonAgent => self.break_agent(2 + either, Defect::Json).await,
            ChainFault::AgentClock => self.shift_agent_clock().await,
            ChainFault::MailboxClosed => self.close_mailbox().await,
            ChainFault::MailDown => self.lose_mail_server().await,
            ChainFault::OlderRoutes => self.take_over_with_older_routes().await,
            ChainFault::CrashLoop => self.crash_slowly().await,
            ChainFault::Backlog => self.attack_during_stop().await,
            ChainFault::PlannedReboot => self.reboot_in_order().await,
            ChainFault::Burst => self.burst().await,
            ChainFault::TwoAtOnce => Box::pin(self.inject_two(coin)).await,
            ChainFault::MonitorDies => self.lose_expected_monitor().await,
            ChainFault::MonitorsMuted => self.mute_dead_monitors().await,
            ChainFault::SteadyAgentsDie => self.lose_steady_agents().await,
            ChainFault::CheckHangs => self.hang_check().await,
            ChainFault::MonitorDiesInAlarm => self.lose_monitor_in_alarm().await,
            ChainFault::AlarmDismissed => self.dismiss_alarm().await,
            ChainFault::Rollout => self.roll_out_agents().await,
            ChainFault::TestAgent => self.try_test_agents().await,
            ChainFault::LongerInterval => self.lengthen_interval().await,
            ChainFault::MonitorsPaused => self.pause_monitors(coin).await,
            ChainFault::PlannedRestore => self.restore_as_planned(coin).await,
            ChainFault::PlannedRepair => self.repair_as_planned().await,
            ChainFault::WorkOverruns => self.overrun_planned_work().await,
            ChainFault::ImportKilled => self.kill_import().await,
            ChainFault::BrokerStalls => self.stall_broker().await,
            ChainFault::BrokerDiesInCommit => self.kill_broker_in_commit().await,
            ChainFault::OnlyPagerLeft => self.lose_channels(true).await,
            ChainFault::NoChannelLeft => self.lose_channels(false).await,
        }
    }

    fn end(&mut self, fault: ChainFault) {
        if matches!(fault, ChainFault::AgentClock | ChainFault::MailboxClosed) {
            self.mend_ends();
        }
        self.timeline.add(Observation::FaultEnded);
    }

    async fn inject_two(&mut self, has_wrong_clock: bool) -> Result<()> {
        use ChainFault::{AgentClock, Kill, MailboxClosed, Pause, PowerCut, Reboot};
        let first = if has_wrong_clock {
            AgentClock
        } else {
            MailboxClosed
        };
        let second = *self
            .random
            .pick(&[PowerCut, Kill, Pause, Reboot])
            .unwrap_or(&Kill);
        self.timeline
            .note(&format!("{first:?}, and then {second:?}"));
        self.begin(first).await?;
        self.inject(second).await?;
        self.end(first);
        Ok(())
    }

    async fn attack_without_route(&mut self) -> Result<()> {
        self.say(UNROUTED, true);
        self.wait_for_agreement().await?;
        self.say(UNROUTED, false);
        Ok(())
    }

    pub(super) async fn kill_instances(&mut self) -> Result<()> {
        for index in INSTANCES {
            self.installation.programs[index].kill().await?;
        }
        self.timeline.add(Observation::ServiceRuns(false));
        Ok(())
    }

    pub(super) async fn start_instances(&mut self) -> Result<()> {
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
        self.installation.registry.stop();
        self.change_sites(25);
        self.wait(self.outage_after / 3).await?;
        let fields = json!([{"name": "id", "type": "long"}]);
        let order = |n| json!({"type": "record", "name": format!("Order{n}"), "fields": fields});
        self.installation
            .registry
            .replace(1, (0..foreign).map(order));
        for index in 0..=NOTIFIER {
            if index == 0 || self.random.percent(50) {
                self.restart(index).await?;
            }
        }
        self.change_sites(50);
        self.let_fault_last().await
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
            self.let_fault_last().await?;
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
}
