//! Reads from `/proc` what machine this is, and how much CPU time and memory a process uses.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

/// The machine on which a measurement took place.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Machine {
    /// Name of the processor.
    pub processor: String,
    /// Number of processor cores that this program may use.
    pub cores: usize,
    /// Size of the memory in MiB.
    pub memory_mib: u64,
    /// Version of the Linux kernel.
    pub system: String,
}

impl Machine {
    /// Describes the machine on which this program runs.
    #[must_use]
    pub fn this() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let (processor, memory) = (read("/proc/cpuinfo"), read("/proc/meminfo"));
        let name = field(&processor, "model name").unwrap_or("unknown");
        Self {
            processor: name.to_owned(),
            cores: std::thread::available_parallelism().map_or(1, Into::into),
            memory_mib: kibibytes(&memory, "MemTotal").unwrap_or(0) / 1024,
            system: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        }
    }
}

/// CPU time in seconds that this virtual machine has not received since its start, because the host ran something else
/// ("steal"). 0 on a physical machine.
#[must_use]
pub fn stolen_s() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    stolen_ticks(&stat).unwrap_or(0) as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// The eighth number in the first line of `/proc/stat`. This line has the sums for all processors.
fn stolen_ticks(stat: &str) -> Option<u64> {
    let all = stat.lines().next()?.strip_prefix("cpu ")?;
    all.split_whitespace().nth(7)?.parse().ok()
}

/// CPU time and memory that a process has used so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Usage {
    /// CPU time of all threads in seconds, in user mode and in the kernel.
    pub cpu_s: f64,
    /// Memory that the process uses now, in MiB.
    pub rss_mib: u64,
    /// The most memory that the process has used at any time, in MiB.
    pub peak_rss_mib: u64,
}

impl Usage {
    /// Reads the CPU time and memory of the process with this id.
    ///
    /// # Errors
    /// There is no process with this id.
    pub fn of(pid: u32) -> Result<Self> {
        let read = |file: &str| {
            let path = format!("/proc/{pid}/{file}");
            fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
        };
        let (stat, status) = (read("stat")?, read("status")?);
        let ticks = cpu_ticks(&stat).with_context(|| format!("unexpected /proc/{pid}/stat"))?;
        let mib = |name| kibibytes(&status, name).unwrap_or(0) / 1024;
        Ok(Self {
            cpu_s: ticks as f64 / rustix::param::clock_ticks_per_second() as f64,
            rss_mib: mib("VmRSS"),
            peak_rss_mib: mib("VmHWM"),
        })
    }

    /// Number of cores that the process has used since `before`, on average. `time` is the time since then.
    #[must_use]
    pub fn cores_since(&self, before: &Self, time: Duration) -> f64 {
        (self.cpu_s - before.cpu_s) / time.as_secs_f64()
    }
}

/// Memory of a process without the pages of mapped files, which the kernel can take back; in MiB.
///
/// # Errors
/// There is no process with this id.
pub fn own_mib(pid: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    Ok(kibibytes(&status, "RssAnon").context("no RssAnon")? as f64 / 1024.0)
}

/// CPU time that a JVM has spent on compiling code, in seconds.
///
/// # Errors
/// There is no process with this id.
pub fn compiled_s(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/task");
    let threads = fs::read_dir(&path).with_context(|| format!("cannot read {path}"))?;
    let ticks = threads
        // A thread may have ended since the list was read. Leave it out.
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok())
        .filter_map(|stat| compiler_ticks(&stat))
        .sum::<u64>();
    Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// CPU time of a thread, if it compiles code for a JVM; otherwise `None`. Linux cuts names of threads after 15
/// characters.
fn compiler_ticks(stat: &str) -> Option<u64> {
    let names = ["(C1 CompilerThre)", "(C2 CompilerThre)"];
    let compiles = names.iter().any(|name| stat.contains(name));
    compiles.then(|| cpu_ticks(stat)).flatten()
}

/// CPU time from a file `/proc/<pid>/stat`, in clock ticks. It is the sum of user mode and kernel. The name of the
/// process, in parentheses, can contain spaces.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let after_name = stat.rsplit_once(')')?.1;
    let mut fields = after_name.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some(ticks()? + ticks()?)
}

/// The first value of `name` in a file with lines such as `name : value`.
fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let lines = text.lines().filter_map(|line| line.split_once(':'));
    let mut values = lines.filter(|(found, _)| found.trim() == name);
    values.next().map(|(_, value)| value.trim())
}

fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let value = field(text, name)?;
    value.trim_end_matches("kB").trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_files_of_proc() {
        let stat = "42 (a (b) c) S 1 42 42 0 -1 4194560 1 2 3 4 100 50 7 8 20 0 5";
        assert_eq!(cpu_ticks(stat), Some(150));
        assert_eq!(cpu_ticks("42 (cut"), None);
        assert_eq!(compiler_ticks(stat), None);
        let compiler = stat.replace("a (b) c", "C2 CompilerThre");
        assert_eq!(compiler_ticks(&compiler), Some(150));
        let stat = "cpu  10 0 20 30 4 0 5 77 0 0\ncpu0 5 0 10 15 2 0 2 40 0 0\n";
        assert_eq!(stolen_ticks(stat), Some(77));
        assert_eq!(stolen_ticks("intr 1"), None);
        let status = "Name:\tx\nVmHWM:\t  2048 kB\nVmRSS:\t  1024 kB\n";
        assert_eq!(kibibytes(status, "VmRSS"), Some(1024));
        assert_eq!(kibibytes(status, "VmSwap"), None);
    }

    #[test]
    fn this_process_takes_something() {
        let usage = Usage::of(std::process::id()).unwrap();
        assert!(usage.rss_mib > 0 && usage.peak_rss_mib >= usage.rss_mib);
        assert!(Usage::of(u32::MAX).is_err());
        assert!(Machine::this().cores > 0);
    }
}
