//! Tests that a repair rings nobody, unless the service stays away.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use e2e::{Application, Service, TIMEOUT, run_test, until};

use super::{LASTING_VOTES, Operators, attack};

/// The service then has a minute to come back after a repair.
const OUTAGE_AFTER: Duration = Duration::from_secs(12);

async fn run(app: &Application, line: &str) -> Result<()> {
    let arguments = Vec::from_iter(line.split(' '));
    let (code, said) = app.command("state-service", &arguments).await?;
    ensure!(code == Some(0), "{said}");
    Ok(())
}

async fn count_announcements(app: &Application) -> Result<usize> {
    let records = app.topics()?.read(&app.names().plans).await?;
    Ok(records
        .iter()
        .filter(|one| one.key_text() == "repair")
        .count())
}

async fn announced_repair(app: &Application, line: &str) -> Result<()> {
    let before = count_announcements(app).await?;
    run(app, line).await?;
    ensure!(count_announcements(app).await? > before, "{line}");
    Ok(())
}

async fn logs(notifier: &Service, text: &str) -> Result<()> {
    let lines = async || Ok(notifier.log().lines_with(text));
    until(text, 4 * TIMEOUT, lines, |all| !all.is_empty())
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_is_no_outage_unless_the_service_stays_away() -> Result<()> {
    run_test("repair", async |app| {
        let port = test_servers::port::Port::reserve()?;
        let listen = format!("127.0.0.1:{}", port.number());
        let flags = [LASTING_VOTES, ("partitions", "1"), ("listen", &listen)];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let mut ops = Operators::start().await?;
        let url = service.url().await?;
        let after = format!("{}s", OUTAGE_AFTER.as_secs());
        let notifier =
            ops.notifier(app, "n", &[("outage-after", &after), ("service-url", &url)])?;
        attack(app).await?;
        ops.next_mail("UNDER ATTACK", "").await?;
        ops.next_heartbeat().await?;
        run(app, "export backup.jsonl").await?;
        run(app, "reset").await?;
        ensure!(count_announcements(app).await? == 0);

        service.terminate().await?;
        let stopped = Instant::now();
        announced_repair(app, "repartition --to 2 --execute").await?;
        logs(&notifier, "stopped for a repair").await?;
        while stopped.elapsed() < 2 * OUTAGE_AFTER {
            ops.next_heartbeat().await?;
        }
        ops.next_heartbeat().await?;
        announced_repair(app, "import backup.jsonl --replace --skip-reports").await?;
        service.restart().await?;
        ops.next_mail("ALERTING GAP", "did not answer").await?;
        ensure!(service.log().lines_with("invalid row").is_empty());

        service.terminate().await?;
        announced_repair(app, "reset --execute --accept-loss").await?;
        logs(&notifier, "alerting is interrupted").await?;
        ops.next_mail("ALERTING INTERRUPTED", "").await
    })
    .await
}
