//! Tests the installer and the proxy of `deploy/compose` outside of their containers. `tests/installation` runs the whole.

use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, api::client_builder, binary, eventually, run_test};
use serde_json::{Value, json};
use test_servers::{
    MailCatcher, MailOptions,
    mail::Tls,
    port::Port,
    process::{Process, Program},
};
use tokio::process::Command;

const PASSWORD: &str = "pa$s \"wörd\" #1 it's";
const TOKEN: &str = "0123456789abcdef";

/// Runs the installer as if `.env` had valid values and then `changes`. Returns its messages: as `Err` if it refuses.
async fn setup(app: &Application, changes: &[(&str, &str)]) -> Result<Result<String, String>> {
    let tokens = format!("berlin:{TOKEN}, paris:x{TOKEN}");
    let valid = [
        ("SCENARIO", "site-down"),
        ("PUBLIC_URL", "https://vote.example.com"),
        ("NOTIFIER_FROM", "Alerts <alerts@example.com>"),
        ("NOTIFIER_TO", "ops@example.com"),
        ("ADMIN_USER", "ann"),
        ("ADMIN_PASSWORD", PASSWORD),
        ("AGENT_TOKENS", &tokens),
    ];
    let variables = [&valid, changes].concat();
    let names = variables.iter().map(|(name, _)| *name);
    let names = Vec::from_iter(names.filter(|name| !name.starts_with("SETUP_")));
    let program = binary("notifier")?;
    let programs = program.parent().context("no folder")?.display();
    fs::create_dir_all(app.folder().join("generated"))?;
    let output = Command::new(binary("installer")?)
        .args(["configure", "generated", &names.join(" ")])
        .current_dir(app.folder())
        .env("PATH", format!("{programs}:{}", env::var("PATH")?))
        .envs(variables)
        .output()
        .await?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        !said.contains(PASSWORD) && !said.contains(TOKEN),
        "a secret is shown: {said}"
    );
    Ok(if output.status.success() {
        Ok(said)
    } else {
        Err(said)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_setting_is_named_and_nothing_is_written() -> Result<()> {
    run_test("setup-refuses", async |app| {
        fs::write(app.folder().join("rules.toml"), "name = 'mine'\nquorom = 1")?;
        let route = "[[routes]]\nname = 'a'\nrecipients = ['a@example.com']\nseverity = 'page'";
        fs::write(app.folder().join("routes.toml"), route)?;
        for (change, expected) in [
            (("NOTIFIER_ROUTES", "routes.toml"), "applies only to"),
            (
                ("NOTIFIER_TO", "Ann <a@example.com>; Bob <b@example.com>"),
                "separate recipients by commas",
            ),
            (
                ("SMTP_PASWORD", "x"),
                "unknown variables in .env: SMTP_PASWORD",
            ),
            (("SCENARIO", "rules.toml"), "rules.toml: line 2"),
            (("NOTIFIER_TO", "ops"), "NOTIFIER_TO"),
            (("SCENARIO", "site-down,site-down"), "two scenarios"),
            (("SITE_SLOW__QUORUM", "1"), "unknown variables"),
            (("SITE_DOWN__QUORUM", "two"), "settings of site-down"),
            (("QUORUM", "two"), "QUORUM"),
            (("MAPPING", "missing.toml"), "missing.toml"),
            (("NOTIFIER_TEMPLATES", "missing"), "--templates missing"),
        ] {
            let said = setup(app, &[change]).await?.err();
            let said = said.with_context(|| format!("{change:?} is accepted"))?;
            ensure!(said.contains(expected), "{change:?}: {said}");
        }
        ensure!(fs::read_dir(app.folder().join("generated"))?.count() == 0);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_test_mail_is_sent_once_and_the_logins_work() -> Result<()> {
    run_test("setup", async |app| {
        let mail = MailCatcher::start(MailOptions {
            tls: Tls::Required,
            credentials: Some(("alerts".to_owned(), PASSWORD.to_owned())),
            ..MailOptions::default()
        })
        .await?;
        fs::write(app.folder().join("ca.pem"), mail.ca_pem().context("no CA")?)?;
        let rules = "name = 'mine'\nverdicts = [{name = 'UP', severity = 'normal'}, {name = 'DOWN', severity = 'critical'}]";
        fs::write(app.folder().join("rules.toml"), rules)?;
        let smtp = format!("smtp+starttls://localhost:{}", mail.port());
        let settings = |password| {
            [
                ("SCENARIO", "rules.toml"),
                ("SMTP_URL", smtp.as_str()),
                ("SMTP_CA_FILE", "ca.pem"),
                ("SMTP_USER", "alerts"),
                ("SMTP_PASSWORD", password),
            ]
        };
        let refused = setup(app, &settings("wrong")).await?;
        ensure!(refused.as_ref().is_err_and(|said| said.contains("535")), "{refused:?}");
        for _ in 0..2 {
            setup(app, &settings(PASSWORD)).await?.map_err(anyhow::Error::msg)?;
            ensure!(mail.messages().len() == 1, "{:?}", mail.attempts());
        }
        let generated = app.folder().join("generated");
        let notifier = fs::read_to_string(generated.join("notifier.toml"))?;
        ensure!(notifier.contains("\"mine=http://state-service:8080\""), "{notifier}");

        let access = generated.join("access.toml").display().to_string();
        let service = app.state_service("a", &[("access-file", &access)])?;
        service.ready().await?;
        let (client, url) = (client_builder().build()?, service.url().await?);
        let object = format!("{url}/v1/objects/shop.example.com");
        ensure!(client.get(&object).send().await?.status() == 401);
        let report = client.post(format!("{object}/reports?wait=30s"));
        let report = report.json(&json!({"verdict": "CLEAR"})).bearer_auth(TOKEN);
        report.send().await?.error_for_status()?;
        let read = client.get(&object).basic_auth("ann", Some(PASSWORD));
        let state: Value = read.send().await?.json().await?;
        ensure!(state["votes"][0]["agent_id"] == "berlin", "{state}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn scenarios_are_added_but_another_installation_is_left_alone() -> Result<()> {
    run_test("setup-scenarios", async |app| {
        let mail = MailCatcher::start(MailOptions::default()).await?;
        let smtp = format!("smtp://localhost:{}", mail.port());
        let base = [
            ("SMTP_URL", smtp.as_str()),
            ("SCENARIO", "site-down, address-ban"),
            ("SETUP_FOLDER", "/first"),
        ];
        let other_tokens = ("AGENT_TOKENS", "rome:fedcba9876543210");
        let check = async |changes: &[_], expected: Result<&str, &str>| match (
            setup(app, &[&base, changes].concat()).await?,
            expected,
        ) {
            (Ok(said), Ok(text)) | (Err(said), Err(text)) if said.contains(text) => Ok(()),
            (said, _) => anyhow::bail!("{changes:?}: {said:?}"),
        };
        for (change, expected) in [
            (
                ("ADDRESS_BAN__FRESHNESS", "1h"),
                Ok(r#""FRESHNESS": "${ADDRESS_BAN__FRESHNESS}""#),
            ),
            (("FRESHNESS", "1h"), Err("SITE_DOWN__FRESHNESS")),
            (
                ("SCENARIO", "address-ban,site-down"),
                Err("keep site-down as the first"),
            ),
            (("SETUP_HAS_OVERRIDE", "1"), Err("COMPOSE_FILE")),
            (("SETUP_RESTORES", "1"), Err("not a backup")),
            (("SETUP_FOLDER", "/second"), Err("belong to /first")),
            (("SCENARIO", "site-flood"), Ok(r#""replaces_first":true"#)),
        ] {
            check(&[change], expected).await?;
        }
        // Release 0.4 did not note the folder.
        fs::remove_file(app.folder().join("generated/owner"))?;
        check(&[other_tokens], Err("--take-over")).await?;
        check(&[], Ok(r#"["state-service","state-service-address-ban"]"#)).await?;
        check(
            &[("SETUP_FOLDER", "/second"), ("SETUP_IS_OWNER", "1")],
            Ok("valid"),
        )
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn sensors_on_an_own_kafka_are_accepted_but_a_change_of_kafka_needs_consent() -> Result<()> {
    run_test("setup-servers", async |app| {
        let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/sensors");
        for file in ["hosts", "falco", "inventory"].map(|name| format!("{name}.toml")) {
            fs::copy(format!("{example}/{file}"), app.folder().join(file))?;
        }
        let base = [
            ("SETUP_SKIPS_TEST", "1"),
            ("SMTP_URL", "smtp://mail.example.com"),
            ("SCENARIO", "hosts.toml"),
            ("SOURCE_TOPIC", "falco=falco.toml"),
        ];
        let run = async |changes: &[_]| setup(app, &[&base, changes].concat()).await;
        run(&[]).await?.map_err(anyhow::Error::msg)?;

        let own = ("KAFKA_BOOTSTRAP", "kafka.example.com:9093");
        let said = run(&[own]).await?.err().context("the change is accepted")?;
        ensure!(said.contains("--change-servers"), "{said}");
        for changes in [&[own, ("SETUP_CHANGES_SERVERS", "1")][..], &[own]] {
            let said = run(changes).await?.map_err(anyhow::Error::msg)?;
            ensure!(
                said.contains(r#""KAFKA_BOOTSTRAP": "kafka.example.com:9093""#),
                "{said}"
            );
        }
        ensure!(run(&[]).await?.is_err(), "the way back is accepted");
        Ok(())
    })
    .await
}

/// Starts nginx with the installation's settings. Only the addresses and the folders are replaced.
fn start_proxy(app: &Application, port: &Port, first: &str, upstreams: &str) -> Result<Process> {
    let settings = include_str!("../../../../../deploy/images/nginx.conf")
        .replace("include /tmp/network.conf;", "set_real_ip_from 127.0.0.1;")
        .replace("/tmp/", "")
        .replace(
            "listen 8080",
            &format!("listen 127.0.0.1:{}", port.number()),
        )
        .replace("state-service:8080", first)
        .replace("include /etc/shared-state/upstreams.conf;", upstreams);
    fs::write(
        app.folder().join("nginx.conf"),
        settings + "master_process off;",
    )?;
    Process::start(Program {
        name: "nginx".to_owned(),
        executable: e2e::installed("nginx")?.1,
        arguments: "-p . -e stderr -c nginx.conf"
            .split(' ')
            .map(str::to_owned)
            .collect(),
        environment: Vec::new(),
        log: app.folder().join("nginx.log"),
        folder: app.folder().to_owned(),
        leftover: None,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_finds_the_scenario_and_keeps_the_object_id() -> Result<()> {
    run_test("setup-proxy", async |app| {
        let service = app.state_service("a", &[("address-header", "X-Forwarded-For")])?;
        service.ready().await?;
        let address = service.url().await?.replace("http://", "");
        let (port, closed) = (Port::reserve()?, Port::reserve()?);
        let upstreams = format!(
            "/scenarios/up {address}; /scenarios/down 127.0.0.1:{};",
            closed.number()
        );
        let _proxy = start_proxy(app, &port, &address, &upstreams)?;
        let (client, url) = (
            client_builder().build()?,
            format!("http://127.0.0.1:{}", port.number()),
        );
        let get = async |path: &str| anyhow::Ok(client.get(format!("{url}{path}")).send().await?);
        eventually("the proxy listens", TIMEOUT, async || get("/").await).await?;

        let object = "/v1/objects/shop.example%2Fa%2F%2Fb";
        let report = client.post(format!("{url}/scenarios/up{object}/reports?wait=30s"));
        let report = report.json(&json!({"agent_id": "berlin", "verdict": "CLEAR"}));
        report.send().await?.error_for_status()?;
        let state: Value = get(object).await?.json().await?;
        ensure!(state["object_id"] == "shop.example/a//b", "{state}");

        let page = get("/scenarios/up").await?.error_for_status()?;
        ensure!(page.url().path() == "/scenarios/up/", "{page:?}");
        for (name, status) in [("down", 503), ("unknown", 404)] {
            let answer = get(&format!("/scenarios/{name}/v1/objects")).await?;
            ensure!(answer.status() == status, "{answer:?}");
            ensure!(answer.json::<Value>().await?["status"] == status);
        }

        let mistyped = client.post(format!("{url}/scenarios/pu/v1/reports?agent=paris"));
        ensure!(
            mistyped
                .header("X-Forwarded-For", "192.0.2.1, 192.0.2.7")
                .send()
                .await?
                .status()
                == 404
        );
        let agents = get("/v1/agents").await?.text().await?;
        for trace in [
            "/scenarios/pu/v1/reports: no such scenario",
            "\"192.0.2.7\"",
        ] {
            ensure!(agents.contains(trace), "{agents}");
        }
        Ok(())
    })
    .await
}
