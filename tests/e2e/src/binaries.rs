//! Finds the programs of this workspace, and builds them first if they are outdated.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context as _, Result, anyhow, bail, ensure};

/// Returns the path of a program of this workspace, such as `state-service`. It is in the folder of the running
/// program, or for a test in the folder of its profile.
///
/// Under `cargo test` and `cargo run`, builds all programs first. So a test never uses an outdated program.
/// `scripts/test.sh` has built them already, and says so with `E2E_SKIP_BUILD`.
///
/// # Errors
/// The programs cannot be built, or there is none with this name.
pub fn binary(name: &str) -> Result<PathBuf> {
    static BUILT: OnceLock<Result<(), String>> = OnceLock::new();
    let me = env::current_exe().context("the path of the running program")?;
    let folder = folder_of(&me).context("the running program is in no folder")?;
    if let Some(cargo) = env::var_os("CARGO")
        && env::var_os("E2E_SKIP_BUILD").is_none()
    {
        let built = BUILT
            .get_or_init(|| build(cargo.as_ref(), "--bins", folder).map_err(|e| e.to_string()));
        built.as_ref().map_err(|error| anyhow!("{error}"))?;
    }
    let path = folder.join(name);
    if !path.is_file() {
        bail!(
            "{} is missing: build it with `cargo build --workspace --bins`",
            path.display()
        );
    }
    Ok(path)
}

/// Builds the programs that the flag `programs` selects into `folder`. If nothing has changed, this takes only a moment.
fn build(cargo: &Path, programs: &str, folder: &Path) -> Result<()> {
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--locked", "--workspace", programs]);
    if folder.ends_with("release") {
        build.arg("--release");
    }
    build.current_dir(env!("CARGO_MANIFEST_DIR"));
    let status = build.status().context("cargo does not start")?;
    ensure!(status.success(), "the programs do not compile: see above");
    Ok(())
}

fn folder_of(program: &Path) -> Option<&Path> {
    let folder = program.parent()?;
    // Cargo puts a test into `build/PACKAGE/HASH/out`.
    if folder.ends_with("out") {
        return folder.ancestors().nth(4);
    }
    Some(folder)
}

/// Finds another project's program in `PATH`. Returns the folder into which its Debian package is installed or unpacked, and
/// the program.
///
/// # Errors
/// There is no such program.
pub fn installed(program: &str) -> Result<(PathBuf, PathBuf)> {
    let folders = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&folders)
        .map(|folder| folder.join(program))
        .find(|path| path.is_file());
    let found = found.with_context(|| {
        format!("this test needs {program}: PATH=$PATH:$(scripts/unpack.sh {program})")
    })?;
    let root = found.ancestors().nth(3).unwrap_or(Path::new("/"));
    Ok((root.to_owned(), found))
}

/// Checks that a program which a test needs is installed, by running `command`.
///
/// # Errors
/// The command fails. The error names the Debian `packages` to install.
pub fn require(command: &[&str], packages: &str) -> Result<()> {
    let output = Command::new(command[0]).args(&command[1..]).output();
    anyhow::ensure!(
        output.is_ok_and(|output| output.status.success()),
        "this test needs {}: apt-get install {packages}",
        command[0]
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_find_the_programs_of_their_profile() {
        for (program, folder) in [
            ("/w/target/debug/demo", "/w/target/debug"),
            (
                "/w/target/debug/build/demo/0123/out/demo-0123",
                "/w/target/debug",
            ),
            ("/usr/bin/demo", "/usr/bin"),
        ] {
            assert_eq!(folder_of(Path::new(program)), Some(Path::new(folder)));
        }
    }

    #[test]
    fn programs_are_built_before_they_are_used() {
        let program = binary("agent-sim").unwrap();
        std::fs::remove_file(&program).unwrap();
        build(
            Path::new(env!("CARGO")),
            "--bin=agent-sim",
            program.parent().unwrap(),
        )
        .unwrap();
        assert!(program.is_file());
        let error = binary("no-such-program").unwrap_err().to_string();
        assert!(error.contains("no-such-program is missing"), "{error}");
    }
}
