//! Measures how long a firewall waits for the list of banned addresses.

use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use e2e::{Api, Service, until};
use futures_util::future::try_join_all;
use reqwest::{Client, Method, header};
use serde_json::{Value, json};

use crate::lab::Lab;
use crate::machine::Usage;
use crate::report::Spread;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{self, OURS, System, TIMEOUT, Variant};
use crate::topic;

const CASE: &str = "100,000 addresses";
const ADDRESSES: u64 = 100_000;
/// How often the list is changed and fetched.
const CHANGES: usize = 20;
const CLIENTS: usize = 100;

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 30.0;

/// Measures the list in each round.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let variant = Variant::new(OURS, System::Ours, &[("scenario", "address-ban")]);
    for round in 1..=run.rounds {
        let measuring = measure(run.lab, run.objects(ADDRESSES));
        run.step(("list", CASE, round), &variant, SECONDS, measuring)
            .await?;
    }
    Ok(())
}

/// Lets an agent vote for a ban of the addresses with these numbers.
async fn vote(api: &Api, agent: &str, numbers: std::ops::Range<usize>) -> Result<()> {
    let report = |number: &usize| {
        // An odd factor spreads the numbers over 104.0.0.0/8 without collisions.
        let address =
            Ipv4Addr::from(104 << 24 | u32::try_from(number * 40_503 % (1 << 24)).unwrap_or(0));
        json!({"object_id": address, "agent_id": agent, "verdict": "BANNED", "reason": "crowdsecurity/http-probing",
               "check_id": "crowdsecurity/http-probing 4h", "valid_until_ms": common::now_ms() + 4 * 3_600_000})
    };
    for some in Vec::from_iter(numbers).chunks(1_000) {
        let reports = some.iter().map(report).collect();
        api.request(Method::POST, "/v1/reports", Some(&reports))
            .await?
            .json::<Value>()?;
    }
    Ok(())
}

/// Waits until this many addresses are banned, without asking for the list.
async fn banned(api: &Api, count: usize) -> Result<()> {
    let look = async || {
        api.request(Method::GET, "/v1/summary", None)
            .await?
            .json::<Value>()
    };
    until("all bans", TIMEOUT, look, |summary| {
        summary["verdicts"][1]["objects"] == count
    })
    .await
    .map(drop)
}

/// Fetches the list, and checks its number of lines. Returns the time in ms, and the tag.
async fn fetch(client: &Client, api: &Api, known: &str, lines: usize) -> Result<(f64, String)> {
    let began = Instant::now();
    let request = client
        .get(format!("{}/v1/list", api.url()))
        .header(header::IF_NONE_MATCH, known);
    let answer = request.send().await?.error_for_status()?;
    let tag = answer
        .headers()
        .get(header::ETAG)
        .context("no tag")?
        .to_str()?
        .to_owned();
    let text = answer.bytes().await?;
    let ms = began.elapsed().as_secs_f64() * 1e3;
    let found = str::from_utf8(&text)?.lines().count();
    ensure!(found == lines, "{found} lines instead of {lines}");
    Ok((ms, tag))
}

async fn measure(lab: &Lab, count: usize) -> Result<Values> {
    let app = lab.application("list")?;
    let start = |name| app.state_service(name, &[("scenario", "address-ban")]);
    let services = [start("a")?, start("b")?];
    try_join_all(services.iter().map(Service::ready)).await?;
    let (api, client) = (services[0].api().await?, systems::client(TIMEOUT)?);
    let look = async || Ok(api.cluster().await?.running_at("a"));
    until("both own a half", TIMEOUT, look, |own| {
        *own * 2 == crate::lab::PARTITIONS as usize
    })
    .await?;
    vote(&api, "edge-1", 0..2 * count).await?;
    vote(&api, "edge-2", 0..count).await?;
    banned(&api, count).await?;

    let rss_mib =
        || anyhow::Ok(Usage::of(services[0].pid().context("not running")?)?.rss_mib as f64);
    let (before_mib, mut most_mib, mut times) = (rss_mib()?, 0.0_f64, [const { Vec::new() }; 3]);
    for lines in count + 1..=count + CHANGES {
        vote(&api, "edge-2", lines - 1..lines).await?;
        banned(&api, lines).await?;
        let (changed_ms, tag) = fetch(&client, &api, "", lines).await?;
        most_mib = most_mib.max(rss_mib()?);
        times[0].push(changed_ms);
        times[1].push(fetch(&client, &api, "", lines).await?.0);
        times[2].push(fetch(&client, &api, &tag, 0).await?.0);
    }
    let lines = count + CHANGES + 1;
    vote(&api, "edge-2", lines - 1..lines).await?;
    banned(&api, lines).await?;
    let began = Instant::now();
    try_join_all((0..CLIENTS).map(|_| fetch(&client, &api, "", lines))).await?;
    let crowd_ms = began.elapsed().as_secs_f64() * 1e3;
    let growth_mib = most_mib.max(rss_mib()?) - before_mib;
    drop(services);
    topic::delete_all(&app).await?;

    let medians = times.map(|times| Spread::of(times).map_or(f64::NAN, |spread| spread.median));
    let values = ["changed_ms", "same_ms", "not_modified_ms"]
        .into_iter()
        .zip(medians);
    let values = values.chain([("crowd_ms", crowd_ms), ("growth_mib", growth_mib)]);
    Ok(values.map(|(id, value)| (id.to_owned(), value)).collect())
}
