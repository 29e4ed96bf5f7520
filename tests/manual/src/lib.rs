//! Reads the project's Markdown files for the tests of the manual.
//!
//! `UPDATE_EXPECT=1 cargo test --workspace --test manual` rewrites the generated pages.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The path of a file of the project, such as `docs/learn/tutorial.md`.
#[must_use]
pub fn project_path(path: &str) -> PathBuf {
    let mut root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    root.pop();
    root.pop();
    root.join(path)
}

/// All files in `folder` and below whose name ends with `ending`, sorted. Leaves out hidden folders and build output.
///
/// # Errors
/// A folder cannot be read.
pub fn files(folder: &Path, ending: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_ours = !name.starts_with('.') && !["target", "run", "venv"].contains(&name.as_str());
        if entry.file_type()?.is_dir() && is_ours {
            found.extend(files(&entry.path(), ending)?);
        } else if name.ends_with(ending) {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

/// The lines of a page that are not in a fenced code block.
pub fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The targets of a page's links and pictures, as they are written.
///
/// A reference such as `[text][label]` whose label is not defined gives the target `[label]`.
#[must_use]
pub fn links(page: &str) -> Vec<String> {
    let mut targets = Vec::new();
    for line in prose(page) {
        let line: String = line.split('`').step_by(2).collect();
        let between = |open: &'static str, close: char| {
            let parts = line.split(open).skip(1);
            parts.filter_map(move |rest| rest.split(close).next())
        };
        targets.extend(between("](", ')').map(str::to_owned));
        let undefined =
            between("][", ']').filter(|label| !page.contains(&format!("\n[{label}]: ")));
        targets.extend(undefined.map(|label| format!("[{label}]")));
        if let Some((_, target)) = line
            .strip_prefix('[')
            .and_then(|rest| rest.split_once("]: "))
        {
            targets.push(target.to_owned());
        }
    }
    targets
}

/// The anchors that GitHub gives to the headings of a page: `## Start, stop` becomes `start-stop`.
pub fn anchors(page: &str) -> impl Iterator<Item = String> {
    prose(page)
        .filter(|line| line.starts_with('#'))
        .map(|line| {
            let heading = line.trim_start_matches('#').trim().to_lowercase();
            let kept = |letter: char| letter.is_alphanumeric() || " -_".contains(letter);
            heading
                .replace(|letter| !kept(letter), "")
                .replace(' ', "-")
        })
}
