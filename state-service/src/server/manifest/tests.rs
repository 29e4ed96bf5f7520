//! Reads the manifest of each release. `tests/README.md` describes the files in `tests/data`.

use std::{fs, path::Path};

use serde_json::Value;

use super::Manifest;

#[test]
fn a_stored_manifest_keeps_its_fields_and_its_pinned_schemas() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/data");
    for release in ["0.5", "0.6", "0.7", "0.8", "0.9", "0.10"] {
        let text = fs::read_to_string(folder.join(release).join("manifest.json")).unwrap();
        let manifest: Manifest = serde_json::from_str(&text).unwrap();
        manifest.check_complete().unwrap();
        let found = serde_json::to_value(manifest).unwrap();
        let written: Value = serde_json::from_str(&text).unwrap();
        for (name, value) in written.as_object().unwrap() {
            assert_eq!(&found[name], value, "{release}: {name}");
        }
    }
}
