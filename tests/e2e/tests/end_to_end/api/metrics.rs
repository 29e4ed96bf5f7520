//! Checks that metrics have explanations and are documented, and that the names of the first release still exist. Also checks
//! that counters count each result once.

use std::{collections::BTreeSet, io::Write as _, path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use common::{
    kafka::partitioner::partition_of,
    schema::{
        SITE_ATTACK_REPORT,
        SiteAttackVerdict::{Clear, UnderAttack},
    },
};
use e2e::{Service, TIMEOUT, eventually, run_test};
use test_servers::{MailCatcher, MailOptions};

use crate::report;

/// Names of metrics in the first release. Users may have them in their dashboards.
const OLD_NAMES: &[&str] = &[
    "shared_state_commit_seconds_bucket",
    "shared_state_commits_total",
    "shared_state_dead_letters_total",
    "shared_state_digest_mismatches_total",
    "shared_state_standby_records_total",
    "shared_state_http_requests_total",
    "shared_state_misrouted_records_total",
    "notifier_mails_sent_total",
    "notifier_partitions",
    "notifier_records_total",
    "shared_state_records_consumed_total",
    "shared_state_records_processed_total",
    "shared_state_reports_ignored_total",
    "shared_state_restored_records_total",
    "shared_state_unexpected_group_members",
    "shared_state_tasks_running",
    "shared_state_timers_fired_total",
    "shared_state_transitions_total",
];

const ROUTES: &str = r#"
[[routes]]
name = "all"
recipients = ["on-call@example.com"]
"#;

fn project_file(path: &str) -> Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(path);
    std::fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// Lets promtool check the names and explanations of the metrics.
fn lint(metrics: &str) -> Result<()> {
    let mut lint = std::process::Command::new(e2e::installed("promtool")?.1)
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("promtool does not start")?;
    let mut stdin = lint.stdin.take().context("no standard input")?;
    stdin.write_all(metrics.as_bytes())?;
    drop(stdin);
    let output = lint.wait_with_output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "promtool check metrics: {said}");
    Ok(())
}

/// Returns all names of this project's metrics in `text`. For a histogram, the ending `_bucket` is removed.
fn names_in(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let ours =
        words.filter(|word| word.starts_with("shared_state_") || word.starts_with("notifier_"));
    ours.map(|word| word.strip_suffix("_bucket").unwrap_or(word))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_are_described_documented_and_complete() -> Result<()> {
    run_test("metrics", async |app| {
        let mail = MailCatcher::start(MailOptions::default()).await?;
        let smtp = format!("smtp://{}", mail.address());
        let service = app.state_service("a", &[("quorum", "1"), ("partitions", "2")])?;
        service.ready().await?;
        let notifier = app.notifier("n", &smtp, ROUTES, &[])?;
        notifier.ready().await?;

        // Counters must exist before the first event. Otherwise, an alert would miss the first increase.
        let metrics = service.metrics().await?;
        let first = "shared_state_dead_letters_total{reason=\"malformed\"} 0";
        ensure!(metrics.text().contains(first), "{}", metrics.text());

        let topics = app.topics()?;
        topics
            .report(&report("shop.example.com", "waf-1", UnderAttack, 1))
            .await?;
        let counted = async || {
            let metrics = service.metrics().await?;
            let objects = metrics.sum("shared_state_objects", &[("verdict", "UNDER_ATTACK")]);
            ensure!(objects > 0.5, "{objects} objects");
            Ok(metrics)
        };
        let metrics = eventually("the object is counted", TIMEOUT, counted).await?;
        let all = format!("{}{}", metrics.text(), notifier.metrics().await?.text());
        lint(&all)?;

        let manual = project_file("docs/reference/metrics.md")?;
        let mut exported = BTreeSet::new();
        for line in all.lines() {
            let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|l| l.split_once(' '))
            else {
                continue;
            };
            exported.insert(name);
            let old = help.strip_prefix("Old name of ");
            let end = old.map_or(help.to_owned(), |new| {
                format!("`{}` |", new.trim_end_matches('.'))
            });
            let row =
                |line: &str| line.starts_with(&format!("| `{name}` |")) && line.contains(&end);
            ensure!(
                manual.lines().any(row),
                "docs/reference/metrics.md lacks | `{name}` | … {end}"
            );
        }
        let documented = names_in(&manual);
        for file in [
            "examples/monitoring/alerts.yml",
            "examples/monitoring/dashboard.json",
        ] {
            let text = project_file(file)?;
            for name in names_in(&text) {
                ensure!(
                    documented.contains(name),
                    "{file}: there is no metric {name}"
                );
            }
        }
        for name in OLD_NAMES {
            let is = |line: &str| {
                line.starts_with(&format!("{name}{{")) || line.starts_with(&format!("{name} "))
            };
            ensure!(all.lines().any(is), "{name} is not exported any more");
        }
        Ok(())
    })
    .await
}

/// Counters of results, with the reasons of those that have one.
const RESULTS: [(&str, &[(&str, &str)]); 8] = [
    ("transitions", &[]),
    ("votes_expired", &[]),
    ("objects_forgotten", &[]),
    ("reports_ignored", &[("reason", "repeated")]),
    ("reports_ignored", &[("reason", "outdated")]),
    ("reports_ignored", &[("reason", "late")]),
    ("misrouted_records", &[]),
    ("dead_letters", &[("reason", "wrong-magic-byte")]),
];

/// Waits until the counters of [`RESULTS`] have these values.
async fn await_results(service: &Service, expected: [u8; RESULTS.len()]) -> Result<()> {
    let look = async || {
        let metrics = service.metrics().await?;
        let found = RESULTS
            .map(|(name, labels)| metrics.sum(&format!("shared_state_{name}_total"), labels));
        ensure!(found.into_iter().eq(expected.map(f64::from)), "{found:?}");
        Ok(())
    };
    eventually("the results are counted", TIMEOUT, look).await
}

/// Otherwise, the history of an application would make its alerts ring after a reset or a restore.
#[tokio::test(flavor = "multi_thread")]
async fn a_replay_counts_no_result_again() -> Result<()> {
    run_test("metrics-replay", async |app| {
        let flags = [
            ("quorum", "1"),
            ("partitions", "2"),
            ("freshness", "8s"),
            ("forget-after", "8s"),
            ("incident-ends-after", "1s"),
        ];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let (topics, reports) = (app.topics()?, app.names().reports);
        let encoder = topics
            .registry()
            .encoder(&reports, SITE_ATTACK_REPORT)
            .await;
        let (site, now_ms) = ("shop.example", common::now_ms());
        let wrong = i32::from(partition_of(site.as_bytes(), 2) == 0);
        let send = async |partition, value: &[u8]| {
            topics
                .produce(&reports, partition, Some(site.as_bytes()), Some(value))
                .await
        };
        // A vote, one repeated report, two outdated ones, and three late ones, of which one is misrouted.
        for (agent, age_ms, partition) in [
            ("a", 0, None),
            ("a", 0, None),
            ("a", 1, None),
            ("a", 2, None),
            ("b", 60_000, None),
            ("c", 60_000, None),
            ("d", 60_000, Some(wrong)),
        ] {
            let mut report = report(site, agent, Clear, 1);
            report.observed_at_ms = now_ms - age_ms;
            send(partition, &encoder.encode(&report)?).await?;
        }
        send(None, b"garbage").await?;
        await_results(&service, [2, 1, 1, 1, 2, 3, 1, 1]).await?;

        service.terminate().await?;
        let (code, said) = app
            .command("state-service", &["reset", "--execute"])
            .await?;
        ensure!(code == Some(0), "{said}");
        service.restart().await?;
        service.ready().await?;
        // Each partition gets to its new record after the replay. One forwards it.
        send(None, b"garbage").await?;
        let mut late = report(site, "e", Clear, 1);
        late.observed_at_ms = now_ms - 60_000;
        send(Some(wrong), &encoder.encode(&late)?).await?;
        // The late report creates the object again, until it is forgotten.
        await_results(&service, [1, 0, 1, 0, 0, 1, 1, 1]).await
    })
    .await
}
