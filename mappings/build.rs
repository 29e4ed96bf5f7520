//! Lists the bundled mappings, so that a new one needs no change in the code.
//!
//! In the repository, they are in `state-service/mappings`, from where users copy them. `cargo package` copies them into the crate by
//! following the link `bundled`. A build never follows that link, because Git for Windows checks it out as a text file.

use std::{env, fmt::Write as _, fs, io, path::Path};

fn main() -> io::Result<()> {
    let is_package = Path::new("bundled")
        .symlink_metadata()
        .is_ok_and(|entry| entry.is_dir());
    let folder = if is_package {
        "bundled"
    } else {
        "../state-service/mappings"
    };
    println!("cargo::rerun-if-changed={folder}");
    let mut list = String::from("&[\n");
    for entry in fs::read_dir(folder)? {
        let file = entry?.file_name();
        if let Some(name) = file.to_str().and_then(|file| file.strip_suffix(".toml")) {
            let path = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/{folder}/{name}.toml")"#);
            _ = writeln!(list, "({name:?}, include_str!({path})),");
        }
    }
    list.push(']');
    let output = env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?;
    fs::write(Path::new(&output).join("mappings.rs"), list)
}
