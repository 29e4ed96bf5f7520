//! Compares the help texts with the files in `golden/`.
//!
//! To accept a change: `UPDATE_EXPECT=1 cargo test -p agent-sim help`.

use clap::CommandFactory as _;
use expect_test::expect_file;

use crate::{Cli, recorder, replay, report, simulate};

#[test]
fn help_is_as_checked_in() {
    let commands = [
        ("agent-sim", Cli::command()),
        ("simulate", simulate::Config::command()),
        ("replay", replay::Config::command()),
        ("record", recorder::Config::command()),
        ("report", report::Config::command()),
    ];
    for (name, command) in commands {
        // Fix the width, and hide values from the environment, so that the text is the same on every machine.
        let mut command = command
            .term_width(100)
            .mut_args(|arg| arg.hide_env_values(true));
        let help = command.render_long_help().to_string();
        expect_file![format!("../../golden/{name}.help.txt")].assert_eq(&help);
    }
}

#[test]
fn clap_finds_no_contradiction() {
    Cli::command().debug_assert();
}
