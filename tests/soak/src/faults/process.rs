//! Faults of instances, which are killed, suspended, stopped or added.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use e2e::{Service, TIMEOUT};
use tokio::time::sleep;

use super::inject::{Scene, Told, takeover};
use crate::instance::Instance;
use crate::plan::Step;
use crate::world::World;

/// Checks the exit code after SIGTERM, and returns whether the instance gave up its last commit. It may do so while a broker
/// is down or its disk is slow, because a stop has a time limit. Its log must say so.
pub(super) fn gave_up(code: i32, log: &str) -> Result<bool> {
    let is_late = log.contains("did not end in time");
    ensure!(code == 0 || is_late, "it left with exit code {code}\n{log}");
    Ok(code != 0)
}

/// Kills the instance. In most cases, others take over before it is restarted. In some cases, it is restarted before
/// they notice.
pub(super) async fn kill(scene: &Scene<'_>, service: &mut Service) -> Result<Told> {
    let at = Instant::now();
    service.kill().await?;
    if scene.step.variant.is_multiple_of(4) {
        service.restart().await?;
        return Ok(Told::note("back at once"));
    }
    let taken = takeover(scene, at).await;
    sleep(scene.step.lasts).await;
    service.restart().await?;
    Ok(Told {
        takeover: Some(taken?),
        ..Told::default()
    })
}

/// Suspends the instance until others have taken over its partitions. When it resumes, it must not be able to write any
/// more, because it was fenced.
pub(super) async fn zombie(scene: &Scene<'_>, service: &mut Service) -> Result<Told> {
    let at = Instant::now();
    service.pause()?;
    let taken = takeover(scene, at).await;
    sleep(scene.step.lasts.saturating_sub(at.elapsed())).await;
    service.resume()?;
    Ok(Told {
        takeover: Some(taken?),
        ..Told::default()
    })
}

/// Stops the instance with SIGTERM. It must commit, leave the cluster, and exit with code 0.
pub(super) async fn leave(scene: &Scene<'_>, service: &mut Service) -> Result<Told> {
    let at = Instant::now();
    let code = service.terminate().await?;
    let taken = takeover(scene, at).await;
    sleep(scene.step.lasts).await;
    let log = service.end_of_log();
    service.restart().await?;
    Ok(Told {
        note: if gave_up(code, &log)? {
            "gave up its last commit".to_owned()
        } else {
            String::new()
        },
        takeover: Some(taken?),
        ..Told::default()
    })
}

/// Starts another instance. When it processes some partitions, it is stopped or killed.
pub(super) async fn join(world: &World, name: &str, step: &Step) -> Result<Told> {
    let at = Instant::now();
    let newcomer = Instance::start(world, name, usize::try_from(step.variant)?).await?;
    let mut service = newcomer.service.lock().await;
    newcomer.show(world, &mut service).await?;
    let api = service.api().await?;
    let look = async || {
        let cluster = api.cluster().await?;
        let share = cluster.running_at(name);
        ensure!(share > 0, "{cluster:?}");
        Ok(share)
    };
    let what = "the newcomer gets a share";
    let share = world.eventually(what, TIMEOUT, look).await?;
    let took = at.elapsed();
    sleep(step.lasts).await;
    let how = if step.variant.is_multiple_of(2) {
        let code = service.terminate().await.context("the newcomer leaves")?;
        if gave_up(code, &service.end_of_log())? {
            "gave up its last commit"
        } else {
            "left"
        }
    } else {
        service.kill().await?;
        "was killed"
    };
    Ok(Told::note(format!(
        "had {share} partitions after {:.1} s, {how}",
        took.as_secs_f64()
    )))
}

#[test]
fn only_a_late_commit_excuses_a_failed_stop() {
    let late = "ERROR the last commit did not end in time; the next owner resolves it";
    for (code, log, expected) in [
        (0, "INFO left the application", Some(false)),
        (1, late, Some(true)),
        (1, "ERROR the disk is full", None),
    ] {
        assert_eq!(gave_up(code, log).ok(), expected, "{log}");
    }
}
