//! Secrets in URLs reach nobody, whichever way they come in, unless their field is declared as kept.

use std::fs;

use anyhow::{Result, ensure};
use common::now_ms;
use e2e::{Api, Application, TIMEOUT, run_test, until};
use engine::testing::Random;
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::{MailCatcher, MailOptions};

const RULES: &str = r#"
name = "hosts"
freshness = "1h"
quorum = 0
kind = "reason"
fields = { reason = "text", detail = "text", attack = "verbatim", console = "link" }
verdicts = [{ name = "CLEAN", severity = "normal" }, { name = "COMPROMISED", severity = "critical", votes = 1 }]
"#;
const MAPPING: &str = r#"
object = "/object_id"
agent = "/agent_id"
check = "/check_id"
fields = { reason = "/reason", detail = "/detail", attack = "/attack", console = "/console" }
"#;
const ROUTES: &str = "[[routes]]\nname = 'all'\nrecipients = ['ops@example.com']";

/// What curl, Python's requests, Go's net/http and Java's HttpURLConnection say. `URL` and `PATH` have a secret.
const ERRORS: [&str; 7] = [
    "curl: (3) bad range in URL position 9: URL",
    "HTTPSConnectionPool(host='shop.example', port=443): Max retries exceeded with url: PATH (Caused by ReadTimeoutError())",
    "503 Server Error: Service Unavailable for url: URL",
    "Invalid URL 'PATH': No scheme supplied.",
    "Get \"URL\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)",
    "java.io.IOException: Server returned HTTP response code: 503 for URL: URL",
    "java.io.FileNotFoundException: URL",
];
const SECRET: &str = "s3cr3t";
const ATTACK: &str = "http://bank.example@evil.example/?user=ann";
const CONSOLE: &str = "https://console.example/detections?id=4711";
const OBJECTS: usize = 24;

fn url(random: &mut Random, host: &str) -> String {
    match random.below(3) {
        0 => format!("https://{host}/health?api_key={SECRET}&v=2"),
        1 => format!("https://probe:{SECRET}@{host}/health"),
        _ => format!("http://{SECRET}:{SECRET}@{host}:8080/?{SECRET}#{SECRET}"),
    }
}

/// Some texts are so long that a limit cuts their URL.
fn error_text(random: &mut Random) -> String {
    let path = format!("{}?token={SECRET}", random.pick(&["/", "/health"]));
    let text = random
        .pick(&ERRORS)
        .replace("URL: URL", "url: URL")
        .replace("PATH", &path);
    let text = match text.rsplit_once("URL").filter(|_| !text.contains(&path)) {
        Some((start, end)) => format!("{start}{}{end}", url(random, "shop.example")),
        None => text,
    };
    let cut_at: usize = random.pick(&[0, 0, 100, 200, 1_000]);
    let before = text.find(SECRET).unwrap_or(0) + SECRET.len();
    format!("{} {text}", "x".repeat(cut_at.saturating_sub(before + 1)))
}

fn report(random: &mut Random, number: usize) -> Value {
    json!({
        "object_id": url(random, &format!("site-{number}.example")),
        "agent_id": "probe",
        "verdict": "COMPROMISED",
        "observed_at_ms": now_ms(),
        "check_id": url(random, "check.example"),
        "reason": error_text(random),
        "detail": error_text(random),
        "attack": ATTACK,
        "console": CONSOLE,
    })
}

async fn response(api: &Api, method: Method, path: &str, body: Option<&Value>) -> Result<String> {
    Ok(format!("{:?}", api.request(method, path, body).await?))
}

/// Sends a report by the entrance with this number. Returns the response, if there is one.
async fn send(app: &Application, api: &Api, entrance: usize, report: &Value) -> Result<String> {
    let topics = app.topics()?;
    let (topic, value) = match entrance {
        0 => return response(api, Method::POST, "/v1/reports", Some(&json!([report]))).await,
        1 => return response(api, Method::POST, "/v1/hooks/probes", Some(report)).await,
        2 => (
            format!("{}.json", app.id()),
            report.to_string().into_bytes(),
        ),
        _ => {
            let scenario: Value = api
                .request(Method::GET, "/v1/scenario", None)
                .await?
                .json()?;
            let mut schema = scenario["report_schema"].clone();
            let check = json!({"name": "check_id", "type": ["null", "string"], "default": null});
            schema["fields"]
                .as_array_mut()
                .into_iter()
                .for_each(|all| all.push(check.clone()));
            let subject = format!("{}.agent", app.id());
            let encoder = topics
                .registry()
                .encoder::<Value>(&subject, &schema.to_string())
                .await;
            let mut report = report.clone();
            report["sequence"] = json!(0);
            (app.names().reports, encoder.encode(&report)?)
        }
    };
    let key = report["object_id"].as_str().map(str::as_bytes);
    topics.produce(&topic, None, key, Some(&value)).await?;
    Ok(String::new())
}

/// The responses of all routes that show what agents have sent, and the published topics.
async fn outputs(app: &Application, api: &Api, ids: &[String]) -> Result<Vec<String>> {
    let mut paths =
        Vec::from(["objects", "incidents", "agents", "summary"].map(|name| format!("/v1/{name}")));
    for id in ids {
        let object = api.object_url(id).replace(api.url(), "");
        paths.extend(["", "/reports", "/history"].map(|part| format!("{object}{part}")));
    }
    let mut all = Vec::new();
    for path in paths {
        all.push(response(api, Method::GET, &path, None).await?);
    }
    for topic in [app.names().states, app.names().incidents] {
        for record in app.topics()?.read(&topic).await? {
            all.push(
                record.key_text() + &String::from_utf8_lossy(&record.value.unwrap_or_default()),
            );
        }
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_secret_leaves_unless_its_field_is_kept() -> Result<()> {
    run_test("secrets", async |app| {
        let write = |name: &str, text: &str| {
            fs::write(app.folder().join(name), text)?;
            anyhow::Ok(app.folder().join(name).display().to_string())
        };
        let (rules, mapping) = (write("hosts.toml", RULES)?, write("probes.toml", MAPPING)?);
        let topic = format!("{}.json", app.id());
        app.topics()?.create(&topic, 1).await?;
        let service = app.state_service(
            "a",
            &[
                ("scenario", &rules),
                ("mapping", &mapping),
                ("source-topic", &topic),
            ],
        )?;
        service.ready().await?;
        let (api, mail) = (
            service.api().await?,
            MailCatcher::start(MailOptions::default()).await?,
        );
        let flags = [
            ("service-url", &*service.url().await?),
            ("outage-after", "10s"),
        ];
        let notifier = app.notifier(
            "notifier",
            &format!("smtp://{}", mail.address()),
            ROUTES,
            &flags,
        )?;

        let (mut random, mut texts) = (Random::new(7), Vec::new());
        for number in 0..OBJECTS {
            texts.push(send(app, &api, number % 4, &report(&mut random, number)).await?);
        }
        // The reasons for rejections quote the report.
        for (entrance, field) in [(0, "verdict"), (1, "object_id"), (2, "observed_at_ms")] {
            let mut wrong = report(&mut random, OBJECTS);
            wrong[field] = json!({"url": url(&mut random, "shop.example")});
            texts.push(send(app, &api, entrance, &wrong).await?);
            wrong["verdict"] = json!(url(&mut random, "shop.example"));
            texts.push(send(app, &api, entrance, &wrong).await?);
        }
        let look = async || {
            Ok(mail
                .messages()
                .iter()
                .map(|one| one.text() + &one.html())
                .collect::<String>())
        };
        let names_all = |text: &String| {
            (0..OBJECTS).all(|number| text.contains(&format!("site-{number}.example")))
        };
        let mails = until("all alarms are mailed", TIMEOUT, look, names_all).await?;
        ensure!(
            mails.contains("<a href=\"https:") && mails.contains(CONSOLE),
            "{mails}"
        );
        ensure!(
            mails.contains("hxxp://bank[.]example@evil[.]example/?user=ann")
                && !mails.contains(ATTACK),
            "{mails}"
        );

        let states = Vec::from_iter(
            app.topics()?
                .states()
                .await?
                .into_iter()
                .filter_map(|(_, state)| state),
        );
        for fields in states.iter().map(|state| json!(state.fields)) {
            ensure!(
                fields["attack"] == ATTACK && fields["console"] == CONSOLE,
                "{fields}"
            );
        }
        let ids = Vec::from_iter(states.into_iter().map(|state| state.object_id));
        texts.extend(outputs(app, &api, &ids).await?);
        texts.extend(
            mail.messages()
                .iter()
                .flat_map(|one| [one.subject(), one.text(), one.html()]),
        );
        texts.extend(
            [&service, &notifier]
                .iter()
                .flat_map(|one| one.log().lines_with("")),
        );
        texts.retain(|text| text.contains(SECRET));
        ensure!(texts.is_empty(), "{texts:#?}");
        Ok(())
    })
    .await
}
