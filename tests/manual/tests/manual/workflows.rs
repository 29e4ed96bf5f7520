//! Each end-to-end test runs in a job of the workflow, and a release needs these jobs.

use std::{collections::BTreeSet, fs};

use manual::project_path;

fn read(path: &str) -> String {
    fs::read_to_string(project_path(path)).unwrap()
}

#[test]
fn each_end_to_end_test_is_in_an_area_with_a_job() {
    let mut areas = BTreeSet::from(["units".to_owned()]);
    for entry in fs::read_dir(project_path("tests/e2e/tests/end_to_end")).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            areas.insert(path.file_name().unwrap().to_str().unwrap().to_owned());
            continue;
        }
        let code = fs::read_to_string(&path).unwrap();
        let has_test = code.contains("#[test") || code.contains("#[tokio::test");
        assert!(!has_test, "move the tests of {path:?} into an area");
    }
    let workflow = read(".github/workflows/test.yml");
    let (_, list) = workflow.split_once("area: [").unwrap();
    let (list, _) = list.split_once(']').unwrap();
    let jobs: BTreeSet<_> = list.split(", ").map(str::to_owned).collect();
    assert_eq!(jobs, areas);
    let map = read("tests/README.md");
    for area in areas {
        assert!(map.contains(&format!("| `{area}` |")), "{area}");
    }
}

#[test]
fn nothing_is_published_before_the_tests() {
    let workflow = read(".github/workflows/release.yml");
    assert_eq!(
        workflow.matches("needs: [test, soak]").count(),
        workflow.matches("runs-on:").count()
    );
}
