//! The program `state-service`: runs site-attack, or the scenario that `--scenario` names.

use engine::scenario::majority::EdgeRules;
use site_attack::SiteAttackBy;

fn main() -> std::process::ExitCode {
    #[cfg(feature = "files")]
    return state_service::main_with_files::<SiteAttackBy<EdgeRules>>();
    #[cfg(not(feature = "files"))]
    state_service::main::<SiteAttackBy<EdgeRules>>()
}
