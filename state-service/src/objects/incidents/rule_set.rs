//! Rules as an operator has written them: flags, and perhaps a file.

use std::fmt;

use serde::{Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RuleSet {
    /// Such as `quorum=2`.
    pub(crate) flags: Vec<String>,
    /// The content of the file that the flag `scenario` names.
    pub(crate) file: Option<String>,
}

impl RuleSet {
    /// The name and the content of the file, if `flag` is the one that names it.
    fn file_of<'r>(&'r self, flag: &'r str) -> Option<(&'r str, &'r str)> {
        flag.strip_prefix("scenario=").zip(self.file.as_deref())
    }

    /// The fingerprint of the texts. The name of the file does not matter.
    pub(crate) fn spelling(&self) -> u64 {
        let flags = self
            .flags
            .iter()
            .filter(|flag| self.file_of(flag).is_none());
        let parts = Vec::from_iter(flags.chain(&self.file).map(String::as_str));
        xxh3_64(parts.join("\n").as_bytes())
    }

    /// The input for a scenario's parser, which takes a file's content in place of its name. No other way builds a scenario's rules.
    pub(crate) fn to_args(&self) -> Vec<String> {
        let arg = |flag: &String| match self.file_of(flag) {
            Some((name, text)) => format!("scenario=# {name}\n{text}"),
            None => flag.clone(),
        };
        self.flags.iter().map(arg).collect()
    }

    /// The rules in `args`, some of which may come from [`Self::to_args`].
    pub(crate) fn changed_to(&self, mut args: Vec<String>) -> Self {
        let mut file = None;
        for (flag, own) in self.flags.iter().zip(self.to_args()) {
            if let Some(arg) = args.iter_mut().find(|arg| **arg == own && own != *flag) {
                arg.clone_from(flag);
                file.clone_from(&self.file);
            }
        }
        Self { flags: args, file }
    }

    /// The flags, and the lines of the file that are not comments.
    fn parts(&self) -> impl Iterator<Item = String> {
        let lines = self
            .file
            .iter()
            .flat_map(|text| text.lines())
            .map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        (self.flags.iter().map(|flag| format!("--{flag}")))
            .chain(lines.map(|line| format!("`{line}`")))
    }

    /// The flags and lines that `other` lacks; `None` if there are none.
    pub(crate) fn missing_in(&self, other: &Self) -> Option<String> {
        let known = Vec::from_iter(other.parts());
        let own = Vec::from_iter(self.parts().filter(|part| !known.contains(part)));
        (!own.is_empty()).then(|| own.join(" "))
    }
}

/// As on a command line.
impl fmt::Display for RuleSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |flag: &String| match self.file_of(flag) {
            Some(_) => format!("--{flag} (as archived)"),
            None => format!("--{flag}"),
        };
        f.write_str(&Vec::from_iter(self.flags.iter().map(describe)).join(" "))
    }
}

impl Serialize for RuleSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_args().serialize(serializer)
    }
}

#[test]
fn a_file_is_shown_by_its_name_and_compared_by_its_lines() {
    let rules = |text: &str| RuleSet {
        flags: vec!["quorum=2".into(), "scenario=a.toml".into()],
        file: Some(text.into()),
    };
    let (old, new) = (rules("a = 1\nb = 2"), rules("# Why.\na = 1\n  b = 3\n"));
    assert_eq!(
        old.to_string(),
        "--quorum=2 --scenario=a.toml (as archived)"
    );
    assert_eq!(new.missing_in(&old).as_deref(), Some("`b = 3`"));
    assert_eq!(old.missing_in(&old), None);
    assert_eq!(old.changed_to(old.to_args()), old);
    assert_eq!(old.changed_to(old.flags.clone()).file, None);
}
