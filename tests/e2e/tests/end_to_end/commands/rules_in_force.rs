//! Tests that `backtest` and `verify` take the rules from the archive, and say which they have used.

use anyhow::{Result, ensure};
use e2e::{Application, TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::json;

const SITE: &str = "shop.example.com";
const RULES: &str = include_str!("../../../../../scenarios/from-file/site-down.toml");

/// Runs a command, which must succeed and print all of `expected`.
async fn prints(app: &Application, command: &str, expected: &[&str]) -> Result<()> {
    let args: Vec<&str> = command.split(' ').collect();
    let (code, said) = app.command("state-service", &args).await?;
    let has_all = expected.iter().all(|part| said.contains(part));
    ensure!(code == Some(0) && has_all, "{command}: {said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_file_counts_as_it_was_while_the_service_ran() -> Result<()> {
    run_test("rule-file", async |app| {
        let (path, topics) = (app.folder().join("rules.toml"), app.topics()?);
        let archive = &topics.names().incidents;
        let archived = async |expected: usize| {
            let look = async || {
                let records = topics.read(archive).await?;
                Ok(records
                    .iter()
                    .filter(|record| record.key_text() == "rules")
                    .count())
            };
            until("the rules are archived", TIMEOUT, look, |count| {
                *count == expected
            })
            .await
        };
        std::fs::write(&path, RULES)?;
        let flags = [
            ("scenario", "rules.toml"),
            ("partitions", "1"),
            ("freshness", "1h"),
        ];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let api = service.api().await?;
        for agent in ["a", "b"] {
            let report = json!({"agent_id": agent, "verdict": "DOWN"});
            let route = format!("/v1/objects/{SITE}/reports?wait=20s");
            api.request(Method::POST, &route, Some(&report)).await?;
        }
        let look = async || Ok(api.state(SITE).await?.verdict);
        until("the site is down", TIMEOUT, look, |v| v == "DOWN").await?;
        archived(2).await?;

        std::fs::write(&path, RULES.replace("votes = 2", "votes = 3"))?;
        let (backtest, verify) = (
            "backtest --scenario rules.toml",
            "verify --scenario rules.toml",
        );
        let used = "--scenario=rules.toml (as archived)";
        let compared = "1 with today's rules, 0 with the new ones";
        prints(
            app,
            backtest,
            &[compared, used, "--freshness=1h", "archive of instance a"],
        )
        .await?;
        prints(app, verify, &[used, "Right: 2 transitions\nDifferences: 0"]).await?;

        ensure!(service.terminate().await? == 0);
        service.restart().await?;
        archived(4).await?;
        prints(
            app,
            verify,
            &["votes = 3 },` instead of `", "Differences: 0"],
        )
        .await?;
        prints(app, backtest, &["0 with today's rules"]).await?;

        // With another field, the archived file cannot be used, and the new one would give a wrong result.
        std::fs::write(
            &path,
            RULES.replace("detail = ", "more = \"text\"\ndetail = "),
        )?;
        for (command, failure) in [("backtest", 1), ("verify", 2)] {
            let args = [command, "--scenario", "rules.toml"];
            let (code, said) = app.command("state-service", &args).await?;
            ensure!(
                code == Some(failure) && said.contains("rule file"),
                "{said}"
            );
        }

        std::fs::write(&path, RULES)?;
        ensure!(service.terminate().await? == 0);
        topics.empty(archive).await?;
        for command in [backtest, verify] {
            prints(app, command, &["no archived rules were found"]).await?;
        }
        Ok(())
    })
    .await
}
