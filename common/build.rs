//! Tells the crate where the Avro schemas are, as a path from its own folder.
//!
//! In the repository, they are beside the crate. `cargo package` copies them into the crate by following the link
//! `common/schemas`. A build never follows that link, because Git for Windows checks it out as a text file.

use std::path::Path;

fn main() {
    let is_package = Path::new("schemas")
        .symlink_metadata()
        .is_ok_and(|entry| entry.is_dir());
    let folder = if is_package { "schemas" } else { "../schemas" };
    println!("cargo::rustc-env=SCHEMAS_FOLDER={folder}");
    println!("cargo::rerun-if-changed=build.rs");
}
