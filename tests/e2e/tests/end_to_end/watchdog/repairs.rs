//! Tests that a repair rings nobody, unless the service stays away.

use anyhow::{Result, ensure};
use e2e::{Application, Service, TIMEOUT, run_test, until};

use super::{LASTING_VOTES, Operators, attack};

/// The service then has a minute to come back after a repair.
const OUTAGE_AFTER: (&str, &str) = ("outage-after", "12s");

async fn repair(app: &Application, line: &str) -> Result<()> {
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

async fn logs(notifier: &Service, text: &str) -> Result<()> {
    let lines = async || Ok(notifier.log().lines_with(text));
    until(text, TIMEOUT, lines, |all| !all.is_empty())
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
        let notifier = ops.notifier(app, "n", &[OUTAGE_AFTER, ("service-url", &url)])?;
        attack(app).await?;
        ops.next_mail("UNDER ATTACK", "").await?;
        ops.next_heartbeat().await?;
        repair(app, "export backup.jsonl").await?;
        repair(app, "reset").await?;
        ensure!(count_announcements(app).await? == 0);

        service.terminate().await?;
        for line in [
            "repartition --to 2 --execute",
            "import backup.jsonl --replace --skip-reports",
        ] {
            let before = count_announcements(app).await?;
            repair(app, line).await?;
            ensure!(count_announcements(app).await? > before, "{line}");
        }
        logs(&notifier, "stopped for a repair").await?;
        // The heartbeats are at least 400 ms apart, so the stop lasts longer than an outage needs.
        for _ in 0..35 {
            ops.next_heartbeat().await?;
        }
        service.restart().await?;
        ops.next_mail("ALERTING GAP", "did not answer").await?;
        ensure!(service.log().lines_with("invalid row").is_empty());

        service.terminate().await?;
        repair(app, "reset --execute --accept-loss").await?;
        ops.next_mail("ALERTING INTERRUPTED", "").await
    })
    .await
}
