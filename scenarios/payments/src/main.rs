//! The state service for this scenario.

fn main() -> std::process::ExitCode {
    state_service::main::<payments::Payments>()
}
