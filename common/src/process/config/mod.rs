//! Reads the settings of a program from flags, the environment and a TOML file into one struct.
//!
//! The struct is a `clap` parser. In the file, a setting has the name of its long flag. A flag takes precedence over
//! the environment, and the environment over the file. An empty environment variable counts as not set. Mistakes are
//! reported before the program starts anything. All invalid values are reported together. If there are none,
//! [`Validate`] checks the settings further, and all mistakes that it finds are reported together.
//!
//! Messages never show the value of a setting that has `hide_env_values`, because it can be a password.

use std::{ffi::OsString, ops::Range, path::Path};

use clap::{Arg, ArgMatches, Command, Parser, error::ErrorKind};
use serde::de::DeserializeOwned;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

mod help;
pub mod installed;
mod list;
mod peek;
pub mod secret;
pub mod validation;
mod variables;

pub use help::with_short_help;
pub use list::split_amount;
pub use peek::{accept_peeked, peek};

/// Checks that clap cannot do, such as those that compare several settings.
pub trait Validate {
    /// Returns one sentence for each mistake, which names the settings and says what to do.
    fn validate(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Why the settings of a program cannot be used.
#[derive(Debug)]
pub enum ConfigError {
    /// `--help`, `--version`, or a mistake that only clap finds, such as an unknown flag. The error has the text to
    /// print and the exit code.
    Clap(clap::Error),
    /// One sentence for each mistake in the settings.
    Invalid(Vec<String>),
}

/// The name under which this program was started, without its folder. Help texts and messages contain it in commands,
/// because each scenario is a program of its own.
#[must_use]
pub fn program() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&path).file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Returns the settings of this process. If they have mistakes, prints all of them and exits with code 2. For `--help`,
/// prints the help and exits with code 0.
#[must_use]
pub fn parse<T: Parser + Validate>() -> T {
    parse_from(std::env::args_os().collect())
}

/// Like [`parse`], with the given arguments. The first one is the program's name, with the subcommand if there is one.
#[must_use]
pub fn parse_from<T: Parser + Validate>(args: Vec<OsString>) -> T {
    or_exit(try_parse(args))
}

/// Like [`parse_from`], for a command that shares its settings file with the commands in `whole`. Ignores settings in
/// the file that only those commands have, and the flags that only `whole` itself has.
#[must_use]
pub fn parse_part<T: Parser + Validate>(args: Vec<OsString>, whole: &Command) -> T {
    or_exit(try_parse_part(args, Some(whole)))
}

fn or_exit<T>(parsed: Result<T, ConfigError>) -> T {
    match parsed {
        Ok(config) => config,
        Err(ConfigError::Clap(error)) => error.exit(),
        Err(ConfigError::Invalid(errors)) => {
            crate::process::output::complain("the settings have mistakes:");
            for error in errors {
                crate::process::output::complain(format!("  - {error}"));
            }
            crate::process::output::complain("nothing was started; --help explains every setting");
            crate::process::output::flush();
            std::process::exit(2);
        }
    }
}

/// Returns the settings, or why they cannot be used. The first argument is the program's name.
///
/// # Errors
/// The settings have mistakes, or the arguments ask for the help or the version.
pub fn try_parse<T: Parser + Validate>(args: Vec<OsString>) -> Result<T, ConfigError> {
    try_parse_part(args, None)
}

fn try_parse_part<T: Parser + Validate>(
    args: Vec<OsString>,
    whole: Option<&Command>,
) -> Result<T, ConfigError> {
    let config = T::from_arg_matches(&matches::<T>(args, whole)?).map_err(ConfigError::Clap)?;
    let errors = config.validate();
    if errors.is_empty() {
        Ok(config)
    } else {
        Err(ConfigError::Invalid(errors))
    }
}

/// The settings of this process as texts, from wherever they come; `None` if they have mistakes.
#[must_use]
pub fn texts<T: Parser>() -> Option<ArgMatches> {
    matches::<T>(std::env::args_os().collect(), None).ok()
}

/// Like [`texts`], for the arguments of [`parse_part`].
#[must_use]
pub fn texts_of_part<T: Parser>(args: Vec<OsString>, whole: &Command) -> Option<ArgMatches> {
    matches::<T>(args, Some(whole)).ok()
}

fn matches<T: Parser>(
    args: Vec<OsString>,
    whole: Option<&Command>,
) -> Result<ArgMatches, ConfigError> {
    let asked = with_short_help(peek::with_peeked(T::command()), &args)
        .try_get_matches_from(&args)
        .err();
    let is_help =
        |e: &clap::Error| matches!(e.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
    if let Some(help) = asked.filter(is_help) {
        return Err(ConfigError::Clap(help));
    }
    let mut command = peek::with_peeked(T::command()).mut_args(|arg| match environment(&arg) {
        Some(_) => arg,
        None => arg.env(None::<&'static str>),
    });
    let mut errors = environment_errors(&command);
    errors.extend(flag_errors(&command, &args));
    let ignored = whole
        .map(|whole| ignored_flags(&command, whole))
        .unwrap_or_default();
    if let Some(path) = file_of(&command, &args) {
        match read_file(Path::new(&path)) {
            Ok(settings) => {
                let file = SettingsFile { path, settings };
                command = file.apply(command, &args, whole, &mut errors);
            }
            Err(error) => errors.push(error),
        }
    }
    if !errors.is_empty() {
        return Err(ConfigError::Invalid(errors));
    }
    let (command, args) = spread_lists(command, args);
    let command = command.args(ignored);
    command
        .try_get_matches_from(args)
        .map_err(ConfigError::Clap)
}

/// Hidden stand-ins for the flags that `whole` has and `part` lacks.
fn ignored_flags(part: &Command, whole: &Command) -> Vec<Arg> {
    let stand_in = |arg: &Arg| {
        let flag = arg.get_long().filter(|flag| !knows(part, flag))?;
        let stand_in = Arg::new(format!("ignored {flag}"))
            .long(flag.to_owned())
            .hide(true);
        Some(
            stand_in
                .action(clap::ArgAction::Append)
                .num_args(0..=usize::from(arg.get_action().takes_values())),
        )
    };
    whole.get_arguments().filter_map(stand_in).collect()
}

/// The value of the setting's environment variable; `None` if the variable is empty or not set.
fn environment(arg: &Arg) -> Option<OsString> {
    std::env::var_os(arg.get_env()?).filter(|value| !value.is_empty())
}

/// The value of the flag `--config`; `None` if the program has no such flag, or it is not set.
fn file_of(command: &Command, args: &[OsString]) -> Option<String> {
    if !command.get_arguments().any(|a| a.get_id() == "config") {
        return None;
    }
    let matches = command
        .clone()
        .ignore_errors(true)
        .try_get_matches_from(args)
        .ok()?;
    let path: &std::path::PathBuf = matches.try_get_one("config").ok()??;
    Some(path.display().to_string())
}

/// Describes a mistake in a TOML file. The wrong value is left out, because it can be a secret.
#[must_use]
pub fn toml_mistake(error: &toml::de::Error) -> String {
    let message = error.message();
    match (message.find(" \""), message.rfind("\", expected")) {
        (Some(from), Some(to)) if from < to => {
            format!("{}{}", &message[..from], &message[to + 1..])
        }
        _ => message.to_owned(),
    }
}

/// Parses the text of a TOML file. `${NAME}` in a string is replaced by that environment variable.
///
/// # Errors
/// Returns the line number and what is wrong. The text of the line is left out, because it can contain a password.
pub fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let line = |at: usize| {
        text.as_bytes()[..at]
            .iter()
            .filter(|byte| **byte == b'\n')
            .count()
            + 1
    };
    let explain = |error: toml::de::Error| {
        let at = error.span().map_or(0, |at| at.start);
        let hint = hint(text.lines().nth(line(at) - 1).unwrap_or_default());
        format!("line {}: {}{hint}", line(at), toml_mistake(&error))
    };
    let mut table = DeTable::parse(text).map_err(explain)?;
    for (_, value) in table.get_mut().iter_mut() {
        fill_in(value).map_err(|(at, why)| format!("line {}: {why}", line(at)))?;
    }
    T::deserialize(toml::Deserializer::from(table)).map_err(explain)
}

/// Names a usual cause of a mistake in a line, which the parser's message does not show.
fn hint(line: &str) -> &'static str {
    if line.replace(' ', "").contains("=${") {
        "; put a variable in quotes: \"${NAME}\""
    } else if line.contains('\u{a0}') {
        "; the line has a no-break space, as from a web page: type a plain space"
    } else if line.starts_with("```") {
        "; remove the lines with ```"
    } else {
        ""
    }
}

/// Replaces the variables in all strings of a value. An error has the position of its string in the file.
fn fill_in(value: &mut Spanned<DeValue<'_>>) -> Result<(), (usize, String)> {
    let at = value.span().start;
    match value.get_mut() {
        DeValue::String(text) => {
            let replaced = variables::replace(text, &|name| std::env::var(name).ok());
            *text = replaced.map_err(|why| (at, why))?.into();
            Ok(())
        }
        DeValue::Array(items) => items.iter_mut().try_for_each(fill_in),
        DeValue::Table(table) => table.iter_mut().try_for_each(|(_, value)| fill_in(value)),
        _ => Ok(()),
    }
}

/// Reads a TOML file. Returns the name and the values of each setting. A setting in a table has a name such as
/// `table.key`.
fn read_file(path: &Path) -> Result<Vec<(String, Vec<String>)>, String> {
    let shown = path.display();
    let text = crate::process::text::read(path).map_err(|e| format!("config file {shown}: {e}"))?;
    let table: toml::Table =
        parse_toml(&text).map_err(|why| format!("config file {shown}: {why}"))?;
    let mut settings = Vec::new();
    flatten("", &table, &mut settings);
    Ok(settings)
}

fn flatten(prefix: &str, table: &toml::Table, into: &mut Vec<(String, Vec<String>)>) {
    for (key, value) in table {
        let path = if prefix.is_empty() {
            key.clone()
        } else {
            format!("{prefix}.{key}")
        };
        match value {
            toml::Value::Table(inner) => flatten(&path, inner, into),
            toml::Value::Array(items) => into.push((path, items.iter().map(plain).collect())),
            other => into.push((path, vec![plain(other)])),
        }
    }
}

fn plain(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// A settings file that was read.
struct SettingsFile {
    path: String,
    /// Name and values of each setting. A setting in a table has a name such as `table.key`.
    settings: Vec<(String, Vec<String>)>,
}

impl SettingsFile {
    /// Makes the settings of the file the default values of the command's flags. If a table is named like a flag that
    /// takes `KEY=VALUE` pairs, such as `kafka`, each setting in the table becomes one pair.
    fn apply(
        self,
        mut command: Command,
        args: &[OsString],
        whole: Option<&Command>,
        errors: &mut Vec<String>,
    ) -> Command {
        let path = &self.path;
        let mut defaults: Vec<(String, Vec<String>)> = Vec::new();
        for (key, values) in self.settings {
            let (flag, in_table) = match key.split_once('.') {
                None => (key.as_str(), None),
                Some((table, rest)) => (table, Some(rest)),
            };
            let Some(arg) = find(&command, flag).filter(|a| a.get_id() != "config") else {
                if !whole.is_some_and(|whole| knows(whole, flag)) {
                    errors.push(format!("config file {path}: there is no setting {key:?}"));
                }
                continue;
            };
            let values: Vec<String> = match in_table {
                Some(rest) => values.iter().map(|v| format!("{rest}={v}")).collect(),
                None => values
                    .iter()
                    .flat_map(|v| in_file(&command, arg, v))
                    .collect(),
            };
            for why in values.iter().filter_map(|v| check(&command, arg, v)) {
                errors.push(format!("config file {path}: {key}: {why}"));
            }
            let id = arg.get_id().to_string();
            match defaults.iter_mut().find(|(known, _)| *known == id) {
                Some((_, all)) => all.extend(values),
                None => defaults.push((id, values)),
            }
        }
        for (id, values) in defaults {
            command = command.mut_arg(id, |arg| {
                if environment(&arg).is_some() || !occurrences(&arg, args).is_empty() {
                    return arg;
                }
                // The list is already split into values, so clap must not split these again.
                let arg = arg.value_delimiter(None);
                arg.default_values(values).required(false)
            });
        }
        command
    }
}

fn find<'a>(command: &'a Command, flag: &str) -> Option<&'a Arg> {
    command
        .get_arguments()
        .find(|arg| arg.get_long() == Some(flag))
}

/// Does the command, or one of its subcommands, have this flag?
fn knows(command: &Command, flag: &str) -> bool {
    let mut commands = command.get_subcommands().chain([command]);
    commands.any(|command| find(command, flag).is_some())
}

/// Each use of a flag in `args`: its position and its value.
fn occurrences<'a>(arg: &Arg, args: &'a [OsString]) -> Vec<(Range<usize>, &'a str)> {
    let Some(long) = arg.get_long().filter(|_| arg.get_action().takes_values()) else {
        return Vec::new();
    };
    let text = |at: usize| args.get(at).and_then(|arg| arg.to_str());
    let found = |at: usize| {
        let flag = text(at)?.strip_prefix("--")?;
        match flag.split_once('=') {
            Some((flag, value)) if flag == long => Some((at..at + 1, value)),
            None if flag == long => Some((at..at + 2, text(at + 1)?)),
            _ => None,
        }
    };
    (1..args.len()).filter_map(found).collect()
}

/// Splits the text of a flag or an environment variable into the values of the setting.
fn values(command: &Command, arg: &Arg, text: &str) -> Vec<String> {
    let is_valid = |value: &str| check(command, arg, value).is_none();
    match arg.get_value_delimiter() {
        Some(separator) => list::split(text, separator, is_valid),
        None => vec![text.to_owned()],
    }
}

/// Splits a text of the settings file into the values of the setting. Unlike in a flag, a value that contains the
/// separator needs no quotes here.
fn in_file(command: &Command, arg: &Arg, text: &str) -> Vec<String> {
    let is_valid = |value: &str| check(command, arg, value).is_none();
    let values = values(command, arg, text);
    if values.iter().all(|value| is_valid(value)) || !is_valid(text) {
        values
    } else {
        vec![text.to_owned()]
    }
}

/// Replaces lists that contain quotes by one flag for each value, because clap would also split within the quotes.
fn spread_lists(mut command: Command, mut args: Vec<OsString>) -> (Command, Vec<OsString>) {
    let is_list = |arg: &&Arg| arg.get_value_delimiter().is_some();
    let lists: Vec<Arg> = command.get_arguments().filter(is_list).cloned().collect();
    for arg in lists {
        let given = occurrences(&arg, &args);
        let variable = environment(&arg).and_then(|value| value.into_string().ok());
        let mut texts: Vec<&str> = given.iter().map(|(_, text)| *text).collect();
        if texts.is_empty() {
            texts.extend(variable.as_deref());
        }
        let Some(long) = arg
            .get_long()
            .filter(|_| texts.iter().any(|t| t.contains('"')))
        else {
            continue;
        };
        let items = texts.iter().flat_map(|text| values(&command, &arg, text));
        let items: Vec<_> = items
            .map(|item| format!("--{long}={item}").into())
            .collect();
        let places: Vec<_> = given.into_iter().map(|(place, _)| place).collect();
        for place in places.into_iter().rev() {
            args.drain(place);
        }
        // Insert the new flags after the program's name.
        args.splice(1..1, items);
        command = command.mut_arg(arg.get_id(), |arg| arg.value_delimiter(None));
    }
    (command, args)
}

/// Returns one message for each invalid environment variable. clap would report only the first one.
fn environment_errors(command: &Command) -> Vec<String> {
    let wrong = |arg: &Arg| {
        let text = environment(arg)?.into_string().ok()?;
        let why = first_error(command, arg, &text)?;
        Some(format!("{}: {why}", arg.get_env()?.to_string_lossy()))
    };
    command.get_arguments().filter_map(wrong).collect()
}

/// Returns one message for each invalid flag. clap would report only the first one.
fn flag_errors(command: &Command, args: &[OsString]) -> Vec<String> {
    let wrong = |arg: &Arg| {
        let given = occurrences(arg, args).into_iter();
        let whys = given.filter_map(|(_, text)| first_error(command, arg, text));
        let flag = arg.get_long().unwrap_or_default();
        whys.map(|why| format!("--{flag}: {why}"))
            .collect::<Vec<_>>()
    };
    command.get_arguments().flat_map(wrong).collect()
}

/// Checks the text of a flag or an environment variable. Returns a message for its first invalid value.
fn first_error(command: &Command, arg: &Arg, text: &str) -> Option<String> {
    let values = values(command, arg, text);
    values.iter().find_map(|value| check(command, arg, value))
}

/// Returns clap's error for one value of a setting, ignoring all other settings.
fn check(command: &Command, arg: &Arg, value: &str) -> Option<String> {
    let alone = |arg: Arg| {
        let arg = arg.env(None::<&'static str>).value_delimiter(None);
        arg.required(false)
    };
    let error = command
        .clone()
        .mut_args(alone)
        .try_get_matches_from([
            command.get_name(),
            &format!("--{}={value}", arg.get_long()?),
        ])
        .err()?;
    match error.kind() {
        ErrorKind::InvalidValue | ErrorKind::ValueValidation if arg.is_hide_env_values_set() => {
            let reason = std::error::Error::source(&error).map(ToString::to_string);
            Some(reason.unwrap_or_else(|| "not a valid value".to_owned()))
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let text = error.to_string();
            let line = text.lines().next().unwrap_or_default();
            Some(line.trim_start_matches("error: ").to_owned())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
