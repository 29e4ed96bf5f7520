//! Rules for all source files that the compiler does not check.

use std::{fs, path::PathBuf};

use manual::{files, project_path};

/// Each string literal that directly follows `start` in a Rust file, with that file.
fn literals_after(start: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for path in files(&project_path(""), ".rs").unwrap() {
        if path.ends_with(file!()) {
            continue;
        }
        for rest in fs::read_to_string(&path).unwrap().split(start).skip(1) {
            let literal = rest.trim_start_matches([' ', '\n', '=']).strip_prefix('"');
            let literal = literal.and_then(|rest| rest.split('"').next());
            found.push((path.clone(), literal.unwrap_or_default().to_owned()));
        }
    }
    assert!(!found.is_empty(), "no file has {start}");
    found
}

/// Git for Windows checks links out as text files.
#[test]
fn no_file_is_included_through_a_symbolic_link() {
    for (source, included) in literals_after("include_str!(") {
        let mut path = source.with_file_name("");
        for part in included.split('/') {
            path.push(part);
            assert!(!path.is_symlink(), "{}: {included}", source.display());
        }
    }
}

#[test]
fn each_ignored_test_names_what_runs_it() {
    let makefile = fs::read_to_string(project_path("Makefile")).unwrap();
    for (source, reason) in literals_after("#[ignore") {
        let is_run = match reason.split_once("run make ") {
            Some((_, target)) => makefile.contains(&format!("\n{target}:")),
            None => reason.starts_with("run by "),
        };
        assert!(is_run, "{}: {reason}", source.display());
    }
}
