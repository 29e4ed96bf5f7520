//! Looks at one setting before all settings are read.

use std::{ffi::OsString, path::Path, sync::OnceLock};

use clap::{Arg, Command};

static PEEKED_FLAG: OnceLock<&str> = OnceLock::new();

/// The value of the flag `--{flag}`, of the environment variable `variable`, or of `flag` in the settings file. This is
/// for a setting that decides which other settings exist. A settings file with mistakes is ignored here.
#[must_use]
pub fn peek(args: &[OsString], flag: &'static str, variable: &'static str) -> Option<String> {
    let given = |flag: &'static str, variable: &'static str| {
        let arg = Arg::new(flag).long(flag).env(variable);
        let in_flag = super::occurrences(&arg, args).pop();
        let in_flag = in_flag.map(|(_, value)| value.to_owned());
        in_flag.or_else(|| super::environment(&arg)?.into_string().ok())
    };
    given(flag, variable).or_else(|| {
        let settings = super::read_file(Path::new(&given("config", "CONFIG")?)).ok()?;
        let (_, mut values) = settings.into_iter().find(|(name, _)| name == flag)?;
        values.pop()
    })
}

/// Lets all commands of this process accept and ignore `flag`, because `main` has acted on it after [`peek`].
pub fn accept_peeked(flag: &'static str) {
    PEEKED_FLAG.get_or_init(|| flag);
}

pub(super) fn with_peeked(command: Command) -> Command {
    let missing = PEEKED_FLAG
        .get()
        .filter(|flag| super::find(&command, flag).is_none());
    command.args(missing.map(|flag| Arg::new(flag).long(flag).hide(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_wins_over_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "colour = 'red'").unwrap();
        let config = format!("--config={}", file.path().display());
        let cases = [
            (vec!["--other", "x"], None),
            (vec![&config], Some("red")),
            (vec![&config, "--colour", "blue"], Some("blue")),
            (vec!["reset", "--colour=green"], Some("green")),
        ];
        for (words, expected) in cases {
            let args: Vec<OsString> = ["program"].iter().chain(&words).map(Into::into).collect();
            assert_eq!(peek(&args, "colour", "PEEK_COLOUR").as_deref(), expected);
        }
    }
}
