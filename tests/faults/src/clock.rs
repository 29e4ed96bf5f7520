//! Shifts the wall clock of one program while it runs, on Linux. Its monotonic clock stays right.
//!
//! libfaketime cannot do this alone, because it does not know the timed wait that librdkafka uses.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use anyhow::Result;

/// A wall clock that a test can set. At first, it is right.
#[derive(Debug)]
pub struct WallClock {
    library: PathBuf,
    control: PathBuf,
    file: File,
}

impl WallClock {
    /// Creates the clock's files, whose paths begin with `prefix`.
    ///
    /// # Errors
    /// No C compiler is installed, or a file cannot be written.
    pub fn at(prefix: &Path) -> Result<Self> {
        let control = prefix.with_added_extension("clock");
        let clock = Self {
            library: control.with_added_extension("so"),
            file: File::create(&control)?,
            control,
        };
        crate::preload::compile(include_str!("clock/shim.c"), &clock.library)?;
        clock.shift(0)?;
        Ok(clock)
    }

    /// The environment variables with which a program must be started, so that it uses this clock.
    pub fn environment(&self) -> Vec<(String, String)> {
        [
            ("LD_PRELOAD", &self.library),
            ("CLOCK_CONTROL", &self.control),
        ]
        .map(|(name, path)| (name.to_owned(), path.display().to_string()))
        .into()
    }

    /// From now on, the clock is ahead by this number of seconds, or behind if it is negative.
    ///
    /// # Errors
    /// The shared file cannot be written.
    pub fn shift(&self, seconds: i64) -> Result<()> {
        Ok(self.file.write_all_at(&seconds.to_ne_bytes(), 0)?)
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_program_sees_the_shifted_time() {
        let folder = tempfile::tempdir().unwrap();
        let clock = WallClock::at(&folder.path().join("a")).unwrap();
        let [right, ahead] = [0, 86_400].map(|seconds| {
            clock.shift(seconds).unwrap();
            let date = Command::new("date")
                .arg("+%s")
                .envs(clock.environment())
                .output();
            let text = String::from_utf8(date.unwrap().stdout).unwrap();
            text.trim().parse::<i64>().unwrap()
        });
        assert_eq!((ahead - right) / 3_600, 24);
    }
}
