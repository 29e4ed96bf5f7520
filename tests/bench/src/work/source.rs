//! Measures a backlog in an existing topic whose records have another key, so that both systems must write them once more.

use anyhow::Result;
use tokio::task::block_in_place;

use super::drain::{FEW_FRESH, watch};
use super::waiting::{broker_is_warm, disk_is_quiet};
use crate::input::Sender;
use crate::lab::Lab;
use crate::load::Load;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{System, TIMEOUT, Variant};
use crate::topic;

/// Number of partitions of the existing topic.
const PARTITIONS: u32 = 5;
/// Expected duration in seconds: first of the preparation, then of each round.
pub(crate) const SECONDS: (f64, f64) = (80.0, 130.0);

/// Measures shared-state, and Kafka Streams with its store in memory, which is its faster one.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let load = Load::uniform(run.scaled(3_000_000), run.objects(100_000), 10);
    let lab = run.lab;
    let ours = Variant::ours();
    run.now("source: the broker warms up");
    broker_is_warm(lab, async || measure(lab, &ours, &load).await).await;
    run.passed(SECONDS.0);
    let in_memory = Variant::streams().in_memory();
    for round in 1..=run.rounds {
        let own = run
            .in_turns(&ours, round)
            .into_iter()
            .map(|one| (one, 40.0));
        for (variant, seconds) in own.chain([(in_memory.clone(), 90.0)]) {
            let measuring = measure(lab, &variant, &load);
            run.step(("source", FEW_FRESH, round), &variant, seconds, measuring)
                .await?;
        }
    }
    Ok(())
}

async fn measure(lab: &Lab, variant: &Variant, load: &Load) -> Result<Values> {
    let app = lab.application("source")?;
    let source = format!("{}.probes", app.id());
    lab.reports_topic(&app).await?;
    lab.topic(&source, PARTITIONS).await?;
    let variant = match variant.system {
        System::Ours => variant.clone().with("source-topic", &source),
        System::Streams => variant.clone().with("source.topic", &source),
    };
    if variant.system == System::Ours {
        let sources = std::slice::from_ref(&source);
        start_once(lab, &app, &variant, sources, PARTITIONS).await?;
    }
    let sender = Sender::to(&app).await?.keyed_by_agent_to(&source);
    block_in_place(|| sender.send_all(load.reports(common::now_ms())))?;
    drop(sender);
    disk_is_quiet();
    let mut instance = variant.start(lab, &app, "a")?;
    let watched = watch(lab, &instance, &app, 0, load.reports).await?;
    instance.terminate().await?;
    let values = watched.values(topic::produced(&app).await?);
    topic::delete_all(&app).await?;
    Ok(values)
}

/// At its first start, a scenario would leave out all reports that later ones have replaced. So this starts it while the
/// topics, which have this many partitions each, are still empty.
pub(super) async fn start_once(
    lab: &Lab,
    app: &e2e::Application,
    variant: &Variant,
    sources: &[String],
    partitions: u32,
) -> Result<()> {
    let mut instance = variant.start(lab, app, "a")?;
    let topics = app.topics()?;
    let group = format!("{}-source", app.id());
    for source in sources {
        let look = async || topics.committed(&group, source).await;
        e2e::until("the copier has a position", TIMEOUT, look, |all| {
            all.len() == partitions as usize
        })
        .await?;
    }
    instance.terminate().await
}
