//! Planned work, which is a silence for all objects, the repairs inside it, and a restore without it.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{
    agents::{AgentPair, Defect, HTTP_CHANGES, KAFKA_CHANGES},
    checker::Observation,
    installation::{INSTANCES, NOTIFIER},
    run::ChainRun,
};
use crate::now_ms;

const SILENCE: &str = "silences/planned-work";
/// Longer than any work that ends in time.
const AMPLE_TIME: Duration = Duration::from_mins(30);

/// What an operator does while the instances are stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Repair {
    Nothing,
    Restore,
    /// A restore with `--skip-reports`.
    GoBack,
    Reset,
}

impl ChainRun {
    /// Silences all objects for this `time`, and returns the earliest end of the silence.
    async fn begin_planned_work(&mut self, time: Duration) -> Result<Instant> {
        // The end of a silence repeats the messages about open alarms, which the checker would take for new ones.
        self.end_alarms_for(Duration::ZERO).await?;
        let end = Instant::now() + time;
        let expires_in = format!("{}ms", time.as_millis());
        self.put(
            SILENCE,
            &json!({"objects": ["*"], "expires_in": expires_in}),
        )
        .await?;
        self.timeline.add(Observation::PlannedWork(true));
        // The notifier learns of the silence by its next probe.
        self.wait(self.outage_after / 3).await?;
        Ok(end)
    }

    /// Ends the silence as an operator does, after a look at the page.
    async fn end_planned_work(&mut self) -> Result<()> {
        self.wait(self.outage_after / 2).await?;
        self.timeline.add(Observation::PlannedWork(false));
        self.delete(SILENCE).await
    }

    /// The monitors are paused during planned work, and report again only after its end.
    pub(super) async fn pause_monitors(&mut self, are_expected: bool) -> Result<()> {
        self.expect_monitors(are_expected).await?;
        self.begin_planned_work(AMPLE_TIME).await?;
        self.stop_repeating_agents(&[]).await?;
        self.change_sites(30);
        self.wait(self.outage_after * 3 / 2).await?;
        self.end_planned_work().await?;
        self.wait(self.outage_after / 3).await?;
        self.fleet.set_defect_of_repeating(None);
        Ok(())
    }

    /// A restore as the manual has it. The backup is older than the silence, and the operator takes time to read the plan.
    pub(super) async fn restore_as_planned(&mut self, restarts_notifier: bool) -> Result<()> {
        self.planned_stops += 1;
        self.installation.export().await?;
        self.begin_planned_work(AMPLE_TIME).await?;
        self.stop_instances().await?;
        self.change_sites(30);

        self.installation.plan_import().await?;
        if restarts_notifier {
            self.installation.programs[NOTIFIER].terminate().await?;
            self.restart(NOTIFIER).await?;
        }
        self.wait(self.outage_after * 7 / 3).await?;
        self.installation.import().await?;

        self.start_instances().await?;
        for index in INSTANCES {
            self.wait_until_ready(index).await?;
        }
        self.end_planned_work().await
    }

    /// Sites change during planned work, before and during a stop with a repair. Monitors that report only changes lose
    /// reports, so a message must name that time. The notifier may be restarted at each step.
    pub(super) async fn repair_as_planned(&mut self) -> Result<()> {
        use Repair::{GoBack, Nothing, Reset, Restore};
        let repairs = [Nothing, Restore, GoBack, GoBack, Reset];
        let repair = *self.random.pick(&repairs).unwrap_or(&Nothing);
        self.timeline.note(&format!("repair: {repair:?}"));
        self.planned_stops += 1;
        self.installation.export().await?;
        self.begin_planned_work(AMPLE_TIME).await?;
        self.change_sites(40);
        self.wait(self.outage_after / 4).await?;

        self.stop_instances().await?;
        let [first, .., last] = HTTP_CHANGES.routed_sites();
        let [skipped, ..] = KAFKA_CHANGES.routed_sites();
        self.lose_change(HTTP_CHANGES, &first).await?;
        if repair == GoBack {
            self.lose_change(KAFKA_CHANGES, &skipped).await?;
        }
        self.maybe_restart_notifier().await?;
        self.wait(self.outage_after).await?;
        self.repair(repair).await?;
        self.lose_change(HTTP_CHANGES, &last).await?;
        if repair == Reset {
            self.repeat_all_but(&[first, last]);
        }

        self.start_instances().await?;
        for index in INSTANCES {
            self.wait_until_ready(index).await?;
        }
        self.maybe_restart_notifier().await?;
        self.end_planned_work().await
    }

    async fn repair(&mut self, repair: Repair) -> Result<()> {
        match repair {
            Repair::Nothing => Ok(()),
            Repair::Restore => self.installation.import().await,
            Repair::GoBack => self.installation.go_back().await,
            Repair::Reset => self.installation.reset().await,
        }
    }

    /// A reset warns that it loses the votes from before an import, so the operator has the monitors repeat them. Only a
    /// message can say that the reports about the `lost` sites are missing too.
    fn repeat_all_but(&self, lost: &[String]) {
        let sites = self.fleet.single_reports().into_keys();
        for site in sites.filter(|site| !lost.contains(site)) {
            self.repeat(site);
        }
    }

    /// A `site` of `pair` changes, and the only reports about that will never count.
    async fn lose_change(&mut self, pair: AgentPair, site: &str) -> Result<()> {
        let has_alarm = self.timeline.checker().attacked().contains(site);
        for agent in pair.agents() {
            self.fleet.set_defect(&agent, Some(Defect::NoRetry));
        }
        self.say(site, !has_alarm);
        self.timeline
            .add(Observation::Lost(site.to_owned(), now_ms()));
        self.wait(self.outage_after / 6).await?;
        for agent in pair.agents() {
            self.fleet.set_defect(&agent, None);
        }
        Ok(())
    }

    /// Leaves the notifier running, restarts it at once, or stops it for longer than `--outage-after`.
    async fn maybe_restart_notifier(&mut self) -> Result<()> {
        let pause = match self.random.below(4) {
            0 => Duration::ZERO,
            1 => self.outage_after * 4 / 3,
            _ => return Ok(()),
        };
        self.installation.programs[NOTIFIER].terminate().await?;
        self.timeline.add(Observation::NotifierStopped);
        // Unlike `wait`, this does not start the notifier again.
        sleep(pause).await;
        self.restart(NOTIFIER).await?;
        self.wait(self.outage_after / 3).await
    }

    /// The silence expires while the instances are still stopped.
    pub(super) async fn overrun_planned_work(&mut self) -> Result<()> {
        let end = self.begin_planned_work(self.outage_after * 5 / 2).await?;
        self.stop_instances().await?;
        self.wait(end.saturating_duration_since(Instant::now()))
            .await?;
        self.timeline.add(Observation::PlannedWork(false));
        self.wait_for_outage().await?;
        self.timeline.add(Observation::AlarmsBlocked(false));
        self.start_instances().await
    }

    /// A restore without a silence, whose import is killed at a random moment, unless it has ended by then.
    pub(super) async fn kill_import(&mut self) -> Result<()> {
        self.installation.export().await?;
        self.stop_instances().await?;
        self.timeline.add(Observation::ServiceRuns(false));

        let lifetime = Duration::from_millis(500 + self.random.below(5_000));
        match timeout(lifetime, self.installation.import()).await {
            Ok(imported) => imported?,
            Err(_) => self.timeline.note("the import is killed"),
        }
        self.wait_for_outage().await?;

        self.installation.import().await?;
        self.timeline.add(Observation::AlarmsBlocked(false));
        self.start_instances().await
    }
}
