//! The folders of each crate form layers. Production code imports only from its own layer and from lower ones, so there
//! is no circle of files across layers.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// The layers of each crate, lowest first. A layer is a module with its submodules, except those that are layers too.
const LAYERS: &[(&str, &[&str])] = &[
    ("common", &["process", "avro", "schema", "kafka", "http"]),
    (
        "streams",
        &[
            "metrics",
            "threads",
            "kafka",
            "store",
            "task",
            "service",
            "worker",
            "restore",
            "membership",
            "instance",
        ],
    ),
    (
        "voting",
        &[
            "votes",
            "rules",
            "scenario",
            "silences",
            "agents",
            "object",
            "update",
            "counting",
            "verdict",
            "incidents",
            "operators",
            "processor",
            "snapshot",
            "audit",
        ],
    ),
    (
        "mappings",
        &[
            "fields",
            "login",
            "times",
            "skips",
            "split",
            "unwrap",
            "mapping",
            "recognise",
            "read",
            "reduce",
            "hooks",
            "body",
            "logged",
            "skip_cache",
        ],
    ),
    (
        "notifier",
        &[
            "metrics",
            "routing",
            "policy",
            "config",
            "health",
            "delivery",
            "leader",
            "watchdog",
            "field_check",
            "application",
            "validation",
            "commands",
        ],
    ),
    (
        "state-service",
        &[
            "metrics",
            "budget",
            "cluster",
            "objects",
            "objects::incidents",
            "objects::watch",
            "health",
            "intake",
            "intake::sources",
            "intake::copier",
            "api",
            "server",
            "tools::offline",
            "tools::dead_letters",
            "tools::snapshot",
            "tools::verify",
            "tools::backtest",
            "cli",
            "processor",
        ],
    ),
];

#[test]
fn imports_point_down() {
    let mut wrong = BTreeSet::new();
    for (name, layers) in LAYERS {
        let layer_of = |path: &str| {
            let matching = (0..layers.len()).filter(|at| is_within(path, layers[*at]));
            matching.max_by_key(|at| layers[*at].len())
        };
        let mut checked = 0;
        for (module, code) in modules(name) {
            // These assemble the layers.
            if ["lib", "main"].iter().any(|top| is_within(&module, top)) {
                continue;
            }
            for import in &imports(&module, &code) {
                checked += 1;
                let why = match (layer_of(&module), layer_of(import)) {
                    (None, _) => "it is in no layer",
                    (_, None) => "that path is in no layer",
                    (own, other) if other > own => "that is a higher layer",
                    _ => continue,
                };
                wrong.insert(format!("{name}: {module} may not import {import}: {why}"));
            }
        }
        assert!(checked > 50, "only {checked} imports were found in {name}");
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The vote and the test drivers are pure, so they do not import the layers of `streams` that have threads.
#[test]
fn the_vote_needs_no_threads() {
    const THREADED: [&str; 4] = ["worker", "restore", "membership", "instance"];
    let mut imported = Vec::new();
    for code in ["voting", "engine"]
        .into_iter()
        .flat_map(|name| modules(name).into_values())
    {
        for rest in code.split("streams::").skip(1) {
            expand("streams::", rest, &mut imported);
        }
    }
    assert!(imported.len() > 50, "{imported:?}");
    imported.retain(|path| {
        THREADED
            .iter()
            .any(|layer| is_within(path, &format!("streams::{layer}")))
    });
    assert_eq!(imported, Vec::<String>::new());
}

#[test]
fn streams_knows_no_votes() {
    let mut found = Vec::new();
    let mut modules = modules("streams");
    // One table has the metrics of all processors.
    modules.remove("metrics");
    for (module, code) in modules {
        for line in code.lines() {
            let lower = line.to_lowercase();
            if ["vote", "voting", "incident"]
                .iter()
                .any(|word| lower.contains(word))
            {
                found.push(format!("{module}: {}", line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

/// If the methods of a struct are in many files, any of these files may change any field.
#[test]
fn the_methods_of_a_struct_are_in_two_files_at_most() {
    let modules = modules("streams");
    for layer in ["instance", "worker", "restore"] {
        let mut files: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (module, code) in modules
            .iter()
            .filter(|(module, _)| is_within(module, layer))
        {
            for line in code.lines().filter(|line| line.starts_with("impl")) {
                let name = line.rsplit(' ').nth(1).unwrap().split('<').next().unwrap();
                files.entry(name).or_default().insert(module);
            }
        }
        assert!(files.len() > 5, "{files:?}");
        files.retain(|_, files| files.len() > 2);
        assert_eq!(files, BTreeMap::new());
    }
}

#[test]
fn the_functions_of_mappings_are_short() {
    const MAX_LINES: usize = 40;
    let mut lengths = BTreeMap::new();
    for (module, code) in modules("mappings") {
        let lines: Vec<&str> = code.lines().collect();
        for (start, head) in lines.iter().enumerate() {
            let text = head.trim_start();
            let is_head =
                text.starts_with("fn ") || text.starts_with("pub") && text.contains(" fn ");
            if is_head {
                let end = format!("{}}}", &head[..head.len() - text.len()]);
                let length = lines[start..].iter().position(|line| *line == end);
                lengths.insert(format!("{module}: {text}"), length.unwrap() + 1);
            }
        }
    }
    assert!(lengths.len() > 100, "{lengths:#?}");
    lengths.retain(|_, length| *length > MAX_LINES);
    assert_eq!(lengths, BTreeMap::new());
}

fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The production code of a crate, without comments, by the path of its module. Tests may import anything.
fn modules(name: &str) -> BTreeMap<String, String> {
    let mut modules = sources(name);
    for text in modules.values_mut() {
        *text = production_code(text);
    }
    modules
}

/// The files of a crate by the path of their module, apart from files of tests.
fn sources(name: &str) -> BTreeMap<String, String> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../{name}/src"));
    let mut modules = BTreeMap::new();
    let mut paths = vec![source.clone()];
    while let Some(path) = paths.pop() {
        let stem = path.file_stem().unwrap();
        if stem == "tests" || stem == "sim" {
            continue;
        }
        if path.is_dir() {
            paths.extend(
                fs::read_dir(&path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
        } else if let Some(file) = path
            .strip_prefix(&source)
            .unwrap()
            .to_str()
            .unwrap()
            .strip_suffix(".rs")
        {
            let module = file.trim_end_matches("/mod").replace('/', "::");
            modules.insert(module, fs::read_to_string(&path).unwrap());
        }
    }
    modules
}

fn production_code(text: &str) -> String {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = code.lines().filter(|line| !line.trim().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Each path in the code of `module` that begins with `crate::` or `super::`, as a path from the root of the crate.
fn imports(module: &str, code: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for start in ["crate::", "super::"] {
        for (at, _) in code.match_indices(start) {
            // `pub(in crate::a)` is not an import, and `$crate::a` is resolved where the macro is used.
            if !["(in ", "$", "::"]
                .iter()
                .any(|before| code[..at].ends_with(before))
            {
                expand("", &code[at..], &mut paths);
            }
        }
    }
    let absolute = |path: &String| {
        let mut names: Vec<&str> = module.split("::").collect();
        for name in path.split("::") {
            match name {
                "crate" => names.clear(),
                "super" => _ = names.pop(),
                "self" | "" => {}
                name => names.push(name),
            }
        }
        names.join("::")
    };
    paths.iter().map(absolute).collect()
}

/// Adds the paths of the tree at the start of `text`, such as `a::{b, c::d}`, to `paths`. Returns the text after it.
fn expand<'t>(prefix: &str, text: &'t str, paths: &mut Vec<String>) -> &'t str {
    let end = text.find(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
    let (path, rest) = text.split_at(end.unwrap_or(text.len()));
    let path = format!("{prefix}{path}");
    let Some(mut rest) = rest.strip_prefix('{').filter(|_| path.ends_with("::")) else {
        paths.push(path);
        return rest;
    };
    loop {
        rest = rest.trim_start_matches([',', ' ', '\n']);
        if let Some(after) = rest.strip_prefix('}') {
            return after;
        }
        rest = expand(&path, rest, paths);
        // Skips `as name`.
        rest = &rest[rest.find([',', '}']).unwrap()..];
    }
}

#[test]
fn imports_are_read() {
    let text = "
        use crate::{ store::{self, Store as _}, task::*, };
        use super::super::sibling::Item;
        // crate::not_this
        pub(in crate::nor_this) fn f() { crate::worker::now(); }
#[cfg(test)]
mod tests { use crate::neither; }";
    let expected = [
        "store",
        "store::Store",
        "task",
        "worker::now",
        "a::sibling::Item",
    ];
    assert_eq!(imports("a::b::c", &production_code(text)), expected);
}
