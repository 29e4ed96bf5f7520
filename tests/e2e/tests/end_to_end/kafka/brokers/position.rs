//! Tests a reports topic that loses its end, and an application that moves to another cluster.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use common::schema::SiteAttackVerdict::{Clear, UnderAttack};
use e2e::{Api, Application, Service, TIMEOUT, api::Set, run_test_with, until};
use test_servers::{Kafka, KafkaOptions, MailCatcher, MailOptions};

use super::{ROUTES, SITE, not_ready, own_kafka};
use crate::report;

const FLAGS: [(&str, &str); 3] = [("quorum", "1"), ("freshness", "1h"), ("partitions", "1")];
const MANUAL: &str = include_str!("../../../../../../docs/operate/moving.md");

/// The file with the records of the reports topic.
pub(crate) fn segment(kafka: &Kafka, app: &Application) -> PathBuf {
    let partition = format!("broker-1/data/{}-0", app.names().reports);
    let folder = kafka.folder().join(partition);
    folder.join("00000000000000000000.log")
}

/// Restarts the broker with only so many bytes of the reports topic, as after a power failure. Returns the number of lost records.
pub(crate) async fn lose_end(kafka: &Kafka, app: &Application, bytes: u64) -> Result<u32> {
    kafka.kill_broker(0).await?;
    let lost = count_records(&fs::read(segment(kafka, app))?[usize::try_from(bytes)?..]);
    let file = fs::File::options().write(true).open(segment(kafka, app))?;
    file.set_len(bytes)?;
    kafka.start_broker(0).await?;
    Ok(lost)
}

/// Adds up the counts in the headers of Kafka's record batches.
fn count_records(mut batches: &[u8]) -> u32 {
    const LENGTH_AT: usize = 8;
    const COUNT_AT: usize = 57;
    let number =
        |bytes: &[u8], at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
    let mut records = 0;
    while let Some((length, count)) = number(batches, LENGTH_AT).zip(number(batches, COUNT_AT)) {
        records += count;
        let end = LENGTH_AT + 4 + length as usize;
        batches = batches.get(end..).unwrap_or_default();
    }
    records
}

/// Writes one report about each of `count` sites whose names begin with `name`.
async fn write(app: &Application, name: &str, count: usize) -> Result<()> {
    let topics = app.topics()?;
    for number in 0..count {
        let site = format!("{name}{number}.example.com");
        topics.report(&report(&site, "waf-1", Clear, 1)).await?;
    }
    Ok(())
}

/// Waits until the service has all sites of [`write`].
async fn known(api: &Api, name: &str, count: usize) -> Result<()> {
    let look = async || {
        let objects = api.list("").await?.objects.into_iter();
        Ok(objects.filter(|o| o.object_id.starts_with(name)).count())
    };
    until(name, 2 * TIMEOUT, look, |known| *known == count).await?;
    Ok(())
}

/// An operator raises an alarm and ends it. A replay of these commands would raise it again.
async fn old_alarm(api: &Api) -> Result<()> {
    for verdict in ["UNDER_ATTACK", "CLEAR"] {
        set(api, verdict).await?;
    }
    Ok(())
}

async fn set(api: &Api, verdict: &str) -> Result<()> {
    let command = Set {
        verdict,
        // Otherwise, CLEAR would dismiss the alarm, and end with its incident a minute later.
        expires_in: Some("never"),
        ..Set::default()
    };
    api.set(SITE, &command).await?;
    let look = async || Ok(api.state(SITE).await?.verdict);
    until(verdict, TIMEOUT, look, |now| now == verdict).await?;
    Ok(())
}

/// Waits for exactly these verdicts. The API can show a state before Kafka has written the marker of its transaction.
async fn is_published(app: &Application, expected: &[&str]) -> Result<()> {
    let look = async || verdicts(app).await;
    until("the verdicts", TIMEOUT, look, |seen| seen == expected).await?;
    Ok(())
}

/// The published verdicts of [`SITE`].
async fn verdicts(app: &Application) -> Result<Vec<String>> {
    let states = app.topics()?.states_of(SITE).await?;
    Ok(states.into_iter().flatten().map(|s| s.verdict).collect())
}

async fn count(service: &Service, metric: &str) -> Result<String> {
    Ok(service.metrics().await?.sum(metric, &[]).to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_cut_the_service_goes_on_where_the_log_was_cut() -> Result<()> {
    let (kafka, app) = own_kafka("cut", 1, &[]).await?;
    run_test_with(app, async |app| {
        let mut service = app.state_service("a", &FLAGS)?;
        service.ready().await?;
        old_alarm(&service.api().await?).await?;
        // The log ends before the stored offset, exactly at the last record, and after it.
        for (name, is_running, new) in [("a", true, 3), ("b", false, 9), ("c", false, 15)] {
            let bytes = fs::metadata(segment(&kafka, app))?.len();
            let lost = format!("lost-{name}");
            write(app, &lost, 10).await?;
            known(&service.api().await?, &lost, 10).await?;
            if !is_running {
                service.terminate().await?;
            }
            let lost_records = lose_end(&kafka, app, bytes).await?;
            write(app, name, new).await?;
            if !is_running {
                service.restart().await?;
            }
            known(&service.api().await?, name, new).await?;
            service.ready().await?;
            ensure!(service.log().lines_with("the log was truncated").len() == 1);
            // Ticks are lost with the reports: the slower the machine, the more.
            let truncated = count(&service, "shared_state_truncated_records_total").await?;
            ensure!(
                (10..=lost_records).contains(&truncated.parse()?),
                "{truncated} of {lost_records}"
            );
        }
        // Exactly the new reports were processed.
        ensure!(count(&service, "shared_state_records_processed_total").await? == "15");
        set(&service.api().await?, "UNDER_ATTACK").await?;
        is_published(app, &["UNDER_ATTACK", "CLEAR", "UNDER_ATTACK"]).await?;
        ensure!(app.topics()?.dead_letters().await?.is_empty());
        Ok(())
    })
    .await
}

/// Starts MirrorMaker with the properties of the manual, and these further ones.
async fn mirror(
    from: &Application,
    to: &Kafka,
    more: &str,
) -> Result<test_servers::process::Process> {
    let (_, properties) = MANUAL.split_once("```properties").context("no recipe")?;
    let (properties, _) = properties.split_once("```").context("no end")?;
    let properties = properties
        .replace("old-kafka:9092", from.bootstrap())
        .replace("new-kafka:9092", to.bootstrap())
        .replace("site-attack", from.id())
        .replace("factor = 3", "factor = 1");
    to.mirror_maker(&format!("{properties}{more}")).await
}

/// Waits until each of these topics has the same last value on both clusters.
async fn copied(old: &Application, new: &Application, topics: &[&str]) -> Result<()> {
    for topic in topics {
        let topic = format!("{}.{topic}", old.id());
        let last = async |app: &Application| {
            let record = app.topics()?.read(&topic).await?.pop();
            anyhow::Ok(record.map(|record| (record.timestamp_ms, record.value)))
        };
        let wanted = last(old).await?;
        let look = async || last(new).await;
        until(&topic, 4 * TIMEOUT, look, |found| *found == wanted).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_moves_to_another_cluster_with_mirror_maker() -> Result<()> {
    let (_old_kafka, old) = own_kafka("move", 1, &[]).await?;
    let kafka = Kafka::start(KafkaOptions::default()).await?;
    let catcher = MailCatcher::start(MailOptions::default()).await?;
    let url = format!("smtp://{}", catcher.address());
    let mut service = old.state_service("a", &FLAGS)?;
    service.ready().await?;
    let mut notifier = old.notifier("n", &url, ROUTES, &[])?;
    notifier.ready().await?;
    let api = service.api().await?;
    // Retention has deleted the first reports, so the copy has lower offsets.
    write(&old, "deleted", 30).await?;
    known(&api, "deleted", 30).await?;
    old.topics()?.empty(&old.names().reports).await?;
    let mirror = mirror(&old, &kafka, "").await?;
    for (verdict, mails) in [("UNDER_ATTACK", 1), ("CLEAR", 2)] {
        set(&api, verdict).await?;
        catcher.wait_for_count(mails, TIMEOUT).await?;
    }
    let attack = |site, verdict, sequence| report(site, "waf-1", verdict, sequence);
    old.topics()?
        .report(&attack("open.example.com", UnderAttack, 1))
        .await?;
    catcher.wait_for_count(3, TIMEOUT).await?;
    write(&old, "before", 20).await?;
    known(&api, "before", 20).await?;
    service.terminate().await?;
    notifier.terminate().await?;
    write(&old, "unread", 20).await?;

    run_test_with(old.moved_to(kafka.bootstrap())?, async |new| {
        copied(
            &old,
            new,
            &[
                "reports",
                "changelog",
                "states",
                "notifier",
                "incidents",
                "plans",
            ],
        )
        .await?;
        mirror.kill().await?;
        write(new, "after", 50).await?;
        let folder = old.state_dir("a").display().to_string();
        let service = new.state_service("a", &[FLAGS[0], FLAGS[1], ("state-dir", &folder)])?;
        let notifier = new.notifier("n", &url, ROUTES, &[])?;
        service.ready().await?;
        notifier.ready().await?;
        let api = service.api().await?;
        for (name, count) in [
            ("after", 50),
            ("unread", 20),
            ("before", 20),
            ("deleted", 30),
        ] {
            known(&api, name, count).await?;
        }
        ensure!(count(&service, "shared_state_records_processed_total").await? == "70");
        for program in [&service, &notifier] {
            // A notifier is ready before it has looked at the topic.
            let lines = async || Ok(program.log().lines_with("copied from another cluster"));
            until("the copy is noticed", TIMEOUT, lines, |all| all.len() == 1).await?;
        }
        ensure!(service.log().lines_with("panicked").is_empty());
        ensure!(verdicts(new).await? == ["UNDER_ATTACK", "CLEAR"]);

        // The next mail is about the end of the attack that was open during the move.
        new.topics()?
            .report(&attack("open.example.com", Clear, 2))
            .await?;
        let mails = catcher.wait_for_count(4, TIMEOUT).await?;
        let text = mails[3].text();
        ensure!(
            text.contains("open.example.com") && !text.contains(SITE),
            "{text}"
        );
        ensure!(text.contains("CLEAR") && mails.len() == 4, "{text}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_without_the_last_record_waits_for_a_choice_and_repeats_no_command() -> Result<()> {
    let (_old_kafka, old) = own_kafka("recovery", 1, &[]).await?;
    let kafka = Kafka::start(KafkaOptions::default()).await?;
    let mut service = old.state_service("a", &FLAGS)?;
    service.ready().await?;
    let mirror = mirror(&old, &kafka, "sync.group.offsets.enabled = false").await?;
    old_alarm(&service.api().await?).await?;
    run_test_with(old.moved_to(kafka.bootstrap())?, async |new| {
        // The old cluster fails when the copy of the changelog is ahead of that of the reports.
        copied(&old, new, &["reports"]).await?;
        let bytes = fs::metadata(segment(&kafka, new))?.len();
        write(&old, "lost", 5).await?;
        known(&service.api().await?, "lost", 5).await?;
        service.terminate().await?;
        copied(&old, new, &["reports", "changelog", "states"]).await?;
        mirror.kill().await?;
        lose_end(&kafka, new, bytes).await?;
        write(new, "after", 5).await?;

        let service = new.state_service("a", &FLAGS)?;
        let api = service.api().await?;
        let advice = not_ready(
            &api,
            &["the position on partition 0 is unknown", "--to-datetime"],
        )
        .await?;
        let quoted: Vec<&str> = advice.split('`').skip(1).step_by(2).collect();
        let choose = async |choice: &str, mode: &str| {
            let options = quoted[0].replace("--execute", mode);
            let mut command =
                kafka.tool("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand");
            command.args(["--bootstrap-server", kafka.bootstrap()]);
            command.args(options.split(' ').skip(1).chain(choice.split(' ')));
            let output = tokio::process::Command::from(command).output().await?;
            ensure!(output.status.success(), "{output:?}");
            Ok(String::from_utf8(output.stdout)?)
        };
        // The time leads to the first report after the two commands.
        let table = choose(quoted[1], "--dry-run").await?;
        let first = new.topics()?.read(&new.names().reports).await?[2]
            .offset
            .to_string();
        ensure!(table.split_whitespace().last() == Some(&first), "{table}");
        choose(quoted[2], "--execute").await?;
        known(&api, "after", 5).await?;
        service.ready().await?;

        let letters = new.topics()?.dead_letters().await?;
        let is_replay =
            |letter: &common::schema::DeadLetter| letter.detail.contains("may have been applied");
        ensure!(
            letters.len() == 2 && letters.iter().all(is_replay),
            "{letters:?}"
        );
        set(&api, "UNDER_ATTACK").await?;
        is_published(new, &["UNDER_ATTACK", "CLEAR", "UNDER_ATTACK"]).await?;
        Ok(())
    })
    .await
}
