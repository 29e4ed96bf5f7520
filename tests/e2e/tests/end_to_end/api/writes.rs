//! Tests the REST API: writes that wait until they are applied, and errors as problem details.

use anyhow::{Result, ensure};
use common::schema::{Basis, SiteAttackVerdict::Clear};
use e2e::{TIMEOUT, api::Set, run_test, until};
use reqwest::{Method, StatusCode};
use serde_json::json;

use crate::{failover::cluster::shared, report};

const SITE: &str = "shop.example.com/a b+c?";

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_sets_clears_and_deletes_through_any_instance() -> Result<()> {
    run_test("rest", async |app| {
        let flags = [("quorum", "1"), ("freshness", "1h")];
        let a = app.state_service("a", &flags)?;
        let b = app.state_service("b", &flags)?;
        a.ready().await?;
        b.ready().await?;
        app.topics()?
            .report(&report(SITE, "waf-1", Clear, 1))
            .await?;
        let (a, b) = (a.api().await?, b.api().await?);
        let look = async || Ok(a.get(SITE).await?.map(|s| s.verdict));
        until("the report counts", TIMEOUT, look, |v| {
            v.as_deref() == Some("CLEAR")
        })
        .await?;

        let path = "/v1/objects/news.example.com/reports?wait=10s";
        let attack = json!({"agent_id": "waf-1", "verdict": "UNDER_ATTACK"});
        for (report, status) in [
            (&attack, 200),
            (&json!({"agent_id": "waf-1", "verdict": "FINE"}), 422),
            (&json!({"verdict": "CLEAR"}), 422),
            (&json!({"agent_id": "", "verdict": "CLEAR"}), 422),
            (&json!(["waf-1", "CLEAR"]), 422),
            (
                &json!({"agent_id": "waf-1", "verdict": "CLEAR", "observed_at": 1}),
                422,
            ),
        ] {
            let answer = b.request(Method::POST, path, Some(report)).await?;
            ensure!(answer.status.as_u16() == status, "{report}: {answer:?}");
        }
        ensure!(a.state("news.example.com").await?.verdict == "UNDER_ATTACK");

        // When a write has been applied, both instances must return the new state.
        let set = Set {
            verdict: "UNDER_ATTACK",
            operator: Some("ops"),
            note: Some("drill"),
            ..Set::default()
        };
        a.set(SITE, &set).await?;
        for api in [&a, &b] {
            let state = api.state(SITE).await?;
            ensure!(state.verdict == "UNDER_ATTACK" && state.basis == Basis::Override);
            ensure!(
                state
                    .override_
                    .is_some_and(|o| o.note.as_deref() == Some("drill"))
            );
        }
        b.clear(SITE).await?;
        ensure!(a.state(SITE).await?.verdict == "CLEAR");
        a.set(
            SITE,
            &Set {
                expires_in: Some("300ms"),
                ..set
            },
        )
        .await?;
        let look = async || Ok(b.state(SITE).await?.verdict);
        until("the override expires", TIMEOUT, look, |v| v == "CLEAR").await?;
        b.delete(SITE).await?;
        ensure!(a.get(SITE).await?.is_none() && b.get(SITE).await?.is_none());
        let states = app.topics()?.states_of(SITE).await?;
        ensure!(
            states.last() == Some(&None),
            "the last record is a tombstone"
        );

        // A write without `wait` returns the position of its command. A read can then wait for this position.
        let path = "/v1/objects/quiet.example.com";
        let body = json!({"verdict": "CLEAR"});
        let answer = a.request(Method::PUT, path, Some(&body)).await?;
        ensure!(answer.status == StatusCode::ACCEPTED, "{answer:?}");
        let position = answer.body["position"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let at = format!("{path}?at_least={position}&wait=10s");
        let answer = b.request(Method::GET, &at, None).await?;
        ensure!(answer.body["verdict"] == "CLEAR", "{answer:?}");
        // If the position is not reached in time, any instance must answer with status 504, even if another one owns
        // the object.
        let partition = position.split(':').next().unwrap_or_default();
        let late = format!("{path}?at_least={partition}:999999&wait=300ms");
        for api in [&a, &b] {
            let answer = api.request(Method::GET, &late, None).await?;
            ensure!(answer.status == StatusCode::GATEWAY_TIMEOUT, "{answer:?}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_learns_why_a_command_has_no_effect() -> Result<()> {
    run_test("outcomes", async |app| {
        let a = app.state_service("a", &[])?;
        // Instance b has a smaller limit for records than a, as can happen during an upgrade.
        let b = app.state_service("b", &[("max-record-bytes", "300")])?;
        a.ready().await?;
        b.ready().await?;
        let api = a.api().await?;
        let cluster = shared(&api, &[("a", 4), ("b", 4)]).await?;
        let mut ids = (0..100).map(|i| format!("site-{i}.example.com"));
        let id = ids.find(|id| cluster.owner_of(id) == Some("b"));
        let path = format!("/v1/objects/{}?wait=10s", id.unwrap_or_default());
        for (note, status) in [("n".repeat(400), 422), ("short".to_owned(), 200)] {
            let body = json!({"verdict": "CLEAR", "note": note});
            let answer = api.request(Method::PUT, &path, Some(&body)).await?;
            ensure!(answer.status.as_u16() == status, "{answer:?}");
            let detail = answer.body["detail"].as_str().unwrap_or_default();
            ensure!(status == 200 || detail.contains("too-large"), "{answer:?}");
        }

        // The instance advertises an address at which nothing listens.
        let lost = app.state_service("c", &[("advertise", "127.0.0.1:1")])?;
        let unreachable = async || {
            let answer = api.request(Method::GET, "/v1/cluster", None).await?;
            Ok(answer.body["unreachable"]["c"]
                .as_str()
                .unwrap_or_default()
                .to_owned())
        };
        until("the others name the address", TIMEOUT, unreachable, |why| {
            why.contains("http://127.0.0.1:1")
        })
        .await?;
        let told = async || Ok(lost.log().lines_with("set --advertise").len());
        until("the instance is told", TIMEOUT, told, |lines| *lines > 0).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_active_notifier_says_which_mails_wait() -> Result<()> {
    run_test("notices", async |app| {
        let routes = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']\nobjects = ['a*']\ncontact = 'desk'\noutages = true";
        // Nothing listens at this address, neither a mail server nor a notifier.
        let unused = "127.0.0.1:1";
        let smtp = format!("smtp://{unused}");
        let mut notifier = app.notifier("notifier", &smtp, routes, &[])?;
        let urls = format!("{unused},{}", notifier.url().await?);
        let service = app.state_service("a", &[("notifier-url", &urls)])?;
        service.ready().await?;
        let api = service.api().await?;
        let notices = async || api.request(Method::GET, "/v1/notices", None).await;
        let found = until("a notifier is active", TIMEOUT, notices, |answer| {
            answer.status == StatusCode::OK
        });
        let problems = found.await?.body["problems"].to_string();
        ensure!(problems.contains("smtp: "), "{problems}");
        let all = serde_json::json!([{"name": "all", "runbook": null, "contact": "desk"}]);
        for (object, expected) in [("a%2Fb", all), ("b", serde_json::json!([]))] {
            let path = format!("/v1/notices/routes?object={object}");
            let found = api.request(Method::GET, &path, None).await?;
            ensure!(found.body["routes"] == expected, "{found:?}");
        }
        notifier.kill().await?;
        let gone = notices().await?;
        let detail = gone.body["detail"].as_str().unwrap_or_default();
        ensure!(gone.status == StatusCode::SERVICE_UNAVAILABLE, "{gone:?}");
        ensure!(detail.contains("does not answer"), "{gone:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_are_answered_with_problem_details() -> Result<()> {
    run_test("problems", async |app| {
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let api = service.api().await?;
        let long = format!("/v1/objects/{}", "x".repeat(513));
        let put = |body| (Method::PUT, "/v1/objects/site", Some(body));
        let get = |path| (Method::GET, path, None);
        let cases = [
            (get("/v1/objects/unknown.example.com"), 404),
            (get("/v1/nothing"), 404),
            (get(&long), 400),
            (get("/v1/objects/%ff"), 400),
            (get("/v1/objects/site?at_least=x"), 400),
            (get("/v1/objects?limit=many"), 400),
            (get("/v1/objects?unknown=1"), 400),
            (get("/v1/objects?verdict=UNDER_ATACK"), 400),
            (
                put(json!({"verdict": "CLEAR", "note": "n".repeat(300_000)})),
                413,
            ),
            ((Method::POST, "/v1/objects", None), 405),
            (put(json!({"verdict": "ON_FIRE"})), 422),
            (put(json!({"verdict": "CLEAR", "expires_in": "soon"})), 400),
            (
                put(json!({"verdict": "CLEAR", "expires_in": "200years"})),
                400,
            ),
            (put(json!({"verdict": "CLEAR", "until": 1})), 422),
            (get("/v1/notices"), 404),
            (put(json!([])), 422),
            ((Method::DELETE, "/v1/objects/site?wait=forever", None), 400),
        ];
        for ((method, path, body), expected) in cases {
            let answer = api.request(method.clone(), path, body.as_ref()).await?;
            let what = format!("{method} {path} {body:?}: {answer:?}");
            ensure!(answer.status.as_u16() == expected, "{what}");
            ensure!(answer.body["status"] == expected, "{what}");
            ensure!(
                answer.body["detail"].as_str().is_some_and(|d| d.len() > 5),
                "{what}"
            );
        }
        ensure!(
            app.topics()?
                .ends(&app.names().reports)
                .await?
                .values()
                .sum::<i64>()
                == 0,
            "nothing was written"
        );
        let live = api.request(Method::GET, "/livez", None).await?;
        ensure!(live.status == StatusCode::OK);
        Ok(())
    })
    .await
}
