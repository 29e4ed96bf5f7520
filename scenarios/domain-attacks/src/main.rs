//! Groups the states of site-attack by domain.

fn main() -> std::process::ExitCode {
    state_service::processor::main::<domain_attacks::DomainAttacks>()
}
