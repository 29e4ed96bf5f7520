//! The command-line options of the soak.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use crate::chain::ChainOptions;
use crate::faults::{Fault, Kind};

/// Break a cluster at random moments, and check that nothing was lost, doubled or wrong
///
/// The soak starts Kafka, a schema registry and the instances, and stops them at the end. It checks after every round and at the
/// end. Every flag can also be set by its environment variable. The exit code is 0 without findings, 1 with findings, and 2 if
/// the soak itself has failed.
#[derive(Clone, Debug, Parser)]
#[command(
    version,
    after_help = "Example: soak --minutes 10 --seed 7 --faults process,answers"
)]
pub struct Options {
    /// How long to inject faults; starting and checking take additional time
    #[arg(
        long,
        env = "SOAK_MINUTES",
        value_name = "MINUTES",
        default_value_t = 10.0
    )]
    pub minutes: f64,
    /// Seed of the faults, their targets and the written records; default: a new one, which is printed
    #[arg(long, env = "SOAK_SEED", value_name = "NUMBER")]
    pub seed: Option<u64>,
    /// Which faults: kinds (kill, zombie, drop-end-txn) or families (process, network, answers, brokers, disk, agents,
    /// source); default: all
    #[arg(
        long,
        env = "SOAK_FAULTS",
        value_name = "KINDS",
        value_delimiter = ',',
        value_parser = Fault::parse
    )]
    pub faults: Vec<Vec<Kind>>,
    /// Instances of the service
    #[arg(long, env = "SOAK_INSTANCES", value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(2..=16))]
    pub instances: u16,
    /// Run this `state-service` of an earlier release as the first instance, and upgrade that for a last round
    #[arg(long, env = "SOAK_BESIDE", value_name = "FILE", value_parser = |path: &str| std::fs::canonicalize(path))]
    pub beside: Option<PathBuf>,
    /// Write half of the ordinary reports to a foreign topic, which the instances copy, and add its faults
    #[arg(long, env = "SOAK_SOURCE_TOPIC", conflicts_with = "beside")]
    pub source_topic: bool,
    /// Brokers; with three, each partition has three replicas, and a fault that kills a leader is possible
    #[arg(long, env = "SOAK_BROKERS", value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub brokers: u16,
    /// Partitions of the source topic
    #[arg(long, env = "SOAK_PARTITIONS", value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub partitions: u16,
    /// Records a second that the generator writes, besides the probes
    #[arg(long, env = "SOAK_RATE", value_name = "N", default_value_t = 150, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rate: u32,
    /// Maximum number of faults at the same time
    #[arg(long, env = "SOAK_OVERLAP", value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=8))]
    pub overlap: u16,
    /// Time between two checks
    #[arg(long, env = "SOAK_ROUND", value_name = "DURATION", default_value = "45s", value_parser = humantime::parse_duration)]
    pub round: Duration,
    /// Before every fifth round, stop all instances or all brokers for this time, in turns
    #[arg(long, env = "SOAK_OUTAGE", value_name = "DURATION", default_value = "20s", value_parser = humantime::parse_duration)]
    pub outage: Duration,
    /// Print the first N planned faults, and exit
    #[arg(long, env = "SOAK_PLAN", value_name = "N")]
    pub plan: Option<usize>,
    /// Write the results to this file, as JSON
    #[arg(long, env = "SOAK_JSON", value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Merge the results of earlier runs, print them as Markdown, and exit
    #[arg(long, value_name = "JSON", num_args = 1..)]
    pub sum: Vec<PathBuf>,
    /// Keep the folder with states and logs, also without findings
    #[arg(long, env = "SOAK_KEEP")]
    pub keep: bool,
    /// The options of the whole chain.
    #[command(flatten)]
    pub chain: ChainOptions,
}

impl Options {
    /// The kinds of faults that this run can inject. Some need more brokers than there are. The order is always the
    /// same.
    pub fn kinds(&self) -> Vec<Kind> {
        let asked: Vec<Kind> = self.faults.iter().flatten().copied().collect();
        let wanted = |fault: &&Fault| {
            let chosen = asked.is_empty() || asked.contains(&fault.kind);
            let is_excluded = match self.source_topic {
                // The copier would write into the part of the log that is cut.
                true => fault.kind == Kind::LogCut,
                false => fault.family == "source",
            };
            chosen && !is_excluded && usize::from(self.brokers) >= fault.brokers
        };
        Fault::ALL
            .iter()
            .filter(wanted)
            .map(|fault| fault.kind)
            .collect()
    }

    /// The command that repeats this run. It contains the seed, and all options that are not the default.
    pub fn repeated_by(&self, seed: u64) -> String {
        let kinds: Vec<String> = self.kinds().iter().map(ToString::to_string).collect();
        let mut command = format!("soak --minutes {} --seed {seed}", self.minutes);
        let default = Self::parse_from(["soak"]);
        let mut add = |name: &str, value: String, usual: String| {
            if value != usual {
                command += &format!(" --{name} {value}");
            }
        };
        if !self.faults.is_empty() {
            add("faults", kinds.join(","), String::new());
        }
        if let Some(program) = &self.beside {
            add("beside", program.display().to_string(), String::new());
        }
        let number = |n: u16| n.to_string();
        add(
            "instances",
            number(self.instances),
            number(default.instances),
        );
        add("brokers", number(self.brokers), number(default.brokers));
        add(
            "partitions",
            number(self.partitions),
            number(default.partitions),
        );
        add("overlap", number(self.overlap), number(default.overlap));
        add("rate", self.rate.to_string(), default.rate.to_string());
        let round = |options: &Self| humantime::format_duration(options.round).to_string();
        add("round", round(self), round(&default));
        let outage = |options: &Self| format!("{}s", options.outage.as_secs());
        add("outage", outage(self), outage(&default));
        if self.source_topic {
            command += " --source-topic";
        }
        command
    }
}
