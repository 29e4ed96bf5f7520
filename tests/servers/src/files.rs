//! Finds the files of the servers: Kafka's jars, the schema registry, and Java. `scripts/fetch.sh` downloads them once.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

/// Where the files of the servers are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The folder for downloads. Other programs can keep files there, too.
    pub cache: PathBuf,
    /// Path of the program `java`. `TEST_SERVERS_JAVA` can name another one than the downloaded one.
    pub java: PathBuf,
    /// Java's class path with all jars of Kafka.
    pub class_path: String,
    /// The folder with Apicurio Registry.
    pub registry: PathBuf,
}

impl Files {
    /// Downloads missing files, and returns the paths of all. The script prints what it downloads, and waits if another
    /// process does so.
    ///
    /// # Errors
    /// A file cannot be downloaded. The script has printed the reason, and what the user can do.
    pub async fn fetch() -> Result<Self> {
        Self::fetch_groups(&["servers"]).await
    }

    /// Like [`Self::fetch`], with these arguments for the script.
    pub(crate) async fn fetch_groups(groups: &[&str]) -> Result<Self> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/fetch.sh");
        let output = Command::new(&script)
            .args(groups)
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output()
            .await
            .with_context(|| format!("cannot run {}", script.display()))?;
        ensure!(
            output.status.success(),
            "the files of the servers are missing: see above"
        );
        Self::parse(&String::from_utf8(output.stdout)?)
    }

    /// Reads the output of the script: lines `name=value`.
    fn parse(output: &str) -> Result<Self> {
        let value = |name: &str| {
            let mut lines = output.lines();
            lines
                .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
                .with_context(|| format!("scripts/fetch.sh did not print {name}"))
        };
        Ok(Self {
            cache: value("cache")?.into(),
            java: value("java")?.into(),
            class_path: value("class_path")?.to_owned(),
            registry: value("registry")?.into(),
        })
    }

    /// Version of Apache Kafka, such as 4.3.1.
    pub fn kafka_version(&self) -> &str {
        let jars = self.class_path.split(':');
        let mut names = jars.filter_map(|jar| jar.rsplit('/').next()?.strip_suffix(".jar"));
        names
            .find_map(|name| name.strip_prefix("kafka_2.13-"))
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
