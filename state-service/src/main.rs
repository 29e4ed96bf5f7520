//! The program `state-service`: runs site-attack, or the scenario that `--scenario` names.

use site_attack::SiteAttackScenario;

fn main() -> std::process::ExitCode {
    state_service::main_with_files::<SiteAttackScenario>()
}
