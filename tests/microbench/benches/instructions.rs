//! The program that `scripts/instructions.sh` runs under callgrind. Its argument selects one case.
//!
//! The script counts only the instructions in [`Drain::process`], [`Drain::cut`] and [`Decoding::decode`], which it finds by name.

mod decoding;
#[path = "../../../scenarios/site-attack/tests/drain/mod.rs"]
mod drain;

use decoding::Decoding;
use drain::Drain;
use engine::scenario::{Scenario, majority};
use from_file::{File, FromFile};
use site_attack::SiteAttackScenario;

/// site-attack as a file.
const FILE: &str = r#"
name = "site-attack"
objects = "sites"
verdicts = [{ name = "CLEAR", severity = "normal" }, { name = "UNDER_ATTACK", severity = "critical" }]
measurement = "requests_per_second"
unit = "/s"
kind = "attack_kind"
fields = { attack_kind = "text", requests_per_second = "number", detail = "text" }
"#;

/// Number of counted reports.
const REPORTS: usize = 20_000;

fn main() {
    // `cargo bench` adds its own flags.
    let case = std::env::args().skip(1).find(|arg| !arg.starts_with('-'));
    let compiled = || SiteAttackScenario::new(majority::EdgeRules::default());
    match case.as_deref() {
        None | Some("10-agents") => run(Drain::new(compiled(), 2_000, 10, false)),
        Some("signed") => run(Drain::new(compiled(), 2_000, 10, true)),
        Some("1000-agents") => run(Drain::new(compiled(), 20, 1_000, false)),
        Some("file") => {
            let scenario = FromFile::new(File::parse(FILE).expect("a scenario").into());
            run(Drain::new(scenario, 2_000, 10, false));
        }
        Some("same-schema") => Decoding::same_schema().decode(REPORTS),
        Some("appended-field") => Decoding::appended_field().decode(REPORTS),
        Some("missing-field") => Decoding::missing_field().decode(REPORTS),
        Some(other) => panic!("{other:?} is not a case of scripts/instructions.sh"),
    }
}

fn run<S: Scenario>(mut drain: Drain<S>) {
    for _ in 0..4 {
        let reports = drain.reports(REPORTS / 4);
        drain.process(&reports);
        drain.commit();
    }
}
