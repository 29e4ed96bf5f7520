//! nginx, ModSecurity and syslog-ng on several edges, as `docs/guides/attacks.md` describes it.

use std::{
    io::Write as _,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use e2e::{Service, TIMEOUT, run_test, until};
use flate2::{Compression, write::GzEncoder};
use futures_util::future::try_join_all;
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions};

use super::{BLOG, EDGES, Edge, ROUTES, SHOP, ask, edge::output, start};

/// The second one puts a byte of Latin-1 into the log.
const ATTACKS: [&str; 2] = ["/?q=1'%20or%201=1--", "/?file=../../etc/passwd/caf%e9"];

/// Visitors come to both sites, and get an error page. Every 20 s, a new scanner tries both at all edges.
async fn usual_traffic(edges: &[Edge]) -> Result<()> {
    let mut pace = tokio::time::interval(Duration::from_secs(1));
    for second in 0..1_000 {
        pace.tick().await;
        for (edge, site) in edges.iter().flat_map(|edge| [(edge, SHOP), (edge, BLOG)]) {
            let visitor = format!("203.0.113.{}", second % 200);
            ensure!(edge.visit(&visitor, site, "/index.html").await? == 200);
            ensure!(edge.visit(&visitor, site, "/favicon.ico").await? == 404);
            ensure!(edge.log_in(&visitor).await? == 502);
            ensure!(
                edge.visit(
                    &format!("192.0.2.{}", 1 + second / 20),
                    site,
                    ATTACKS[second % 2]
                )
                .await?
                    == 406
            );
        }
    }
    anyhow::bail!("the test takes too long")
}

#[tokio::test(flavor = "multi_thread")]
async fn scanners_raise_nothing_and_fifty_attackers_one_mail() -> Result<()> {
    run_test("waf", async |app| {
        let service = start(
            app,
            "a",
            "",
            &[("votes-for", "UNDER_ATTACK=2"), ("quorum", "0")],
        )?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let defaults = [
            ("group-wait", "3s"),
            ("group-interval", "1m"),
            ("keep-firing-for", ""),
        ];
        let notifier = app.notifier(
            "notifier",
            &format!("smtp://{}", catcher.address()),
            ROUTES,
            &defaults,
        )?;
        try_join_all([&service, &notifier].map(Service::ready)).await?;
        let (url, mut edges) = (service.url().await?, Vec::new());
        for name in EDGES {
            let mut edge = Edge::start(app, name, &[("vote", &url)]).await?;
            edge.start_waf(app, false).await?;
            edges.push(edge);
        }
        let read = async |path: &str| {
            anyhow::Ok(
                ask(
                    Method::GET,
                    &format!("{url}/v1/objects/{path}"),
                    EDGES[0],
                    None,
                )
                .await?
                .json::<Value>()
                .await?,
            )
        };
        let trial = async {
            // The tenth scanner comes after three minutes. By then, the first ones must have stopped counting.
            let mut pace = tokio::time::interval(Duration::from_secs(2));
            let look = async || {
                read(&format!("{SHOP}/reports"))
                    .await
                    .map(|reports| reports.to_string())
            };
            until("each edge has an event", TIMEOUT, look, |all| {
                EDGES.iter().all(|edge| all.contains(edge))
            })
            .await?;
            while look().await?.matches("192.0.2.10\"").count() < EDGES.len() {
                pace.tick().await;
            }
            for site in [SHOP, BLOG] {
                let history = read(&format!("{site}/history")).await?["transitions"].clone();
                ensure!(
                    history.as_array().is_some_and(|all| all.len() == 1)
                        && history[0]["verdict"] == "CLEAR",
                    "{history}"
                );
            }
            ensure!(catcher.messages().is_empty());

            // As each night, logrotate cuts the logs.
            for edge in &edges {
                edge.write("/var/log/nginx/modsecurity.json", "")?;
            }
            pace.reset();
            pace.tick().await;
            let began = Instant::now();
            for (attack, n) in ATTACKS
                .into_iter()
                .flat_map(|attack| (0..50).map(move |n| (attack, n)))
            {
                ensure!(
                    edges[n % 3]
                        .visit(&format!("198.51.100.{n}"), SHOP, attack)
                        .await?
                        == 406
                );
            }
            let attacked = Instant::now();
            let mail = catcher
                .wait_for_count(1, Duration::from_secs(30).saturating_sub(began.elapsed()))
                .await?
                .remove(0);
            println!(
                "mailed after {:?}:\n{}\n{}",
                began.elapsed(),
                mail.subject(),
                mail.text()
            );
            ensure!(mail.subject().contains(SHOP) && mail.subject().contains("UNDER ATTACK"));
            ensure!(
                mail.text().contains(" Attack ")
                    && mail.text().contains("198.51.100.")
                    && !mail.text().contains(BLOG)
            );
            let end = catcher
                .wait_for_count(2, Duration::from_mins(5).saturating_sub(attacked.elapsed()))
                .await?
                .remove(1);
            println!(
                "ended after {:?}:\n{}\n{}",
                attacked.elapsed(),
                end.subject(),
                end.text()
            );
            ensure!(end.subject().contains(SHOP));
            // The notifier knows the time of the end in advance, so its mail can come before the service's commit.
            let is_over = |state: &Value| state["incident"].is_null();
            until("the end", TIMEOUT, async || read(SHOP).await, is_over).await?;
            ensure!(catcher.messages().len() == 2 && read(BLOG).await?["version"] == 1);
            Ok(())
        };
        tokio::select! { ended = trial => ended, ended = usual_traffic(&edges) => ended }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn stock_logs_of_nginx_and_apache_raise_one_mail_and_a_backtest_finds_the_same() -> Result<()>
{
    run_test("stock", async |app| {
        let settings = app.folder().join("settings.toml");
        std::fs::write(&settings, "sites = ['*.example.com']")?;
        let expected = format!("{}=10s,{}=10s", EDGES[0], EDGES[1]);
        let service = start(
            app,
            "a",
            "",
            &[
                ("config", &settings.display().to_string()),
                ("expect-agent", &expected),
            ],
        )?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let notifier = app.notifier(
            "notifier",
            &format!("smtp://{}", catcher.address()),
            ROUTES,
            &[("group-wait", "3s")],
        )?;
        try_join_all([&service, &notifier].map(Service::ready)).await?;
        let url = service.url().await?;
        let mut nginx = Edge::start(app, EDGES[0], &[("vote", &url)]).await?;
        nginx.start_waf(app, true).await?;
        let mut apache = Edge::start(app, EDGES[1], &[("vote", &url)]).await?;
        apache.start_apache(app).await?;
        let read = async |path: &str| {
            anyhow::Ok(
                ask(Method::GET, &format!("{url}/v1/{path}"), EDGES[0], None)
                    .await?
                    .json::<Value>()
                    .await?,
            )
        };
        let refused = ask(
            Method::POST,
            &format!("{url}/v1/hooks/coraza"),
            EDGES[2],
            Some(&json!({})),
        )
        .await?;
        ensure!(
            refused.status() == 202
                && read("agents").await?["alerting"]
                    .to_string()
                    .contains("not understood")
        );

        for (edge, n) in (0..12).flat_map(|n| [(&nginx, n), (&apache, n)]) {
            edge.visit(&format!("192.0.2.{}", n % 3), BLOG, ATTACKS[n % 2])
                .await?;
            edge.visit(&format!("203.0.113.{n}"), "example.net", ATTACKS[0])
                .await?;
            edge.visit(&format!("203.0.113.{n}"), BLOG, "/login")
                .await?;
        }
        // Neither edge sees enough attackers by itself.
        for n in 0..10 {
            [&nginx, &apache][n / 5]
                .visit(
                    &format!("198.51.100.{n}"),
                    SHOP,
                    &format!("/index.html{}", &ATTACKS[n % 2][1..]),
                )
                .await?;
        }
        let mail = catcher.wait_for_count(1, TIMEOUT).await?.remove(0).text();
        println!("{mail}");
        let words = Vec::from_iter(mail.split_whitespace()).join(" ");
        let parts = [
            SHOP,
            "10 attackers sent 10 requests",
            "paths: /index.html (100 %);",
            "942100 SQL Injection",
            "(not blocked)",
        ];
        ensure!(parts.iter().all(|part| words.contains(part)) && !mail.contains("passwd"));
        let began_ms = read(&format!("objects/{SHOP}")).await?["incident"]["began_ms"].as_i64();

        let logs = [
            nginx.folder.join("var/log/nginx/modsecurity.json"),
            apache.folder.join("var/log/apache2/modsec_audit.log"),
        ];
        let mut command = tokio::process::Command::new(e2e::binary("state-service")?);
        let printed = output(
            command
                .args(["backtest", "--json", "--config"])
                .arg(settings)
                .args(logs),
        )
        .await?;
        let found = &serde_json::from_str::<Value>(&printed)?["trials"][0]["incidents"];
        let delay_ms = began_ms
            .zip(found[0]["incident"]["began_ms"].as_i64())
            .map(|(live, replayed)| live - replayed);
        ensure!(
            found[0]["object_id"] == SHOP
                && found[1].is_null()
                && matches!(delay_ms, Some(0..30_000)),
            "{printed}"
        );
        ensure!(!printed.contains("not_understood"), "{printed}");

        // The other edge has no events either, but its log has the heartbeats.
        apache.stop_last().await?;
        let is_noticed =
            |all: &Value| all["agents"][0]["silent"] == false && all["agents"][1]["silent"] == true;
        until(
            "a dead shipper is noticed",
            TIMEOUT,
            async || read("agents").await,
            is_noticed,
        )
        .await?;
        ensure!(catcher.messages().len() == 1 && read("summary").await?["objects"] == 2);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_in_the_stock_access_log_of_nginx_raises_one_mail() -> Result<()> {
    run_test("access", async |app| {
        let service = start(app, "a", "", &[])?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let smtp = format!("smtp://{}", catcher.address());
        let notifier = app.notifier("notifier", &smtp, ROUTES, &[("group-wait", "3s")])?;
        try_join_all([&service, &notifier].map(Service::ready)).await?;
        let url = service.url().await?;
        let mut edges = Vec::new();
        for name in &EDGES[..2] {
            let mut edge = Edge::start(app, name, &[("vote", &url)]).await?;
            edge.ship_access_log(app, 600).await?;
            edges.push(edge);
        }
        let read = async |path: &str| {
            let address = format!("{url}/v1/objects/{SHOP}{path}");
            let answer = ask(Method::GET, &address, EDGES[0], None).await?;
            anyhow::Ok(answer.json::<Value>().await?)
        };

        for (number, edge) in
            (0..100).flat_map(|number| edges.iter().map(move |edge| (number, edge)))
        {
            ensure!(
                edge.visit(&format!("203.0.113.{number}"), SHOP, "/index.html")
                    .await?
                    == 200
            );
        }
        let has_counted = |reports: &Value| {
            EDGES[..2]
                .iter()
                .all(|edge| reports.to_string().contains(edge))
        };
        until(
            "the visitors have counted",
            TIMEOUT,
            async || read("/reports").await,
            has_counted,
        )
        .await?;
        ensure!(read("").await?["verdict"] == "CLEAR");

        // Three clients send equal requests. Neither edge sees enough of them by itself.
        for number in 0..1_000 {
            let client = format!("198.51.100.{}", number % 3);
            ensure!(
                edges[number % 2]
                    .visit(&client, SHOP, "/search?q=secret")
                    .await?
                    == 404
            );
        }
        let mail = catcher.wait_for_count(1, TIMEOUT).await?.remove(0);
        let text = Vec::from_iter(mail.text().split_whitespace()).join(" ");
        println!("{}\n{}", mail.subject(), mail.text());
        ensure!(mail.subject().contains(SHOP) && mail.subject().contains("flood of requests"));
        ensure!(
            text.contains(" clients sent about ")
                && text.contains("paths: /search")
                && text.contains("; from: 198.51.100.")
                && !text.contains("203.0.113.")
                && !text.contains("secret")
        );

        let logs = edges
            .iter()
            .map(|edge| edge.folder.join("var/log/nginx/access.log"));
        let mut command = tokio::process::Command::new(e2e::binary("state-service")?);
        let arguments = ["backtest", "--json", "--object", "shop", "--pages", "600"];
        let printed = output(command.args(arguments).args(logs)).await?;
        let found = &serde_json::from_str::<Value>(&printed)?["trials"][0]["incidents"];
        ensure!(
            found[0]["traffic"]["paths"][0] == "/search" && found[1].is_null(),
            "{printed}"
        );
        ensure!(
            !printed.contains("not_understood") && catcher.messages().len() == 1,
            "{printed}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_good_event_is_lost_in_a_large_or_damaged_batch() -> Result<()> {
    run_test("batches", async |app| {
        let mapping = app.folder().join("ids.toml");
        std::fs::write(&mapping, "object = '/site'\nskip_if = '/is_flow'")?;
        let service = app.state_service("a", &[("mapping", &mapping.display().to_string())])?;
        service.ready().await?;
        let (api, client) = (service.api().await?, e2e::api::client_builder().build()?);
        let post = async |path: &str, body: Vec<u8>| {
            let answer = client.post(format!("{}{path}", api.url())).body(body).send().await?;
            let (status, answer) = (answer.status().as_u16(), answer.json::<Value>().await?);
            let refused = answer["refused"].as_array().into_iter().flatten().map(|one| one["index"].clone());
            anyhow::Ok(json!([status, answer["accepted"], answer["skipped"], Vec::from_iter(refused)]))
        };
        let hook = "/v1/hooks/ids?agent=edge";
        let flows = "{\"is_flow\":{\"a\":[1]},\"b\":{}}\n".repeat(100_000);
        let alerts: String = (0..12_000).map(|n| format!("{{\"site\":\"site-{n}\"}}\n")).collect();
        let damaged = b"{\"site\":\"cut\n{\"site\":\"caf\xe9\"}\n{\"site\":\"last\",\"agent\":\"caf\xe9\"}";
        let answer = post(hook, [flows.as_bytes(), alerts.as_bytes(), damaged].concat()).await?;
        ensure!(answer == json!([202, 12_001, 100_000, [112_000, 112_001]]), "{answer}");
        let look = async || api.request(Method::GET, "/v1/summary", None).await?.json::<Value>();
        until("all sites", TIMEOUT, look, |summary| summary["objects"] == 12_001).await?;

        // A body of less than 32 KiB can have more than one chunk, too.
        let small: String = (0..2_100).map(|n| format!("{{\"site\":\"{n:03x}\"}}\n")).collect();
        ensure!(small.len() < 32 << 10);
        ensure!(post(hook, small.into()).await? == json!([202, 2_100, 0, []]));
        until("the short sites", TIMEOUT, look, |summary| summary["objects"] == 14_101).await?;

        ensure!(post(hook, b"not JSON".into()).await? == json!([422, 0, 0, [0]]));
        ensure!(post(&format!("{hook}&threshold=3"), b"[]".into()).await?[0] == 400);
        // This mapping needs the whole array in memory.
        let array = format!("[{}{{}}]", flows.replace('\n', ","));
        ensure!(post("/v1/hooks/alertmanager?agent=edge", array.into()).await?[0] == 413);
        let of_fluent_bit = json!([{"date": 1_700_000_000.5, "object_id": "old", "agent_id": "edge", "verdict": "CLEAR"}]);
        ensure!(post("/v1/reports", of_fluent_bit.to_string().into()).await? == json!([202, 1, 0, []]));
        let look = async || Ok(api.reports("old").await?.len());
        until("the old report", TIMEOUT, look, |reports| *reports == 1).await?;
        ensure!(api.reports("old").await?[0].report["observed_at_ms"] == 1_700_000_000_500_i64);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_push_of_cloudflare_raises_its_alarm_and_firehose_learns_why_it_is_refused()
-> Result<()> {
    run_test("pushes", async |app| {
        let settings = app.folder().join("settings.toml");
        std::fs::write(&settings, "count-together = true")?;
        let service = app.state_service("a", &[("config", &settings.display().to_string())])?;
        service.ready().await?;
        let url = service.url().await?;
        let client = e2e::api::client_builder().timeout(4 * TIMEOUT).build()?;

        let hook = format!("{url}/v1/hooks/cloudflare?agent=cdn&requests=5000&object={SHOP}");
        let answer = client
            .post(hook)
            .body(cloudflare_push(100_000)?)
            .send()
            .await?;
        ensure!(answer.status() == 202, "{}", answer.text().await?);
        let state = async || {
            let answer = client
                .get(format!("{url}/v1/objects/{SHOP}"))
                .send()
                .await?;
            anyhow::Ok(answer.json::<Value>().await?)
        };
        until("the alarm", TIMEOUT, state, |state| {
            state["verdict"] == "UNDER_ATTACK"
        })
        .await?;

        let request = client.post(format!("{url}/v1/hooks/aws-wav?agent=aws"));
        let request = request.header("x-amz-firehose-request-id", "seven");
        let answer = request.body("{}").send().await?;
        ensure!(answer.status() == 404);
        let body = answer.json::<Value>().await?;
        let why = body["errorMessage"].as_str().unwrap_or_default();
        ensure!(
            body["requestId"] == "seven" && why.contains("aws-waf"),
            "{body}"
        );
        Ok(())
    })
    .await
}

/// So many blocked requests of 1 KB each, in gzip.
fn cloudflare_push(lines: u32) -> Result<Vec<u8>> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    let now_ms = common::process::time::now_ms();
    for number in 0..lines {
        let line = json!({
            "Action": "block", "Source": "l7ddos", "ClientIP": format!("198.51.100.{}", number % 200), "ClientRequestHost": SHOP,
            "ClientRequestUserAgent": "a".repeat(800), "Datetime": now_ms - 30_000 + i64::from(number / 4), "RayID": number.to_string(),
        });
        packed.write_all(format!("{line}\n").as_bytes())?;
    }
    Ok(packed.finish()?)
}
