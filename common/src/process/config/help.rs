//! Shortens `-h` to one screen. `--help` stays complete.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};

/// The flags that a first start of any command may need.
const BASIC_FLAGS: [&str; 4] = [
    "config",
    "application-id",
    "bootstrap-servers",
    "schema-registry-url",
];

/// If `args` have `-h`, hides all flags except those of a first start: the basic ones, the required ones, and those
/// that the command's first two examples use.
#[must_use]
pub fn with_short_help(command: Command, args: &[OsString]) -> Command {
    // A user's program may define `-h` itself.
    if command.is_disable_help_flag_set() || !args.iter().any(|arg| arg == "-h") {
        return command;
    }
    let footer = command
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let examples = Vec::from_iter(footer.split("\n\n").take(2)).join("\n");
    let used = examples
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("--"));
    let shown: Vec<&str> = used.chain(BASIC_FLAGS).collect();
    let shorten = |arg: Arg| {
        let is_shown =
            arg.is_required_set() || arg.get_long().is_none_or(|flag| shown.contains(&flag));
        if !is_shown {
            return arg.hide(true);
        }
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        arg.help(first_clause(&help).to_owned())
            .help_heading(None)
            .hide_env(true)
    };
    let help = Arg::new("help")
        .short('h')
        .long("help")
        .action(ArgAction::HelpShort);
    command
        .mut_args(shorten)
        .disable_help_flag(true)
        .arg(
            help.help_heading(None)
                .help("--help has all flags, with their environment variables"),
        )
        .after_help(examples)
}

fn first_clause(text: &str) -> &str {
    let ends = [". ", "; ", ": "]
        .into_iter()
        .filter_map(|end| text.find(end));
    &text[..ends.min().unwrap_or(text.len())]
}
