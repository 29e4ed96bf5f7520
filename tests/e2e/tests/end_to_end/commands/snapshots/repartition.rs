use std::cell::Cell;

use anyhow::{Result, ensure};
use common::{
    now_ms,
    schema::{
        ObjectState, SET_STATE, SetState,
        SiteAttackVerdict::{Clear, UnderAttack},
    },
};
use e2e::{Application, TIMEOUT, eventually, run_test, until};

use super::{Pager, command, fill, run, sites, states, vote};
use crate::{kafka::misconfiguration::ends_saying, report};

const GROW: &str = "repartition --to 32 --execute --quorum 1 --freshness 1h";
const FLAGS: [(&str, &str); 3] = [("partitions", "8"), ("quorum", "1"), ("freshness", "1h")];

/// Kills the command after it has added the partitions.
async fn interrupt(app: &Application) -> Result<()> {
    let mut child = command(app, GROW)?.spawn()?;
    let (topics, reports) = (app.topics()?, app.names().reports);
    until(
        "more partitions",
        3 * TIMEOUT,
        async || topics.leader(&reports, 31),
        |_| true,
    )
    .await?;
    Ok(child.kill().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn more_partitions_change_no_state_and_lose_no_report_even_after_a_kill() -> Result<()> {
    run_test("repartition", async |app| {
        let (mut service, sites) = (app.state_service("a", &FLAGS)?, sites(40));
        fill(&service, &sites).await?;
        let pager = Pager::start(app).await?;
        let paged = pager.acknowledge(&service, &sites[9]).await?.len();
        run(app, "repartition --to 32", 0, "nothing was changed").await?;
        run(app, "repartition --to 2", 1, "cannot remove").await?;
        run(app, GROW, 1, "a still runs").await?;
        let (before, topics) = (states(app, &service).await?, app.topics()?);
        topics.empty(&app.names().reports).await?;
        service.kill().await?;

        let (is_done, sent) = (Cell::new(false), Cell::new(0));
        let agents = async {
            while !is_done.get() && sent.get() < 900 {
                topics
                    .report(&report(
                        &format!("zone-{}.example", sent.get()),
                        "edge",
                        Clear,
                        1,
                    ))
                    .await?;
                // This takes a while, and so spreads the reports over the whole command.
                topics.ends(&app.names().reports).await.ok();
                sent.set(sent.get() + 1);
            }
            anyhow::Ok(())
        };
        let operator = async {
            interrupt(app).await?;
            service.restart().await?;
            ends_saying(&mut service, "repartition --to 32 --execute` has finished").await?;
            run(app, "reset --execute", 1, "has not finished").await?;
            run(app, GROW, 0, "40 objects on 32 partitions").await?;
            is_done.set(true);
            Ok(())
        };
        tokio::try_join!(agents, operator)?;
        run(app, GROW, 0, "nothing to do").await?;
        service.restart().await?;
        let after = until(
            "all reports",
            TIMEOUT,
            async || states(app, &service).await,
            |all| all.len() == 40 + sent.get(),
        )
        .await?;
        ensure!(after[..40] == before, "{after:?}");
        ensure!(service.api().await?.cluster().await?.partitions == 32);

        vote(&service, &sites, "broken", "UNDER_ATTACK").await?;
        let published = topics.states().await?;
        for state in before {
            let of_site = published
                .iter()
                .filter(|(record, _)| record.key_text() == state.object_id);
            let of_site = Vec::from_iter(of_site.map(|(_, state)| state.clone()));
            let previous_verdict = Some(state.verdict.clone());
            ensure!(
                of_site
                    == [Some(ObjectState {
                        previous_verdict,
                        ..state
                    })],
                "{of_site:?}"
            );
        }
        vote(&service, &["last.example"], "edge", "UNDER_ATTACK").await?;
        let events = pager.events_until("last.example").await?;
        ensure!(events.len() == paged + 1, "{events:?}");
        ensure!(topics.dead_letters().await?.is_empty());
        run(app, "verify", 0, "Differences: 0").await?;

        // The mute is in no partition's replay, not even in those that begin at offset 0.
        service.terminate().await?;
        run(
            app,
            "reset --execute",
            1,
            "lose votes which still count: 40",
        )
        .await?;
        run(app, "reset", 1, "add --accept-loss").await?;
        run(app, "reset --execute --accept-loss", 0, "done").await?;
        service.restart().await?;
        service.ready().await?;
        vote(&service, &sites, "broken", "UNDER_ATTACK").await?;
        let alarms = states(app, &service)
            .await?
            .into_iter()
            .filter(|state| state.verdict == "UNDER_ATTACK");
        ensure!(alarms.map(|state| state.object_id).eq(["last.example"]));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_must_be_processed_first_and_votes_may_expire_meanwhile() -> Result<()> {
    run_test("repartition-late", async |app| {
        let mut service = app.state_service(
            "a",
            &[("partitions", "2"), ("quorum", "1"), ("freshness", "1h")],
        )?;
        service.ready().await?;
        service.terminate().await?;
        let (topics, reports) = (app.topics()?, app.names().reports);
        let command = topics.registry().encoder(&reports, SET_STATE).await;
        let command = command.encode(&SetState::new("set.example", "CLEAR", now_ms()))?;
        topics
            .produce(&reports, None, Some(b"set.example"), Some(&command))
            .await?;
        run(app, "export old.jsonl", 0, "0 objects").await?;
        for line in ["repartition --to 3", "repartition --to 3 --execute"] {
            run(app, line, 1, "is not processed yet").await?;
        }

        service.restart().await?;
        service.ready().await?;
        for site in sites(12) {
            let mut old = report(&site, "edge", UnderAttack, 1);
            old.observed_at_ms -= 3_590_000;
            topics.report(&old).await?;
        }
        states(app, &service).await?;
        service.terminate().await?;
        run(app, "repartition --to 3 --execute", 0, "13 objects").await?;
        service.restart().await?;
        eventually("the verdicts are kept without votes", TIMEOUT, async || {
            let all = states(app, &service).await?;
            ensure!(
                all.len() == 13
                    && all
                        .iter()
                        .all(|one| one.votes.is_empty() && one.version == 1),
                "{all:?}"
            );
            Ok(())
        })
        .await?;
        service.terminate().await?;
        run(app, "import old.jsonl --replace", 1, "cannot be repeated")
            .await
            .map(drop)
    })
    .await
}
