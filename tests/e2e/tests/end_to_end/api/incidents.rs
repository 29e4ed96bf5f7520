//! Tests the archive of incidents through the REST API.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use common::schema::{
    Event, INCIDENT_EVENT, Incident, IncidentEvent, Phase, SITE_ATTACK_REPORT, SiteAttackReport,
    SiteAttackVerdict::{Clear, UnderAttack},
};
use e2e::{Api, TIMEOUT, run_test, until};
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::report;

const SITE: &str = "shop.example.com";

#[derive(Debug, Deserialize)]
struct Listed {
    object_id: String,
    #[serde(flatten)]
    incident: Incident,
}

async fn get(api: &Api, path: &str) -> Result<Value> {
    api.request(Method::GET, path, None).await?.json()
}

async fn incidents(api: &Api, query: &str) -> Result<Vec<Listed>> {
    let mut page = get(api, &format!("/v1/incidents?{query}")).await?;
    Ok(serde_json::from_value(page["incidents"].take())?)
}

/// What has happened to a site according to its reports: the first report of an attack, each change of the majority of
/// three agents, and the report with the highest rate.
#[derive(Debug, Default)]
struct Truth {
    votes: BTreeMap<String, bool>,
    first: Option<(String, i64)>,
    changes_ms: Vec<i64>,
    peak: (f64, i64),
}

impl Truth {
    fn hear(&mut self, report: SiteAttackReport) {
        let (is_attack, at_ms) = (report.verdict == UnderAttack, report.observed_at_ms);
        if is_attack {
            self.first.get_or_insert((report.agent_id.clone(), at_ms));
            let rate = report.requests_per_second.unwrap_or_default();
            if rate > self.peak.0 {
                self.peak = (rate, at_ms);
            }
        }
        self.votes.insert(report.agent_id, is_attack);
        let is_attacked = self.votes.values().filter(|says| **says).count() >= 2;
        if is_attacked != (self.changes_ms.len() % 2 == 1) {
            self.changes_ms.push(at_ms);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stories_of_fifty_attacks_have_the_times_of_the_simulation() -> Result<()> {
    run_test("fifty", async |app| {
        let flags = [("incident-ends-after", "8s"), ("partitions", "2")];
        let a = app.state_service("a", &flags)?;
        a.ready().await?;
        let a = a.api().await?;
        // Each site is attacked twice, with a pause. Each agent reports on each site every second.
        let sites: Vec<String> = (0..50)
            .map(|site| format!("site-{site}.example.com"))
            .collect();
        let attacks = sites.iter().zip(0..).flat_map(|(site, number)| {
            [(3_000, 7_000), (10_000, 13_000)].map(|(from, to)| {
                format!(
                    "--attack={site}@{}ms..{}ms",
                    from + 20 * number,
                    to + 20 * number
                )
            })
        });
        let attacks: Vec<String> = attacks.collect();
        let mut arguments = vec![
            "simulate",
            "--agents=3",
            "--objects=1",
            "--attacked=0",
            "--rate=150",
            "--ramp-up=1s",
            "--duration=17s",
        ];
        arguments.extend(attacks.iter().map(String::as_str));
        app.agents("agents", &arguments)?.finished().await?;
        let look = async || incidents(&a, "status=over").await;
        let over = until("all incidents are over", TIMEOUT, look, |over| {
            over.len() == 50
        })
        .await?;

        let topics = app.topics()?;
        let reports = topics
            .decoded::<SiteAttackReport>(&topics.names().reports, SITE_ATTACK_REPORT)
            .await?;
        let mut truths = BTreeMap::<String, Truth>::new();
        for report in reports.into_iter().flat_map(|(_, report)| report) {
            truths
                .entry(report.object_id.clone())
                .or_default()
                .hear(report);
        }
        let mut worst_ms = 0;
        for Listed {
            object_id,
            incident,
        } in over
        {
            let truth = &truths[&object_id];
            let shown = || format!("{incident:?}, {truth:?}");
            let first = incident
                .first_report
                .clone()
                .map(|first| (first.agent_id, first.at_ms));
            ensure!(first == truth.first && incident.agents.len() == 3, shown());
            ensure!(
                incident.peak.as_ref().map(|peak| peak.at_ms) == Some(truth.peak.1),
                shown()
            );
            let pauses = incident
                .pauses
                .iter()
                .flat_map(|pause| [pause.from_ms, pause.until_ms]);
            let told: Vec<i64> = [incident.began_ms]
                .into_iter()
                .chain(pauses)
                .chain(incident.ended_ms)
                .collect();
            ensure!(told.len() == 4 && truth.changes_ms.len() == 4, shown());
            for (told_ms, true_ms) in told.iter().zip(&truth.changes_ms) {
                worst_ms = worst_ms.max((told_ms - true_ms).abs());
                ensure!(worst_ms < 1_000, shown());
            }
        }
        println!("the largest difference is {worst_ms} ms");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn any_instance_tells_an_incident_that_has_outlived_its_owner() -> Result<()> {
    run_test("incidents", async |app| {
        const SITE: &str = "shop.example.com";
        const OTHER: &str = "blog.example.com";
        let flags = [
            ("quorum", "1"),
            ("freshness", "1h"),
            ("incident-ends-after", "1s"),
            ("partitions", "2"),
        ];
        let (a, b) = (
            app.state_service("a", &flags)?,
            app.state_service("b", &flags)?,
        );
        a.ready().await?;
        b.ready().await?;
        let api = a.api().await?;
        ensure!(incidents(&api, "").await?.is_empty());
        let topics = app.topics()?;
        for site in [OTHER, SITE] {
            topics
                .report(&report(site, "waf-1", UnderAttack, 1))
                .await?;
        }
        let look = async || incidents(&api, "status=open").await;
        until("both incidents are open", TIMEOUT, look, |open| {
            open.len() == 2
        })
        .await?;
        let path = format!("/v1/objects/{SITE}/acknowledgement?wait=10s");
        let taken = api
            .request(Method::PUT, &path, Some(&json!({"operator": "ann"})))
            .await?;
        ensure!(taken.status == 200, "{taken:?}");
        let id = api.state(SITE).await?.incident.context("an incident")?.id;
        for instance in [&a, &b] {
            let story = get(&instance.api().await?, &format!("/v1/incidents/{id}")).await?;
            ensure!(
                story["phase"] == "ALARM" && story["taken"]["operator"] == "ann",
                "{story}"
            );
        }

        let cluster = api.cluster().await?;
        let (mut owner, other) = match cluster.owner_of(SITE) {
            Some("a") => (a, b),
            _ => (b, a),
        };
        owner.kill().await?;
        let api = other.api().await?;
        topics.report(&report(SITE, "waf-1", Clear, 2)).await?;
        let look = async || incidents(&api, "status=over&object=SHOP.example.com").await;
        let over = until("the incident is over", TIMEOUT, look, |over| {
            over.len() == 1
        })
        .await?;
        ensure!(over[0].incident.id == id && over[0].incident.phase == Phase::Over);
        let story = get(&api, &format!("/v1/incidents/{id}")).await?;
        let steps = story["story"].as_array().context("a story")?.iter();
        let mut steps: Vec<_> = steps.filter_map(|step| step["event"].as_str()).collect();
        steps.retain(|step| *step != "PEAK");
        ensure!(
            steps
                == [
                    "FIRST_REPORT",
                    "FINDING",
                    "BEGAN",
                    "VERDICT",
                    "TAKEN",
                    "VERDICT",
                    "ENDED",
                    "OVER"
                ],
            "{story}"
        );
        let text = get(&api, &format!("/v1/incidents/{id}?format=markdown")).await?;
        ensure!(
            text.as_str()
                .is_some_and(|text| text.contains("`ann` acknowledged it")),
            "{text}"
        );
        let reader = common::kafka::record::ValueDecoder::<IncidentEvent>::new(
            INCIDENT_EVENT,
            topics.registry().clone(),
        )?;
        let mut events = Vec::new();
        for record in topics.read(&topics.names().incidents).await? {
            if record.key_text() == id {
                events.extend(
                    reader
                        .read(&record.value.unwrap_or_default())
                        .await
                        .map(|read| read.event),
                );
            }
        }
        ensure!(
            events == [Event::Began, Event::Taken, Event::Over],
            "{events:?}"
        );

        // A record of another program does not spoil the archive.
        topics
            .produce(
                &topics.names().incidents,
                None,
                Some(id.as_bytes()),
                Some(b"?"),
            )
            .await?;
        let first = get(&api, "/v1/incidents?limit=1&verdict=UNDER_ATTACK").await?;
        let next = first["next"].as_str().context("a next page")?;
        ensure!(incidents(&api, &format!("after={next}")).await?.len() == 1);
        // An open incident is listed however long ago it began.
        let now = incidents(&api, "since=0s").await?;
        ensure!(now.len() == 1 && now[0].object_id == OTHER, "{now:?}");
        ensure!(api.list("?incident=open").await?.objects.len() == 1);
        // It has its timeline even when the archive no longer has its records.
        let path = format!("/v1/objects/{OTHER}/acknowledgement?wait=10s");
        api.request(Method::PUT, &path, Some(&json!({"operator": "bob"})))
            .await?;
        let path = format!("/v1/incidents/{}", now[0].incident.id);
        let story = get(&api, &path).await?;
        topics.empty(&topics.names().incidents).await?;
        let later = get(&api, &path).await?;
        ensure!(later == story, "{later}, {story}");
        for (path, expected) in [
            ("?since=soon", 400),
            ("?until=2d", 400),
            ("?verdict=X", 400),
            ("?after=1", 400),
            ("/x", 404),
            ("/1-0123456789abcdef", 404),
        ] {
            let answer = api
                .request(Method::GET, &format!("/v1/incidents{path}"), None)
                .await?;
            ensure!(answer.status == expected, "{path}: {answer:?}");
        }
        Ok(())
    })
    .await
}

/// Sends a command for the site, and returns its result.
async fn order(api: &Api, mut body: Value) -> Result<Value> {
    body["objects"] = json!([SITE]);
    let response = api.request(Method::PATCH, "/v1/objects?wait=10s", Some(&body));
    let mut results: Value = response.await?.json()?;
    Ok(results["results"][0].take())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_reverts_only_its_own_action_and_the_timeline_names_everybody() -> Result<()> {
    run_test("undo", async |app| {
        let a = app.state_service("a", &[])?;
        a.ready().await?;
        let api = a.api().await?;
        for (agent, kind) in [("berlin", "http-flood"), ("paris", "slow-read")] {
            let report = SiteAttackReport {
                attack_kind: Some(kind.to_owned()),
                ..report(SITE, agent, UnderAttack, 1)
            };
            api.request(Method::POST, "/v1/reports?wait=10s", Some(&json!(report)))
                .await?;
        }
        let take = |name| json!({"action": "ACKNOWLEDGE", "operator": name, "take_over": true});
        let by_ann = order(&api, take("ann")).await?;
        let by_bob = order(&api, take("bob")).await?;

        let undo = json!({"set_at_ms": {SITE: by_ann["issued_at_ms"]}});
        let end = json!({"action": "CLEAR_ACKNOWLEDGEMENT", "operator": "ann", "undo": undo});
        let late = order(&api, end).await?;
        ensure!(
            late["status"] == 412 && late["detail"] == "bob has acknowledged it since",
            "{late}"
        );
        let undo = json!({"set_at_ms": {SITE: by_bob["issued_at_ms"]}, "restores": "ann"});
        let undone = order(
            &api,
            json!({"action": "ACKNOWLEDGE", "operator": "bob", "undo": undo}),
        )
        .await?;
        ensure!(undone["status"] == 200, "{undone}");

        let maintenance = json!({"objects": ["*"], "operator": "eve", "expires_in": "1h"});
        api.request(
            Method::PUT,
            "/v1/silences/move?wait=10s",
            Some(&maintenance),
        )
        .await?;
        api.request(
            Method::DELETE,
            "/v1/silences/move?wait=10s&operator=dan",
            None,
        )
        .await?;
        let id = incidents(&api, "")
            .await?
            .pop()
            .context("no incident")?
            .incident
            .id;
        let path = format!("/v1/incidents/{id}?format=markdown");
        let look = async || {
            api.request(Method::GET, &path, None)
                .await?
                .json::<String>()
        };
        let is_complete = |text: &String| text.contains("`dan` ended the silence");
        let timeline = until("the maintenance has ended", TIMEOUT, look, is_complete).await?;
        for line in [
            "- Acknowledged by `ann`",
            "`berlin` reported UNDER ATTACK: 900/s `http-flood`",
            "`paris` reported UNDER ATTACK: 900/s `slow-read`",
            "`bob` acknowledged it",
            "`bob` undid an action, so `ann` has it again",
            "`eve` silenced it until",
        ] {
            ensure!(timeline.matches(line).count() == 1, "{line}: {timeline}");
        }
        Ok(())
    })
    .await
}
