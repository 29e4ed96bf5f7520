//! Reads the syntax of `.env`. No message contains a value, because values can be secrets.
//!
//! Compose reads the file later, and silently changes some values: `pa$word` becomes `pa`. So only those forms are accepted
//! that compose reads as they look.

use std::collections::BTreeMap;

use regex_lite::Regex;

/// Names and values. An empty value counts as not set.
#[derive(Debug, Clone, Default)]
pub(crate) struct Variables(pub(crate) BTreeMap<String, String>);

impl Variables {
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    /// The entries of a list with commas.
    pub(crate) fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        self.get(name)
            .split(',')
            .map(str::trim)
            .filter(|entry| !entry.is_empty())
    }

    /// The name and the token of each agent.
    pub(crate) fn agents(&self) -> impl Iterator<Item = (&str, &str)> {
        self.list("AGENT_TOKENS")
            .filter_map(|agent| agent.split_once(':'))
    }
}

#[derive(Debug, Default)]
pub(crate) struct EnvFile {
    pub(crate) variables: Variables,
    /// The names whose values have an error.
    pub(crate) unreadable: Vec<String>,
    pub(crate) errors: Vec<String>,
}

pub(crate) fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the tests use each pattern")
}

impl EnvFile {
    /// Fails only if the lines cannot be told apart.
    pub(crate) fn parse(content: &[u8]) -> Result<Self, String> {
        let text = str::from_utf8(content)
            .ok()
            .filter(|text| !text.contains('\0'));
        let text = text.ok_or("the file is not in UTF-8: save it with that encoding")?;
        let assignment = regex(r"^(?:export[ \t]+)?([A-Za-z_]\w*)[ \t]*=[ \t]*(.*)$");
        let mut file = Self::default();
        for (number, line) in (1..).zip(text.strip_prefix('\u{feff}').unwrap_or(text).split('\n')) {
            let line = line
                .strip_suffix('\r')
                .unwrap_or(line)
                .trim_start_matches([' ', '\t']);
            if line.contains('\r') {
                return Err(format!(
                    "line {number}: the line ends are CR: save the file with LF or CRLF"
                ));
            } else if let Some(parts) = assignment.captures(line) {
                file.assign(number, &parts[1], &parts[2]);
            } else if !line.is_empty() && !line.starts_with('#') {
                file.errors.push(format!(
                    "line {number} is neither NAME=value nor a comment that begins with #"
                ));
            }
        }
        Ok(file)
    }

    fn assign(&mut self, line: u32, name: &str, text: &str) {
        let value = unquote(name, text).unwrap_or_else(|| {
            self.errors.push(format!(
                "line {line}: {name} has a $, a # or a quote that compose would misread: put the whole value in \
                 'single quotes', and write a single quote within it as \\'"
            ));
            self.unreadable.push(name.to_owned());
            String::new()
        });
        if self.variables.0.insert(name.to_owned(), value).is_some() {
            self.errors
                .push(format!("line {line}: {name} is set twice"));
        }
    }
}

/// What compose makes of the text after `NAME=`; `None` if that may not be what the user means.
fn unquote(name: &str, text: &str) -> Option<String> {
    if let Some(single) = regex(r"^'((?:[^'\\]|\\.)*)'[ \t]*(#.*)?$").captures(text) {
        return Some(single[1].replace("\\'", "'"));
    }
    if let Some(double) = regex(r#"^"([^"$\\]*)"[ \t]*(#.*)?$"#).captures(text) {
        return Some(double[1].to_owned());
    }
    let is_misread = text.starts_with(|first| matches!(first, '\'' | '"' | '#' | '`' | '\u{2018}'..='\u{201f}'))
        || text.contains('$')
        || text.contains("\t#")
        // In a secret, this is more likely a part of the value than a comment.
        || name.ends_with("PASSWORD") && text.contains(" #");
    let value = text.split_once(" #").map_or(text, |(value, _)| value);
    (!is_misread).then(|| value.trim_end_matches([' ', '\t']).to_owned())
}
