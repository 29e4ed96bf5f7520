//! Stands in for the read-only file system of a container or a unit. Real mounts need privileges that CI lacks.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use e2e::{Application, TIMEOUT, binary};
use test_servers::process::{Process, Program, tail};

pub(super) type Variables = BTreeMap<String, String>;

/// A folder that has nothing but links to the mounted folders. The absolute paths in a program's settings are moved into
/// it, so a path that is not mounted does not exist.
pub(super) struct Root {
    name: String,
    folder: PathBuf,
    log: PathBuf,
}

impl Root {
    /// Replaces an earlier root of this name.
    pub(super) fn new(app: &Application, name: &str) -> Result<Self> {
        let folder = app.folder().join(format!("{name}.root"));
        if folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        fs::create_dir(&folder)?;
        Ok(Self {
            name: name.to_owned(),
            folder,
            log: app.folder().join(format!("{name}.log")),
        })
    }

    pub(super) fn path(&self, absolute: &str) -> PathBuf {
        self.folder.join(absolute.trim_start_matches('/'))
    }

    pub(super) fn mount(&self, volume: &Path, at: &str) -> Result<()> {
        let link = self.path(at);
        fs::create_dir_all(volume)?;
        fs::create_dir_all(link.parent().context("a mount at /")?)?;
        Ok(symlink(volume, link)?)
    }

    /// Starts `command` in `folder`, with no other variables than these.
    pub(super) fn start(
        &self,
        command: &[String],
        variables: &Variables,
        folder: &str,
    ) -> Result<Process> {
        let programs = binary("state-service")?.with_file_name("");
        let mut arguments = vec![
            "-i".to_owned(),
            format!("PATH={}:/usr/bin:/bin", programs.display()),
            format!("TMPDIR={}", self.moved("/tmp")),
        ];
        for (name, value) in variables {
            arguments.push(format!("{name}={}", self.moved(value)));
        }
        arguments.extend(command.iter().map(|word| self.moved(word)));
        Process::start(Program {
            name: self.name.clone(),
            executable: "env".into(),
            arguments,
            environment: Vec::new(),
            folder: self.path(folder),
            log: self.log.clone(),
            leftover: None,
        })
    }

    /// Like [`Self::start`], for a command that must succeed.
    pub(super) async fn run(
        &self,
        command: &[String],
        variables: &Variables,
        folder: &str,
    ) -> Result<()> {
        let mut process = self.start(command, variables, folder)?;
        let status = process.wait(2 * TIMEOUT).await?;
        ensure!(
            status.is_some_and(|status| status.success()),
            "{command:?}: {status:?}\n{}",
            tail(&self.log)
        );
        self.check_only_mounts_are_written()
    }

    pub(super) fn check_only_mounts_are_written(&self) -> Result<()> {
        let mut folders = vec![self.folder.clone()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder)? {
                let entry = entry?;
                let kind = entry.file_type()?;
                ensure!(!kind.is_file(), "{:?} is read-only", entry.path());
                if kind.is_dir() {
                    folders.push(entry.path());
                }
            }
        }
        Ok(())
    }

    fn moved(&self, value: &str) -> String {
        if value.starts_with('/') {
            return self.path(value).display().to_string();
        }
        // A path can also follow a name, as in `SOURCE_TOPIC`.
        value.replace("=/", &format!("={}/", self.folder.display()))
    }
}

pub(super) fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}
