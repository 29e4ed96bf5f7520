//! Files that cannot read [`RELEASE`] repeat it.

use common::RELEASE;
use manual::project_path;

#[test]
fn the_changelog_and_the_manifests_name_this_release() {
    let read = |path| std::fs::read_to_string(project_path(path)).unwrap();
    let changelog = read("CHANGELOG.md");
    let (_, newest) = changelog.split_once("\n## ").unwrap();
    assert_eq!(newest.split_whitespace().next(), Some(RELEASE));
    let manifest = read("deploy/kubernetes/kustomization.yaml");
    assert_eq!(
        manifest.matches(&format!("newTag: {RELEASE} ")).count(),
        manifest.matches("newTag:").count()
    );
}
