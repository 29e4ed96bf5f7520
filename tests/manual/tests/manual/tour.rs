//! The tour of the code quotes functions as they are in the source.
//!
//! Each block of Rust follows a line such as ``[`Task::offer`](../../streams/src/task/records.rs):``, which names
//! the function and its file.

use std::fs;

use expect_test::expect_file;
use manual::project_path;

const TOUR: &str = "docs/learn/tour.md";
/// With more code, the tour could not be read in half an hour.
const MAX_QUOTED_LINES: usize = 400;

#[test]
fn the_quotes_are_those_of_the_source() {
    let page = fs::read_to_string(project_path(TOUR)).unwrap();
    let mut expected = String::new();
    let mut rest = page.as_str();
    while let Some((before, quote_and_rest)) = rest.split_once("```rust\n") {
        let caption = before.trim_end().lines().last().unwrap();
        expected.extend([before, "```rust\n", &source_of(caption), "```"]);
        rest = quote_and_rest.split_once("```").unwrap().1;
    }
    expected.push_str(rest);
    expect_file![project_path(TOUR)].assert_eq(&expected);
}

#[test]
fn the_tour_is_short() {
    let page = fs::read_to_string(project_path(TOUR)).unwrap();
    let mut lines = 0;
    for block in page.split("```rust\n").skip(1) {
        lines += block.split_once("```").unwrap().0.lines().count();
    }
    assert!(
        (1..=MAX_QUOTED_LINES).contains(&lines),
        "{TOUR} quotes {lines} lines"
    );
}

#[test]
fn a_function_is_found_by_its_type_and_name() {
    let code = "impl A {\n    fn run() {\n    }\n}\n\nimpl<T> B<T> {\n    fn run_all() {\n    }\n\n    /// Runs.\n    \
                pub fn run() {\n        if x {\n        }\n    }\n}\n\nfn run<T>() {\n}\n";
    assert_eq!(
        function(code, "B::run").unwrap(),
        "pub fn run() {\n    if x {\n    }\n}\n"
    );
    assert_eq!(function(code, "run").unwrap(), "fn run<T>() {\n}\n");
    assert_eq!(function(code, "A::run_all"), None);
}

/// The function that the caption of a quote names.
fn source_of(caption: &str) -> String {
    let link = caption
        .strip_prefix("[`")
        .and_then(|rest| rest.strip_suffix("):"));
    let Some((name, path)) = link.and_then(|link| link.split_once("`](../../")) else {
        panic!("{TOUR}: a quote must follow a link to its function, not {caption:?}");
    };
    let code = fs::read_to_string(project_path(path)).unwrap();
    function(&code, name).unwrap_or_else(|| panic!("{path} has no function {name}"))
}

/// The text of `Type::method` or of a free function in formatted code, without its indentation and its doc comment.
fn function(code: &str, name: &str) -> Option<String> {
    let (wanted_type, name) = name.split_once("::").unwrap_or(("", name));
    let indent = if wanted_type.is_empty() { "" } else { "    " };
    let mut current_type = "";
    let mut quote = String::new();
    for line in code.lines() {
        if line.starts_with("impl") {
            current_type = type_of_impl(line);
        } else if line == "}" {
            current_type = "";
        }
        let is_start =
            line.contains(&format!("fn {name}(")) || line.contains(&format!("fn {name}<"));
        if quote.is_empty() && !(is_start && current_type == wanted_type) {
            continue;
        }
        let line = line.strip_prefix(indent).unwrap_or(line);
        quote.extend([line, "\n"]);
        if line == "}" {
            return Some(quote);
        }
    }
    None
}

/// The name of the type in a line such as `impl<S: Scenario> ObjectUpdate<'_, S> {`.
fn type_of_impl(line: &str) -> &str {
    let rest = line.split_once("> ").filter(|_| line.starts_with("impl<"));
    let rest = rest.map_or(&line["impl ".len()..], |(_, rest)| rest);
    rest.split(['<', ' ']).next().unwrap()
}
