//! Compiles the libraries that are loaded into a program with `LD_PRELOAD`.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};

/// Compiles the C code `code` to the file `library`.
pub(crate) fn compile(code: &str, library: &Path) -> Result<()> {
    let source = library.with_extension("c");
    fs::write(&source, code).with_context(|| format!("cannot write {}", source.display()))?;
    let compiled = Command::new("cc")
        .args(["-std=gnu2x", "-shared", "-fPIC", "-O1", "-o"])
        .args([library, &source])
        .args(["-ldl", "-pthread"])
        .output()
        .context("cannot run the C compiler, cc")?;
    let said = String::from_utf8_lossy(&compiled.stderr);
    ensure!(
        compiled.status.success(),
        "cannot compile {}: {said}",
        source.display()
    );
    Ok(())
}
