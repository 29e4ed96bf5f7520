//! Measures the events of a firewall about one site. Their cost for each event, and the memory, should not grow with their number.
//!
//! If Valgrind is installed, this also counts the instructions for an event of a storm that is spread over several edges.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use e2e::{Service, until};
use reqwest::Method;

use super::command;
use super::instructions::{self, Counter};
use super::logs::lines::{Format, Request, address};
use crate::lab::Lab;
use crate::machine::Usage;
use crate::results::{Values, throughput};
use crate::run::Run;
use crate::systems::{self, TIMEOUT, Variant};
use crate::topic;

/// Number of events in each case, with the case's name.
pub const SIZES: [(u32, &str); 2] = [(10_000, "10,000 events"), (100_000, "100,000 events")];
/// Number of events in a request, as in the recipe.
const BATCH: u32 = 1_000;
/// Number of events about another site before the measurement. The allocator takes that long to settle.
const WARM_UP: u32 = 100_000;

/// Number of edges in each storm, with the case's name.
pub const STORMS: [(u32, &str); 2] = [(2, "storm at 2 edges"), (64, "storm at 64 edges")];
/// The events of a short storm and of a long one. The difference of their instructions has none of the start.
const STORM_EVENTS: [u32; 2] = [2_000, 12_000];

const SITE: &str = "shop.example.com";

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 120.0;

/// Measures each size in each round. The values of a report are those of an event here.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for round in 1..=run.rounds {
        for (events, case) in SIZES {
            let measuring = measure(run.lab, events);
            run.step(
                ("events", case, round),
                &Variant::ours(),
                SECONDS / 4.0,
                measuring,
            )
            .await?;
        }
    }
    if command::is_installed("valgrind") {
        for (edges, case) in STORMS {
            for variant in run.with_before(&Variant::ours()) {
                let measuring = measure_storm(run.lab, variant.program, edges);
                run.step(("events", case, 1), &variant, SECONDS / 4.0, measuring)
                    .await?;
            }
        }
    }
    Ok(())
}

async fn measure(lab: &Lab, events: u32) -> Result<Values> {
    let app = lab.application("events")?;
    let service = app.state_service("a", &[])?;
    service.ready().await?;
    let usage = || Usage::of(service.pid().context("not running")?);
    send(&service, "blog.example.com", WARM_UP, 1).await?;
    let began = Instant::now();
    let before = usage()?;
    send(&service, SITE, events, 1).await?;
    let seconds = began.elapsed().as_secs_f64();
    let after = usage()?;
    drop(service);
    topic::delete_all(&app).await?;
    Ok(throughput(
        events.into(),
        seconds,
        (after.cpu_s - before.cpu_s, after.peak_rss_mib),
        None,
    ))
}

async fn measure_storm(lab: &Lab, program: &str, edges: u32) -> Result<Values> {
    let [few, many] = STORM_EVENTS;
    let of_few = count_instructions(lab, program, few, edges).await?;
    let of_many = count_instructions(lab, program, many, edges).await?;
    let for_event = (of_many - of_few) / f64::from(many - few);
    Ok(Values::from([(instructions::METRIC.to_owned(), for_event)]))
}

/// The instructions of a service that starts, raises the alarm for a storm, and stops.
async fn count_instructions(lab: &Lab, program: &str, events: u32, edges: u32) -> Result<f64> {
    let app = lab.application("events")?;
    let counter = Counter::new(&e2e::binary(program)?, app.folder())?;
    let script = counter.script.display().to_string();
    let environment = [("COUNT_TOGETHER".to_owned(), "true".to_owned())];
    let mut service = app.start(&script, "a", &[], &environment)?;
    service.ready().await?;
    send(&service, SITE, events, edges).await?;
    let state = service.api().await?.state(SITE).await?;
    ensure!(state.verdict == "UNDER_ATTACK", "no alarm: {state:?}");
    service.terminate().await?;
    topic::delete_all(&app).await?;
    counter.take()
}

/// Sends 1,000 events for each second, each with its own attacker, and waits until the last one is stored. Each edge sends its share of
/// a second in one request.
async fn send(service: &Service, site: &str, events: u32, edges: u32) -> Result<()> {
    let api = service.api().await?;
    let client = systems::client(TIMEOUT)?;
    // Each event is later than the one before, so that each batch changes the object.
    let first_ms = common::now_ms() - i64::from(events);
    for first in (0..events).step_by(BATCH as usize) {
        let bodies = bodies(site, first_ms, first..first + BATCH, edges)?;
        for (edge, body) in bodies.into_iter().enumerate() {
            let url = format!("{}/v1/hooks/modsecurity?agent=edge-{edge}", api.url());
            let answer = client.post(url).body(body).send().await?;
            answer.error_for_status()?;
        }
    }
    let last = address(events - 1).to_string();
    let path = format!("/v1/objects/{site}/reports");
    let look = async || {
        let answer = api.request(Method::GET, &path, None).await?;
        Ok(answer.json::<serde_json::Value>()?.to_string())
    };
    until("the last attacker is stored", TIMEOUT, look, |reports| {
        reports.contains(&last)
    })
    .await?;
    Ok(())
}

/// Deals the events with these numbers to the edges. The last edge gets the last event.
fn bodies(site: &str, first_ms: i64, numbers: Range<u32>, edges: u32) -> Result<Vec<String>> {
    let mut bodies = vec![String::new(); edges as usize];
    for number in numbers.clone() {
        let request = Request {
            number,
            site,
            client: address(number),
            at_ms: first_ms + i64::from(number),
            is_attack: true,
        };
        let edge = edges - 1 - (numbers.end - 1 - number) % edges;
        bodies[edge as usize] += &request.line(Format::ModSecurity)?;
    }
    Ok(bodies)
}
