//! Measures reads, writes and a takeover of two instances that are far from Kafka.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use e2e::api::{Cluster, Set, Task};
use e2e::{Api, eventually, until};
use faults::{KafkaProxy, proxy::Direction};
use futures_util::future::{join_all, try_join_all};

use crate::lab::Lab;
use crate::report::Spread;
use crate::results::{Results, Values};
use crate::run::Run;
use crate::systems::{OURS, System, Variant, ours};
use crate::topic;

const WORK: &str = "distance";
const ROUND_TRIPS_MS: [u64; 4] = [0, 50, 100, 250];
/// The client sends its reads and writes evenly over this time.
const MEASURED: Duration = Duration::from_secs(8);
const READS: usize = 400;
const WRITES: usize = 32;
/// Time limit for the start of the cluster, and for the takeover.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 100.0;

/// Measures shared-state at all round trips. A trial leaves out the longer ones: at a scale of 0.1, those above 25 ms.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let variant = Variant::new(OURS, System::Ours, &[]);
    let longest_ms = run.scaled(250_000) / 1_000;
    for round in 1..=run.rounds {
        for ms in ROUND_TRIPS_MS.into_iter().filter(|ms| *ms <= longest_ms) {
            for variant in &run.in_turns(&variant, round) {
                let measuring = measure(run.lab, variant, Duration::from_millis(ms));
                run.step((WORK, &case(ms), round), variant, SECONDS / 4.0, measuring)
                    .await?;
            }
        }
    }
    Ok(())
}

pub(crate) fn case(round_trip_ms: u64) -> String {
    format!("round trip of {round_trip_ms} ms")
}

/// The largest `number` of all round trips; `None` if a round trip was not measured. `number` gets a function that
/// returns a metric by its id.
pub(crate) fn worst(
    results: &Results,
    number: impl Fn(&dyn Fn(&str) -> Option<f64>) -> Option<f64>,
) -> Option<f64> {
    ROUND_TRIPS_MS.into_iter().try_fold(0.0, |worst, ms| {
        Some(number(&|id| results.median(WORK, &case(ms), OURS, id))?.max(worst))
    })
}

async fn measure(lab: &Lab, variant: &Variant, round_trip: Duration) -> Result<Values> {
    let app = lab.application(WORK)?;
    let proxy = KafkaProxy::start(app.bootstrap()).await?;
    proxy.delay(Direction::ToBroker, round_trip / 2);
    proxy.delay(Direction::ToClient, round_trip / 2);
    let flags = [("bootstrap-servers", proxy.bootstrap())];
    let mut instances = [
        ours::start(&app, "a", variant, &flags)?,
        ours::start(&app, "b", variant, &flags)?,
    ];
    let apis = [instances[0].api().await?, instances[1].api().await?];
    let objects = object_of_each_partition(&settled(&apis[0]).await?);
    try_join_all(objects.iter().map(|id| write(&apis[0], id, 0))).await?;

    // The client asks one instance for all objects, and then the other instance.
    let turn = |n: usize| n / objects.len();
    let (api, id) = (|n| &apis[turn(n) % 2], |n| &objects[n % objects.len()]);
    let (reads, writes) = tokio::join!(
        successes_ms(READS, async |n| api(n).state(id(n)).await),
        successes_ms(WRITES, async |n| write(api(n), id(n), turn(n) + 1).await),
    );

    let leader = settled(&apis[0]).await?.leader.context("no leader")?;
    let leader = usize::from(leader == "b");
    // Kill the leader amid writes, when it usually has a transaction open.
    let writing = successes_ms(READS, async |n| write(api(n), id(n), turn(n)).await);
    drop(tokio::time::timeout(MEASURED / 2, writing).await);
    let killed = Instant::now();
    instances[leader].kill().await?;
    let read_all = async || try_join_all(objects.iter().map(|id| apis[1 - leader].state(id))).await;
    eventually("all objects are readable", TIMEOUT, read_all).await?;
    let readable = killed.elapsed();
    instances[1 - leader].kill().await?;
    topic::delete_all(&app).await?;

    let mut values = vec![
        ("reads_answered", reads.len() as f64 / READS as f64),
        ("writes_applied", writes.len() as f64 / WRITES as f64),
        ("readable_s", readable.as_secs_f64()),
        ("readable_target_s", 2.5 + 10.0 * round_trip.as_secs_f64()),
    ];
    values.extend(Spread::of(writes).map(|times| ("write_p50_ms", times.median)));
    Ok(values
        .into_iter()
        .map(|(id, value)| (id.to_owned(), value))
        .collect())
}

/// Waits until each instance processes half of the partitions, and each partition has a complete standby.
async fn settled(api: &Api) -> Result<Cluster> {
    let is_followed =
        |task: &Task| task.running && task.standbys.iter().any(|one| one.lag == Some(0));
    let look = async || api.cluster().await;
    until("the cluster has settled", TIMEOUT, look, |cluster| {
        let share = cluster.running_at("a");
        share > 0 && share == cluster.running_at("b") && cluster.tasks.iter().all(is_followed)
    })
    .await
}

fn object_of_each_partition(cluster: &Cluster) -> Vec<String> {
    let ids = || (0..u32::MAX).map(|n| format!("site-{n}.example.com"));
    (0..cluster.partitions)
        .filter_map(|partition| ids().find(|id| cluster.partition_of(id) == partition))
        .collect()
}

/// Sets a verdict that differs from that of the turn before, and waits until it is applied.
async fn write(api: &Api, id: &str, turn: usize) -> Result<()> {
    let set = Set {
        verdict: ["CLEAR", "UNDER_ATTACK"][turn % 2],
        ..Set::default()
    };
    api.set(id, &set).await.map(drop)
}

/// Sends `count` requests, and returns how long the successful ones took. No request waits for an earlier one.
/// Otherwise, few requests would be sent while the service fails slowly, and the share of successes would be too high.
async fn successes_ms<T>(count: usize, request: impl AsyncFn(usize) -> Result<T>) -> Vec<f64> {
    let timed = async |n: usize| {
        tokio::time::sleep(MEASURED.mul_f64(n as f64 / count as f64)).await;
        let sent = Instant::now();
        request(n).await.ok()?;
        Some(sent.elapsed().as_secs_f64() * 1e3)
    };
    let times = join_all((0..count).map(&timed)).await;
    times.into_iter().flatten().collect()
}
