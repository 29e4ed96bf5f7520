//! Tests a schema registry that needs TLS and a password, and one that loses its schemas.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use anyhow::{Context as _, Result, ensure};
use common::{
    avro::{Encoder, Schema, registry::pins::PinnedSchema},
    schema::{
        SITE_ATTACK_REPORT,
        SiteAttackVerdict::{Clear, UnderAttack},
    },
};
use e2e::{Application, Service, TIMEOUT, eventually, run_test, run_test_with, until};
use reqwest::Method;
use serde_json::{Value, json};
use test_servers::{Registry, tls::Certificate};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
};

use crate::report;

const SITE: &str = "shop.example.com";
/// `alerts:correct horse` in Base64, for HTTP basic authentication.
const AUTHORIZATION: &str = "Basic YWxlcnRzOmNvcnJlY3QgaG9yc2U=";

/// A TLS proxy in front of the registry. It forwards a connection only if its first request has the password. `let_in`
/// counts the forwarded connections.
async fn guard(
    listener: TcpListener,
    certificate: Certificate,
    registry: String,
    let_in: Arc<AtomicUsize>,
) {
    while let Ok((client, _)) = listener.accept().await {
        let acceptor = certificate.acceptor.clone();
        let (registry, let_in) = (registry.clone(), Arc::clone(&let_in));
        tokio::spawn(async move {
            let mut client = acceptor.accept(client).await?;
            let mut request = Vec::new();
            while !request.windows(4).any(|end| end == b"\r\n\r\n") {
                ensure!(client.read_buf(&mut request).await? > 0, "no request");
            }
            let head = String::from_utf8_lossy(&request).into_owned();
            if !head.contains(AUTHORIZATION) {
                client
                    .write_all(b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n")
                    .await?;
                return Ok(());
            }
            let_in.fetch_add(1, Ordering::Relaxed);
            let mut upstream = TcpStream::connect(&registry).await?;
            upstream.write_all(&request).await?;
            copy_bidirectional(&mut client, &mut upstream).await?;
            Ok(())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_behind_tls_and_a_password_is_used() -> Result<()> {
    run_test("secured", async |app| {
        let certificate = Certificate::make()?;
        let folder = app.folder();
        let ca = folder.join("ca.pem").display().to_string();
        std::fs::write(&ca, &certificate.ca_pem)?;
        let password = folder.join("password").display().to_string();
        std::fs::write(&password, "correct horse\n")?;
        let rest = app.registry_url().strip_prefix("http://");
        let (registry, path) = rest
            .and_then(|r| r.split_once('/'))
            .context("the registry's URL")?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("https://localhost:{}/{path}", listener.local_addr()?.port());
        let let_in = Arc::new(AtomicUsize::new(0));
        tokio::spawn(guard(
            listener,
            certificate,
            registry.to_owned(),
            Arc::clone(&let_in),
        ));

        let flags = [
            ("quorum", "1"),
            ("schema-registry-url", url.as_str()),
            ("schema-registry-user", "alerts"),
            ("schema-registry-password-file", password.as_str()),
            ("schema-registry-ca-file", ca.as_str()),
        ];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;
        app.topics()?
            .report(&report(SITE, "waf-1", Clear, 1))
            .await?;
        let api = service.api().await?;
        let look = async || Ok(api.get(SITE).await?.map(|s| s.verdict));
        until("the report counts", TIMEOUT, look, |v| {
            v.as_deref() == Some("CLEAR")
        })
        .await?;
        ensure!(
            let_in.load(Ordering::Relaxed) > 0,
            "nobody came through the guard"
        );
        Ok(())
    })
    .await
}

const FLAGS: [(&str, &str); 3] = [("quorum", "1"), ("freshness", "1h"), ("partitions", "2")];

/// An agent's schema with the verdicts in reverse order. With the service's schema, its attack would be read as `CLEAR`.
fn reversed_schema() -> String {
    SITE_ATTACK_REPORT.replace(r#""CLEAR", "UNDER_ATTACK""#, r#""UNDER_ATTACK", "CLEAR""#)
}

/// Reports an attack by Kafka, with [`reversed_schema`] under this id.
async fn attack(app: &Application, site: &str, id: u32) -> Result<()> {
    let encoder = Encoder::new(Schema::parse(id, &reversed_schema())?.into());
    let value = encoder.encode(&report(site, "waf-1", UnderAttack, 1))?;
    let (topics, topic) = (app.topics()?, app.names().reports);
    topics
        .produce(&topic, None, Some(site.as_bytes()), Some(&value))
        .await
        .map(drop)
}

/// Waits until the site's state and its stored report both say that it is attacked.
async fn is_attacked(service: &Service, site: &str) -> Result<()> {
    let (api, path) = (service.api().await?, format!("/v1/objects/{site}/reports"));
    eventually(site, TIMEOUT, async || {
        ensure!(api.state(site).await?.verdict == "UNDER_ATTACK");
        let stored: Value = api.request(Method::GET, &path, None).await?.json()?;
        ensure!(stored[0]["report"]["verdict"] == "UNDER_ATTACK", "{stored}");
        Ok(())
    })
    .await
}

/// Registers schemas of another team, until the registry has given out the id `up_to`.
async fn register_orders(app: &Application, up_to: u32) -> Result<()> {
    let topics = app.topics()?;
    for number in 0.. {
        let schema = json!({"type": "record", "name": format!("Order{number}"), "fields": []});
        if topics
            .registry()
            .register("orders", &schema.to_string())
            .await?
            .id
            >= up_to
        {
            break;
        }
    }
    Ok(())
}

/// Starts an instance, lets an agent report [`SITE`], and waits until the manifest has the agent's schema. Returns its id.
async fn start_with_agent(app: &Application) -> Result<(Service, u32)> {
    let (service, topics) = (app.state_service("a", &FLAGS)?, app.topics()?);
    service.ready().await?;
    register_orders(app, 30).await?;
    let id = topics
        .registry()
        .register("agent", &reversed_schema())
        .await?
        .id;
    attack(app, SITE, id).await?;
    eventually("the schema is stored", TIMEOUT, async || {
        let mut records = topics.read(&app.names().plans).await?.into_iter();
        let last = records.rfind(|record| record.key_text() == "manifest");
        let manifest: Value =
            serde_json::from_slice(&last.and_then(|one| one.value).unwrap_or_default())?;
        ensure!(manifest["schemas"][id.to_string()].is_object());
        Ok(())
    })
    .await?;
    Ok((service, id))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_registry_costs_no_report_and_gets_its_schemas_back() -> Result<()> {
    let (servers, registry) = tokio::try_join!(e2e::shared_servers(), Registry::start())?;
    let app = Application::at("registry-empty", servers.bootstrap(), registry.url())?;
    run_test_with(app, async |app| {
        let (mut a, id) = start_with_agent(app).await?;
        registry.stop().await?;
        attack(app, "down.example", id).await?;
        is_attacked(&a, "down.example").await?;
        a.terminate().await?;
        registry.restart().await?;
        register_orders(app, 1).await?;
        a.restart().await?;
        a.ready().await?;
        attack(app, "kafka.example", id).await?;
        let topics = app.topics()?;
        let lookup = async || Ok(topics.registry().resolve(id).await?);
        let found = eventually("the old id is back", 2 * TIMEOUT, lookup).await?;
        ensure!(found.text().contains(r#""UNDER_ATTACK","CLEAR""#));
        let again = topics
            .registry()
            .register("agent", &reversed_schema())
            .await?;
        ensure!(again.id > id, "a writer got the id of a restored copy");
        attack(app, "again.example", again.id).await?;
        is_attacked(&a, "again.example").await?;

        // This instance gets a new id for the schema whose id was taken. Both must understand each other.
        let b = app.state_service("b", &FLAGS)?;
        b.ready().await?;
        for service in [&a, &b] {
            let (api, site) = (service.api().await?, format!("{}.example", service.name()));
            let body = json!([{"object_id": site, "agent_id": "waf-1", "verdict": "UNDER_ATTACK"}]);
            api.request(Method::POST, "/v1/reports", Some(&body))
                .await?;
            for site in [SITE, "kafka.example", &site] {
                is_attacked(service, site).await?;
            }
            api.delete(&site).await?;
            ensure!(api.get(&site).await?.is_none());
        }
        ensure!(topics.read(&app.names().dead_letters).await?.is_empty());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ambiguous_id_stops_the_service_until_its_state_is_imported() -> Result<()> {
    let (servers, registry) = tokio::try_join!(e2e::shared_servers(), Registry::start())?;
    let app = Application::at("registry-reused", servers.bootstrap(), registry.url())?;
    run_test_with(app, async |app| {
        let (mut service, id) = start_with_agent(app).await?;
        is_attacked(&service, SITE).await?;
        registry.stop().await?;
        registry.restart().await?;
        // Another agent gets the first one's id, before the service can refill the registry.
        service.pause()?;
        register_orders(app, id - 1).await?;
        let topics = app.topics()?;
        ensure!(
            topics
                .registry()
                .register("other", SITE_ATTACK_REPORT)
                .await?
                .id
                == id
        );
        service.resume()?;
        let why = format!("schema id {id} is ambiguous");
        let errors = async || Ok(service.log().lines_with(&why).len());
        until("it has ended", 2 * TIMEOUT, errors, |count| *count > 0).await?;
        service.restart().await?;
        let api = service.api().await?;
        let ready = async || {
            Ok(api
                .request(Method::GET, "/readyz", None)
                .await?
                .body
                .to_string())
        };
        until("it names the way out", TIMEOUT, ready, |text| {
            text.contains(&why) && text.contains("--replace --skip-reports")
        })
        .await?;

        service.terminate().await?;
        for command in [
            "export state.jsonl",
            "import state.jsonl --replace --skip-reports",
        ] {
            let arguments: Vec<_> = command.split(' ').collect();
            let (code, said) = app.command("state-service", &arguments).await?;
            ensure!(code == Some(0), "{said}");
        }
        service.restart().await?;
        service.ready().await?;
        is_attacked(&service, SITE).await?;
        topics
            .report(&report("new.example", "waf-2", UnderAttack, 1))
            .await?;
        is_attacked(&service, "new.example").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pinned_id_is_never_given_another_schema() -> Result<()> {
    run_test("pinned", async |app| {
        let topics = app.topics()?;
        let registry = topics.registry();
        let id = registry.register(app.id(), SITE_ATTACK_REPORT).await?.id;
        let pinned = PinnedSchema::new(None, reversed_schema());
        registry.pin([(id, pinned.clone()), (id + 1_000_000, pinned)].into());
        let collision = registry.register(app.id(), SITE_ATTACK_REPORT).await;
        // The second id is so high that a refill would flood the registry with placeholders.
        for error in [collision.err(), registry.refill().await.err()] {
            let error = error.context("it was not refused")?.to_string();
            ensure!(error.contains("with its old ids"), "{error}");
        }
        Ok(())
    })
    .await
}
