//! The faults at both ends of the chain, and the planned work during which nothing may ring.

use std::{collections::BTreeSet, time::Duration};

use anyhow::Result;
use serde_json::json;

use super::{
    agents::{Defect, HTTP_CHANGES, KAFKA_CHANGES, PAIRS, SOLO},
    checker::Observation,
    installation::NOTIFIER,
    run::{ChainRun, STEADY_AFTER},
};

impl ChainRun {
    /// One agent of the pair gets a `defect`, and then one of its sites is attacked.
    pub(super) async fn break_agent(&mut self, pair: usize, defect: Defect) -> Result<()> {
        let [site, ..] = PAIRS[pair].routed_sites();
        let [agent, _] = PAIRS[pair].agents();
        self.say(&site, false);
        self.wait_for_agreement().await?;
        self.fleet.set_defect(&agent, Some(defect));
        self.say(&site, true);
        self.let_fault_last().await?;
        // No later message may ring either.
        self.wait(self.outage_after * 3 / 2).await?;
        self.fleet.set_defect(&agent, None);
        // An agent that writes to Kafka does not know that its reports were lost.
        for site in PAIRS[pair].routed_sites() {
            self.repeat(site);
        }
        Ok(())
    }

    /// The clock of an agent that reports only changes is ahead. None of its votes may be lost.
    pub(super) async fn shift_agent_clock(&mut self) -> Result<()> {
        let [agent, _] = KAFKA_CHANGES.agents();
        self.fleet.set_defect(&agent, Some(Defect::ClockAhead));
        self.change_sites(60);
        self.wait_for_agreement().await
    }

    /// An operator overrides an alarm without naming an end. That must not hide the next one.
    pub(super) async fn dismiss_alarm(&mut self) -> Result<()> {
        let [site, ..] = HTTP_CHANGES.routed_sites();
        self.say(&site, true);
        self.wait_for_agreement().await?;
        let normal = self.installation.scenario.verdict(false);
        self.timeline.add(Observation::Said(site.clone(), false));
        self.put(&format!("objects/{site}"), &json!({"verdict": normal}))
            .await?;
        self.wait_for_agreement().await?;

        self.say(&site, false);
        self.wait(self.outage_after).await?;
        self.say(&site, true);
        self.wait_for_agreement().await
    }

    /// The only recipient of a site refuses all mails, and the site is attacked.
    pub(super) async fn close_mailbox(&mut self) -> Result<()> {
        self.receivers.mailbox.refuse(&format!("desk@{SOLO}"));
        self.say(SOLO, true);
        self.let_fault_last().await?;
        self.wait(self.outage_after / 2).await
    }

    /// Ends what [`Self::shift_agent_clock`] and [`Self::close_mailbox`] have begun.
    pub(super) fn mend_ends(&mut self) {
        let [agent, _] = KAFKA_CHANGES.agents();
        self.fleet.set_defect(&agent, None);
        self.receivers.mailbox.behave();
        self.say(SOLO, false);
    }

    pub(super) async fn lose_mail_server(&mut self) -> Result<()> {
        self.receivers.is_mail_up.send_replace(false);
        let [site, ..] = PAIRS[0].routed_sites();
        let has_alarm = self.timeline.checker().attacked().contains(&site);
        self.say(&site, !has_alarm);
        self.let_fault_last().await?;
        self.wait(self.outage_after * 3 / 2).await?;
        self.receivers.is_mail_up.send_replace(true);
        Ok(())
    }

    /// A standby whose routes lack the pager is the active notifier for a while.
    pub(super) async fn take_over_with_older_routes(&mut self) -> Result<()> {
        let mut standby = self.installation.start_standby(&self.receivers)?;
        standby.ready().await?;
        // The standby warns only if the journal was written after its start, so wait for the next checkpoint.
        self.wait(self.outage_after / 3).await?;
        self.receivers.orphan_alerts(&BTreeSet::new());
        self.installation.programs[NOTIFIER].terminate().await?;
        self.wait(self.outage_after * 2 / 3).await?;
        self.restart(NOTIFIER).await?;
        self.wait_until_ready(NOTIFIER).await?;
        standby.terminate().await.map(drop)
    }

    /// Each stop is too short for an outage, and so is their sum minus the time between them.
    pub(super) async fn crash_slowly(&mut self) -> Result<()> {
        for _ in 0..4 {
            self.kill_instances().await?;
            self.change_sites(15);
            self.wait(self.outage_after / 6).await?;
            self.start_instances().await?;
            self.wait(self.outage_after).await?;
        }
        Ok(())
    }

    /// An attack begins and ends while the service is stopped. Its reports must be forwarded, and later direct ones overtake them.
    pub(super) async fn attack_during_stop(&mut self) -> Result<()> {
        let sites = PAIRS[3].routed_sites();
        for site in &sites {
            self.say(site, false);
        }
        self.wait_for_agreement().await?;
        self.stop_instances().await?;
        let agents = PAIRS[3].agents();
        for agent in &agents {
            self.fleet.set_defect(agent, Some(Defect::WrongPartition));
        }
        for has_alarm in [true, false] {
            for site in &sites {
                self.say(site, has_alarm);
            }
            self.wait(Duration::from_secs(if has_alarm { 10 } else { 2 }))
                .await?;
        }
        for agent in &agents {
            self.fleet.set_defect(agent, None);
        }
        for site in sites {
            self.timeline.add(Observation::Missed(site));
        }
        self.start_instances().await
    }

    /// Kafka stops a moment before the programs, as it may when a machine shuts down.
    pub(super) async fn reboot_in_order(&mut self) -> Result<()> {
        self.planned_stops += 1;
        self.installation.kafka.stop_broker(0).await?;
        if let [first, second, notifier] = &mut self.installation.programs[..] {
            tokio::try_join!(first.terminate(), second.terminate(), notifier.terminate())?;
        }
        self.installation.kafka.start_broker(0).await?;
        self.start_instances().await?;
        self.restart(NOTIFIER).await
    }

    /// A firewall reports trouble each second, and then says nothing more. Alone, it raises no alarm.
    pub(super) async fn burst(&mut self) -> Result<()> {
        for _ in 0..STEADY_AFTER.as_secs() {
            drop(
                self.fleet
                    .report_once("firewall", "scanned.test", true)
                    .await,
            );
            self.wait(Duration::from_secs(1)).await?;
        }
        self.wait(STEADY_AFTER + self.outage_after).await
    }

    /// Garbage, wrong logins and typos in the name of a monitor that reports only changes, during a rolling restart.
    pub(super) async fn make_noise(&mut self) -> Result<()> {
        let garbage: [&[u8]; 3] = [b"{\"not\": \"avro\"}", b"\0\0\x0f\0\0unknown id", b"\0\0"];
        let [monitor, _] = PAIRS[1].agents();
        let alarm = self.installation.scenario.verdict(true);
        for (index, value) in garbage.into_iter().enumerate() {
            let [site, ..] = PAIRS[index].routed_sites();
            drop(self.fleet.produce(&site, None, value).await);
            for (login, verdict) in [("stranger", alarm), (&monitor, "NONSENSE")] {
                let reports = json!([{"object_id": site, "verdict": verdict}]);
                drop(self.fleet.post(login, reports).await);
            }
            self.wait(self.outage_after).await?;
            self.roll(index).await?;
        }
        Ok(())
    }
}
