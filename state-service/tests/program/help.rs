//! Compares the help texts with the files in `golden/`.
//!
//! To accept a change: `UPDATE_EXPECT=1 cargo test -p state-service help`.

use std::{os::unix::process::CommandExt as _, process::Command};

use expect_test::expect_file;

/// The help of the program if it is started under the name `program`. It runs without a terminal and an environment, so
/// that the text is the same on every machine.
fn help(program: &str, args: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_state-service"));
    command.arg0(program).args(args).env_clear();
    let output = command.output().expect("the program starts");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn help_is_as_checked_in() {
    let help = help("state-service", &["--help"]);
    expect_file!["../../golden/state-service.help.txt"].assert_eq(&help);
}

#[test]
fn help_of_each_command_is_as_checked_in() {
    for command in "backtest verify dead-letters export import repartition reset".split(' ') {
        let help = help("state-service", &[command, "--help"]);
        expect_file![format!("../../golden/state-service-{command}.help.txt")].assert_eq(&help);
    }
}

#[test]
fn short_help_fits_one_screen_and_has_the_flags_of_a_first_start() {
    for (args, flag) in [
        (&["-h"][..], "--listen <"),
        (&["--scenario=site-down", "-h"], "--scenario <"),
        (&["backtest", "-h"], "--since <"),
        (&["import", "-h"], "<FILE>  "),
        (&["repartition", "-h"], "--to <"),
    ] {
        let help = help("state-service", args);
        assert!(help.lines().count() <= 32, "{help}");
        assert!(
            help.contains(flag) && help.contains("--bootstrap-servers <"),
            "{help}"
        );
    }
}

#[test]
fn help_names_the_program_that_runs() {
    for args in [&["--help"][..], &["reset", "--help"]] {
        let help = help("/usr/bin/link-health", args);
        assert!(help.contains("Usage: link-health "), "{help}");
        assert!(help.contains("Example: link-health "), "{help}");
        for other in ["state-service", "site-attack"] {
            assert!(!help.contains(other), "{help}");
        }
    }
    assert_eq!(
        help("/usr/bin/link-health", &["--version"]),
        format!("link-health {}\n", common::RELEASE)
    );
}

#[test]
fn check_says_what_a_file_means_or_where_it_is_wrong() {
    assert!(help("state-service", &["check", "site-down"]).contains("DOWN needs 2 or more votes"));
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "name = 'a'\nquorom = 2").expect("it is written");
    for first in ["check", "--scenario"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_state-service"));
        let output = command
            .arg(first)
            .arg(file.path())
            .output()
            .expect("the program starts");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && said.contains("line 2: unknown field `quorom`"),
            "{said}"
        );
    }
}
