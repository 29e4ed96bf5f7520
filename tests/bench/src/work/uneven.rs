//! Measures ids that come only once, and votes that all expire at the same time.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use e2e::api::Set;
use tokio::task::block_in_place;

use super::live::{self, FRESHNESS_S, LiveLoad, costs};
use super::sizes::LARGE_MIB;
use super::waiting::all_committed;
use crate::input::Sender;
use crate::lab::Lab;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{Instance, TIMEOUT, Variant};
use crate::topic;
use crate::traffic::{Attacks, Keys, Traffic};

/// Name of the case in which all votes expire in the same millisecond.
pub const MASS_EXPIRY: &str = "mass expiry";

/// Expected duration of a mass expiry, in seconds.
const EXPIRY_SECONDS: f64 = 75.0;
/// Expected duration of a round, in seconds.
pub(crate) const SECONDS: f64 = live::OUR_SECONDS + live::PEER_SECONDS + 2.0 * EXPIRY_SECONDS;

/// Measures both systems in both cases.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let churn = LiveLoad {
        // No vote expires in the first minute.
        from_s: FRESHNESS_S + 5,
        measured_s: 30,
        ..LiveLoad::new(Keys::Churn, run.scaled(8_000), Attacks::Waves, 1)
    };
    live::warm_broker(run).await;
    for round in 1..=run.rounds {
        for variant in live::variants(run, round) {
            churn.step(run, ("uneven", "churn", round), variant).await?;
        }
        let ours = live::ours().with("memory-mb", &LARGE_MIB.to_string());
        let peer = live::streams().in_memory();
        for variant in run.in_turns(&ours, round).into_iter().chain([peer]) {
            let measuring = mass_expiry(run.lab, &variant, run.scaled(1_000_000));
            let at = ("uneven", MASS_EXPIRY, round);
            run.step(at, &variant, EXPIRY_SECONDS, measuring).await?;
        }
    }
    Ok(())
}

/// The votes of three agents for each object expire in the same millisecond. Measures until each object has a new state.
async fn mass_expiry(lab: &Lab, variant: &Variant, votes: u64) -> Result<Values> {
    let app = lab.application("expiry")?;
    lab.reports_topic(&app).await?;
    let (mut instance, sender) = (variant.start(lab, &app, "a")?, Sender::to(&app).await?);
    instance.ready().await?;
    let (objects, topics) = (votes / 3, app.topics()?);
    let traffic = Traffic {
        keys: Keys::Fleet(objects),
        rate: votes,
        attacks: Attacks::Waves,
    };
    let (due, now_ms) = (
        Instant::now() + Duration::from_secs(FRESHNESS_S),
        common::now_ms(),
    );
    block_in_place(|| {
        sender.send_all((0..3 * objects).map(|number| traffic.report(number, now_ms)))
    })?;
    all_committed(&app, TIMEOUT).await?;
    let states = async || {
        Ok(topics
            .ends(&topics.names().states)
            .await?
            .values()
            .sum::<i64>())
    };
    let first = states().await?;
    ensure!(
        Instant::now() < due,
        "the votes have expired before all were processed"
    );
    tokio::time::sleep_until(due.into()).await;
    let before = instance.usage()?;
    let is_all = |end: &i64| (end - first).cast_unsigned() >= objects;
    let slowest = Cell::new(None);
    tokio::select! {
        all = e2e::until("all states", TIMEOUT, states, is_all) => drop(all?),
        failed = keep_writing(&instance, &slowest) => failed?,
    }
    let (seconds, after) = (due.elapsed().as_secs_f64(), instance.usage()?);
    instance.terminate().await?;
    topic::delete_all(&app).await?;
    let mut values = costs(3 * objects, after.cpu_s - before.cpu_s, None);
    values.extend([
        ("seconds".to_owned(), seconds),
        ("peak_rss_mib".to_owned(), after.peak_rss_mib as f64),
    ]);
    let slowest_ms = slowest.get().map(|time| time.as_secs_f64() * 1e3);
    values.extend(slowest_ms.map(|ms| ("slowest_write_ms".to_owned(), ms)));
    Ok(values)
}

/// Sets verdicts one after another, and notes the longest time until one was applied. The peer has no route for this.
async fn keep_writing(instance: &Instance, slowest: &Cell<Option<Duration>>) -> Result<()> {
    let Instance::Ours(service) = instance else {
        return std::future::pending().await;
    };
    let api = service.api().await?;
    let set = Set {
        verdict: "CLEAR",
        ..Set::default()
    };
    for number in 0_u64.. {
        let sent = Instant::now();
        api.set(&format!("other-{number}.example.com"), &set)
            .await?;
        slowest.set(slowest.get().max(Some(sent.elapsed())));
    }
    Ok(())
}
