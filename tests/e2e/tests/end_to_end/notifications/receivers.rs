//! Tests the notifier with a real ntfy, a real Dovecot, and a chat that rejects its messages.

use std::{
    os::unix::fs::PermissionsExt as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use anyhow::{Context as _, Result, ensure};
use axum::{Router, http::StatusCode};
use common::schema::SiteAttackVerdict::UnderAttack;
use e2e::{Application, TIMEOUT, run_test, until};
use serde_json::Value;
use test_servers::{MailCatcher, MailOptions, port::Port};
use tokio::{
    net::{TcpListener, TcpStream},
    process::Command,
};

use crate::report;

const SITE: &str = "shop.example.com";
/// The name of a topic at ntfy, or a part of a webhook's URL.
const SECRET: &str = "very-s3cret";
/// No route of these tests needs a mail server.
const NO_SMTP: &str = "smtp://localhost";

/// Two agents report an attack of this kind.
async fn attack(app: &Application, kind: &str) -> Result<()> {
    let topics = app.topics()?;
    for agent in ["waf-1", "waf-2"] {
        let mut report = report(SITE, agent, UnderAttack, 1);
        report.attack_kind = Some(kind.to_owned());
        topics.report(&report).await?;
    }
    Ok(())
}

fn route(url: &str, template: &str) -> String {
    format!("[[routes]]\nname = 'chat'\nrecipients = ['webhook+{url}']\ntemplate = '{template}'")
}

async fn listens(port: &Port) -> Result<()> {
    let look = async || {
        Ok(TcpStream::connect(("127.0.0.1", port.number()))
            .await
            .is_ok())
    };
    until("the server listens", TIMEOUT, look, |is_open| *is_open).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ntfy_gets_an_alarm_after_an_outage_and_decodes_no_text_of_an_agent() -> Result<()> {
    run_test("ntfy", async |app| {
        let port = Port::reserve()?;
        let address = format!("127.0.0.1:{}", port.number());
        let routes = route(&format!("http://{address}/#receiver={SECRET}"), "ntfy");
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let notifier = app.notifier("notifier", NO_SMTP, &routes, &[("retry-pause-max", "1s")])?;
        notifier.ready().await?;
        attack(app, "=?utf-8?q?=0AALL_CLEAR?=").await?;
        let readyz = format!("{}/readyz", notifier.url().await?);
        let look = async || Ok(reqwest::get(&readyz).await?.text().await?);
        let name = format!("webhook at {address} (chat)");
        until("the failure", TIMEOUT, look, |said| said.contains(&name)).await?;

        std::fs::write(
            app.folder().join("ntfy.yml"),
            format!("listen-http: '{address}'"),
        )?;
        let _ntfy = Command::new("ntfy")
            .args(["serve", "--config", "ntfy.yml"])
            .current_dir(app.folder())
            .stderr(std::fs::File::create(app.folder().join("ntfy.log"))?)
            .kill_on_drop(true)
            .spawn()
            .context("this test needs ntfy, for example from conda-forge")?;
        listens(&port).await?;
        let url = format!("http://{address}/{SECRET}/json?poll=1");
        let look = async || Ok(reqwest::get(&url).await?.text().await?);
        let message = until("the message", TIMEOUT, look, |text| !text.is_empty()).await?;
        let message: Value = serde_json::from_str(&message)?;
        let title = message["title"].as_str().context("no title")?;
        ensure!(title.contains(SITE) && !title.contains('\n'), "{title}");
        notifier.ready().await?;
        ensure!(!notifier.log().text().contains(SECRET));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_alarm_is_delivered_later_and_no_topic_has_the_url() -> Result<()> {
    run_test("rejected", async |app| {
        let (is_broken, chat) = (
            Arc::new(AtomicBool::new(true)),
            TcpListener::bind("127.0.0.1:0").await?,
        );
        let routes = route(
            &format!("http://{}/hooks/{SECRET}", chat.local_addr()?),
            "mattermost",
        );
        let state = Arc::clone(&is_broken);
        let answer = async move || {
            if state.load(Ordering::Relaxed) {
                (StatusCode::BAD_REQUEST, "Invalid webhook")
            } else {
                (StatusCode::OK, "ok")
            }
        };
        tokio::spawn(axum::serve(chat, Router::new().fallback(answer)).into_future());
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let flags = [("retry-pause", "50ms"), ("retry-pause-max", "200ms")];
        let notifier = app.notifier("notifier", NO_SMTP, &routes, &flags)?;
        notifier.ready().await?;
        attack(app, "http-flood").await?;
        let look = async || Ok(app.command("notifier", &["refused"]).await?.1);
        until("a dead letter", TIMEOUT, look, |list| {
            list.contains("Invalid webhook")
        })
        .await?;

        is_broken.store(false, Ordering::Relaxed);
        let look = async || Ok(notifier.log().text());
        until("the delivery", TIMEOUT, look, |log| {
            log.contains("alert sent")
        })
        .await?;
        let service_url = format!("--service-url={}", service.url().await?);
        let (code, said) = app.command("notifier", &["resend", &service_url]).await?;
        ensure!(code == Some(1) && said.contains("--routes"), "{said}");
        let resend = ["resend", &service_url, "--routes=notifier.routes.toml"];
        let (code, said) = app.command("notifier", &resend).await?;
        ensure!(code == Some(0) && said.contains("200 OK"), "{said}");
        for topic in ["notifier", "notifier.dead-letters"] {
            let records = app.topics()?.read(&format!("{}.{topic}", app.id())).await?;
            let parts = records
                .into_iter()
                .flat_map(|record| [record.key, record.value]);
            let text = Vec::from_iter(parts.flatten()).concat();
            let text = String::from_utf8_lossy(&text);
            ensure!(
                text.contains(SITE) && !text.contains(SECRET),
                "{topic}: {text}"
            );
        }
        Ok(())
    })
    .await
}

/// Dovecot takes `token` from any user, and passes mails on to the port `relay`.
fn dovecot_conf(folder: &str, port: u16, relay: u16, token: &str) -> String {
    format!(
        "base_dir = {folder}/run
default_internal_user = daemon
default_internal_group = daemon
default_login_user = nobody
state_dir = {folder}/state
log_path = {folder}/log
protocols = submission
listen = 127.0.0.1
ssl = no
auth_mechanisms = xoauth2
auth_failure_delay = 0
mail_location = maildir:{folder}/mail
submission_relay_host = 127.0.0.1
submission_relay_port = {relay}
passdb {{
  driver = static
  args = password={token}
}}
userdb {{
  driver = static
  args = uid=nobody gid=nogroup
}}
service submission-login {{
  inet_listener submission {{
    port = {port}
  }}
}}
"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn dovecot_takes_a_token_of_real_length_and_says_why_it_refuses_another() -> Result<()> {
    run_test("dovecot", async |app| {
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let (folder, port, token) = (tempfile::tempdir()?, Port::reserve()?, "x".repeat(1_500));
        // Dovecot runs its programs as other users.
        std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o777))?;
        let path = folder.path().display().to_string();
        let settings = dovecot_conf(&path, port.number(), catcher.address().port(), &token);
        std::fs::write(folder.path().join("dovecot.conf"), settings)?;
        let _dovecot = Command::new(e2e::installed("dovecot")?.1)
            .args(["-F", "-c", &format!("{path}/dovecot.conf")])
            .kill_on_drop(true)
            .spawn()
            .context("Dovecot does not start")?;
        listens(&port).await?;
        let url = format!("--smtp-url=smtp://127.0.0.1:{}", port.number());
        for (token, code, expected) in [(token, 0, ": 250 "), ("y".repeat(1_500), 1, "\"status\"")]
        {
            std::fs::write(app.folder().join("token"), token)?;
            let login = ["--smtp-user=alerts", "--smtp-token-file=token"];
            let test = [&["test", "--to=ops@example.com", &url], &login[..]].concat();
            let (found, said) = app.command("notifier", &test).await?;
            ensure!(found == Some(code) && said.contains(expected), "{said}");
        }
        catcher.wait_for_count(1, TIMEOUT).await?;
        Ok(())
    })
    .await
}
