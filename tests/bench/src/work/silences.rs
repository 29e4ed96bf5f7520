//! Measures how long an alarm takes while many silences and mutes reach the stored objects.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Result;
use e2e::{Api, until};
use reqwest::Method;
use serde_json::{Value, json};

use super::restore::Prepared;
use crate::lab::Lab;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{Variant, ours};
use crate::topic;

/// Number of objects in each case, with the case's name.
const SIZES: [(u64, &str); 2] = [
    (300_000, "300,000 objects"),
    (2_000_000, "2,000,000 objects"),
];
const SILENCES: usize = 20;
/// Half of the agents. The first one has a vote in each object.
const MUTES: usize = 5;
/// Objects that sort behind all others, and so show when a sweep has ended. There are enough for each partition to have one.
const MARKERS: usize = 64;
/// Pause between two alarms.
const PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_mins(10);

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 180.0;

/// Measures each size in each round.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for round in 1..=run.rounds {
        for (objects, size) in SIZES {
            for variant in run.in_turns(&Variant::ours(), round) {
                let measuring = measure(run.lab, &variant, run.objects(objects));
                run.step(
                    ("silences", size, round),
                    &variant,
                    SECONDS / 2.0,
                    measuring,
                )
                .await?;
            }
        }
    }
    Ok(())
}

async fn send(api: &Api, method: Method, path: &str, body: Value) -> Result<()> {
    api.request(method, path, Some(&body))
        .await?
        .json::<Value>()
        .map(drop)
}

async fn await_verdict(api: &Api, site: &str, verdict: &str) -> Result<()> {
    let look = async || Ok(api.get(site).await?.map(|state| state.verdict));
    until(site, TIMEOUT, look, |found| {
        found.as_deref() == Some(verdict)
    })
    .await
    .map(drop)
}

/// Lets `agent` and another one vote, and waits until the API shows the verdict.
async fn vote(api: &Api, site: &str, agent: &str, verdict: &str) -> Result<()> {
    let reports = [agent, "witness"]
        .map(|agent| json!({"object_id": site, "agent_id": agent, "verdict": verdict}));
    send(api, Method::POST, "/v1/reports", json!(reports)).await?;
    await_verdict(api, site, verdict).await
}

async fn alarm_ms(api: &Api, site: &str) -> Result<f64> {
    let began = Instant::now();
    vote(api, site, "edge", "UNDER_ATTACK").await?;
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

fn agent(number: usize) -> String {
    format!("agent-{number:04}")
}

/// Returns when the last change has reached all `markers`.
async fn change(api: &Api, markers: &[String]) -> Result<()> {
    for number in 0..SILENCES {
        let silence =
            json!({"objects": [format!("*.customer-{number}.example")], "expires_in": "2h"});
        send(
            api,
            Method::PUT,
            &format!("/v1/silences/s{number}"),
            silence,
        )
        .await?;
    }
    for number in 1..=MUTES {
        send(
            api,
            Method::PUT,
            &format!("/v1/agents/{}/mute", agent(number)),
            json!({}),
        )
        .await?;
    }
    for site in markers {
        await_verdict(api, site, "UNDETERMINED").await?;
    }
    Ok(())
}

async fn measure(lab: &Lab, variant: &Variant, objects: usize) -> Result<Values> {
    let app = Prepared::new(lab, variant.clone(), objects).await?.app;
    let service = ours::start(&app, "a", variant, &[])?;
    service.ready().await?;
    let (api, markers) = (
        service.api().await?,
        Vec::from_iter((0..MARKERS).map(|number| format!("zone-{number}.example"))),
    );
    let mut quiet_ms = 0.0_f64;
    for site in &markers {
        vote(&api, site, &agent(MUTES), "CLEAR").await?;
        quiet_ms = quiet_ms.max(alarm_ms(&api, &format!("before.{site}")).await?);
    }
    let (began, seconds) = (Instant::now(), Cell::new(None));
    let operator = async {
        change(&api, &markers).await?;
        seconds.set(Some(began.elapsed().as_secs_f64()));
        Ok(())
    };
    let agents = async {
        let mut slowest_ms = 0.0_f64;
        for number in (0_u32..).take_while(|_| seconds.get().is_none()) {
            slowest_ms =
                slowest_ms.max(alarm_ms(&api, &format!("attacked-{number}.example")).await?);
            tokio::time::sleep(PAUSE).await;
        }
        anyhow::Ok(slowest_ms)
    };
    let ((), slowest_ms) = tokio::try_join!(operator, agents)?;
    drop(service);
    topic::delete_all(&app).await?;
    let values = [
        ("quiet_alarm_ms", quiet_ms),
        ("slowest_alarm_ms", slowest_ms),
        ("seconds", seconds.get().unwrap_or(f64::NAN)),
    ];
    Ok(values.map(|(id, value)| (id.to_owned(), value)).into())
}
