//! Sets up the logs, in the same way for every program.

use std::{ffi::OsStr, io::IsTerminal as _, sync::OnceLock};

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{EnvFilter, filter::ParseError, reload};

use crate::process::config::{self, Validate};

/// Settings of the logs.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Logs")]
// clap names a group after its struct. Without a group, the name cannot collide with a struct of a scenario.
#[group(skip)]
pub struct LogArgs {
    /// What to log: a level, or targets with levels as in `info,streams=debug`
    #[arg(long, env = "LOG", value_name = "FILTER", default_value = "info", value_parser = filter)]
    pub log: String,
    /// Format of the log
    #[arg(
        long,
        env = "LOG_FORMAT",
        value_name = "FORMAT",
        default_value = "text"
    )]
    pub log_format: LogFormat,
}

/// Form of the log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable; in colour on a terminal.
    Text,
    /// One JSON object per line.
    Json,
}

const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];

/// Log targets that are a single word: the names of crates of this project, and of crates that they use.
const TARGETS: [&str; 11] = [
    "axum", "common", "hyper", "jiff", "mappings", "notifier", "rdkafka", "reqwest", "streams",
    "tower", "voting",
];

fn filter(text: &str) -> Result<String, String> {
    if let Some(word) = text.split(',').map(str::trim).find(|word| !is_known(word)) {
        let lower = word.to_lowercase();
        let distance = |level: &&str| strsim::osa_distance(level, &lower);
        let nearest = LEVELS.into_iter().min_by_key(distance);
        let hint = match nearest.filter(|level| distance(level) <= 2) {
            Some(level) => format!("did you mean {level}?"),
            None => format!("write {}, or {word}=debug for a target", LEVELS.join(", ")),
        };
        return Err(format!("{word} is not a level; {hint}"));
    }
    match levels(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Is this part of a filter a level or a target? The filter would take a misspelt level such as `inof` for a target, and
/// turn off nearly all logs.
fn is_known(word: &str) -> bool {
    // No level has these characters, but `streams=debug`, `streams::task` and `my_scenario` do.
    if word.contains(|c: char| !c.is_ascii_alphanumeric() && c != '-') {
        return true;
    }
    let is_level = word.parse::<LevelFilter>().is_ok() || word.eq_ignore_ascii_case("warning");
    is_level || TARGETS.contains(&word) || is_this_program(word)
}

/// Is `word` the name of this program? Then it can also be the name of its crate, and so a log target. Names of crates
/// have no hyphen in the logs.
fn is_this_program(word: &str) -> bool {
    let program = std::env::current_exe().unwrap_or_default();
    !word.contains('-') && program.file_stem() == Some(OsStr::new(word))
}

/// Parses a log filter such as `info,streams=debug`. Errors are logged as well, unless the filter turns them off.
/// Otherwise, `streams=debug` alone would turn off the errors of all other targets.
fn levels(text: &str) -> Result<EnvFilter, ParseError> {
    let known = text.split(',').map(|directive| {
        let (target, level) = directive.split_at(directive.rfind('=').map_or(0, |at| at + 1));
        if level.trim().eq_ignore_ascii_case("warning") {
            format!("{target}warn")
        } else {
            directive.to_owned()
        }
    });
    let directives: Vec<String> = known.collect();
    EnvFilter::try_new(format!("error,{}", directives.join(",")))
}

type SetLevels = Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>;

/// Replaces the log filter. Set by [`init`].
static SET_LEVELS: OnceLock<SetLevels> = OnceLock::new();

/// Sends the logs to standard error. Does nothing if logging is already set up, as in tests. A line that cannot be
/// written is dropped (see [`crate::process::output`]).
pub fn init(args: &LogArgs) {
    // The filter is valid if the command line was parsed. It can be invalid only if a program builds `Args` itself.
    let filter = levels(&args.log).unwrap_or_else(|_| EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| crate::process::output::Stderr)
        .with_ansi(std::io::stderr().is_terminal());
    let (done, set_levels): (_, SetLevels) = match args.log_format {
        LogFormat::Text => {
            let builder = builder.with_filter_reloading();
            let handle = builder.reload_handle();
            (builder.try_init(), Box::new(move |f| handle.reload(f)))
        }
        LogFormat::Json => {
            let builder = builder.json().with_filter_reloading();
            let handle = builder.reload_handle();
            (builder.try_init(), Box::new(move |f| handle.reload(f)))
        }
    };
    // `try_init` fails if logging is already set up. Then the filter cannot be changed.
    if done.is_ok() {
        drop(SET_LEVELS.set(set_levels));
    }
}

/// At each SIGHUP, reads the settings of the process again, and applies their log filter. `telemetry` returns the log
/// settings within `T`.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn reload_on_hang_up<T: Parser + Validate>(
    telemetry: impl Fn(&T) -> &LogArgs + Send + 'static,
) -> std::io::Result<()> {
    let mut hang_ups = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hang_ups.recv().await.is_some() {
            let config = match config::try_parse::<T>(std::env::args_os().collect()) {
                Ok(config) => config,
                Err(errors) => {
                    tracing::error!(
                        mistakes = ?errors,
                        "the configuration is invalid, nothing was changed"
                    );
                    continue;
                }
            };
            let log = &telemetry(&config).log;
            if let (Ok(levels), Some(set_levels)) = (levels(log), SET_LEVELS.get()) {
                // This fails only while the program ends.
                drop(set_levels(levels));
                tracing::info!(log, "the log levels were read again");
            }
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_level_is_refused() {
        for good in [
            "info",
            "WARN",
            "warning",
            "3",
            "info,",
            "info,rdkafka=debug",
            "state_service=debug",
            "streams",
            "streams::task",
            "my_scenario",
            "info,[report]=trace",
        ] {
            assert_eq!(filter(good).as_deref(), Ok(good));
        }
        for (bad, expected) in [
            ("inof", "inof is not a level; did you mean info?"),
            ("streams=info,Wran", "did you mean warn?"),
            ("verbose", "write error, warn, info"),
            ("state-service", "is not a level"),
            ("streams=loud", "expected one of"),
        ] {
            let error = filter(bad).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn errors_are_logged_unless_turned_off() {
        let cases = [
            ("info", "info"),
            ("warning", "warn"),
            ("Warning,streams=WARNING", "streams=warn,warn"),
            ("streams=debug", "streams=debug,error"),
            ("wran", "wran=trace,error"),
            ("off", "off"),
        ];
        for (text, expected) in cases {
            assert_eq!(levels(text).unwrap().to_string(), expected, "{text}");
        }
        assert!(levels("streams=loud").is_err());
    }
}
