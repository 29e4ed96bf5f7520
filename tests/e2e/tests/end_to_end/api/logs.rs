//! Tests the log as a log collector reads it.

use anyhow::{Result, ensure};
use e2e::{TIMEOUT, run_test, until};

/// With `debug=broker`, librdkafka logs while a client is still being created.
#[tokio::test(flavor = "multi_thread")]
async fn every_line_of_a_json_log_is_json() -> Result<()> {
    run_test("json-log", async |app| {
        let flags = [("log-format", "json"), ("kafka", "debug=broker")];
        let service = app.state_service("a", &flags)?;
        let restored = async || Ok(service.log().lines_with("\"restored\"").len());
        until("a partition is restored", TIMEOUT, restored, |n| *n > 0).await?;
        for line in service.log().text().lines() {
            ensure!(line.starts_with('{'), "{line}");
        }
        Ok(())
    })
    .await
}
