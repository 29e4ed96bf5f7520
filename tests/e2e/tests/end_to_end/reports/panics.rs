//! Tests a scenario whose code panics. It runs within the test.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, anyhow, ensure};
use common::process::{config::try_parse, shutdown::Shutdown};
use e2e::{Application, TIMEOUT, Topics, run_test, until};
use engine::scenario::{Decision, Opinion, Scenario, majority};
use my_scenario::{MyScenario, Report, Rules, State};
use streams::worker::now_ms;

/// Like the scenario of the template, but panics when it must decide that an object is broken, and at the first object
/// whose votes have expired.
struct Fragile(MyScenario);

static HAS_EXPIRED: AtomicBool = AtomicBool::new(false);

impl Scenario for Fragile {
    const NAME: &'static str = "fragile";
    const REPORT_SCHEMA: &'static str = MyScenario::REPORT_SCHEMA;
    type Report = Report;
    type Read<'r> = Report;
    type Verdict = State;
    type Tally = majority::Count<State>;
    type Rules = majority::Rules;

    fn new(rules: majority::Rules) -> Self {
        Self(MyScenario::new(Rules {
            votes: rules.into(),
        }))
    }

    fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, State> {
        self.0.opinion(report)
    }

    fn freshness_ms(&self) -> i64 {
        self.0.freshness_ms()
    }

    fn decide(&self, tally: &Self::Tally) -> Decision<State> {
        let decision = self.0.decide(tally);
        match decision {
            Decision::Verdict(State::Broken) => panic!("no rule for broken pumps"),
            Decision::NoQuorum if !HAS_EXPIRED.swap(true, Ordering::Relaxed) => {
                panic!("no rule for silent pumps")
            }
            _ => decision,
        }
    }
}

async fn report(topics: &Topics, object: &str, agent: &str, is_broken: bool) -> Result<()> {
    let report = Report {
        object_id: object.to_owned(),
        agent_id: agent.to_owned(),
        observed_at_ms: now_ms(),
        verdict: if is_broken {
            State::Broken
        } else {
            State::Fine
        },
        reason: None,
    };
    let topic = &topics.names().reports;
    let encoder = topics
        .registry()
        .encoder(topic, Fragile::REPORT_SCHEMA)
        .await;
    let value = encoder.encode(&report)?;
    topics
        .produce(topic, None, Some(object.as_bytes()), Some(&value))
        .await?;
    Ok(())
}

/// Runs the service until `told` ends.
async fn while_running(
    app: &Application,
    freshness: &str,
    told: impl Future<Output = Result<()>>,
) -> Result<()> {
    let state_dir = app.state_dir("a").display().to_string();
    let flags = [
        ("application-id", app.id()),
        ("bootstrap-servers", app.bootstrap()),
        ("schema-registry-url", app.registry_url()),
        ("listen", "127.0.0.1:0"),
        ("state-dir", &state_dir),
        ("partitions", "1"),
        ("quorum", "1"),
        ("freshness", freshness),
    ];
    let flags = flags.map(|(name, value)| format!("--{name}={value}").into());
    let args = ["fragile".into()].into_iter().chain(flags).collect();
    let config = try_parse::<state_service::Config<Fragile>>(args);
    let config = config.map_err(|mistakes| anyhow!("{mistakes:?}"))?;
    let shutdown = Shutdown::new();
    let service = state_service::run(config, shutdown.clone());
    let told = async {
        told.await?;
        shutdown.cancel();
        Ok(())
    };
    tokio::try_join!(service, told)?;
    Ok(())
}

/// Waits until the service has created its topics.
async fn topics_exist(topics: &Topics) -> Result<()> {
    let is_created = async || Ok(topics.read(&topics.names().reports).await.is_ok());
    until("the topics exist", TIMEOUT, is_created, |yes| *yes).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_that_makes_the_scenario_panic_becomes_a_dead_letter() -> Result<()> {
    run_test("panics", async |app| {
        let topics = app.topics()?;
        let told = async {
            topics_exist(&topics).await?;
            // All pumps are on the same partition.
            for (pump, agent, is_broken) in [
                ("pump-1", "a", false),
                ("pump-2", "a", true),
                ("pump-1", "b", true),
                // With this vote, the majority says that the pump is broken.
                ("pump-1", "c", true),
                ("pump-1", "d", false),
            ] {
                report(&topics, pump, agent, is_broken).await?;
            }
            let states = async || topics.states_of("pump-1").await;
            let is_done = |states: &Vec<Option<_>>| states.len() == 3;
            let states = until("the later reports count", TIMEOUT, states, is_done).await?;
            let verdicts = states.iter().flatten().map(|state| state.verdict.as_str());
            // If the vote of the agent `c` counted, the last state would also be a tie.
            ensure!(verdicts.eq(["FINE", "UNDETERMINED", "FINE"]), "{states:?}");
            ensure!(topics.states_of("pump-2").await?.is_empty());
            let letters = topics.dead_letters().await?;
            ensure!(letters.len() == 2, "{letters:?}");
            for letter in letters {
                let is_panic = letter.detail.contains("no rule for broken pumps");
                ensure!(letter.reason == "panicked" && is_panic, "{letter:?}");
            }
            Ok(())
        };
        while_running(app, "1h", told).await
    })
    .await
}

/// No report is to blame, so the timer gets a second attempt.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_panic_at_a_timer_the_worker_goes_on() -> Result<()> {
    run_test("panic-at-timer", async |app| {
        let topics = app.topics()?;
        let verdict = async || {
            let states = topics.states_of("pump-1").await?;
            Ok(states.into_iter().flatten().last().map(|s| s.verdict))
        };
        let told = async {
            topics_exist(&topics).await?;
            // The first reports are too old when the service begins to process them.
            let reported = async || {
                report(&topics, "pump-1", "a", false).await?;
                verdict().await
            };
            let is_fine = |found: &Option<String>| found.as_deref() == Some("FINE");
            until("a report counts", TIMEOUT, reported, is_fine).await?;
            let is_silent = |found: &Option<String>| found.as_deref() == Some("UNDETERMINED");
            until("the votes expire", TIMEOUT, verdict, is_silent).await?;
            ensure!(HAS_EXPIRED.load(Ordering::Relaxed), "it has not panicked");
            Ok(())
        };
        while_running(app, "2s", told).await
    })
    .await
}
