//! The program `soak`.

use std::process::ExitCode;

use clap::Parser as _;
use common::process::logging::{self, LogArgs};
use soak::Options;

#[tokio::main]
async fn main() -> ExitCode {
    let options = Options::parse();
    // These are the logs of the soak's own Kafka clients. Its results go to standard output.
    // The clients of the chain lose their broker in most rounds.
    let level = if options.chain.chain.is_some() {
        "error"
    } else {
        "warn"
    };
    logging::init(&LogArgs {
        log: std::env::var("SOAK_LOG").unwrap_or_else(|_| level.to_owned()),
        log_format: logging::LogFormat::Text,
    });
    match soak::run(options).await {
        Ok(code) => code,
        Err(error) => {
            // Print the error and its causes on one line, without a backtrace.
            eprintln!("soak: {error:#}");
            ExitCode::from(2)
        }
    }
}
