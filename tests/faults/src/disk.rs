//! Makes the disk slow or full for one program and one folder. This needs no root.
//!
//! A small library (`disk/shim.c`) is compiled with the machine's C compiler, and loaded into the program with
//! `LD_PRELOAD`. It intercepts the calls that write, and delays them or makes them fail. A shared file tells the
//! library which of the two to do. It works on Linux, for programs that link the C library dynamically.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};

const SHIM: &str = include_str!("disk/shim.c");
/// Size of the shared file in bytes: mode (4), delay in microseconds (4), number of delayed or failed calls (8).
const CONTROL: usize = 16;

/// Lets a test make the disk slow or full for one program and one folder.
#[derive(Debug)]
pub struct Disk {
    folder: PathBuf,
    library: PathBuf,
    control: PathBuf,
    file: File,
}

impl Disk {
    /// Compiles the library, and writes it and the shared file next to `folder`. Creates `folder` if it is missing.
    ///
    /// # Errors
    /// No C compiler is installed, or a file cannot be written.
    pub fn under(folder: &Path) -> Result<Self> {
        fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
        let library = folder.with_added_extension("disk.so");
        let control = folder.with_added_extension("disk");
        crate::preload::compile(SHIM, &library)?;
        fs::write(&control, [0; CONTROL])?;
        let file = OpenOptions::new().read(true).write(true).open(&control)?;
        Ok(Self {
            folder: folder.to_owned(),
            library,
            control,
            file,
        })
    }

    /// The environment variables with which a program must be started, so that it uses this disk.
    pub fn environment(&self) -> Vec<(String, String)> {
        let path = |path: &Path| path.display().to_string();
        vec![
            ("LD_PRELOAD".to_owned(), path(&self.library)),
            ("DISK_FOLDER".to_owned(), path(&self.folder)),
            ("DISK_CONTROL".to_owned(), path(&self.control)),
        ]
    }

    /// From now on, delays each call that writes to the folder.
    ///
    /// # Errors
    /// The shared file cannot be written.
    pub fn slow(&self, delay: Duration) -> Result<()> {
        self.tell(1, u32::try_from(delay.as_micros()).unwrap_or(u32::MAX))
    }

    /// From now on, each call that needs more space in the folder fails with "no space left on device".
    ///
    /// # Errors
    /// The shared file cannot be written.
    pub fn full(&self) -> Result<()> {
        self.tell(2, 0)
    }

    /// From now on, the disk works normally.
    ///
    /// # Errors
    /// The shared file cannot be written.
    pub fn heal(&self) -> Result<()> {
        self.tell(0, 0)
    }

    /// Number of calls that were delayed or made to fail so far.
    ///
    /// # Errors
    /// The shared file cannot be read.
    pub fn hits(&self) -> Result<u64> {
        let mut count = [0; 8];
        self.file.read_exact_at(&mut count, 8)?;
        Ok(u64::from_ne_bytes(count))
    }

    fn tell(&self, mode: u32, delay_us: u32) -> Result<()> {
        // Write the delay first, because writing the mode activates it.
        self.file.write_all_at(&delay_us.to_ne_bytes(), 4)?;
        self.file.write_all_at(&mode.to_ne_bytes(), 0)?;
        Ok(())
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::{process::Command, time::Instant};

    use super::*;

    /// Runs a shell script that uses this disk. Returns whether it succeeded, and what it wrote to standard error.
    fn run(disk: &Disk, script: &str) -> (bool, String) {
        let output = Command::new("sh")
            .args(["-c", script])
            .envs(disk.environment())
            .current_dir(disk.folder.parent().unwrap())
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success(), said)
    }

    #[test]
    fn is_full_and_slow_below_its_folder_only() {
        let home = tempfile::tempdir().unwrap();
        let disk = Disk::under(&home.path().join("state")).unwrap();
        assert!(run(&disk, "echo 1 > state/file").0);
        assert_eq!(disk.hits().unwrap(), 0);

        disk.full().unwrap();
        let (written, said) = run(&disk, "echo 2 | cat > state/file");
        assert!(!written && said.contains("No space left"), "{said}");
        assert_eq!(disk.hits().unwrap(), 1);
        assert!(
            run(&disk, "echo 2 > elsewhere && rm state/file").0,
            "needs no space here"
        );

        disk.slow(Duration::from_millis(300)).unwrap();
        let started = Instant::now();
        assert!(run(&disk, "echo 3 > state/file").0);
        assert!(started.elapsed() >= Duration::from_millis(300));
        assert_eq!(disk.hits().unwrap(), 2);

        disk.heal().unwrap();
        assert!(run(&disk, "echo 4 > state/file").0);
        assert_eq!(disk.hits().unwrap(), 2);
    }
}
