//! Every link within the project leads to a file and a heading that exist. Links to other sites are not fetched.

use std::{fs, path::Path};

use manual::{anchors, files, links, project_path};

/// Why the link `target` on the page at `path` is broken.
fn defect(path: &Path, target: &str) -> Option<&'static str> {
    if target.starts_with("https://") || target.starts_with("http://") {
        return None;
    }
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let file = match file {
        "" => path.to_owned(),
        file => path.with_file_name(file),
    };
    if !file.exists() {
        return Some("no such file");
    }
    let has_anchor = || anchors(&fs::read_to_string(&file).unwrap()).any(|one| one == anchor);
    (!anchor.is_empty() && !has_anchor()).then_some("no such heading")
}

#[test]
fn every_link_has_its_target() {
    // The links of these templates are relative to the pages that are generated from them.
    let templates = project_path("tests/bench/src");
    let mut pages = files(&project_path(""), ".md").unwrap();
    pages.retain(|path| !path.starts_with(&templates));
    assert!(pages.contains(&project_path("docs/learn/tutorial.md")));
    let mut broken = Vec::new();
    for path in pages {
        for target in links(&fs::read_to_string(&path).unwrap()) {
            if let Some(defect) = defect(&path, &target) {
                broken.push(format!("{}: {target}: {defect}", path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "\n{}", broken.join("\n"));
}

#[test]
fn the_index_has_every_page() {
    let (docs, index) = (project_path("docs"), project_path("docs/README.md"));
    let targets = links(&fs::read_to_string(&index).unwrap());
    let listed: Vec<_> = targets.iter().map(|target| docs.join(target)).collect();
    let mut missing = files(&docs, ".md").unwrap();
    missing.retain(|page| {
        *page != index && !listed.contains(page) && !page.starts_with(docs.join("adr"))
    });
    assert!(missing.is_empty(), "docs/README.md lacks {missing:#?}");
}

#[test]
fn pages_that_code_and_settings_name_exist() {
    let mut missing = Vec::new();
    for ending in [".rs", ".sh", ".yml", ".yaml", ".toml", "example.env"] {
        for path in files(&project_path(""), ending).unwrap() {
            let text = fs::read_to_string(&path).unwrap();
            let words =
                text.split(|letter: char| !letter.is_alphanumeric() && !"/.-_".contains(letter));
            for word in words.map(|word| word.trim_end_matches('.')) {
                if word.starts_with("docs/")
                    && word.ends_with(".md")
                    && !project_path(word).exists()
                {
                    missing.push(format!("{}: {word}", path.display()));
                }
            }
        }
    }
    assert!(missing.is_empty(), "\n{}", missing.join("\n"));
}

#[test]
fn broken_links_are_found() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.md");
    let page = "# Start, `stop`\n[good](#start-stop) [![picture](b.png)](a.md#begin) `[code](c.md)`\n\
                [good][site] [bad][label]\n```\n# begin\n[code](d.md)\n```\n[site]: https://example.com\n";
    fs::write(&path, page).unwrap();
    let mut broken = links(page);
    broken.retain(|target| defect(&path, target).is_some());
    assert_eq!(broken, ["b.png", "a.md#begin", "[label]"]);
}
