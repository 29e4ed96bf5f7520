//! Compares the help text with the file in `golden/`.
//!
//! To accept a change: `UPDATE_EXPECT=1 cargo test -p soak help`.

use clap::CommandFactory as _;
use expect_test::expect_file;

use crate::Options;

#[test]
fn help_is_as_checked_in() {
    // Fix the width, and hide values from the environment, so that the text is the same on every machine.
    let mut command = Options::command()
        .term_width(100)
        .mut_args(|arg| arg.hide_env_values(true));
    let help = command.render_long_help().to_string();
    expect_file!["../golden/soak.help.txt"].assert_eq(&help);
}

#[test]
fn clap_finds_no_contradiction() {
    Options::command().debug_assert();
}
