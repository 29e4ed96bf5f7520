//! The scenes of the demo in which an instance is killed, and later restarted.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use common::schema::{ObjectState, Vote};

use crate::cast::{AGENTS, Cast, SHOP};
use crate::narrator::{Narrator, seconds};
use crate::scenes::UNDER_ATTACK;
use e2e::api::{Api, Cluster};
use e2e::{Application, TIMEOUT, eventually, until};

/// Waits until `api` names the owner of the shop. An instance learns only from a heartbeat that another one has started a task.
pub(crate) async fn owner_of_shop(api: &Api) -> Result<String> {
    eventually("an instance owns the shop", TIMEOUT, async || {
        let cluster = api.cluster().await?;
        Ok(cluster.owner_of(SHOP).context("no owner")?.to_owned())
    })
    .await
}

/// Kills the instance that owns the attacked shop, and checks that the other instance takes over with the same state.
/// Returns the name of the killed instance.
pub(crate) async fn the_owner_dies(cast: &mut Cast, narrator: &mut Narrator) -> Result<String> {
    let [a, _] = cast.apis().await?;
    let owner = &owner_of_shop(&a).await?;
    narrator.chapter(&format!("kill -9 of instance {owner}, the owner of {SHOP}"));
    let what = format!("all agents agree that {SHOP} is {UNDER_ATTACK}");
    narrator.step(&what, agreement(&a)).await?;
    let survivor = survivor(cast, owner).await?;
    let before = survivor.state(SHOP).await?;
    let processed = processed(&survivor).await?;

    let killed = Instant::now();
    cast.instance(owner)?.kill().await?;
    let what = format!("{SHOP} is served again, with the very same state");
    let look = async || survivor.state(SHOP).await;
    let served = async {
        let after = eventually(&what, TIMEOUT, look).await?;
        let took = killed.elapsed();
        goes_on(&before, &after)?;
        Ok(took)
    };
    let took = narrator.step(&what, served).await?;
    let (version, since) = (before.version, before.since_ms);
    let same = format!("{UNDER_ATTACK}, version {version}, since_ms {since}");
    narrator.note(&format!(
        "{} after the kill: {same}",
        narrator.strong(seconds(took))
    ));

    let what = "the survivor processes every partition";
    let look = async || survivor.cluster().await;
    let all = |seen: &Cluster| seen.running_at(&seen.instance) == seen.partitions as usize;
    narrator.step(what, until(what, TIMEOUT, look, all)).await?;
    let what = "reports keep being counted";
    let look = async || self::processed(&survivor).await;
    let more = until(what, TIMEOUT, look, |now| *now > processed + 50.0);
    narrator.step(what, more).await?;
    Ok(owner.to_owned())
}

/// Returns the API of the instance that was not killed.
pub(crate) async fn survivor(cast: &Cast, dead: &str) -> Result<Api> {
    let lives = cast.instances().iter().find(|i| i.name() != dead);
    lives.context("nobody survives")?.api().await
}

/// Returns when the latest attack on the shop began, in ms since 1970.
pub(crate) async fn attack_since(app: &Application) -> Result<i64> {
    let states = app.topics()?.states_of(SHOP).await?;
    let mut attacks = states.iter().flatten().rev();
    let attack = attacks.find(|state| state.verdict == UNDER_ATTACK);
    Ok(attack.context("there was no attack")?.since_ms)
}

/// Restarts the killed instance with the stores on its disk. Waits until each instance has half of the partitions.
pub(crate) async fn the_dead_come_back(
    cast: &mut Cast,
    narrator: &mut Narrator,
    dead: &str,
) -> Result<()> {
    narrator.chapter(&format!("Instance {dead} comes back"));
    cast.instance(dead)?.restart().await?;
    let ready = cast.instance(dead)?.ready();
    let what = format!("{dead} is ready again, on its old disk");
    narrator.step(&what, ready).await?;
    let apis = cast.apis().await?;
    let what = "both instances have their share again";
    let shared = async || {
        for api in &apis {
            let seen = api.cluster().await?;
            let shares = ["a", "b"].map(|name| seen.running_at(name));
            let half = seen.partitions as usize / 2;
            ensure!(shares == [half, half], "{seen:?}");
        }
        Ok(())
    };
    narrator
        .step(what, eventually(what, TIMEOUT, shared))
        .await?;
    let same = same_at_both(&apis);
    let what = format!("{SHOP} is the same at both");
    narrator.step(&what, same).await
}

/// Waits until both instances return the same state of the shop. A report between the two reads can change the state.
pub(crate) async fn same_at_both([a, b]: &[Api; 2]) -> Result<()> {
    let look = async || goes_on(&a.state(SHOP).await?, &b.state(SHOP).await?);
    eventually("both instances have the same state", TIMEOUT, look).await
}

/// Checks that `after` is the same state as `before`. Votes may be newer, because agents keep reporting, but none may
/// be older or missing.
fn goes_on(before: &ObjectState, after: &ObjectState) -> Result<()> {
    let without_votes = |state: &ObjectState| ObjectState {
        votes: Vec::new(),
        ..state.clone()
    };
    let reached = |vote: &Vote| {
        let mut votes = after.votes.iter();
        votes.any(|v| v.agent_id == vote.agent_id && v.sequence >= vote.sequence)
    };
    let same = without_votes(before) == without_votes(after) && before.votes.iter().all(reached);
    ensure!(same, "before: {before:#?}\nafter: {after:#?}");
    Ok(())
}

async fn agreement(api: &Api) -> Result<()> {
    let look = async || {
        let reports = api.reports(SHOP).await?;
        let verdicts = reports.iter().map(|r| r.report["verdict"].clone());
        Ok(verdicts.collect::<Vec<_>>())
    };
    let all = |verdicts: &Vec<serde_json::Value>| {
        verdicts.len() == AGENTS && verdicts.iter().all(|v| v == UNDER_ATTACK)
    };
    until("all agents agree", TIMEOUT, look, all).await?;
    Ok(())
}

async fn processed(api: &Api) -> Result<f64> {
    let metrics = api.metrics().await?;
    Ok(metrics.sum("shared_state_records_processed_total", &[]))
}
