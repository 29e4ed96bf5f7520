//! Tests the way from a report to a mail, also while the mail server fails.

use anyhow::{Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{Application, Service, TIMEOUT, binary, run_test, until};
use faults::{KafkaProxy, proxy::ApiKey};
use test_servers::{
    Answer, MailCatcher, MailOptions, Postfix,
    mail::{At, Message, Tls},
};

use crate::report;

const ROUTES: &str = r#"
[[routes]]
name = "operators"
recipients = ["ops@example.com", "night@example.com"]
transitions = ["* -> UNDER_ATTACK", "UNDER_ATTACK -> *"]
"#;
const SITE: &str = "shop.example.com";
const AGENTS: [&str; 3] = ["waf-1", "waf-2", "probe-1"];

async fn catcher() -> Result<MailCatcher> {
    MailCatcher::start(MailOptions::default()).await
}

async fn notifier(app: &Application, catcher: &MailCatcher) -> Result<Service> {
    let url = format!("smtp://{}", catcher.address());
    let notifier = app.notifier("notifier", &url, ROUTES, &[("retry-pause", "50ms")])?;
    notifier.ready().await?;
    Ok(notifier)
}

/// Every agent reports this verdict about the site.
async fn all_say(
    app: &Application,
    verdict: common::schema::SiteAttackVerdict,
    sequence: i64,
) -> Result<()> {
    let topics = app.topics()?;
    for agent in AGENTS {
        topics
            .report(&report(SITE, agent, verdict, sequence))
            .await?;
    }
    Ok(())
}

async fn verdict_is(service: &Service, verdict: &str) -> Result<()> {
    let api = service.api().await?;
    let look = async || Ok(api.get(SITE).await?.map(|state| state.verdict));
    until("the verdict", TIMEOUT, look, |v| {
        v.as_deref() == Some(verdict)
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_of_every_agent_reaches_the_state_and_the_mail() -> Result<()> {
    run_test("mail", async |app| {
        let mut service = app.state_service("a", &[])?;
        service.ready().await?;
        let catcher = catcher().await?;
        let mut notifier = notifier(app, &catcher).await?;

        all_say(app, Clear, 1).await?;
        verdict_is(&service, "CLEAR").await?;
        all_say(app, UnderAttack, 2).await?;
        verdict_is(&service, "UNDER_ATTACK").await?;

        let reports = service.api().await?.reports(SITE).await?;
        let agents: Vec<&str> = reports.iter().map(|r| r.agent_id.as_str()).collect();
        ensure!(agents == ["probe-1", "waf-1", "waf-2"], "{agents:?}");
        ensure!(
            reports
                .iter()
                .all(|r| r.report["attack_kind"] == "http-flood")
        );

        let mails = catcher.wait_for_count(2, TIMEOUT).await?;
        let mut to: Vec<String> = mails.iter().flat_map(|m| m.to.clone()).collect();
        to.sort();
        ensure!(to == ["night@example.com", "ops@example.com"], "{to:?}");
        for mail in mails {
            let subject = mail.subject();
            ensure!(
                subject.starts_with(&format!("UNDER ATTACK {SITE}")),
                "{subject}"
            );
            let text = mail.text();
            ensure!(
                text.contains("waf-1"),
                "the evidence is in the text:\n{text}"
            );
            ensure!(mail.html().contains("waf-1"));
        }

        // On SIGHUP, the programs must read their settings again and go on running. The notifier also reads its routes
        // again.
        let file = app.folder().join("notifier.routes.toml");
        std::fs::write(&file, "[[routes]]\nname = \"nobody\"")?;
        notifier.hang_up()?;
        let stays = "the routes file is invalid, keeping the old routes";
        let look = async || Ok(notifier.log().lines_with(stays).len());
        until(stays, TIMEOUT, look, |lines| *lines > 0).await?;
        let url = notifier.url().await?;
        let ready = async || Ok(reqwest::get(format!("{url}/readyz")).await?.text().await?);
        until("the mistake is shown", TIMEOUT, ready, |said| {
            said.contains("routes file")
        })
        .await?;
        let routes = ROUTES.replace("\"night@example.com\"", "\"day@example.com\"");
        std::fs::write(&file, routes)?;
        for (running, sentence) in [
            (&mut service, "the log levels were read again"),
            (&mut notifier, "the routes were read again"),
        ] {
            running.hang_up()?;
            let look = async || Ok(running.log().lines_with(sentence).len());
            until(sentence, TIMEOUT, look, |lines| *lines > 0).await?;
        }
        until("the notifier is ready", TIMEOUT, ready, |said| {
            said == "ready\n"
        })
        .await?;
        // The notifier must mail the current attack to the new recipient. It must mail the end of the attack to the new
        // recipient and to the one that stayed, but not to the removed one.
        catcher.wait_for_count(3, TIMEOUT).await?;
        all_say(app, Clear, 3).await?;
        let mails = catcher.wait_for_count(5, TIMEOUT).await?;
        let mut to: Vec<String> = mails[2..].iter().flat_map(|m| m.to.clone()).collect();
        to.sort();
        let both = ["day@example.com", "day@example.com", "ops@example.com"];
        ensure!(to == both, "{to:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reminder_has_the_present_rate() -> Result<()> {
    run_test("mail-reminder", async |app| {
        let service = app.state_service("a", &[("freshness", "10m")])?;
        service.ready().await?;
        let (api, catcher) = (service.api().await?, catcher().await?);
        let url = format!("smtp://{}", catcher.address());
        let flags = [("service-url", api.url()), ("repeat-interval", "2s")];
        let _notifier = app.notifier("notifier", &url, ROUTES, &flags)?;
        all_say(app, UnderAttack, 1).await?;
        catcher.wait_for_count(1, TIMEOUT).await?;
        // A change of the rate is not a transition, so only the API has the new rate.
        for agent in AGENTS {
            let mut weaker = report(SITE, agent, UnderAttack, 2);
            weaker.requests_per_second = Some(7.0);
            app.topics()?.report(&weaker).await?;
        }
        let has_it = |mail: &Message| mail.subject().contains("http-flood 7/s now, peak");
        catcher.wait_for(has_it, TIMEOUT).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_without_a_recipient_is_logged_and_counted() -> Result<()> {
    run_test("mail-unheard", async |app| {
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let url = format!("smtp://{}", catcher().await?.address());
        let routes = format!("{ROUTES}objects = ['blog.*']\noutages = true");
        let notifier = app.notifier("notifier", &url, &routes, &[])?;
        all_say(app, UnderAttack, 1).await?;
        let name = "notifier_alarms_without_recipient_total";
        let look = async || Ok(notifier.metrics().await?.sum(name, &[]));
        until(name, TIMEOUT, look, |alarms| *alarms > 0.5).await?;
        let url = format!("{}/v1/notices", notifier.url().await?);
        let look = async || {
            Ok(reqwest::get(&url)
                .await?
                .json::<serde_json::Value>()
                .await?)
        };
        until("the notices", TIMEOUT, look, |all| {
            all["unrouted"]["objects"][0] == SITE
        })
        .await?;
        ensure!(notifier.log().text().contains(SITE));
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mail_server_with_trouble_gets_every_mail_in_the_end() -> Result<()> {
    run_test("mail-trouble", async |app| {
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let catcher = catcher().await?;
        catcher.script([
            Answer::Temporary(At::Rcpt, "450 4.2.1 try later".into()),
            Answer::CloseBeforeData,
            Answer::Temporary(At::Data, "451 4.3.0 try later".into()),
            Answer::CloseAfterData { keep: true },
        ]);
        let notifier = notifier(app, &catcher).await?;
        all_say(app, Clear, 1).await?;
        verdict_is(&service, "CLEAR").await?;
        all_say(app, UnderAttack, 2).await?;

        // For one mail, the connection was lost after DATA. So this mail was sent twice, with the same Message-ID.
        let mails = catcher.wait_for_count(3, TIMEOUT).await?;
        let mut ids: Vec<_> = mails
            .iter()
            .map(|m| m.header("Message-ID").unwrap_or_default().to_owned())
            .collect();
        ids.sort();
        ids.dedup();
        ensure!(ids.len() == 2, "two recipients, two Message-IDs: {ids:?}");

        // The notifier commits its offsets after it has sent the mails.
        let group = format!("{}.notifier", app.id());
        let topics = app.topics()?;
        let states = topics.names().states.clone();
        let look = async || {
            let committed = topics.committed(&group, &states).await?;
            let last = topics.states().await?;
            let expected = last.iter().map(|(record, _)| record.offset + 1).max();
            Ok((committed.values().copied().max(), expected))
        };
        until("the offsets are committed", TIMEOUT, look, |(c, e)| c >= e).await?;
        drop(notifier);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_mail_is_a_dead_letter_and_the_others_go_on() -> Result<()> {
    run_test("mail-refused", async |app| {
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let catcher = catcher().await?;
        catcher.refuse("night@example.com");
        let _notifier = notifier(app, &catcher).await?;
        all_say(app, Clear, 1).await?;
        verdict_is(&service, "CLEAR").await?;
        all_say(app, UnderAttack, 2).await?;
        let mails = catcher.wait_for_count(1, TIMEOUT).await?;
        ensure!(mails[0].to == ["ops@example.com"], "{:?}", mails[0].to);

        let topics = app.topics()?;
        let letters = format!("{}.notifier.dead-letters", app.id());
        let look = async || {
            let letters = topics
                .decoded::<common::schema::DeadLetter>(&letters, common::schema::DEAD_LETTER)
                .await?;
            Ok(letters
                .into_iter()
                .filter_map(|(_, letter)| letter.map(|l| l.reason))
                .collect::<Vec<_>>())
        };
        until("the dead letter", TIMEOUT, look, |r| r == &["mail-refused"]).await?;

        // An operator lists the refused mail, and sends it again when the mailbox exists.
        let service_url = service.url().await?;
        let run = async |command: &str| -> Result<(bool, String)> {
            let output = tokio::process::Command::new(binary("notifier")?)
                .args([command, "--application-id", app.id()])
                .args(["--service-url", &service_url])
                .args(["--bootstrap-servers", app.bootstrap()])
                .args(["--schema-registry-url", app.registry_url()])
                .args(["--smtp-url", &format!("smtp://{}", catcher.address())])
                .output()
                .await?;
            let printed = String::from_utf8(output.stdout)?;
            Ok((output.status.success(), printed))
        };
        let (_, listed) = run("refused").await?;
        ensure!(
            listed.contains("night@example.com") && listed.contains(SITE),
            "{listed}"
        );
        let (is_sent, said) = run("resend").await?;
        ensure!(
            !is_sent && said.contains("night@example.com: 550"),
            "{said}"
        );
        catcher.behave();
        let (is_sent, said) = run("resend").await?;
        ensure!(is_sent, "{said}");
        let mails = catcher.wait_for_count(2, TIMEOUT).await?;
        ensure!(mails[1].to == ["night@example.com"] && mails[1].subject().contains(SITE));

        // Once the attack is over, its mail is not sent any more.
        all_say(app, Clear, 3).await?;
        verdict_is(&service, "CLEAR").await?;
        let (is_done, said) = run("resend").await?;
        ensure!(is_done && said.contains("it is outdated"), "{said}");
        let mails = catcher.messages();
        let alarms = mails
            .iter()
            .filter(|mail| mail.subject().starts_with("UNDER ATTACK"));
        ensure!(alarms.count() == 2);
        Ok(())
    })
    .await
}

/// Checks that a notifier can send over TLS with a login. `tls` is the mail server's way of encryption, and `scheme`
/// that of the notifier's URL.
async fn mails_over(name: &str, tls: Tls, scheme: &str) -> Result<()> {
    run_test(name, async |app| {
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let catcher = MailCatcher::start(MailOptions {
            tls,
            credentials: Some(("jürgen".into(), "großes Pferd €".into())),
            ..MailOptions::default()
        })
        .await?;
        let folder = app.folder();
        let password = folder.join("password").display().to_string();
        std::fs::write(&password, "großes Pferd €\n")?;
        let ca = folder.join("ca.pem").display().to_string();
        // The server's authority is the second certificate in the file.
        let other = String::from_utf8(test_servers::tls::Certificate::make()?.key_and_chain)?;
        let other = other.split_inclusive("END CERTIFICATE-----\n").next();
        let [other, own] = [other, catcher.ca_pem()].map(Option::unwrap_or_default);
        std::fs::write(&ca, format!("{other}# ours\n{own}"))?;
        let url = format!("{scheme}://127.0.0.1:{}", catcher.port());
        let flags = [
            ("smtp-tls-name", "localhost"),
            ("smtp-user", "jürgen"),
            ("smtp-password-file", password.as_str()),
            ("smtp-ca-file", ca.as_str()),
            ("retry-pause", "50ms"),
        ];
        let _notifier = app.notifier("notifier", &url, ROUTES, &flags)?;
        all_say(app, Clear, 1).await?;
        verdict_is(&service, "CLEAR").await?;
        all_say(app, UnderAttack, 2).await?;
        for mail in catcher.wait_for_count(2, TIMEOUT).await? {
            ensure!(mail.encrypted, "{mail:?}");
            ensure!(mail.user.as_deref() == Some("jürgen"), "{:?}", mail.user);
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn mails_go_out_by_starttls() -> Result<()> {
    mails_over("starttls", Tls::Required, "smtp+starttls").await
}

#[tokio::test(flavor = "multi_thread")]
async fn mails_go_out_by_implicit_tls() -> Result<()> {
    mails_over("smtps", Tls::Implicit, "smtps").await
}

/// The notifier's own tests have the mistakes that need no certificate.
#[tokio::test(flavor = "multi_thread")]
async fn the_test_explains_mistakes_in_tls() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let ca = folder.path().join("ca.pem");
    let trust = format!("--smtp-ca-file={}", ca.display());
    let other_name = [&trust, "--smtp-tls-name=other.example"];
    let cases: [(Tls, &str, &[&str], &str, &str); 5] = [
        (Tls::Required, "smtp+starttls", &[], "TLS", "--smtp-ca-file"),
        (Tls::Implicit, "smtps", &[], "TLS", "--smtp-ca-file"),
        (
            Tls::Implicit,
            "smtps",
            &other_name,
            "TLS",
            "--smtp-tls-name",
        ),
        (Tls::Implicit, "smtp+starttls", &[], "greeting", "smtps://"),
        (Tls::Required, "smtp", &[], "sender", "smtp+starttls://"),
    ];
    for (tls, scheme, flags, step, remedy) in cases {
        let catcher = MailCatcher::start(MailOptions {
            tls,
            ..MailOptions::default()
        })
        .await?;
        std::fs::write(&ca, catcher.ca_pem().unwrap_or_default())?;
        let output = tokio::process::Command::new(binary("notifier")?)
            .args(["test", "--to=a@example.com", "--from=b@example.com"])
            .arg(format!("--smtp-url={scheme}://{}", catcher.address()))
            .args(flags)
            .output()
            .await?;
        let said = String::from_utf8(output.stdout)?;
        let (_, advice) = said
            .split_once(&format!("failed: {step}\n"))
            .unwrap_or_default();
        ensure!(
            output.status.code() == Some(1) && advice.contains(remedy),
            "{scheme} {flags:?}: {said}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notifier_starts_although_kafka_goes_away_while_it_makes_its_topic() -> Result<()> {
    run_test("mail-start", async |app| {
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let (proxy, catcher) = (KafkaProxy::start(app.bootstrap()).await?, catcher().await?);
        proxy.drop_answer(ApiKey::CreateTopics, 1);
        let url = format!("smtp://{}", catcher.address());
        let flags = [("bootstrap-servers", proxy.bootstrap())];
        let notifier = app.notifier("notifier", &url, ROUTES, &flags)?;
        notifier.ready().await?;
        ensure!(proxy.dropped() == 1, "no answer was lost");
        Ok(())
    })
    .await
}

/// Postfix with strict rules refuses the mails of a notifier with wrong settings. The notifier must show the reason,
/// and send the mails when an operator has corrected the settings.
#[tokio::test(flavor = "multi_thread")]
async fn postfix_takes_mails_once_its_rules_are_met() -> Result<()> {
    e2e::installed("postfix")?;
    e2e::installed("saslpasswd2")?;
    run_test("postfix", async |app| {
        let service = app.state_service("a", &[])?;
        service.ready().await?;
        let catcher = catcher().await?;
        let postfix = Postfix::start(catcher.address()).await?;
        let folder = app.folder();
        let ca = folder.join("ca.pem").display().to_string();
        std::fs::write(&ca, postfix.ca_pem())?;
        let (user, password) = postfix.login();
        let password = password.display().to_string();
        let good = [
            ("smtp-ca-file", ca.as_str()),
            ("retry-pause", "50ms"),
            ("smtp-hello", "alerts.example.com"),
            ("from", "alerts@example.com"),
            ("smtp-user", user),
            ("smtp-password-file", password.as_str()),
        ];
        all_say(app, Clear, 1).await?;
        verdict_is(&service, "CLEAR").await?;
        all_say(app, UnderAttack, 2).await?;
        verdict_is(&service, "UNDER_ATTACK").await?;
        // In each case, only the first `right` settings of `good` are used. Postfix then refuses the mail with the text
        // `refused`.
        for (right, refused) in [
            (2, "need fully-qualified hostname"),
            (3, "Sender address rejected"),
            (4, "Relay access denied"),
        ] {
            let mut flags = good[..right].to_vec();
            if right < 4 {
                flags.push(("from", "alerts@host"));
            }
            if right < 3 {
                flags.push(("smtp-hello", "host"));
            }
            let mut notifier = app.notifier("wrong", &postfix.url(), ROUTES, &flags)?;
            let look = async || {
                let url = notifier.url().await?;
                Ok(reqwest::get(format!("{url}/readyz")).await?.text().await?)
            };
            until(refused, TIMEOUT, look, |said| said.contains(refused)).await?;
            notifier.terminate().await?;
        }
        ensure!(catcher.messages().is_empty());
        let _notifier = app.notifier("right", &postfix.url(), ROUTES, &good)?;
        let mails = catcher.wait_for_count(2, TIMEOUT).await?;
        ensure!(mails.iter().all(|mail| mail.subject().contains(SITE)));
        Ok(())
    })
    .await
}
