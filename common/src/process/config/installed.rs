//! Gives a command in a shell the settings of the installed service. A package installs `usr/bin/PROGRAM`, and its unit reads
//! `etc/shared-state/PROGRAM.toml` and `etc/shared-state/environment`.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use crate::process::{output, text};

/// A caller who gives one of these flags or variables means other settings or another server. The logins of the installed
/// service must not be sent there.
const OWN_SETTINGS: [(&str, &str); 5] = [
    ("--config", "CONFIG"),
    ("--config", "NOTIFIER_CONFIG"),
    ("--bootstrap-servers", "KAFKA_BOOTSTRAP"),
    ("--schema-registry-url", "SCHEMA_REGISTRY_URL"),
    ("--smtp-url", "SMTP_URL"),
];

/// Starts this program again with the settings of its unit, if it is installed and the caller names no others.
/// `config_variable` is the variable that names the program's settings file.
pub fn adopt_settings(config_variable: &str) {
    let args: Vec<OsString> = std::env::args_os().collect();
    let is_set = |variable: &str| std::env::var_os(variable).is_some_and(|value| !value.is_empty());
    let is_given = |flag: &str| {
        args.iter()
            .any(|arg| arg.to_string_lossy().split('=').next() == Some(flag))
    };
    if is_given("--help")
        || is_given("-h")
        || OWN_SETTINGS
            .iter()
            .any(|(flag, variable)| is_given(flag) || is_set(variable))
    {
        return;
    }
    let program = std::env::current_exe().unwrap_or_default();
    let Some(file) = settings_of(&program) else {
        return;
    };
    let environment = file.with_file_name("environment");
    let error = match std::fs::metadata(&file).and_then(|_| text::read(&environment)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => error,
        Ok(text) => {
            output::complain(format!(
                "using the settings in {} and {}",
                file.display(),
                environment.display()
            ));
            output::flush();
            let variables = variables(&text)
                .into_iter()
                .filter(|(name, _)| !is_set(name));
            let mut again = Command::new(&program);
            again
                .args(&args[1..])
                .envs(variables)
                .env(config_variable, &file)
                .exec()
        }
    };
    output::complain(format!(
        "the installed settings are not used; try sudo: {}: {error}",
        file.display()
    ));
}

/// The settings file of a program; `None` unless the program is in a folder `usr/bin`.
fn settings_of(program: &Path) -> Option<PathBuf> {
    let folder = program
        .parent()
        .filter(|folder| folder.ends_with("usr/bin"))?;
    let file = folder
        .parent()?
        .parent()?
        .join("etc/shared-state")
        .join(program.file_name()?);
    Some(file.with_extension("toml"))
}

/// Reads variables as systemd reads an `EnvironmentFile`.
fn variables(text: &str) -> BTreeMap<String, String> {
    let (mut variables, mut chars) = (BTreeMap::new(), text.chars().peekable());
    while let Some(first) = chars.find(|c| !c.is_whitespace()) {
        let is_comment = matches!(first, '#' | ';');
        let rest =
            std::iter::from_fn(|| chars.next_if(|c| *c != '\n' && (is_comment || *c != '=')));
        let name: String = [first].into_iter().chain(rest).collect();
        if chars.next() == Some('=') {
            variables.insert(name.trim_end().to_owned(), value(&mut chars));
        }
    }
    variables
}

/// Reads a value up to the end of its line. Quotes count only at its beginning, and a backslash escapes a character.
fn value(chars: &mut impl Iterator<Item = char>) -> String {
    let (mut value, mut quote, mut is_plain, mut kept) = (String::new(), None, false, 0);
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('\n', None) => break,
            ('"' | '\'', None) if !is_plain => quote = Some(c),
            _ if quote == Some(c) => quote = None,
            ('\\', None | Some('"')) => match chars.next() {
                None | Some('\n') => {}
                Some(next) if quote.is_none() || "\"\\`$".contains(next) => value.push(next),
                Some(next) => value.extend([c, next]),
            },
            (_, None) if c.is_whitespace() => {
                value.extend(is_plain.then_some(c));
                continue;
            }
            _ => value.push(c),
        }
        is_plain |= quote.is_none() && !matches!(c, '"' | '\'');
        kept = value.len();
    }
    value.truncate(kept);
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("A=b", "b"),
            ("# A=c\n;A=d\nnothing\n  A = b c \r\n", "b c"),
            ("A=c\nA=b", "b"),
            ("A=", ""),
            ("A=it's $b#c=d", "it's $b#c=d"),
            ("A=\" b \\\"c\\\" \\d\" ", " b \"c\" \\d"),
            ("A='b\\\nc' 'd'", "b\\\ncd"),
            ("A=b\\\nc\\\\", "bc\\"),
        ] {
            let expected = [("A".to_owned(), expected.to_owned())].into();
            assert_eq!(variables(text), expected, "{text}");
        }
    }

    #[test]
    fn only_an_installed_program_has_settings() {
        let of = |program| settings_of(Path::new(program));
        assert_eq!(
            of("/usr/bin/notifier"),
            Some("/etc/shared-state/notifier.toml".into())
        );
        assert_eq!(of("/usr/local/bin/notifier"), None);
        assert_eq!(of("/src/target/debug/notifier"), None);
    }
}
