//! Starts and stops the programs that are under test.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use reqwest::{Client, StatusCode};
use test_servers::process::{Process, Program, Signal, tail};

use crate::api::{self, Api};
use crate::runner::{TIMEOUT, eventually};
use crate::{Log, Metrics, binary};

/// Everything that is needed to start or restart a program.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Name of the program in error messages, and of its log file.
    pub(crate) name: String,
    /// Name of the executable, such as `state-service`, or an absolute path.
    pub(crate) program: String,
    pub(crate) arguments: Vec<String>,
    /// Environment variables for the program. It also inherits those of the test.
    pub(crate) environment: Vec<(String, String)>,
    /// Working directory of the program. Its log is also written here.
    pub(crate) folder: PathBuf,
}

impl Plan {
    fn start(&self) -> Result<(Process, Log)> {
        let log = Log::at(self.folder.join(format!("{}.log", self.name)));
        let process = Process::start(Program {
            name: format!("{} {}", self.program, self.name),
            executable: binary(&self.program)?,
            arguments: self.arguments.clone(),
            environment: self.environment.clone(),
            folder: self.folder.clone(),
            log: log.path().to_owned(),
            leftover: Some(self.folder.clone()),
        })?;
        Ok((process, log))
    }
}

/// A state service or a notifier. The test can stop and restart it. Dropping this value kills the process.
#[derive(Debug)]
pub struct Service {
    plan: Plan,
    process: Option<Process>,
    log: Log,
    client: Client,
}

impl Service {
    pub(crate) fn start(plan: Plan) -> Result<Self> {
        let (process, log) = plan.start()?;
        Ok(Self {
            plan,
            process: Some(process),
            log,
            client: api::client()?,
        })
    }

    /// Name of the service. For a state service, it is also the instance id.
    pub fn name(&self) -> &str {
        &self.plan.name
    }

    /// The log file of the service.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Process id of the service; `None` if the test has stopped it.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// URL of the service, without a path. Waits until the service has logged its address.
    ///
    /// # Errors
    /// The service does not log its address in time.
    pub async fn url(&self) -> Result<String> {
        let what = format!("{} says where it listens", self.name());
        let look = async || {
            let address = self.log.field("listening", "address");
            let address = address.with_context(|| self.end_of_log())?;
            Ok(format!("http://{address}"))
        };
        eventually(&what, TIMEOUT, look).await
    }

    /// A client for the REST API of this service.
    ///
    /// # Errors
    /// Fails like [`Self::url`].
    pub async fn api(&self) -> Result<Api> {
        Ok(Api::new(self.client.clone(), self.url().await?))
    }

    /// Waits until the service is ready (`/readyz` answers 200).
    ///
    /// # Errors
    /// The service is not ready in time. The error contains its last answer and the end of its log.
    pub async fn ready(&self) -> Result<()> {
        let url = self.url().await?;
        let what = format!("{} is ready", self.name());
        let look = async || {
            let answer = self.client.get(format!("{url}/readyz")).send().await?;
            let status = answer.status();
            let text = answer.text().await?;
            ensure!(status == StatusCode::OK, "{status} {text}");
            Ok(())
        };
        let ready = eventually(&what, TIMEOUT, look).await;
        ready.with_context(|| self.end_of_log())
    }

    /// Reads the current metrics of the service.
    ///
    /// # Errors
    /// The service does not answer.
    pub async fn metrics(&self) -> Result<Metrics> {
        let url = format!("{}/metrics", self.url().await?);
        let answer = self.client.get(url).send().await?.error_for_status()?;
        Ok(Metrics::new(answer.text().await?))
    }

    /// The exit code, if the service has ended by itself; `None` while it is running. If a signal has killed it, the
    /// code is 128 plus the number of the signal.
    ///
    /// # Errors
    /// The test has stopped the service before.
    pub fn ended(&mut self) -> Result<Option<i32>> {
        Ok(self.running()?.ended()?.and_then(|status| status.code()))
    }

    /// Kills the service with SIGKILL, and waits until it has ended.
    ///
    /// # Errors
    /// The service is not running.
    pub async fn kill(&mut self) -> Result<()> {
        let process = self.process.take();
        process.with_context(|| self.not_running())?.kill().await
    }

    /// Stops the service with SIGTERM, waits until it has ended, and returns its exit code.
    ///
    /// # Errors
    /// The service is not running, or does not end within [`TIMEOUT`].
    pub async fn terminate(&mut self) -> Result<i32> {
        let process = self.process.take();
        let process = process.with_context(|| self.not_running())?;
        let code = terminate(process, self.name()).await;
        code.with_context(|| self.end_of_log())
    }

    /// Suspends the service with SIGSTOP. Its connections stay open.
    ///
    /// # Errors
    /// The service is not running.
    pub fn pause(&mut self) -> Result<()> {
        self.running()?.signal(Signal::STOP)
    }

    /// Resumes a suspended service with SIGCONT.
    ///
    /// # Errors
    /// The service is not running.
    pub fn resume(&mut self) -> Result<()> {
        self.running()?.signal(Signal::CONT)
    }

    /// Sends SIGHUP, on which the service reads its settings and files again.
    ///
    /// # Errors
    /// The service is not running.
    pub fn hang_up(&mut self) -> Result<()> {
        self.running()?.signal(Signal::HUP)
    }

    /// Starts the service again with the same settings and the same state folder, but on another port. If it is still
    /// running, it is killed first.
    ///
    /// # Errors
    /// The program cannot be started.
    pub async fn restart(&mut self) -> Result<()> {
        if let Some(process) = self.process.take() {
            process.kill().await?;
        }
        let (process, log) = self.plan.start()?;
        self.process = Some(process);
        self.log = log;
        Ok(())
    }

    /// Stops the service with SIGTERM, and starts `program` in its place, as an upgrade does.
    ///
    /// # Errors
    /// The service does not end, or the program cannot be started.
    pub async fn replace_with(&mut self, program: &str) -> Result<()> {
        self.terminate().await?;
        program.clone_into(&mut self.plan.program);
        self.restart().await
    }

    /// Name or path of the executable.
    pub fn program(&self) -> &str {
        &self.plan.program
    }

    /// The last lines of the log, for error messages.
    pub fn end_of_log(&self) -> String {
        let path = self.log.path();
        format!("the end of {}:\n{}", path.display(), tail(path))
    }

    fn running(&mut self) -> Result<&mut Process> {
        let why = self.not_running();
        self.process.as_mut().context(why)
    }

    fn not_running(&self) -> String {
        format!("{} is not running", self.name())
    }
}

/// A running `agent-sim`. Dropping this value kills it.
#[derive(Debug)]
pub struct Agents {
    name: String,
    process: Process,
    log: Log,
}

impl Agents {
    pub(crate) fn start(plan: Plan) -> Result<Self> {
        let (process, log) = plan.start()?;
        Ok(Self {
            name: plan.name,
            process,
            log,
        })
    }

    /// The log file of `agent-sim`. When it has ended, the last line is a summary.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Waits until `agent-sim` has ended by itself.
    ///
    /// # Errors
    /// `agent-sim` has failed, or runs for more than five minutes. The error contains the end of its log.
    pub async fn finished(mut self) -> Result<()> {
        let patience = Duration::from_mins(5);
        let ended = self.process.wait(patience).await?;
        let end = tail(self.log.path());
        match ended {
            Some(status) if status.success() => Ok(()),
            Some(status) => bail!("agents {} failed ({status}):\n{end}", self.name),
            None => bail!("agents {} go on after {patience:?}:\n{end}", self.name),
        }
    }

    /// Stops `agent-sim` with SIGTERM. It first sends the reports in its queue.
    ///
    /// # Errors
    /// A report was not delivered. The error contains the end of the log.
    pub async fn stop(self) -> Result<()> {
        let code = terminate(self.process, &self.name).await?;
        let end = tail(self.log.path());
        ensure!(code == 0, "agents {} failed ({code}):\n{end}", self.name);
        Ok(())
    }
}

async fn terminate(mut process: Process, name: &str) -> Result<i32> {
    process.signal(Signal::TERM)?;
    // Send the signal twice, like some programs, for example `timeout`. The second call fails if the program has ended.
    drop(process.signal(Signal::TERM));
    let ended = process.wait(TIMEOUT).await?;
    let status = ended.with_context(|| format!("{name} still runs {TIMEOUT:?} after SIGTERM"))?;
    status.code().context("its wrapper was killed")
}
