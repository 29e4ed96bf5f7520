//! Starts Kafka's MirrorMaker 2.

use anyhow::Result;

use super::{JVM, Kafka, settings::TOOL_LOG_FILE};
use crate::files::Files;
use crate::process::{Process, Program, write};

impl Kafka {
    /// Starts MirrorMaker 2 with these properties, which name the clusters. Its log is `mirror.log` in this cluster's folder.
    /// It begins to copy some seconds later.
    ///
    /// # Errors
    /// Its jars cannot be downloaded, or Java does not start.
    pub async fn mirror_maker(&self, properties: &str) -> Result<Process> {
        let files = Files::fetch_groups(&["servers", "mirror-maker"]).await?;
        let folder = self.home.path();
        write(&folder.join("mirror.properties"), properties)?;
        let log = format!("-Dlog4j2.configurationFile={TOOL_LOG_FILE}");
        let class = "org.apache.kafka.connect.mirror.MirrorMaker";
        let rest = [&log, "-cp", &files.class_path, class, "mirror.properties"];
        Process::start(Program {
            name: "MirrorMaker".to_owned(),
            executable: files.java.clone(),
            arguments: JVM.into_iter().chain(rest).map(str::to_owned).collect(),
            environment: Vec::new(),
            folder: folder.to_owned(),
            log: folder.join("mirror.log"),
            leftover: None,
        })
    }
}
