//! Tests `backtest` and `agent-sim record` on what a running service has processed.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use common::{
    now_ms,
    schema::{
        CheckCodec, CheckFields, SITE_ATTACK_REPORT,
        SiteAttackVerdict::{Clear, UnderAttack},
    },
};
use e2e::{Application, TIMEOUT, run_test, until};
use engine::testing::Random;
use rdkafka::producer::FutureRecord;
use reqwest::Method;
use serde_json::{Value, json};

use crate::report;

/// Runs the command, and returns what it prints.
async fn backtest(app: &Application, args: &[&str]) -> Result<String> {
    let (code, said) = app
        .command("state-service", &[&["backtest"], args].concat())
        .await?;
    ensure!(code == Some(0), "{said}");
    Ok(said)
}

/// For each object, its numbers of incidents with today's rules and with the new ones.
fn counts(printed: &str) -> Result<Value> {
    let comparison: Value = serde_json::from_str(printed)?;
    let length = |list: &Value| list.as_array().map_or(0, Vec::len);
    let troubles = comparison["troubles"].as_array().into_iter().flatten();
    let count = |one: &Value| {
        (
            one["object_id"].as_str().unwrap_or_default().to_owned(),
            [length(&one["today"]), length(&one["new"])],
        )
    };
    Ok(json!(troubles.map(count).collect::<BTreeMap<_, _>>()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_higher_quorum_would_have_spared_a_false_alarm() -> Result<()> {
    run_test("backtest", async |app| {
        let service = app.state_service("a", &[("partitions", "3"), ("freshness", "10m")])?;
        service.ready().await?;
        let (api, topics) = (service.api().await?, app.topics()?);
        let topic = &topics.names().reports;

        // This agent's clock is an hour ahead. That must not move the clock of the replay.
        let mut ahead = report("real.example.com", "ahead", Clear, 1);
        ahead.observed_at_ms = now_ms() + 3_600_000;
        let value = topics
            .registry()
            .encoder(topic, SITE_ATTACK_REPORT)
            .await
            .encode(&ahead)?;
        let kafka = common::kafka::KafkaArgs {
            bootstrap_servers: app.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        let record = FutureRecord::to(topic)
            .key("real.example.com")
            .payload(&value)
            .timestamp(ahead.observed_at_ms);
        common::kafka::RecordWriter::new(&kafka.producer("ahead"))?
            .write(record)
            .await?;

        let votes = [
            ("real.example.com", "a", UnderAttack),
            ("https://Real.example.com/", "b", UnderAttack),
            ("real.example.com", "c", UnderAttack),
            ("false.example.com", "a", UnderAttack),
            ("false.example.com", "b", UnderAttack),
            ("calm.example.com", "a", Clear),
            ("calm.example.com", "b", Clear),
        ];
        for (site, agent, verdict) in votes {
            topics.report(&report(site, agent, verdict, 1)).await?;
        }
        api.delete("calm.example.com").await?;
        let look = async || Ok(api.state("real.example.com").await?.votes.len());
        until("all votes count", TIMEOUT, look, |votes| *votes == 4).await?;
        let look = async || {
            Ok(
                api.request(Method::GET, "/v1/incidents", None).await?.body["incidents"]
                    .as_array()
                    .map(Vec::len),
            )
        };
        until("both incidents have begun", TIMEOUT, look, |found| {
            *found == Some(2)
        })
        .await?;
        let ends = topics.ends(&topics.names().states).await?;

        let same = backtest(app, &["--today", "freshness=10m", "--json"]).await?;
        ensure!(
            counts(&same)? == json!({"false.example.com": [1, 1], "real.example.com": [1, 1]}),
            "{same}"
        );
        let text = backtest(
            app,
            &["--since", "1h", "--quorum", "3", "--picture", "both.svg"],
        )
        .await?;
        ensure!(
            text.contains("Incidents: 2 with today's rules, 1 with the new ones"),
            "{text}"
        );
        ensure!(
            text.contains("false.example.com  UNDER_ATTACK for")
                && text.contains("seen by 2 agents"),
            "{text}"
        );
        ensure!(
            text.matches("--freshness=10m").count() == 2,
            "both rules come from the archive: {text}"
        );
        ensure!(
            std::fs::read_to_string(app.folder().join("both.svg"))?.contains("real.example.com")
        );
        ensure!(
            topics.ends(&topics.names().states).await? == ends,
            "the backtest has published states"
        );

        app.agents("record", &["record", "night.ndjson.gz"])?
            .finished()
            .await?;
        let recorded = backtest(
            app,
            &["--recording", "night.ndjson.gz", "--quorum", "3", "--json"],
        )
        .await?;
        ensure!(
            counts(&recorded)? == json!({"false.example.com": [1, 0], "real.example.com": [1, 1]}),
            "{recorded}"
        );
        app.agents(
            "replay",
            &["replay", "night.ndjson.gz", "--strict", "--speed", "max"],
        )?
        .finished()
        .await?;

        std::fs::write(app.folder().join("bad.ndjson"), "\n{\"object_id\": 7}")?;
        for (args, why) in [
            (["--recording", "bad.ndjson"], "bad.ndjson: line 2"),
            (["--application-id", "none"], "none.reports"),
        ] {
            let said = format!("{:?}", backtest(app, &args).await);
            ensure!(said.starts_with("Err") && said.contains(why), "{said}");
        }
        Ok(())
    })
    .await
}

const HOUR_MS: i64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn the_order_and_the_form_of_a_recording_do_not_matter() -> Result<()> {
    run_test("backtest-order", async |app| {
        let run = async |content: String| {
            std::fs::write(app.folder().join("r.json"), content)?;
            backtest(app, &["--recording=r.json", "--quorum=3", "--json"]).await
        };
        let line = |agent: &str, second: i64| {
            let verdict = if second % 600 < 120 {
                UnderAttack
            } else {
                Clear
            };
            let mut report = report("shop.example.com", agent, verdict, second);
            report.observed_at_ms = 1_769_860_800_000 + second * 1_000;
            json!(report).to_string()
        };
        let seconds = || (0..1_800).step_by(30);
        let sorted: Vec<_> = seconds()
            .flat_map(|s| [line("a", s), line("b", s)])
            .collect();
        let expected = run(sorted.join("\n")).await?;
        ensure!(expected.matches("began_ms").count() == 3, "{expected}");
        let by_agent = ["b", "a"].map(|agent| Vec::from_iter(seconds().map(|s| line(agent, s))));
        let reversed = Vec::from_iter(sorted.iter().rev().cloned());
        for content in [
            by_agent.concat().join("\n"),
            format!("[{}]", reversed.join(",\n")),
        ] {
            let found = run(content).await?;
            ensure!(found == expected, "{found}");
        }
        for (right, wrong, why) in [
            ("UNDER_ATTACK", "\\u001b[31m", "`\u{fffd}[31m`"),
            ("1769860800000", "1769860800", "seems to be in seconds"),
        ] {
            let said = run(sorted[0].replace(right, wrong)).await.err();
            let said = said.map(|error| error.to_string()).unwrap_or_default();
            ensure!(said.contains("line 1: ") && said.contains(why), "{said}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timestamp_in_the_future_does_not_end_the_replay() -> Result<()> {
    run_test("backtest-future", async |app| {
        create_topics(app).await?;
        let topics = app.topics()?;
        let topic = &topics.names().reports;
        let encoder = topics.registry().encoder(topic, SITE_ATTACK_REPORT).await;
        let kafka = common::kafka::KafkaArgs {
            bootstrap_servers: app.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        let writer = common::kafka::RecordWriter::new(&kafka.producer("ahead"))?;
        for (agent, ahead_ms) in [("a", HOUR_MS / 2), ("b", 0)] {
            let report = report("shop.example.com", agent, UnderAttack, 1);
            let value = encoder.encode(&report)?;
            let record = FutureRecord::to(topic)
                .key(&report.object_id)
                .payload(&value);
            writer
                .write(record.timestamp(report.observed_at_ms + ahead_ms))
                .await?;
        }
        let said = backtest(app, &[]).await?;
        let expected = [
            "Incidents: 1 with",
            "Warning: 1 records",
            "the archive cannot be read",
        ];
        ensure!(expected.iter().all(|part| said.contains(part)), "{said}");
        Ok(())
    })
    .await
}

/// Creates the topics that `backtest` reads, for tests without a service.
async fn create_topics(app: &Application) -> Result<()> {
    let (topics, names) = (app.topics()?, app.names());
    for topic in [&names.reports, &names.states, &names.dead_letters] {
        topics.create(topic, 1).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_that_hold_for_hours_count_from_before_the_beginning() -> Result<()> {
    run_test("backtest-checks", async |app| {
        create_topics(app).await?;
        let topics = app.topics()?;
        let (topic, registry) = (&topics.names().reports, topics.registry());
        let codec = CheckCodec::new(SITE_ATTACK_REPORT)?;
        let schema = registry
            .register(&CheckCodec::subject_topic(topic), codec.schema())
            .await?;
        let encoder = registry.encoder(topic, SITE_ATTACK_REPORT).await;
        let kafka = common::kafka::KafkaArgs {
            bootstrap_servers: app.bootstrap().to_owned(),
            kafka: Vec::new(),
        };
        let writer = common::kafka::RecordWriter::new(&kafka.producer("past"))?;
        // Five hours ago, two agents banned an address for a day. The end of another check does not end that.
        let at_ms = now_ms() - 5 * HOUR_MS;
        let ban = CheckFields::named("ban").valid_until(at_ms + 24 * HOUR_MS);
        for (agent, verdict, sequence, check) in [
            ("a", UnderAttack, 1, &ban),
            ("b", UnderAttack, 1, &ban),
            ("a", Clear, 2, &CheckFields::named("probe")),
        ] {
            let mut report = report("shop.example.com", agent, verdict, sequence);
            report.observed_at_ms = at_ms;
            let value = codec.append(&encoder.encode(&report)?, check, schema.id);
            let record = FutureRecord::to(topic)
                .key(&report.object_id)
                .payload(&value);
            writer.write(record.timestamp(at_ms)).await?;
        }
        app.agents("record", &["record", "bans.ndjson"])?
            .finished()
            .await?;

        let new_rules = [
            "--since=1h",
            "--until=0s",
            "--max-validity=2h",
            "--forget-after=1h",
            "--json",
        ];
        for source in ["--max-rate=1000", "--warm-up=6h", "--recording=bans.ndjson"] {
            let said = backtest(app, &[&new_rules[..], &[source]].concat()).await?;
            let trouble = &serde_json::from_str::<Value>(&said)?["troubles"][0];
            let (today, new) = (&trouble["today"][0], &trouble["new"][0]);
            ensure!(
                today["began_ms"] == at_ms && today["phase"] == "ALARM",
                "{source}: {said}"
            );
            ensure!(
                new["phase"] == "AGENTS_SILENT" && new["phase_since_ms"] == at_ms + 2 * HOUR_MS,
                "{source}: {said}"
            );
        }
        let short = backtest(app, &["--since=1h", "--warm-up=0s", "--json"]).await?;
        ensure!(counts(&short)? == json!({}), "{short}");

        let recorded = std::fs::read_to_string(app.folder().join("bans.ndjson"))?;
        let until = (at_ms + 24 * HOUR_MS).to_string();
        for (wrong, why) in [
            ("7", "valid_until_ms (7) is before"),
            ("[]", "valid_until_ms: invalid type"),
        ] {
            std::fs::write(
                app.folder().join("bad.ndjson"),
                recorded.replace(&until, wrong),
            )?;
            let said = format!("{:?}", backtest(app, &["--recording=bad.ndjson"]).await);
            ensure!(
                said.contains(&format!("bad.ndjson: line 1: {why}")),
                "{said}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn old_reports_without_a_validity_are_only_sampled() -> Result<()> {
    run_test("backtest-sample", async |app| {
        create_topics(app).await?;
        let fleet = ["simulate", "--rate=max", "--count=50001"];
        app.agents("fleet", &fleet)?.finished().await?;
        let since = format!("--since={}", now_ms() + HOUR_MS);
        let said = backtest(app, &[&since]).await?;
        ensure!(
            said.contains("UTC, 0 records") && said.contains("the 50000 records before that"),
            "{said}"
        );
        Ok(())
    })
    .await
}

/// The lines of a flood of 50 seconds that began at `start_s`. Eight clients begin it, up to three others take over, and visitors come
/// all the time. No share is near a tenth, where the two counts may differ.
fn random_flood(random: &mut Random, site: &str, start_s: i64) -> Vec<String> {
    let later_clients = random.below(4);
    let percent_of_visitors = random.pick(&[2, 30]);
    let status = random.pick(&[200, 403]);
    let line = |number: i64| {
        let client = if number < 300 {
            format!("192.0.2.{}", number % 8)
        } else if later_clients == 0 || random.below(100) < percent_of_visitors {
            format!("203.0.113.{}", random.below(250))
        } else {
            format!("198.51.100.{}", random.below(later_clients))
        };
        let line = json!({"ts": start_s + number / 50, "host": site, "remote_addr": client, "uri": "/", "status": status});
        format!("{line}\n")
    };
    (0..2_500).map(line).collect()
}

/// The clients after `from:` in the `why` of a state.
fn clients_in(why: &str) -> BTreeSet<String> {
    let list = why.split("; ").find_map(|part| part.strip_prefix("from: "));
    let shares = list.into_iter().flat_map(|list| list.split(", "));
    shares
        .filter_map(|share| Some(share.split_once(" (")?.0.to_owned()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn hook_and_backtest_name_the_same_clients_however_a_log_is_split() -> Result<()> {
    run_test("culprits", async |app| {
        let settings = app.folder().join("settings.toml");
        std::fs::write(&settings, "sites = ['*.example.com']")?;
        let service = app.state_service("a", &[("config", &settings.display().to_string())])?;
        service.ready().await?;
        let api = service.api().await?;
        let client = e2e::api::client_builder().build()?;
        for seed in 0..8 {
            let mut random = Random::new(seed);
            let site = format!("site-{seed}.example.com");
            let lines = random_flood(&mut random, &site, now_ms() / 1_000 - 50);
            let folder = app.folder().join(&site);
            std::fs::create_dir(&folder)?;
            let edges = random.pick(&[1, 2, 5]);
            for (number, batch) in lines.chunks(random.pick(&[15, 100, 1_000])).enumerate() {
                let hook = format!(
                    "{}/v1/hooks/json-access-log?pages=300&agent=edge-{}",
                    api.url(),
                    random.below(edges)
                );
                client
                    .post(hook)
                    .body(batch.concat())
                    .send()
                    .await?
                    .error_for_status()?;
                std::fs::write(folder.join(format!("part-{number}")), batch.concat())?;
            }

            let printed = backtest(
                app,
                &["--json", "--pages", "300", &folder.display().to_string()],
            )
            .await?;
            let mut found: Value = serde_json::from_str(&printed)?;
            let named = found["trials"][0]["incidents"][0]["traffic"]["most_active"].take();
            let named: BTreeSet<String> = serde_json::from_value(named)?;
            let why = async || {
                let state = api
                    .request(Method::GET, &format!("/v1/objects/{site}"), None)
                    .await?;
                anyhow::Ok(state.json::<Value>()?["why"].as_str().map(str::to_owned))
            };
            let is_same =
                |why: &Option<String>| why.as_deref().is_some_and(|why| clients_in(why) == named);
            until(&format!("{site} names {named:?}"), TIMEOUT, why, is_same).await?;
        }
        Ok(())
    })
    .await
}
