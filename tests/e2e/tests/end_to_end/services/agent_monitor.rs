//! Tests a service that does not vote. Two instances monitor agents, and one of them is killed.

use std::collections::BTreeSet;

use agent_monitor::{Agent, AgentMonitor};
use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::Clear;
use e2e::{Api, Application, TIMEOUT, run_test, until};
use engine::service::Service as _;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use crate::report;

const AGENTS: [&str; 6] = ["waf-1", "waf-2", "waf-3", "waf-4", "waf-5", "waf-6"];

/// Waits until the instance knows an agent, and returns what it answers.
async fn agent(api: &Api, id: &str) -> Result<Value> {
    let look = async || {
        let path = format!("/v1/objects/{id}");
        api.request(Method::GET, &path, None).await?.json::<Value>()
    };
    until(&format!("{id} is known"), TIMEOUT, look, |_| true).await
}

/// Returns the ids of all agents, read in pages of two.
async fn listed(api: &Api) -> Result<Vec<String>> {
    let (mut ids, mut after) = (Vec::new(), String::new());
    loop {
        let path = format!("/v1/objects?limit=2&after={after}");
        let page: Value = api.request(Method::GET, &path, None).await?.json()?;
        let objects = page["objects"].as_array().into_iter().flatten();
        ids.extend(objects.filter_map(|agent| Some(agent["object_id"].as_str()?.to_owned())));
        match page["next"].as_str() {
            Some(next) => next.clone_into(&mut after),
            None => return Ok(ids),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_agents_are_found_while_an_instance_is_killed() -> Result<()> {
    run_test("agent-monitor", async |app| {
        let flags = [("partitions", "4"), ("silent-after", "10s")];
        let mut a = app.scenario("agent-monitor", "a", &flags)?;
        let b = app.scenario("agent-monitor", "b", &flags)?;
        a.ready().await?;
        b.ready().await?;
        let (first, second) = (a.api().await?, b.api().await?);
        let shares = async || {
            let cluster = second.cluster().await?;
            Ok((cluster.running_at("a"), cluster.running_at("b")))
        };
        until("both have partitions", TIMEOUT, shares, |shares| {
            *shares == (2, 2)
        })
        .await?;

        // The reports are about two sites, so each site has reports of several agents.
        let topics = app.topics()?;
        for (number, id) in (0..).zip(AGENTS) {
            let site = ["shop.example.com", "news.example.com"][number % 2];
            topics.report(&report(site, id, Clear, 1)).await?;
        }
        for api in [&first, &second] {
            for id in AGENTS {
                let agent = agent(api, id).await?;
                ensure!(
                    agent["object_id"] == id && agent["is_silent"] == false,
                    "{agent}"
                );
            }
            ensure!(listed(api).await? == AGENTS);
            let unknown = api.request(Method::GET, "/v1/objects/waf-7", None).await?;
            ensure!(unknown.status == StatusCode::NOT_FOUND, "{unknown:?}");
        }

        a.kill().await?;
        topics
            .report(&report("shop.example.com", "waf-7", Clear, 1))
            .await?;
        agent(&second, "waf-7").await?;
        let alarms = async || {
            let states = &topics.names().states;
            let alarms = topics.decoded::<Agent>(states, AgentMonitor::VALUE_SCHEMA);
            let alarms = alarms.await?.into_iter();
            Ok(alarms
                .map(|(record, agent)| (record.key_text(), agent.is_some_and(|a| a.is_silent)))
                .collect::<Vec<_>>())
        };
        let alarms = until("all agents are silent", TIMEOUT, alarms, |alarms| {
            alarms.len() > AGENTS.len()
        })
        .await?;
        let silent: BTreeSet<_> = alarms
            .iter()
            .filter(|(_, silent)| *silent)
            .map(|(id, _)| id.as_str())
            .collect();
        let expected: BTreeSet<_> = AGENTS.into_iter().chain(["waf-7"]).collect();
        ensure!(
            silent == expected && alarms.len() == expected.len(),
            "{alarms:?}"
        );
        ensure!(agent(&second, "waf-1").await?["is_silent"] == true);
        second.delete("waf-1").await?;
        ensure!(listed(&second).await?.len() == AGENTS.len());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reports_of_a_scenario_are_read_exactly_once() -> Result<()> {
    run_test("source-topic", async |sites| {
        let scenario = sites.state_service("sites", &[("partitions", "3")])?;
        let app = Application::at("monitor", sites.bootstrap(), sites.registry_url())?;
        let source = sites.names().reports;
        let flags = [("partitions", "2"), ("source-topic", &source)];
        let mut monitors = [
            app.scenario("agent-monitor", "a", &flags)?,
            app.scenario("agent-monitor", "b", &flags)?,
        ];
        for service in monitors.iter().chain([&scenario]) {
            service.ready().await?;
        }
        let topics = sites.topics()?;
        let send = async |number: i64| {
            let site = format!("s{number}.example.com");
            topics
                .report(&report(&site, AGENTS[0], Clear, number))
                .await
        };
        scenario.api().await?.delete("gone.example.com").await?;
        for number in 0..50 {
            send(number).await?;
        }
        let api = monitors[0].api().await?;
        agent(&api, AGENTS[0]).await?;
        let shares = async || api.cluster().await;
        let cluster = until("both have a partition", TIMEOUT, shares, |cluster| {
            cluster.running_at("a") == 1 && cluster.running_at("b") == 1
        })
        .await?;
        // The owner of partition 0 copies.
        let of_first = (0..)
            .map(|n: u32| n.to_string())
            .find(|id| cluster.partition_of(id) == 0);
        let copier = usize::from(cluster.owner_of(&of_first.unwrap_or_default()) == Some("b"));
        for number in 50..100 {
            if number == 70 {
                monitors[copier].kill().await?;
            }
            send(number).await?;
        }
        topics
            .report(&report("last.example.com", AGENTS[1], Clear, 1))
            .await?;
        agent(&monitors[1 - copier].api().await?, AGENTS[1]).await?;

        let own = app.topics()?;
        let copies = async || {
            let records = own.read(&own.names().reports).await?;
            let keys = records.iter().map(e2e::topics::Record::key_text);
            Ok(keys
                .filter(|key| key.ends_with("example.com"))
                .collect::<Vec<_>>())
        };
        let all = |keys: &Vec<String>| keys.iter().collect::<BTreeSet<_>>().len() >= 101;
        let copies = until("all reports are copied", TIMEOUT, copies, all).await?;
        ensure!(copies.len() == 101, "{copies:?}");
        ensure!(
            topics.read(&source).await?.len() == 102,
            "the scenario's topic was changed"
        );
        ensure!(own.dead_letters().await?.is_empty());
        Ok(())
    })
    .await
}
