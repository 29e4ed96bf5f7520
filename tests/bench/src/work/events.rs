//! Measures the events of a firewall about one site. Their cost for each event, and the memory, should not grow with their number.

use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::{Context as _, Result};
use e2e::until;
use reqwest::Method;
use serde_json::json;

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

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 40.0;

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
                SECONDS / 2.0,
                measuring,
            )
            .await?;
        }
    }
    Ok(())
}

/// Each event has its own attacker.
fn attacker(number: u32) -> String {
    Ipv4Addr::from(104 << 24 | number).to_string()
}

/// A line of ModSecurity's audit log.
pub(super) fn line(site: &str, number: u32, at_ms: i64) -> String {
    let message = |id, text| {
        json!({"message": text, "details": {
            "match": "detected SQLi using libinjection.", "reference": "v8,11", "ruleId": id, "lineNumber": "46", "severity": "2",
            "file": "/usr/share/modsecurity-crs/rules/REQUEST-942-APPLICATION-ATTACK-SQLI.conf", "ver": "OWASP_CRS/3.3.4", "rev": "",
            "data": "Matched Data: s&1c found within ARGS:q: 1' or 1=1--", "tags": ["application-multi", "attack-sqli"],
            "maturity": "0", "accuracy": "0",
        }})
    };
    let event = json!({"transaction": {
        "client_ip": attacker(number), "time_stamp": "Thu Jan  1 00:00:00 2026", "server_id": "0".repeat(40), "client_port": 0,
        "host_ip": "192.0.2.1", "host_port": 443, "unique_id": format!("{site} {at_ms} {number:032x}"),
        "request": {"method": "GET", "http_version": 1.1, "uri": "/?q=1'%20or%201=1--"}, "response": {"http_code": 403},
        "producer": {"modsecurity": "ModSecurity v3.0.9 (Linux)", "connector": "ModSecurity-nginx v1.0.3", "secrules_engine": "Enabled"},
        "messages": [message("942100", "SQL Injection Attack Detected"), message("949110", "Inbound Anomaly Score Exceeded")],
    }});
    format!("{event}\n")
}

async fn measure(lab: &Lab, events: u32) -> Result<Values> {
    let app = lab.application("events")?;
    let service = app.state_service("a", &[])?;
    service.ready().await?;
    let (api, client) = (service.api().await?, systems::client(TIMEOUT)?);
    let usage = || Usage::of(service.pid().context("not running")?);
    let send = async |site: &str, events: u32| {
        // Each event is later than the one before, so that each batch changes the object.
        let first_ms = common::now_ms() - i64::from(events);
        for first in (0..events).step_by(BATCH as usize) {
            let body: String = (first..first + BATCH)
                .map(|number| line(site, number, first_ms + i64::from(number)))
                .collect();
            let request = client.post(format!("{}/v1/hooks/modsecurity?agent=edge", api.url()));
            request.body(body).send().await?.error_for_status()?;
        }
        let (last, path) = (attacker(events - 1), format!("/v1/objects/{site}/reports"));
        let look = async || {
            Ok(api
                .request(Method::GET, &path, None)
                .await?
                .json::<serde_json::Value>()?
                .to_string())
        };
        until("the last attacker is stored", TIMEOUT, look, |reports| {
            reports.contains(&last)
        })
        .await
    };
    send("blog.example.com", WARM_UP).await?;
    let (began, before) = (Instant::now(), usage()?);
    send("shop.example.com", events).await?;
    let (seconds, after) = (began.elapsed().as_secs_f64(), usage()?);
    drop(service);
    topic::delete_all(&app).await?;
    Ok(throughput(
        events.into(),
        seconds,
        (after.cpu_s - before.cpu_s, after.peak_rss_mib),
        None,
    ))
}
