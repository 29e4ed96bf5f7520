//! A running chain: lets time pass, changes what the agents say, and does what a supervisor and an operator would.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tokio::{task::JoinSet, time::sleep};

use super::{
    ChainFault, ChainOptions,
    agents::{AgentPair, Fleet, PAIRS, SOLO, UNROUTED},
    checker::{Cause, ChainChecker, Channel, Observation},
    installation::{INSTANCES, Installation, InstanceSettings, NOTIFIER, OPERATOR, token},
    page,
    receivers::Receivers,
    timeline::Timeline,
};
use crate::{now_ms, random::Random};

/// Long enough for an agent to become steady, or for a steady agent to be missed.
pub(super) const STEADY_AFTER: Duration = Duration::from_secs(70);
const STEP: Duration = Duration::from_millis(500);
/// A program that has ended by itself is started again at most this often.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct ChainRun {
    _tasks: JoinSet<()>,
    pub(super) installation: Installation,
    pub(super) timeline: Arc<Timeline>,
    pub(super) receivers: Arc<Receivers>,
    pub(super) fleet: Arc<Fleet>,
    pub(super) random: Random,
    pub(super) outage_after: Duration,
    /// How often an instance has ended by itself.
    pub(super) instance_exits: usize,
    /// Each may cause one mail with its period.
    pub(super) planned_stops: usize,
    /// In a quiet run, no site is attacked.
    is_quiet: bool,
    started: [Instant; 3],
}

impl ChainRun {
    pub(super) async fn start(options: &ChainOptions, seed: u64) -> Result<Self> {
        let (mut tasks, outage_after) = (JoinSet::new(), options.within / 3);
        let binaries = options.programs.clone().unwrap_or_default();
        let mut installation =
            Installation::start(binaries, options.scenario, outage_after, &mut tasks).await?;
        let mut checker = ChainChecker::new(options.within.as_millis().try_into()?);
        checker.add_site(UNROUTED, &[Channel::Page, Channel::NoRouteHint]);
        checker.add_site(SOLO, &[Channel::Page, Channel::Mail]);
        for site in PAIRS.into_iter().flat_map(AgentPair::routed_sites) {
            checker.add_site(&site, &[Channel::Mail, Channel::Pager, Channel::Page]);
        }
        let timeline = Arc::new(Timeline::new(checker, installation.app.folder())?);
        let fleet = Fleet::start(&installation, &mut tasks).await?;
        let receivers = Receivers::start(Arc::clone(&timeline), &installation, &mut tasks).await?;
        installation.start_notifier(&receivers).await?;
        tasks.spawn(page::watch(
            installation.client.clone(),
            installation.url.clone(),
            options.scenario,
            Arc::clone(&timeline),
        ));
        Ok(Self {
            _tasks: tasks,
            installation,
            timeline,
            receivers,
            fleet,
            random: Random::of(seed, "chain"),
            outage_after,
            instance_exits: 0,
            planned_stops: 0,
            is_quiet: options.quiet.is_some(),
            started: [Instant::now(); 3],
        })
    }

    /// Injects a fault, changes sites after its end, and waits until all is calm again.
    pub(super) async fn round(&mut self, fault: ChainFault) -> Result<()> {
        self.inject(fault).await?;
        self.change_sites(30);
        self.settle().await
    }

    pub(super) fn say(&self, site: &str, has_alarm: bool) {
        self.timeline
            .add(Observation::Said(site.to_owned(), has_alarm));
        self.fleet.report(site, Some(has_alarm));
    }

    pub(super) fn repeat(&self, site: String) {
        self.fleet.report(&site, None);
        self.timeline.add(Observation::Repeated(site));
    }

    /// Begins or ends the attack on this share of the sites. A site with a disagreement is left alone, because a change
    /// would hide it.
    pub(super) fn change_sites(&mut self, percent: u64) {
        if self.is_quiet {
            return;
        }
        let agreeing = self.timeline.checker().agreeing();
        for site in PAIRS.into_iter().flat_map(AgentPair::routed_sites) {
            if self.random.percent(percent)
                && let Some(has_alarm) = agreeing.get(&site)
            {
                self.say(&site, !has_alarm);
            }
        }
    }

    /// Ends all alarms, and waits until all channels show that, but at least for this `time`.
    pub(super) async fn end_alarms_for(&mut self, time: Duration) -> Result<()> {
        let attacked = self.timeline.checker().attacked();
        for site in attacked {
            self.say(&site, false);
        }
        self.wait(time).await?;
        self.wait_for_agreement().await
    }

    pub(super) async fn put(&mut self, path: &str, body: &Value) -> Result<()> {
        self.change(Method::PUT, path, Some(body)).await
    }

    pub(super) async fn delete(&mut self, path: &str) -> Result<()> {
        self.change(Method::DELETE, path, None).await
    }

    /// Sends an operator's request to `/v1/{path}`, and repeats it while the service is unavailable.
    async fn change(&mut self, method: Method, path: &str, body: Option<&Value>) -> Result<()> {
        self.timeline.note(&format!("{method} {path}"));
        let url = format!("{}/v1/{path}?wait=10s", self.installation.url);
        let deadline = Instant::now() + self.outage_after;
        loop {
            let mut request = self.installation.client.request(method.clone(), &url);
            if let Some(body) = body {
                request = request.json(body);
            }
            let answer = request.bearer_auth(token(OPERATOR)).send().await?;
            let status = answer.status();
            if status != StatusCode::SERVICE_UNAVAILABLE || Instant::now() > deadline {
                ensure!(
                    status.is_success(),
                    "{method} {path}: {status} {}",
                    answer.text().await?
                );
                return Ok(());
            }
            self.step().await?;
        }
    }

    /// Restarts one instance after the other with these `settings`, unless they already have them.
    pub(super) async fn reconfigure(&mut self, settings: InstanceSettings) -> Result<()> {
        if settings == self.installation.settings {
            return Ok(());
        }
        self.timeline.note(&format!("{settings:?}"));
        self.installation.settings = settings;
        for index in INSTANCES {
            self.installation.programs[index].terminate().await?;
            self.installation.programs[index] = self.installation.start_instance(index)?;
            self.started[index] = Instant::now();
            self.wait_until_ready(index).await?;
        }
        Ok(())
    }

    pub(super) async fn stop_instances(&mut self) -> Result<()> {
        self.timeline.note("the instances stop");
        for index in INSTANCES {
            self.installation.programs[index].terminate().await?;
        }
        Ok(())
    }

    pub(super) async fn restart(&mut self, index: usize) -> Result<()> {
        let program = &mut self.installation.programs[index];
        self.timeline.note(&format!("{} starts", program.name()));
        self.started[index] = Instant::now();
        program.restart().await
    }

    /// Restarts a program as an upgrade does.
    pub(super) async fn roll(&mut self, index: usize) -> Result<()> {
        self.installation.programs[index].terminate().await?;
        self.restart(index).await?;
        self.wait_until_ready(index).await
    }

    pub(super) async fn wait_until_ready(&mut self, index: usize) -> Result<()> {
        let deadline = Instant::now() + 3 * self.outage_after;
        while !self.installation.is_ready(index).await {
            ensure!(
                Instant::now() < deadline,
                "not ready; {}",
                self.installation.programs[index].end_of_log()
            );
            self.step().await?;
        }
        Ok(())
    }

    /// Lets a moment pass. Fails if the rule is breached, which ends each wait for something that never comes.
    pub(super) async fn step(&mut self) -> Result<()> {
        sleep(STEP).await;
        for index in 0..=NOTIFIER {
            if self.started[index].elapsed() > RESTART_INTERVAL
                && self.installation.has_exited(index)
            {
                let log = self.installation.programs[index].log().text();
                self.timeline
                    .note(&format!("exit: {}", log.lines().last().unwrap_or_default()));
                self.instance_exits += usize::from(index != NOTIFIER);
                self.restart(index).await?;
            }
        }
        let attacked = self.timeline.checker().attacked();
        self.receivers.resolve_orphans(&attacked);
        let lost = self.timeline.checker().to_repeat();
        lost.into_iter().for_each(|site| self.repeat(site));
        let mut checker = self.timeline.checker();
        checker.advance(now_ms());
        ensure!(checker.breaches.is_empty(), "the rule is breached");
        Ok(())
    }

    /// Waits until `holds` has been true for `time` without a break.
    async fn wait_until(&mut self, time: Duration, holds: fn(&ChainChecker) -> bool) -> Result<()> {
        let mut since = Instant::now();
        while since.elapsed() < time {
            self.step().await?;
            if !holds(&self.timeline.checker()) {
                since = Instant::now();
            }
        }
        Ok(())
    }

    pub(super) async fn wait(&mut self, time: Duration) -> Result<()> {
        self.wait_until(time, |_| true).await
    }

    pub(super) async fn wait_for_agreement(&mut self) -> Result<()> {
        self.wait_until(STEP, ChainChecker::all_agree).await
    }

    /// Waits until a person has got one of these warnings, or an outage.
    pub(super) async fn wait_for_warning(&mut self, causes: &'static [Cause]) -> Result<()> {
        self.timeline.add(Observation::WarningDue(causes));
        self.wait_until(STEP, ChainChecker::lacks_no_message).await
    }

    /// Waits until an outage is open and the heartbeat has stopped. Both must last until `AlarmsBlocked(false)`.
    pub(super) async fn wait_for_outage(&mut self) -> Result<()> {
        self.timeline.add(Observation::AlarmsBlocked(true));
        self.wait_until(STEP, ChainChecker::lacks_no_message).await
    }

    /// Lets a fault last until it has proved harmless, or a person is told.
    pub(super) async fn let_fault_last(&mut self) -> Result<()> {
        self.wait_until(STEP, |checker| checker.all_agree() || checker.is_told())
            .await
    }

    /// Waits until all has been calm for longer than the end of an incident takes, so that a false one would have come.
    pub(super) async fn settle(&mut self) -> Result<()> {
        self.wait_until(self.outage_after * 2 / 3, ChainChecker::is_calm)
            .await?;
        self.timeline.add(Observation::Settled);
        Ok(())
    }

    /// An outage that follows others ends late, so later rounds do not wait for that. The end of the run does.
    pub(super) async fn wait_for_last_end(&mut self) -> Result<()> {
        self.wait_until(STEP, |checker| !checker.has_open_outage())
            .await
    }
}
