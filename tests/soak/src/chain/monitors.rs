//! Monitors that die, and changes of the monitors that only look like a death.
//!
//! The service counts agents for the whole application. So that a death leaves too few, the other agents that repeat their
//! reports stop with the monitor.

use anyhow::Result;
use serde_json::json;

use super::{
    agents::{Defect, MONITORS, REPEAT_INTERVAL},
    checker::{Cause, Observation},
    installation::InstanceSettings,
    run::{ChainRun, STEADY_AFTER},
};

impl ChainRun {
    /// Restarts the instances with or without `--expect-agent` for the two monitors, unless they already run that way.
    pub(super) async fn expect_monitors(&mut self, are_expected: bool) -> Result<()> {
        let agent_ids = MONITORS.agents().map(|name| self.fleet.agent_id(&name));
        self.reconfigure(InstanceSettings {
            expected_agents: agent_ids.into_iter().filter(|_| are_expected).collect(),
            ..InstanceSettings::default()
        })
        .await
    }

    /// Ends all alarms, and gives the service the time to learn each agent's pace, which an earlier fault may have disturbed.
    async fn let_agents_become_steady(&mut self, are_monitors_expected: bool) -> Result<()> {
        self.expect_monitors(are_monitors_expected).await?;
        self.end_alarms_for(STEADY_AFTER).await
    }

    /// Stops the agents that repeat their reports, apart from the `survivors`, for so long that the service must miss them.
    pub(super) async fn stop_repeating_agents(&mut self, survivors: &[String]) -> Result<()> {
        self.fleet.set_defect_of_repeating(Some(Defect::Stopped));
        for name in survivors {
            self.fleet.set_defect(name, None);
        }
        self.wait(STEADY_AFTER).await
    }

    /// One of two expected monitors dies, and then one of their sites is attacked.
    pub(super) async fn lose_expected_monitor(&mut self) -> Result<()> {
        let [survivor, _] = MONITORS.agents();
        let [site, ..] = MONITORS.routed_sites();
        self.let_agents_become_steady(true).await?;
        self.stop_repeating_agents(&[survivor]).await?;
        self.say(&site, true);
        self.wait_for_outage().await?;
        self.timeline.add(Observation::AlarmsBlocked(false));
        self.fleet.set_defect_of_repeating(None);
        Ok(())
    }

    /// Both expected monitors die, and the person on call mutes them.
    pub(super) async fn mute_dead_monitors(&mut self) -> Result<()> {
        self.let_agents_become_steady(true).await?;
        self.stop_repeating_agents(&[]).await?;
        self.wait_for_outage().await?;

        let mutes = MONITORS
            .agents()
            .map(|name| format!("agents/{}/mute", self.fleet.agent_id(&name)));
        for mute in &mutes {
            self.put(mute, &json!({})).await?;
        }
        self.wait(self.outage_after * 3 / 2).await?;

        self.timeline.add(Observation::AlarmsBlocked(false));
        self.fleet.set_defect_of_repeating(None);
        for mute in &mutes {
            self.delete(mute).await?;
        }
        Ok(())
    }

    /// No agent is expected, and only one steady agent is left. Earlier rollouts may have left many old names.
    pub(super) async fn lose_steady_agents(&mut self) -> Result<()> {
        let [survivor, _] = MONITORS.agents();
        self.let_agents_become_steady(false).await?;
        self.stop_repeating_agents(&[survivor]).await?;
        self.wait_for_warning(&[Cause::TooFewSteadyAgents]).await?;
        // No later message may ring either.
        self.wait(self.outage_after * 3 / 2).await?;
        self.fleet.set_defect_of_repeating(None);
        Ok(())
    }

    /// One monitor goes on with its other sites, so only a look at each object shows that one of them can get no alarm.
    pub(super) async fn hang_check(&mut self) -> Result<()> {
        let [monitor, _] = MONITORS.agents();
        self.let_agents_become_steady(false).await?;
        self.fleet.set_defect(&monitor, Some(Defect::SkipsSite));
        self.wait(STEADY_AFTER).await?;
        self.wait_for_warning(&[Cause::VotersLost]).await?;
        self.fleet.set_defect(&monitor, None);
        Ok(())
    }

    /// The vote of the dead monitor expires, and leaves one vote for the alarm and one against it. That is no all-clear.
    pub(super) async fn lose_monitor_in_alarm(&mut self) -> Result<()> {
        const BYSTANDER: &str = "bystander";
        let [monitor, _] = MONITORS.agents();
        let [site, ..] = MONITORS.routed_sites();
        self.let_agents_become_steady(false).await?;
        self.fleet.report_once(BYSTANDER, &site, false).await?;
        self.say(&site, true);
        self.wait_for_agreement().await?;

        self.fleet.set_defect(&monitor, Some(Defect::Stopped));
        self.wait(STEADY_AFTER + self.outage_after).await?;
        self.fleet.set_defect(&monitor, None);
        self.put(
            &format!("objects/{site}/withdrawal"),
            &json!({"agent": BYSTANDER}),
        )
        .await
    }

    /// All steady agents are replaced by agents with new names.
    pub(super) async fn roll_out_agents(&mut self) -> Result<()> {
        self.let_agents_become_steady(false).await?;
        self.fleet.rename_repeating();
        self.wait(STEADY_AFTER + self.outage_after).await
    }

    /// Two agents on a developer's laptop report for a while, and then stop for good. Their site may cost one warning.
    pub(super) async fn try_test_agents(&mut self) -> Result<()> {
        let laptop = self.random.below(1_000_000);
        for _ in 0..=STEADY_AFTER.as_secs() / REPEAT_INTERVAL.as_secs() {
            for number in [1, 2] {
                let agent_id = format!("laptop-{laptop}-{number}");
                self.fleet
                    .report_once(&agent_id, "laptop.test", false)
                    .await?;
            }
            self.wait(REPEAT_INTERVAL).await?;
        }
        self.wait(STEADY_AFTER + self.outage_after).await?;
        self.delete("objects/laptop.test").await
    }

    /// No agent is expected, and all steady agents get an interval that looks like an outage until their next report.
    pub(super) async fn lengthen_interval(&mut self) -> Result<()> {
        let interval = STEADY_AFTER + self.outage_after * 3 / 2;
        self.let_agents_become_steady(false).await?;
        self.fleet
            .set_defect_of_repeating(Some(Defect::LongInterval(interval)));
        self.wait(interval + self.outage_after / 3).await?;
        self.fleet.set_defect_of_repeating(None);
        Ok(())
    }

    /// Only the pager, or no channel at all, is left when an expected monitor dies. The other agents are enough for an alarm.
    pub(super) async fn lose_channels(&mut self, is_pager_left: bool) -> Result<()> {
        let [monitor, _] = MONITORS.agents();
        self.let_agents_become_steady(true).await?;
        self.receivers.set_channels(false, is_pager_left);
        self.fleet.set_defect(&monitor, Some(Defect::Stopped));
        // The monitor becomes silent, and then its warning fails for as long.
        self.wait(2 * self.outage_after).await?;
        self.wait_for_warning(&[Cause::Undelivered]).await?;
        self.fleet.set_defect(&monitor, None);
        self.receivers.set_channels(true, true);
        Ok(())
    }
}
