//! Measures the notifier: the time from a report to its mail, the number of mails per second, and the memory and
//! the CPU time for open incidents.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use common::now_ms;
use common::schema::{STATE, SiteAttackReport, SiteAttackVerdict};
use e2e::{Application, Service, eventually, published, until};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use test_servers::{Answer, MailCatcher, MailOptions};
use tokio::task::block_in_place;

use crate::input::Sender;
use crate::lab::Lab;
use crate::machine::Usage;
use crate::results::Values;
use crate::run::Run;
use crate::systems::{System, Variant, ours};
use crate::topic;

/// Name of the notifier in results.
pub const NAME: &str = "notifier";
/// Name of a case in results: the time from a report until the mail server has accepted the mail.
const LATENCY: &str = "report to mail";
/// Name of a case in results: the number of mails per second, if there are many recipients and the mail server answers
/// slowly.
const SLOW: &str = "a server that answers after 50 ms";
/// Name of a case in results: the memory of a notifier that must remember many incidents.
const MEMORY: &str = "100,000 open incidents";

/// Names of the cases in which nothing happens, each with the number of its open alarms.
pub const IDLE: [(&str, u64); 2] = [
    ("idle, 500 open alarms", 500),
    ("idle, 50,000 open alarms", 50_000),
];
/// Contains one comparison with the alarms of the state service.
const IDLE_TIME: Duration = Duration::from_secs(30);

const ATTACKS: usize = 100;
const RECIPIENTS: usize = 400;
const INCIDENTS: u64 = 100_000;
const TIMEOUT: Duration = Duration::from_mins(3);

const STEP_SECONDS: f64 = 30.0;
const IDLE_SECONDS: f64 = 100.0;
/// Expected duration in seconds of the cases that are also measured with an earlier release.
pub(crate) const BEFORE_SECONDS: f64 = STEP_SECONDS + IDLE_SECONDS;
/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 3.0 * STEP_SECONDS + IDLE_SECONDS;

/// Measures the notifier in all cases.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let variant = Variant::new(NAME, System::Ours, &[]);
    let incidents = run.scaled(INCIDENTS);
    for round in 1..=run.rounds {
        let seconds = STEP_SECONDS;
        let lab = run.lab;
        run.step(
            ("notifier", LATENCY, round),
            &variant,
            seconds,
            latency(lab, &variant),
        )
        .await?;
        run.step(
            ("notifier", SLOW, round),
            &variant,
            seconds,
            slow(lab, &variant),
        )
        .await?;
        for variant in run.in_turns(&variant, round) {
            let measuring = memory(lab, &variant, incidents);
            run.step(("notifier", MEMORY, round), &variant, seconds, measuring)
                .await?;
        }
        for (case, alarms) in IDLE {
            for variant in run.in_turns(&variant, round) {
                let measuring = idle(lab, &variant, run.scaled(alarms));
                let at = ("notifier", case, round);
                run.step(at, &variant, IDLE_SECONDS / 2.0, measuring)
                    .await?;
            }
        }
    }
    Ok(())
}

/// The notifier that belongs to the state service of `variant`.
fn program(variant: &Variant) -> String {
    let program = Path::new(variant.program).with_file_name("notifier");
    program.display().to_string()
}

/// Starts a notifier with this number of recipients, and waits until it is active.
async fn notifier(
    app: &Application,
    variant: &Variant,
    catcher: &MailCatcher,
    recipients: usize,
) -> Result<Service> {
    let to = (0..recipients).map(|number| format!("\"r{number}@example.com\""));
    let to = to.collect::<Vec<_>>().join(", ");
    let routes = format!("[[routes]]\nname = \"all\"\nrecipients = [{to}]");
    let url = format!("smtp://{}", catcher.address());
    let flags = [("smtp-connections", "4")];
    let notifier = app.start_notifier(&program(variant), "notifier", &url, &routes, &flags)?;
    notifier.ready().await?;
    let active = async || Ok(notifier.metrics().await?.sum("notifier_active", &[]));
    until("the notifier is active", TIMEOUT, active, |a| *a > 0.5).await?;
    Ok(notifier)
}

fn report(site: &str) -> SiteAttackReport {
    SiteAttackReport {
        object_id: site.to_owned(),
        agent_id: "waf-1".to_owned(),
        verdict: SiteAttackVerdict::UnderAttack,
        observed_at_ms: now_ms(),
        sequence: 1,
        attack_kind: Some("http-flood".to_owned()),
        requests_per_second: Some(48_000.0),
        detail: None,
    }
}

async fn latency(lab: &Lab, variant: &Variant) -> Result<Values> {
    let app = lab.application("notifier")?;
    let service = app.state_service("a", &[("quorum", "1")])?;
    service.ready().await?;
    let catcher = MailCatcher::start(MailOptions::default()).await?;
    let _notifier = notifier(&app, variant, &catcher, 1).await?;
    let topics = app.topics()?;
    let mut times = Vec::new();
    // The first mail is slower, and does not count.
    for number in 0..=ATTACKS {
        let site = format!("s{number}.example.com");
        let began = Instant::now();
        topics.report(&report(&site)).await?;
        catcher
            .wait_for(|mail| mail.subject().contains(&site), TIMEOUT)
            .await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    times.remove(0);
    times.sort_by(f64::total_cmp);
    let at = |part: usize| times[(times.len() * part / 100).min(times.len() - 1)];
    let values = [("p50_ms", at(50)), ("p99_ms", at(99))];
    topic::delete_all(&app).await?;
    Ok(values.map(|(id, value)| (id.to_owned(), value)).into())
}

async fn slow(lab: &Lab, variant: &Variant) -> Result<Values> {
    let app = lab.application("notifier")?;
    let service = app.state_service("a", &[("quorum", "1")])?;
    service.ready().await?;
    let catcher = MailCatcher::start(MailOptions::default()).await?;
    let answer = Answer::Slow(Duration::from_millis(50));
    catcher.script(std::iter::repeat_n(answer, RECIPIENTS));
    let _notifier = notifier(&app, variant, &catcher, RECIPIENTS).await?;
    app.topics()?.report(&report("shop.example.com")).await?;
    catcher.wait_for_count(1, TIMEOUT).await?;
    let began = Instant::now();
    let mails = catcher.wait_for_count(RECIPIENTS, TIMEOUT).await?;
    ensure!(mails.len() == RECIPIENTS, "{} mails", mails.len());
    let rate = (RECIPIENTS - 1) as f64 / began.elapsed().as_secs_f64();
    topic::delete_all(&app).await?;
    Ok([("mails_per_s".to_owned(), rate)].into())
}

async fn memory(lab: &Lab, variant: &Variant, incidents: u64) -> Result<Values> {
    let app = lab.application("notifier")?;
    let topics = app.topics()?;
    let states = topics.names().states.clone();
    topics.create(&states, 8).await?;
    let encoder = topics.registry().encoder(&states, STATE).await;
    let (topics, states, encoder) = (&topics, &states, &encoder);
    stream::iter(0..incidents)
        .map(|number| async move {
            let site = format!("site-{number}.example.com");
            let state = published(&site, "UNDER_ATTACK", None);
            let (key, value) = (state.object_id.as_bytes(), encoder.encode(&state)?);
            topics.produce(states, None, Some(key), Some(&value)).await
        })
        .buffer_unordered(1_000)
        .try_for_each(|_| async { Ok(()) })
        .await?;
    let catcher = MailCatcher::start(MailOptions::default()).await?;
    let notifier = notifier(&app, variant, &catcher, 1).await?;
    all_told(&notifier, incidents).await?;
    let usage = Usage::of(notifier.pid().context("the notifier has ended")?)?;
    topic::delete_all(&app).await?;
    let values = [
        ("steady_rss_mib", usage.rss_mib as f64),
        ("peak_rss_mib", usage.peak_rss_mib as f64),
    ];
    Ok(values.map(|(id, value)| (id.to_owned(), value)).into())
}

/// Waits until the notifier has this number of incidents, and no notice waits.
async fn all_told(notifier: &Service, incidents: u64) -> Result<()> {
    let told = async || {
        let metrics = notifier.metrics().await?;
        let (open, waiting) = (
            metrics.sum("notifier_incidents", &[]),
            metrics.sum("notifier_records_waiting", &[]),
        );
        ensure!(
            open >= incidents as f64 && waiting < 0.5,
            "{open}, {waiting}"
        );
        Ok(())
    };
    eventually("no notice waits", TIMEOUT, told).await
}

/// Measures the notifier beside the state service of `variant`, after it has told of all alarms.
async fn idle(lab: &Lab, variant: &Variant, alarms: u64) -> Result<Values> {
    let app = lab.application("notifier")?;
    let service = ours::start(&app, "a", variant, &[("quorum", "1"), ("freshness", "24h")])?;
    service.ready().await?;
    let catcher = MailCatcher::start(MailOptions::default()).await?;
    let notifier = app.start_notifier(
        &program(variant),
        "notifier",
        &format!("smtp://{}", catcher.address()),
        "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']",
        &[("service-url", &service.url().await?)],
    )?;
    notifier.ready().await?;
    let sender = Sender::to(&app).await?;
    let sites = (0..alarms).map(|number| report(&format!("site-{number}.example.com")));
    block_in_place(|| sender.send_all(sites))?;
    all_told(&notifier, alarms).await?;
    let usage = || Usage::of(notifier.pid().context("the notifier has ended")?);
    let (began, before) = (Instant::now(), usage()?);
    tokio::time::sleep(IDLE_TIME).await;
    let after = usage()?;
    let values = [
        ("core_percent", after.cores_since(&before, began.elapsed())),
        ("peak_rss_mib", after.peak_rss_mib as f64),
    ];
    topic::delete_all(&app).await?;
    Ok(values.map(|(id, value)| (id.to_owned(), value)).into())
}
