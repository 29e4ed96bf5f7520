//! Tests settings with mistakes. The program must report all of them, exit with code 2, and start nothing.

use std::{process::Command, time::Duration};

use anyhow::{Result, ensure};
use common::kafka::permissions::{Need, Operation};
use e2e::{TIMEOUT, binary, shared_servers};

#[test]
fn every_mistake_is_told_before_anything_starts() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("service.toml");
    std::fs::write(&file, "quorum = \"many\"\nquorumm = 3\n")?;
    let output = Command::new(binary("state-service")?)
        .current_dir(&folder)
        .env("COMMIT_INTERVAL", "soon")
        .arg("--config")
        .arg(&file)
        .args(["--listen", "nowhere", "--kafka", "group.id=mine"])
        .output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(2),
        "{:?}\n{said}",
        output.status
    );
    for expected in [
        "quorum:",
        "quorumm",
        "COMMIT_INTERVAL",
        "--listen",
        "--kafka",
    ] {
        ensure!(said.contains(expected), "{expected} is missing in:\n{said}");
    }
    ensure!(!said.contains("listening"), "{said}");
    let started = std::fs::read_dir(&folder)?.count();
    ensure!(
        started == 1,
        "nothing but the configuration is in the folder"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_topic_names_the_service_that_creates_it() -> Result<()> {
    let mut kafka = rdkafka::ClientConfig::new();
    kafka.set("bootstrap.servers", shared_servers().await?.bootstrap());
    let needs = [Need::topic("pumps.reports", &[Operation::Write])];
    let waited = common::kafka::topics::wait_at_most(&kafka, &needs, Duration::ZERO);
    let said = format!("{:?}", tokio::time::timeout(TIMEOUT, waited).await?);
    ensure!(said.contains("start the state service of pumps,"), "{said}");
    Ok(())
}

#[test]
fn without_an_access_file_no_program_listens_beyond_loopback() -> Result<()> {
    let folder = tempfile::tempdir()?;
    for program in ["state-service", "notifier"] {
        for command in [&[][..], &["validate"]] {
            let output = Command::new(binary(program)?)
                .current_dir(&folder)
                .args(command)
                .args(["--listen", "0.0.0.0:0"])
                .env("SMTP_URL", "smtp://127.0.0.1")
                .env("NOTIFIER_FROM", "alerts@example.com")
                .env("NOTIFIER_TO", "ann@example.com")
                .env("NOTIFIER_SERVICE_URL", "http://127.0.0.1")
                .output()?;
            let said = [output.stdout, output.stderr].concat();
            let said = String::from_utf8_lossy(&said);
            ensure!(
                !output.status.success() && said.contains("[anonymous]"),
                "{program} {command:?}: {said}"
            );
        }
    }
    Ok(())
}

#[test]
fn a_program_with_one_scenario_rejects_the_name_of_another() -> Result<()> {
    for program in ["link-health", "agent-monitor"] {
        for (scenario, expected) in [("site-down", 2), (program, 0), ("", 0)] {
            let mut command = Command::new(binary(program)?);
            let output = command.arg("validate").env("SCENARIO", scenario).output()?;
            ensure!(output.status.code() == Some(expected), "{output:?}");
        }
    }
    Ok(())
}
