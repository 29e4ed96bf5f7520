//! Measures the comparison of a large partition with the states topic, as after a power cut, with the smallest `--memory-mb`.

use std::time::{Duration, Instant};

use anyhow::Result;
use e2e::{Application, until};
use streams::store::memory::MIN_MIB;

use super::waiting::all_committed;
use crate::input::{Sender, Shape};
use crate::lab::Lab;
use crate::load::Load;
use crate::results::{Values, throughput};
use crate::run::Run;
use crate::systems::{Instance, Variant, ours};
use crate::topic;

const OBJECTS: u64 = 10_000_000;
/// The name of the case.
pub const CASE: &str = "10,000,000 objects in one partition";
/// The instance gets this `--memory-mb`.
pub const MEMORY_MB: usize = MIN_MIB;
const TIMEOUT: Duration = Duration::from_mins(20);

/// Expected duration in seconds: first of the preparation, then of each round.
pub(crate) const SECONDS: (f64, f64) = (180.0, 120.0);

/// Measures a start that finds one difference. It compares twice: before and after the repair.
///
/// # Errors
/// The state cannot be prepared, or the results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let objects = run.objects(OBJECTS);
    let filling = Variant::ours().with("partitions", "1").with("quorum", "1");
    for variant in run.with_before(&filling) {
        run.now(&format!("comparison, {}: filling", variant.name));
        let app = fill(run.lab, &variant, objects).await?;
        run.passed(SECONDS.0);
        let small = variant.with("memory-mb", &MEMORY_MB.to_string());
        for round in 1..=run.rounds {
            let measuring = measure(&app, &small, objects, round);
            run.step(("comparison", CASE, round), &small, SECONDS.1, measuring)
                .await?;
        }
        topic::delete_all(&app).await?;
    }
    Ok(())
}

async fn fill(lab: &Lab, variant: &Variant, objects: usize) -> Result<Application> {
    let app = lab.application("comparison")?;
    lab.reports_topic_of(&app, 1).await?;
    let sender = Sender::to(&app).await?;
    let reports = Load::sweep(objects).reports(jiff::Timestamp::now().as_millisecond());
    tokio::task::block_in_place(|| sender.send_all(reports))?;
    let mut instance = variant.start(lab, &app, "a")?;
    instance.ready().await?;
    all_committed(&app, TIMEOUT).await?;
    instance.terminate().await?;
    Ok(app)
}

async fn measure(
    app: &Application,
    variant: &Variant,
    objects: usize,
    round: usize,
) -> Result<Values> {
    let lost = Shape::object(round);
    let topics = app.topics()?;
    topics
        .produce(&app.names().states, Some(0), Some(lost.as_bytes()), None)
        .await?;
    let began = Instant::now();
    let service = ours::start(app, "a", variant, &[])?;
    let log = service.log();
    let agreements = async || Ok(log.lines_with("the topic agrees with the store").len());
    until("the repair", TIMEOUT, agreements, |count| *count > 0).await?;
    let seconds = began.elapsed().as_secs_f64();
    let mut instance = Instance::Ours(service);
    let usage = instance.usage()?;
    instance.terminate().await?;
    let cost = (usage.cpu_s, usage.peak_rss_mib);
    Ok(throughput(objects as u64, seconds, cost, None))
}
