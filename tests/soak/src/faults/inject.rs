//! Injects a planned fault into the cluster, waits until the cluster has recovered, and measures how long that took.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use e2e::api::Cluster;
use e2e::{Service, TIMEOUT};
use serde::Serialize;

use super::{Kind, agents, answers, brokers, disk, network, process, source};
use crate::instance::Instance;
use crate::now_ms;
use crate::plan::Step;
use crate::world::World;

/// A fault that is over, and what it did to the cluster.
#[derive(Clone, Debug, Serialize)]
pub struct Done {
    /// The fault as it was planned.
    pub step: Step,
    /// When the fault began, in ms since 1970.
    pub from_ms: i64,
    /// When the cluster had recovered, or when the soak stopped waiting for that, in ms since 1970.
    pub to_ms: i64,
    /// Name of the instance that was broken; `None` for faults of brokers, agents and the source topic.
    pub victim: Option<String>,
    /// Details of the fault for the report.
    pub note: String,
    /// True if the fault had no effect, for example because the instance did not send the request whose answer should
    /// be lost.
    pub missed: bool,
    /// The file of a store that was damaged.
    pub damaged: Option<PathBuf>,
    /// Time until other instances served all partitions of the broken instance, in ms.
    pub takeover_ms: Option<i64>,
    /// The longest interruption of a partition that the fault affected, in ms.
    pub pause_ms: Option<i64>,
    /// The longest interruption of a partition that the fault should not affect, in ms.
    pub untouched_ms: Option<i64>,
    /// Why the cluster did not recover in time; `None` if it did.
    pub unhealed: Option<String>,
}

/// What a single fault reports about itself.
#[derive(Clone, Debug, Default)]
pub struct Told {
    /// Details of the fault for the report.
    pub note: String,
    /// True if the fault had no effect.
    pub missed: bool,
    /// Time until other instances served all partitions of the broken instance.
    pub takeover: Option<Duration>,
    /// The file of a store that was damaged.
    pub damaged: Option<PathBuf>,
}

impl Told {
    /// For a fault about which only `note` is reported.
    pub fn note(note: impl Into<String>) -> Self {
        Self {
            note: note.into(),
            ..Self::default()
        }
    }

    /// For a fault that had no effect. `note` says why.
    pub fn missed(note: impl Into<String>) -> Self {
        Self {
            missed: true,
            ..Self::note(note)
        }
    }
}

/// The instance that a fault breaks, with its partitions before the fault.
pub struct Scene<'w> {
    /// The cluster to which the instance belongs.
    pub world: &'w World,
    /// The instance that the fault breaks.
    pub victim: &'w Instance,
    /// Partitions that the instance processed before the fault.
    pub owned: Vec<u32>,
    /// The fault as it was planned.
    pub step: &'w Step,
}

/// Injects a fault, and waits until the cluster has recovered. This never fails: if the cluster does not recover, the
/// result says why.
pub async fn inject(world: &World, step: &Step) -> Done {
    let mut done = Done {
        step: step.clone(),
        from_ms: now_ms(),
        to_ms: 0,
        victim: None,
        note: String::new(),
        missed: false,
        damaged: None,
        takeover_ms: None,
        pause_ms: None,
        untouched_ms: None,
        unhealed: None,
    };
    let result = match step.kind {
        Kind::BrokerRestart
        | Kind::BrokerKill
        | Kind::BrokerPause
        | Kind::LeaderKill
        | Kind::LogCut => on_brokers(world, step, &mut done).await,
        Kind::Join => on_newcomer(world, step, &mut done).await,
        Kind::AgentClock => {
            done.note = agents::clock(world, step).await;
            Ok(())
        }
        Kind::OpenTransaction => source::open_transaction(world, step)
            .await
            .map(|note| done.note = note),
        Kind::Quota => source::quota(world, step)
            .await
            .map(|note| done.note = note),
        _ => on_instance(world, step, &mut done).await,
    };
    done.to_ms = now_ms();
    done.unhealed = result.err().map(|error| format!("{error:#}"));
    done
}

async fn on_instance(world: &World, step: &Step, done: &mut Done) -> Result<()> {
    let index = usize::try_from(step.target)? % world.instances.len();
    let victim = &world.instances[index];
    let mut service = victim.service.lock().await;
    done.victim = Some(victim.name.clone());
    ensure!(
        service.ended()?.is_none(),
        "{} had ended by itself\n{}",
        victim.name,
        service.end_of_log()
    );
    let before = seen(world, &victim.name).await?;
    let scene = Scene {
        world,
        victim,
        owned: running(&before, &victim.name),
        step,
    };
    done.from_ms = now_ms();
    let trouble = world.begin_trouble(Some(&victim.name), done.from_ms);
    victim.hide();
    let told = act(&scene, &mut service).await;
    let healed = async {
        let told = told?;
        victim.show(world, &mut service).await?;
        shares(world, &victim.name).await?;
        flowing(world, &scene.owned).await?;
        anyhow::Ok(told)
    };
    let healed = healed.await;
    let to_ms = now_ms();
    world.end_trouble(trouble, to_ms);
    let told = healed?;
    (done.note, done.missed, done.damaged) = (told.note, told.missed, told.damaged);
    done.takeover_ms = told.takeover.map(ms);
    done.pause_ms = longest(world, &scene.owned, done.from_ms, to_ms);
    let after = seen(world, "").await?;
    done.untouched_ms = untouched(world, &before, &after, done.from_ms, to_ms);
    Ok(())
}

async fn act(scene: &Scene<'_>, service: &mut Service) -> Result<Told> {
    match scene.step.kind {
        Kind::Kill => process::kill(scene, service).await,
        Kind::Zombie => process::zombie(scene, service).await,
        Kind::Leave => process::leave(scene, service).await,
        Kind::Cut => network::cut(scene).await,
        Kind::Freeze => network::freeze(scene).await,
        Kind::Reset => network::reset(scene).await,
        Kind::Delay => network::delay(scene).await,
        Kind::SlowDisk => disk::slow(scene, service).await,
        Kind::FullDisk => disk::full(scene, service).await,
        Kind::CorruptStore => disk::corrupt(scene, service).await,
        _ => answers::lose(scene, service).await,
    }
}

async fn on_brokers(world: &World, step: &Step, done: &mut Done) -> Result<()> {
    let kafka = world.kafka.lock().await;
    done.from_ms = now_ms();
    let trouble = world.begin_trouble(None, done.from_ms);
    let all: Vec<u32> = (0..u32::try_from(world.probes.ids().len())?).collect();
    let told = brokers::act(world, &kafka, step).await;
    // All brokers are running again. From now on, an exceeded time limit is a finding (see [`World::eventually`]).
    world.end_trouble(trouble, now_ms());
    let told = told?;
    flowing(world, &all).await?;
    done.note = told.note;
    done.pause_ms = longest(world, &all, done.from_ms, now_ms());
    Ok(())
}

async fn on_newcomer(world: &World, step: &Step, done: &mut Done) -> Result<()> {
    let name = format!("j{}", step.number);
    done.victim = Some(name.clone());
    let before = seen(world, "").await?;
    done.from_ms = now_ms();
    let trouble = world.begin_trouble(Some(&name), done.from_ms);
    let joined = process::join(world, &name, step).await;
    let all: Vec<u32> = (0..before.partitions).collect();
    let healed = async {
        let told = joined?;
        flowing(world, &all).await?;
        anyhow::Ok(told)
    };
    let healed = healed.await;
    let to_ms = now_ms();
    world.end_trouble(trouble, to_ms);
    done.note = healed?.note;
    let after = seen(world, "").await?;
    done.untouched_ms = untouched(world, &before, &after, done.from_ms, to_ms);
    done.pause_ms = longest(world, &all, done.from_ms, to_ms);
    Ok(())
}

async fn seen(world: &World, victim: &str) -> Result<Cluster> {
    let what = "an instance shows the cluster";
    let look = async || world.cluster(victim).await;
    world.eventually(what, TIMEOUT, look).await
}

/// The partitions that this instance processes.
fn running(cluster: &Cluster, instance: &str) -> Vec<u32> {
    let tasks = cluster.tasks.iter();
    tasks
        .filter(|task| task.running && task.owner.as_deref() == Some(instance))
        .map(|task| task.partition)
        .collect()
}

/// Waits until other instances process the partitions of the broken one, and answer a request for one object of each
/// partition. Returns the time since `from`.
///
/// # Errors
/// The takeover takes longer than allowed.
pub async fn takeover(scene: &Scene<'_>, from: Instant) -> Result<Duration> {
    let victim = &scene.victim.name;
    let world = scene.world;
    let look = async || {
        let cluster = world.cluster(victim).await?;
        for partition in &scene.owned {
            let task = cluster
                .tasks
                .iter()
                .find(|task| task.partition == *partition);
            let taken = task.is_some_and(|t| t.running && t.owner.as_ref() != Some(victim));
            ensure!(taken, "partition {partition}: {task:?}");
        }
        let survivor = world.instances.iter().find(|i| i.name == cluster.instance);
        let api = survivor
            .and_then(Instance::api)
            .context("it is being broken, too")?;
        for partition in &scene.owned {
            let id = world.probes.ids().get(usize::try_from(*partition)?);
            let id = id.context("each partition has a probe")?;
            api.state(id).await?;
        }
        Ok(from.elapsed())
    };
    let what = format!(
        "the partitions {:?} of {victim} are taken over",
        scene.owned
    );
    world.eventually(&what, TIMEOUT, look).await
}

/// Waits until another instance reports that the instance `name` processes partitions again. With the default options,
/// there are more partitions than instances, so it must get at least one.
async fn shares(world: &World, name: &str) -> Result<()> {
    let look = async || {
        let cluster = world.cluster(name).await?;
        ensure!(cluster.running_at(name) > 0, "{cluster:?}");
        Ok(())
    };
    let what = format!("{name} has a share again");
    world.eventually(&what, TIMEOUT, look).await
}

/// Waits until new probes are processed in each of these partitions.
///
/// # Errors
/// A partition processes no probe within the time limit.
pub async fn flowing(world: &World, partitions: &[u32]) -> Result<()> {
    let since_ms = now_ms();
    let what = format!("the partitions {partitions:?} are processed again");
    let look = async || served(world, partitions, since_ms);
    world.eventually(&what, TIMEOUT * 2, look).await
}

/// Checks that each of these partitions has processed a probe that was sent after the time `since_ms`.
///
/// # Errors
/// A partition has not processed such a probe yet.
pub fn served(world: &World, partitions: &[u32], since_ms: i64) -> Result<()> {
    for partition in partitions {
        let seen = world
            .probes
            .served_ms(usize::try_from(*partition)?, since_ms);
        ensure!(seen.is_some(), "nothing comes out of partition {partition}");
    }
    Ok(())
}

fn longest(world: &World, partitions: &[u32], from_ms: i64, to_ms: i64) -> Option<i64> {
    let of = |partition: &u32| {
        let partition = usize::try_from(*partition).ok()?;
        Some(world.probes.longest_ms(partition, from_ms, to_ms))
    };
    partitions.iter().filter_map(of).max()
}

/// The longest interruption of the partitions that the fault should not affect, because their owner stayed the same and
/// was not broken. Returns `None` without such partitions, and if a broker was broken.
fn untouched(
    world: &World,
    before: &Cluster,
    after: &Cluster,
    from_ms: i64,
    to_ms: i64,
) -> Option<i64> {
    // An earlier fault can interrupt a partition for up to 5 s after its end. So look for faults in this time too.
    let troubles = world.troubles_between(from_ms - 5_000, to_ms);
    let victims: Option<Vec<String>> = troubles.into_iter().map(|t| t.victim).collect();
    let victims = victims?;
    let owner = |cluster: &Cluster, partition: u32| {
        let task = cluster
            .tasks
            .iter()
            .find(|task| task.partition == partition)?;
        task.owner.clone().filter(|_| task.running)
    };
    let stayed: Vec<u32> = (0..before.partitions)
        .filter(|partition| {
            let owner_before = owner(before, *partition);
            owner_before.is_some()
                && owner_before == owner(after, *partition)
                && owner_before.is_none_or(|owner| !victims.contains(&owner))
        })
        .collect();
    longest(world, &stayed, from_ms, to_ms)
}

fn ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
