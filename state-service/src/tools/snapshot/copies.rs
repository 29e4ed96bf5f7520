//! The files with an old state. None is ever overwritten, because it may be the only copy.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use common::process::output;

/// If there is a file at `path`, gives it the first free name with a number: `a.jsonl` becomes `a.1.jsonl`.
pub(super) fn set_aside(path: &Path) -> Result<()> {
    if !path.is_file() {
        return Ok(());
    }
    let mut number = 1;
    while numbered(path, number).exists() {
        number += 1;
    }
    let aside = numbered(path, number);
    fs::rename(path, &aside).with_context(|| format!("cannot rename {}", path.display()))?;
    output::say(format!(
        "the earlier {} is now {}",
        path.display(),
        aside.display()
    ));
    Ok(())
}

fn numbered(path: &Path, number: u32) -> PathBuf {
    match path.extension() {
        Some(extension) => path.with_extension(format!("{number}.{}", extension.display())),
        None => path.with_extension(number.to_string()),
    }
}

#[test]
fn each_copy_gets_a_name_of_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.replaced.jsonl");
    for text in ["first", "second", "third"] {
        set_aside(&path).unwrap();
        fs::write(&path, text).unwrap();
    }
    let names = [
        "a.replaced.1.jsonl",
        "a.replaced.2.jsonl",
        "a.replaced.jsonl",
    ];
    let texts = names.map(|name| fs::read_to_string(folder.path().join(name)).unwrap());
    assert_eq!(texts, ["first", "second", "third"]);
}
