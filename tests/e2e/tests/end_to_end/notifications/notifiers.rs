//! Tests several notifiers, of which only one is active. If it ends, another one must continue with its state. After an
//! upgrade from the first release, a notifier must continue where the old one has stopped.

use std::{
    collections::BTreeSet,
    fs::File,
    io::Write as _,
    os::{fd::OwnedFd, unix::net::UnixStream},
};

use anyhow::{Context as _, Result, ensure};
use common::schema::{
    ObjectState, STATE,
    SiteAttackVerdict::{Clear, UnderAttack},
};
use e2e::{Application, Service, TIMEOUT, eventually, published, run_test, until};
use test_servers::{MailCatcher, MailOptions, mail::Message};
use tokio::process::Command;

use crate::report;

const ROUTES: &str = r#"
[[routes]]
name = "all"
recipients = ["ops@example.com", "night@example.com"]
"#;

async fn is_active(notifier: &Service) -> Result<bool> {
    Ok(notifier.metrics().await?.sum("notifier_active", &[]) > 0.5)
}

async fn active(notifiers: &[Service]) -> Result<usize> {
    let look = async || {
        let mut found = Vec::new();
        for (at, notifier) in notifiers.iter().enumerate() {
            if notifier.pid().is_some() && is_active(notifier).await? {
                found.push(at);
            }
        }
        Ok(found)
    };
    let found = until("one notifier is active", TIMEOUT, look, |f| f.len() == 1).await?;
    Ok(found[0])
}

fn sites(from: usize, to: usize) -> BTreeSet<String> {
    (from..to).map(|n| format!("s{n:03}.example.com")).collect()
}

/// Returns those of `sites` that the mails to this recipient mention.
fn named(mails: &[Message], to: &str, sites: &BTreeSet<String>) -> BTreeSet<String> {
    let mails = mails.iter().filter(|mail| mail.to.iter().any(|t| t == to));
    let texts: Vec<String> = mails.map(Message::text).collect();
    let is_named = |site: &&String| texts.iter().any(|text| text.contains(site.as_str()));
    sites.iter().filter(is_named).cloned().collect()
}

async fn all_are(
    app: &Application,
    sites: &BTreeSet<String>,
    verdict: common::schema::SiteAttackVerdict,
    sequence: i64,
) -> Result<()> {
    let topics = app.topics()?;
    for site in sites {
        topics
            .report(&report(site, "waf-1", verdict, sequence))
            .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storm_is_one_mail_although_the_active_notifier_is_killed() -> Result<()> {
    run_test("storm", async |app| {
        let service = app.state_service("a", &[("quorum", "1")])?;
        service.ready().await?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let url = format!("smtp://{}", catcher.address());
        let flags = [("group-wait", "8s")];
        let mut notifiers = Vec::new();
        for name in ["n1", "n2", "n3"] {
            let notifier = app.notifier(name, &url, ROUTES, &flags)?;
            notifier.ready().await?;
            notifiers.push(notifier);
        }
        let first = active(&notifiers).await?;
        all_are(app, &sites(0, 40), UnderAttack, 1).await?;
        // Wait until the active notifier has processed these states. Then kill it.
        let notifier = &notifiers[first];
        let look = async || Ok(notifier.metrics().await?.sum("notifier_incidents", &[]));
        until("40 incidents", TIMEOUT, look, |n| *n > 39.5).await?;
        notifiers[first].kill().await?;
        all_are(app, &sites(40, 60), UnderAttack, 1).await?;

        let mails = catcher.wait_for_count(2, TIMEOUT).await?;
        let subjects = |mails: &[Message]| mails.iter().map(Message::subject).collect::<Vec<_>>();
        ensure!(mails.len() == 2, "{:#?}", subjects(&mails));
        let storm = sites(0, 60);
        for to in ["ops@example.com", "night@example.com"] {
            ensure!(
                named(&mails, to, &storm) == storm,
                "{to}: {:#?}",
                subjects(&mails)
            );
        }

        // Stop the active notifier. The next one must not repeat mails, and must report the end of the attacks.
        let second = active(&notifiers).await?;
        ensure!(notifiers[second].terminate().await? == 0);
        all_are(app, &storm, Clear, 2).await?;
        let mails = catcher.wait_for_count(4, TIMEOUT).await?;
        ensure!(mails.len() == 4, "{:#?}", subjects(&mails));
        let end = &mails[2..];
        ensure!(
            end.iter()
                .all(|mail| mail.subject().starts_with("CLEAR 60 objects"))
        );
        // Mail programs must show the mails about the beginning and the end as one conversation.
        for mail in end {
            let answers = mail.header("In-Reply-To").unwrap_or_default();
            let mut ids = mails[..2].iter().filter_map(|m| m.header("Message-ID"));
            ensure!(ids.any(|id| id == answers), "{answers}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_start_continues_where_the_first_release_stopped() -> Result<()> {
    run_test("upgrade-notifier", async |app| {
        let flags = [("quorum", "1"), ("partitions", "1")];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;
        let (api, topics) = (service.api().await?, app.topics()?);
        let set = async |site: &str, verdict, sequence| {
            topics
                .report(&report(site, "waf-1", verdict, sequence))
                .await?;
            let name = common::schema::Verdict::name(verdict);
            let look = async || Ok(api.get(site).await?.map(|state: ObjectState| state.verdict));
            until("the verdict", TIMEOUT, look, |v| v.as_deref() == Some(name)).await
        };
        set("known.example.com", UnderAttack, 1).await?;
        set("past.example.com", UnderAttack, 1).await?;
        set("past.example.com", Clear, 2).await?;
        // Commit the offsets, as a notifier of the first release does when it has mailed all states up to there.
        let states = topics.names().states.clone();
        let last = topics
            .read(&states)
            .await?
            .pop()
            .map(|record| record.offset);
        let next = last.unwrap_or_default() + 1;
        topics
            .commit(&format!("{}.notifier", app.id()), &states, next)
            .await?;
        // These two changes come after the committed offsets, so the new notifier must mail them.
        set("known.example.com", Clear, 2).await?;
        set("new.example.com", UnderAttack, 1).await?;

        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let url = format!("smtp://{}", catcher.address());
        let _notifier = app.notifier("n", &url, ROUTES, &[])?;
        let mails = catcher.wait_for_count(2, TIMEOUT).await?;
        for mail in &mails {
            let text = mail.text();
            ensure!(text.contains("known.example.com") && text.contains("new.example.com"));
            ensure!(!text.contains("past.example.com"), "{text}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_that_are_added_to_the_states_topic_are_read() -> Result<()> {
    run_test("notifier-partitions", async |app| {
        let topics = app.topics()?;
        let states = topics.names().states.clone();
        topics.create(&states, 1).await?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let url = format!("smtp://{}", catcher.address());
        let notifiers = [app.notifier("n", &url, ROUTES, &[])?];
        notifiers[0].ready().await?;
        active(&notifiers).await?;
        topics.grow(&states, 2).await?;
        let id = "new.example.com";
        let state = published(id, "UNDER_ATTACK", None);
        let encoder = topics.registry().encoder(&states, STATE).await;
        let (key, value) = (id.as_bytes(), encoder.encode(&state)?);
        let written = async || {
            topics
                .produce(&states, Some(1), Some(key), Some(&value))
                .await
        };
        eventually("the new partition takes records", TIMEOUT, written).await?;
        let mail = catcher.wait_for(|mail| mail.subject().contains(id), TIMEOUT);
        mail.await?;
        Ok(())
    })
    .await
}

/// Publishes an attack on the object `id`, as a state service does.
pub(crate) async fn publish_attack(app: &Application, id: &str) -> Result<()> {
    let (topics, states) = (app.topics()?, app.names().states);
    let encoder = topics.registry().encoder(&states, STATE).await;
    let value = encoder.encode(&published(id, "UNDER_ATTACK", None))?;
    topics
        .produce(&states, None, Some(id.as_bytes()), Some(&value))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_states_topic_that_was_created_again_is_read_from_its_beginning() -> Result<()> {
    run_test("notifier-new-topic", async |app| {
        let states = app.names().states;
        app.topics()?.create(&states, 1).await?;
        let catcher = MailCatcher::start(MailOptions::default()).await?;
        let is_mailed = async |id: &str| {
            catcher
                .wait_for(|mail| mail.text().contains(id), TIMEOUT)
                .await
        };
        let mut notifier =
            app.notifier("n", &format!("smtp://{}", catcher.address()), ROUTES, &[])?;
        publish_attack(app, "first.example.com").await?;
        is_mailed("first.example.com").await?;

        // Each new topic ends at the old position, so only its id shows that it is another one.
        ensure!(notifier.terminate().await? == 0);
        app.topics()?.recreate(&states).await?;
        publish_attack(app, "stopped.example.com").await?;
        notifier.restart().await?;
        is_mailed("stopped.example.com").await?;

        notifier.pause()?;
        app.topics()?.recreate(&states).await?;
        publish_attack(app, "running.example.com").await?;
        notifier.resume()?;
        is_mailed("running.example.com").await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_cannot_be_written_stops_nothing() -> Result<()> {
    // Nothing reads from this socket, and its buffer is full.
    let (mut stalled, _reader) = UnixStream::pair()?;
    stalled.set_nonblocking(true)?;
    while stalled.write(&[b'\n'; 1024]).is_ok() {}
    stalled.set_nonblocking(false)?;
    let mut logs: Vec<(&str, OwnedFd)> = vec![
        ("log-stalled", stalled.into()),
        ("log-closed", std::io::pipe()?.1.into()),
    ];
    if cfg!(target_os = "linux") {
        logs.push((
            "log-full",
            File::options().write(true).open("/dev/full")?.into(),
        ));
    }
    for (name, log) in logs {
        run_test(name, async |app| {
            app.topics()?.create(&app.names().states, 1).await?;
            let catcher = MailCatcher::start(MailOptions::default()).await?;
            let mut notifier = Command::new(e2e::binary("notifier")?)
                .args([
                    "--application-id",
                    app.id(),
                    "--bootstrap-servers",
                    app.bootstrap(),
                ])
                .args([
                    "--schema-registry-url",
                    app.registry_url(),
                    "--listen=127.0.0.1:0",
                ])
                .args([
                    "--to=a@example.com",
                    "--from=b@example.com",
                    "--group-wait=0s",
                    "--group-interval=0s",
                ])
                .arg(format!("--smtp-url=smtp://{}", catcher.address()))
                .arg(format!("--service-url={}", app.stub_service()?))
                .stdout(log.try_clone()?)
                .stderr(log)
                .kill_on_drop(true)
                .spawn()?;
            for id in sites(0, 2) {
                publish_attack(app, &id).await?;
                catcher
                    .wait_for(|mail| mail.text().contains(&id), TIMEOUT)
                    .await?;
            }
            let terminate = format!("kill {}", notifier.id().context("it has ended")?);
            Command::new("sh").args(["-c", &terminate]).status().await?;
            ensure!(
                tokio::time::timeout(TIMEOUT, notifier.wait())
                    .await??
                    .success()
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}
