//! Each public item is either stable for ever, and then listed in `stable-items.txt`, or declared unstable.

use std::{collections::BTreeSet, env, fs, path::Path};

use super::{LIBRARIES, is_within, sources};

/// An unstable item has this line in its documentation, and `#[doc(hidden)]`.
const UNSTABLE: &str = "/// Unstable: only for the crates of this workspace.";
const KEYWORDS: [&str; 8] = [
    "fn", "struct", "enum", "trait", "type", "static", "const", "mod",
];

#[derive(Debug, PartialEq)]
struct Item {
    /// Such as `Schema`, or `Schema::parse` for a member. It has no module, so that an item can move.
    name: String,
    is_unstable: bool,
}

#[test]
fn new_public_items_are_listed_as_stable_or_declared_unstable() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/layout/stable-items.txt");
    let listed = fs::read_to_string(&path).unwrap();
    let mut listed: BTreeSet<String> = listed.lines().map(str::to_owned).collect();
    let mut stable = BTreeSet::new();
    let mut withdrawn = Vec::new();
    for library in LIBRARIES {
        for item in items_of_library(library) {
            let name = format!("{library}::{}", item.name);
            if !item.is_unstable {
                stable.insert(name);
            } else if listed.contains(&name) {
                withdrawn.push(name);
            }
        }
    }
    // Items in different modules can have the same name.
    withdrawn.retain(|name| !stable.contains(name));
    assert!(
        withdrawn.is_empty(),
        "stable items cannot become unstable: {withdrawn:#?}"
    );
    if env::var_os("UPDATE_EXPECT").is_some() {
        listed.append(&mut stable);
        fs::write(&path, Vec::from_iter(listed).join("\n") + "\n").unwrap();
        return;
    }
    let new = Vec::from_iter(stable.difference(&listed));
    assert!(
        new.is_empty(),
        "if only our crates need these items, add `{UNSTABLE}` and `#[doc(hidden)]`; to promise them to users, run this test \
         with UPDATE_EXPECT=1: {new:#?}"
    );
}

/// The public items of a crate. The members of an unstable type or module are unstable, too.
fn items_of_library(library: &str) -> Vec<Item> {
    let sources = sources(library);
    let mut unstable_modules = Vec::new();
    let mut unstable_types = Vec::new();
    let mut all = Vec::new();
    // The order of the map puts each module before its submodules, apart from the root.
    let root = sources.get_key_value("lib");
    let others = sources.iter().filter(|(module, _)| *module != "lib");
    for (module, text) in root.into_iter().chain(others) {
        if unstable_modules
            .iter()
            .any(|outer: &String| is_within(module, outer))
        {
            continue;
        }
        for item in items(text) {
            if item.is_unstable {
                let path = format!("{module}::{}", item.name);
                unstable_modules.push(path.trim_start_matches("lib::").to_owned());
                unstable_types.push(item.name.clone());
            }
            all.push(item);
        }
    }
    for item in &mut all {
        item.is_unstable |= unstable_types
            .iter()
            .any(|owner| item.name.starts_with(&format!("{owner}::")));
    }
    all
}

/// The public items in a file that rustfmt has formatted, with the members of traits, but without fields and variants.
fn items(text: &str) -> Vec<Item> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut items = Vec::new();
    // The type or trait whose block is open.
    let mut owner = None;
    let mut is_in_trait = false;
    // The documentation and the attributes before the current line.
    let mut above = Vec::new();
    for line in code.lines() {
        let content = line.trim_start();
        if content.starts_with("///") || content.starts_with("#[") {
            above.push(content);
            continue;
        }
        let is_hidden = above.contains(&"#[doc(hidden)]");
        let is_unstable = above.contains(&UNSTABLE);
        above.clear();
        assert!(is_hidden || !is_unstable, "add #[doc(hidden)] to {content}");
        let is_member = is_in_trait && line.len() - content.len() == 4;
        // A hidden item without `pub` belongs to a trait, into which a macro puts it.
        let is_public = content.starts_with("pub ") || is_member || is_hidden;
        if let Some(name) = declared_name(content).filter(|_| is_public) {
            let name = match owner {
                Some(owner) => format!("{owner}::{name}"),
                None => name.to_owned(),
            };
            items.push(Item { name, is_unstable });
        }
        if line.starts_with("pub trait ") && !line.ends_with('}') {
            owner = declared_name(line);
            is_in_trait = true;
        } else if line.starts_with("impl") && !line.ends_with('}') {
            owner = implemented_type(line);
        } else if line == "}" {
            owner = None;
            is_in_trait = false;
        }
    }
    items
}

/// `parse` in `pub const fn parse(text: &str)`.
fn declared_name(line: &str) -> Option<&str> {
    let mut words = line
        .split(' ')
        .skip_while(|word| ["pub", "async", "unsafe"].contains(word));
    if !KEYWORDS.contains(&words.next()?) {
        return None;
    }
    identifier(words.find(|word| *word != "fn")?)
}

/// `Decoder` in `impl<T: Into<U>> Decoder<T> {`.
fn implemented_type(line: &str) -> Option<&str> {
    let mut depth = 0;
    for (at, letter) in line.char_indices() {
        match letter {
            '<' => depth += 1,
            '>' if !line[..at].ends_with('-') => depth -= 1,
            ' ' if depth == 0 => return identifier(&line[at + 1..]),
            _ => {}
        }
    }
    None
}

fn identifier(text: &str) -> Option<&str> {
    let name = text
        .split(|letter: char| !letter.is_alphanumeric() && letter != '_')
        .next();
    name.filter(|name| !name.is_empty())
}

#[test]
fn items_are_found() {
    let text = "
pub struct Stable;
pub(crate) struct Private;

impl<T: Into<U>> Stable<T> {
    pub const fn new() {}
    /// Does something.
    ///
    /// Unstable: only for the crates of this workspace.
    #[doc(hidden)]
    pub async fn internal() {}
    fn private() {}
}

pub trait Hooks {
    const NAME: u8;
    fn hook() {
        fn local() {}
    }
}";
    let found = Vec::from_iter(
        items(text)
            .into_iter()
            .map(|item| (item.name, item.is_unstable)),
    );
    let expected = [
        ("Stable", false),
        ("Stable::new", false),
        ("Stable::internal", true),
        ("Hooks", false),
        ("Hooks::NAME", false),
        ("Hooks::hook", false),
    ];
    assert_eq!(
        found,
        expected.map(|(name, is_unstable)| (name.to_owned(), is_unstable))
    );
}
