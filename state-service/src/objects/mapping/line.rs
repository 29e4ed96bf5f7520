//! The key `line` of a mapping: regular expressions whose named groups turn a line of text into an item.

use regex_automata::{PatternID, meta::Regex, util::syntax};
use serde::Deserialize;
use serde_json::Value;

use super::{document::Node, selectors::as_list};

/// Compiles a regular expression. Its classes, such as `\w`, know only ASCII, which makes it much faster.
pub(super) fn compile(pattern: &str) -> Result<Regex, String> {
    let ascii = syntax::Config::new().unicode(false).utf8(false);
    let built = Regex::builder().syntax(ascii).build(pattern);
    built.map_err(|error| match error.syntax_error() {
        Some(mistake) => mistake.to_string(),
        None => error.to_string(),
    })
}

#[derive(Debug)]
struct LinePattern {
    regex: Regex,
    /// The number and the name of each named group.
    groups: Vec<(usize, String)>,
}

impl LinePattern {
    fn parse(written: &Value) -> Result<Self, String> {
        let pattern = written
            .as_str()
            .ok_or("write a regular expression, or a list of them")?;
        let regex = compile(pattern)?;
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
pub(super) struct LinePatterns(Vec<LinePattern>);

impl TryFrom<Value> for LinePatterns {
    type Error = String;

    fn try_from(written: Value) -> Result<Self, String> {
        let patterns = as_list(&written).iter().map(LinePattern::parse);
        patterns.collect::<Result<_, _>>().map(Self)
    }
}

impl LinePatterns {
    /// An object with a text for each named group that has matched.
    pub(super) fn item(&self, line: &str) -> Option<Node> {
        self.0.iter().find_map(|pattern| pattern.item(line))
    }
}
