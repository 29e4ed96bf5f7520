//! The regular expressions that find the parts of a line.

use regex_automata::{meta::Regex, util::syntax};

/// Compiles a regular expression. Its classes, such as `\w`, know only ASCII, which makes it much faster.
pub fn compile(pattern: &str) -> Result<Regex, String> {
    let ascii = syntax::Config::new().unicode(false).utf8(false);
    let built = Regex::builder().syntax(ascii).build(pattern);
    built.map_err(|error| match error.syntax_error() {
        Some(mistake) => mistake.to_string(),
        None => error.to_string(),
    })
}
