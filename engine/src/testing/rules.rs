//! Builds a scenario's rules for a test in the same way as the service does.

use clap::{Args as _, Command, FromArgMatches as _};
use voting::scenario::{Scenario, SharedFlags};

/// The rules that the service would have with these flags, such as `--quorum=3`. All other flags have their defaults, which an
/// implementation of `Default` can miss. Environment variables are ignored.
///
/// # Panics
/// Panics if the service would refuse the flags.
#[must_use]
#[track_caller]
pub fn rules<S: Scenario>(flags: &[&str]) -> S::Rules {
    parse::<S>(flags).0
}

/// Like [`rules`], with the flags that the service applies itself.
#[track_caller]
pub(super) fn parse<S: Scenario>(flags: &[&str]) -> (S::Rules, SharedFlags) {
    let command = S::Rules::augment_args(Command::new("rules").no_binary_name(true));
    let command = command.mut_args(|arg| arg.env(None::<&'static str>));
    let parsed = command.try_get_matches_from(flags).and_then(|matches| {
        Ok((
            S::Rules::from_arg_matches(&matches)?,
            SharedFlags::from_arg_matches(&matches)?,
        ))
    });
    let (rules, shared) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => panic!("{error}"),
    };
    let mistakes = shared.mistakes::<S>(&rules);
    assert!(mistakes.is_empty(), "{}", mistakes.join("; "));
    (rules, shared)
}
