//! The program `agent-sim`.

use std::{pin::pin, process::ExitCode};

use agent_sim::Command;
use common::process::{logging, output, shutdown};

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    common::process::panics::end_the_process();
    let command = Command::parse(std::env::args_os().collect());
    logging::init(command.telemetry());
    let hang_up = shutdown::on_hang_up()?;
    let shutdown = shutdown::on_signal()?;
    let mut running = pin!(agent_sim::run(command, shutdown.clone()));
    let result = tokio::select! {
        result = &mut running => result,
        // The terminal was closed, so Ctrl-C can no longer end the program. End it here.
        () = hang_up => {
            shutdown.cancel();
            drop(running.await);
            return Ok(ExitCode::from(129));
        }
    };
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Print the error and its causes on one line, without a backtrace.
            output::complain(format!("agent-sim: {error:#}"));
            ExitCode::FAILURE
        }
    };
    // Do not wait for threads that are blocked in a call to a broker.
    shutdown::exit(code)
}
