//! PostgreSQL as the central database that this design replaces. `postgres.sql` has the rules, and `psql` is the client.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use common::schema::{SiteAttackReport, SiteAttackVerdict};
use tempfile::TempDir;
use test_servers::process::{Process, Program, Signal};

use super::TIMEOUT;
use crate::machine::Usage;

/// Commits are durable, as by default. Plans are made once, and never scan a table that was empty then.
const SETTINGS: [&str; 6] = [
    "listen_addresses=",
    "shared_buffers=512MB",
    "max_wal_size=4GB",
    "jit=off",
    "plan_cache_mode=force_generic_plan",
    "enable_seqscan=off",
];

/// A server with an empty database, and one connection to it.
#[derive(Debug)]
pub struct Postgres {
    client: Child,
    server: Process,
    _folder: TempDir,
}

impl Postgres {
    /// Starts Debian's newest PostgreSQL.
    ///
    /// # Errors
    /// It is not installed, or does not start.
    pub async fn start() -> Result<Self> {
        let versions = fs::read_dir("/usr/lib/postgresql")
            .into_iter()
            .flatten()
            .flatten();
        let programs = versions
            .map(|version| version.path().join("bin"))
            .filter(|bin| bin.join("initdb").exists())
            .max();
        let programs = programs.context("PostgreSQL is missing: apt-get install postgresql")?;
        let folder = tempfile::tempdir()?;
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o777))?;
        let path = folder.path().display().to_string();
        // The server refuses to run as root.
        let user = if rustix::process::geteuid().is_root() {
            "setpriv --reuid=nobody --regid=nogroup --clear-groups"
        } else {
            ""
        };
        let (bin, settings) = (programs.display(), SETTINGS.join(" -c "));
        let script = format!(
            "{user} {bin}/initdb -D data -U bench -A trust --no-locale >&2 && exec {user} {bin}/postgres -D data -k {path} -c {settings}"
        );
        let mut server = Process::start(Program {
            name: "PostgreSQL".to_owned(),
            executable: PathBuf::from("sh"),
            arguments: vec!["-c".to_owned(), script],
            environment: Vec::new(),
            folder: folder.path().to_owned(),
            log: folder.path().join("log"),
            leftover: None,
        })?;
        let psql = || {
            let mut psql = Command::new(programs.join("psql"));
            psql.args([
                "-XAtq",
                "-v",
                "ON_ERROR_STOP=1",
                "-h",
                &path,
                "-U",
                "bench",
                "postgres",
            ]);
            psql
        };
        server
            .until_ready(TIMEOUT, async || {
                ensure!(psql().args(["-c", "SELECT 1"]).output()?.status.success());
                Ok(())
            })
            .await?;
        let client = psql()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut postgres = Self {
            client,
            server,
            _folder: folder,
        };
        postgres.send(include_str!("postgres.sql"))?;
        Ok(postgres)
    }

    fn send(&mut self, statement: &str) -> Result<()> {
        writeln!(
            self.client.stdin.as_mut().context("no pipe")?,
            "{statement}"
        )
        .context("psql has ended")
    }

    /// Stores reports of the same time in one transaction, and decides their objects.
    ///
    /// # Errors
    /// An earlier statement has failed.
    pub fn report(&mut self, reports: &[SiteAttackReport]) -> Result<()> {
        let Some(first) = reports.first() else {
            return Ok(());
        };
        let array = |field: fn(&SiteAttackReport) -> String| {
            format!(
                "'{{{}}}'",
                Vec::from_iter(reports.iter().map(field)).join(",")
            )
        };
        let arrays = [
            array(|one| one.object_id.clone()),
            array(|one| one.agent_id.clone()),
            array(|one| (one.verdict == SiteAttackVerdict::UnderAttack).to_string()),
            array(|one| one.sequence.to_string()),
        ];
        self.send(&format!(
            "CALL report({}, {});",
            arrays.join(", "),
            first.observed_at_ms
        ))
    }

    /// Decides the objects whose timers are due.
    ///
    /// # Errors
    /// An earlier statement has failed.
    pub fn expire(&mut self, now_ms: i64) -> Result<()> {
        self.send(&format!("CALL expire({now_ms});"))
    }

    /// Waits until all statements are done. Returns the number of objects that have a verdict.
    ///
    /// # Errors
    /// A statement has failed.
    pub fn decided(&mut self) -> Result<u64> {
        self.send("SELECT count(*) FROM objects WHERE verdict <> 'UNDETERMINED';")?;
        let mut line = String::new();
        BufReader::new(self.client.stdout.as_mut().context("no pipe")?).read_line(&mut line)?;
        line.trim().parse().context("psql has ended")
    }

    /// The CPU time of the server's processes that still run, in seconds. That of the client does not count.
    ///
    /// # Errors
    /// The server has ended.
    pub fn cpu_s(&self) -> Result<f64> {
        let pid = self.server.pid();
        let parent = format!("\nPPid:\t{pid}\n");
        let pids = fs::read_dir("/proc")?
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let children = pids.filter(|child| {
            fs::read_to_string(format!("/proc/{child}/status"))
                .is_ok_and(|status| status.contains(&parent))
        });
        let used: f64 = children
            .filter_map(|child| Usage::of(child).ok())
            .map(|usage| usage.cpu_s)
            .sum();
        Ok(used + Usage::of(pid)?.cpu_s)
    }

    /// Stops the server with all its processes.
    ///
    /// # Errors
    /// It has ended before.
    pub async fn stop(mut self) -> Result<()> {
        drop(self.client.stdin.take());
        self.client.wait()?;
        self.server.signal(Signal::QUIT)?;
        self.server.wait(TIMEOUT).await.map(drop)
    }
}
