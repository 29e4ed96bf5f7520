//! The key `line` of a mapping: regular expressions whose named groups turn a line of text into an item.

use regex_automata::{PatternID, meta::Regex};
use serde::Deserialize;
use serde_json::Value;

use super::selectors::as_list;
use crate::split::{document::Node, pattern::compile};

#[derive(Debug)]
struct LinePattern {
    regex: Regex,
    /// The number and the name of each named group.
    groups: Vec<(usize, String)>,
}

impl LinePattern {
    fn parse(written: &Value) -> Result<Self, String> {
        let regex = compile_value(written)?;
        let names = regex
            .group_info()
            .pattern_names(PatternID::ZERO)
            .enumerate();
        let groups =
            Vec::from_iter(names.filter_map(|(number, name)| Some((number, name?.to_owned()))));
        if groups.is_empty() {
            return Err(r"name the parts of the line, as in (?<client>\S+)".to_owned());
        }
        Ok(Self { regex, groups })
    }

    fn item(&self, line: &str) -> Option<Node> {
        let mut found = self.regex.create_captures();
        self.regex.captures(line, &mut found);
        let parts = self.groups.iter().filter_map(|(number, name)| {
            let part = line.get(found.get_group(*number)?.range())?;
            Some((name.as_str(), part))
        });
        found.is_match().then(|| Node::of_parts(line, parts))
    }
}

/// The first pattern that matches counts.
#[derive(Debug, Deserialize)]
#[serde(try_from = "Value")]
pub(crate) struct LinePatterns(Vec<LinePattern>);

impl TryFrom<Value> for LinePatterns {
    type Error = String;

    fn try_from(written: Value) -> Result<Self, String> {
        let patterns = as_list(&written).iter().map(LinePattern::parse);
        patterns.collect::<Result<_, _>>().map(Self)
    }
}

impl LinePatterns {
    /// An object with a text for each named group that has matched.
    pub(crate) fn item(&self, line: &str) -> Option<Node> {
        self.0.iter().find_map(|pattern| pattern.item(line))
    }
}

/// Regular expressions without a meaning for their groups.
#[derive(Debug, Default, Deserialize)]
#[serde(try_from = "Value")]
pub(crate) struct Patterns(Vec<Regex>);

impl TryFrom<Value> for Patterns {
    type Error = String;

    fn try_from(written: Value) -> Result<Self, String> {
        let patterns = as_list(&written).iter().map(compile_value);
        patterns.collect::<Result<_, _>>().map(Self)
    }
}

impl Patterns {
    pub(crate) fn matches(&self, line: &str) -> bool {
        self.0.iter().any(|pattern| pattern.is_match(line))
    }
}

fn compile_value(written: &Value) -> Result<Regex, String> {
    let pattern = written.as_str();
    compile(pattern.ok_or("write a regular expression, or a list of them")?)
}
