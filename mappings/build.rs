//! Lists the shipped mappings, so that a new one needs no change in the code.

use std::{env, fmt::Write as _, fs, io, path::Path};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=bundled");
    let mut list = String::from("&[\n");
    for entry in fs::read_dir("bundled")? {
        let file = entry?.file_name();
        if let Some(name) = file.to_str().and_then(|file| file.strip_suffix(".toml")) {
            let text = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/bundled/{name}.toml")"#);
            _ = writeln!(list, "({name:?}, include_str!({text})),");
        }
    }
    list.push(']');
    let folder = env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?;
    fs::write(Path::new(&folder).join("mappings.rs"), list)
}
