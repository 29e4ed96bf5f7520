//! Counts the instructions of a program with Valgrind. Unlike CPU time, the count does not depend on the load of the machine.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// Id of the metric: the instructions for one line or event, without those of the program's start.
pub(crate) const METRIC: &str = "instructions";

/// A script that runs a program under Valgrind.
pub(super) struct Counter {
    /// Takes the arguments of the program, and keeps its process id.
    pub(super) script: PathBuf,
    result: PathBuf,
}

impl Counter {
    /// Writes the script for `program` into `folder`.
    pub(super) fn new(program: &Path, folder: &Path) -> Result<Self> {
        let script = folder.join("count.sh");
        let result = folder.join("cachegrind.out");
        let text = format!(
            "#!/bin/sh\nexec valgrind --tool=cachegrind --cache-sim=no --fair-sched=yes --log-file={} --cachegrind-out-file={} {} \"$@\"\n",
            quoted(&folder.join("valgrind.log")),
            quoted(&result),
            quoted(program),
        );
        fs::write(&script, text)?;
        fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        Ok(Self { script, result })
    }

    /// The instructions of all threads in the last run. The program must have ended.
    pub(super) fn take(&self) -> Result<f64> {
        let text = fs::read_to_string(&self.result).context("Valgrind has written no result")?;
        fs::remove_file(&self.result)?;
        let total = text.lines().find_map(|line| line.strip_prefix("summary:"));
        let total = total.context("Valgrind's result has no summary")?;
        Ok(total.trim().parse()?)
    }
}

fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}
