//! Settings of the engine, as command-line flags.

use std::{path::PathBuf, time::Duration};

use common::kafka::topics::check_application_id;

use super::InstanceOptions;
use crate::{membership::AssignmentRules, store::memory::MIN_MIB, task::intake::MAX_RECORD_BYTES};

/// Settings of an instance of an application.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Application")]
#[group(skip)]
pub struct InstanceArgs {
    /// Names the application, its topics and its consumer group. All its instances must run the same program. Default: the
    /// scenario's name
    #[arg(long, env = "APPLICATION_ID", value_name = "NAME", value_parser = check_application_id)]
    pub application_id: Option<String>,
    /// Names this instance; default: a name kept in the state directory
    #[arg(long, env = "INSTANCE_ID", value_name = "NAME", value_parser = check_application_id)]
    pub instance_id: Option<String>,
    /// Label of this instance's location; standbys are placed on other racks than the active copy
    #[arg(long, env = "RACK", value_name = "LABEL")]
    pub rack: Option<String>,
    /// Standby copies of each partition, if there are enough instances
    #[arg(
        long,
        env = "NUM_STANDBY_REPLICAS",
        value_name = "N",
        default_value_t = 1
    )]
    pub num_standby_replicas: u32,
    /// A store that is at most this many changelog records behind can take over at once; others catch up first
    #[arg(
        long,
        env = "ACCEPTABLE_RECOVERY_LAG",
        value_name = "RECORDS",
        default_value_t = 10_000
    )]
    pub acceptable_recovery_lag: u32,
    /// How long to wait for an absent instance before its partitions move to one without a caught-up copy
    #[arg(long, env = "RESTART_GRACE", value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    pub restart_grace: Duration,
    /// Directory of the stores; several instances can share it, each uses its own folder
    #[arg(
        long,
        env = "STATE_DIR",
        value_name = "DIR",
        default_value = "shared-state-data"
    )]
    pub state_dir: PathBuf,
    /// Number of partitions of new topics; existing topics keep theirs
    #[arg(long, env = "PARTITIONS", value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub partitions: u32,
    /// Replication factor of new topics; -1 is three, or as many as there are brokers
    #[arg(
        long,
        env = "REPLICATION_FACTOR",
        value_name = "N",
        default_value_t = -1,
        allow_negative_numbers = true
    )]
    pub replication_factor: i32,
    /// Worker threads; the partitions are divided among them. With a commit interval around 10 ms, two workers reduce
    /// latency
    #[arg(long, env = "WORKERS", value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub workers: u32,
    /// The instance exits if one of its threads is unresponsive for this long, so that other instances take over
    #[arg(long, env = "STUCK_AFTER", value_name = "DURATION", default_value = "1m", value_parser = humantime::parse_duration)]
    pub stuck_after: Duration,
    /// The instance is not ready if an agent's open transaction blocks reports for this long
    #[arg(long, env = "OPEN_TRANSACTION_LIMIT", value_name = "DURATION", default_value = "2m", value_parser = humantime::parse_duration)]
    pub open_transaction_limit: Duration,
    /// Time between commits; a change can be read after its commit. Ten times longer while the instance catches up. If not
    /// set, a busy instance commits reports that change no state only once a second, or every two seconds without standbys
    #[arg(long, env = "COMMIT_INTERVAL", value_name = "DURATION", default_value = "100ms", value_parser = humantime::parse_duration)]
    pub commit_interval: Duration,
    /// The memory budget of the process, in MiB; at least 160. Default in a container with a limit: up to three quarters of it.
    /// Otherwise: an eighth of its share of the machine's memory, but at least 576 if that fits
    #[arg(
        long,
        env = "MEMORY_MB",
        value_name = "MIB",
        default_value_t = 576,
        hide_default_value = true
    )]
    pub memory_mb: usize,
    /// Maximum length of an object id, in bytes
    #[arg(
        long,
        env = "MAX_OBJECT_ID_BYTES",
        value_name = "BYTES",
        default_value_t = 512
    )]
    pub max_object_id_bytes: usize,
    /// Maximum size of a record, in bytes
    #[arg(
        long,
        env = "MAX_RECORD_BYTES",
        value_name = "BYTES",
        default_value_t = MAX_RECORD_BYTES
    )]
    pub max_record_bytes: usize,
}

impl InstanceArgs {
    /// The rules for assigning partitions.
    #[must_use]
    pub fn rules(&self) -> AssignmentRules {
        AssignmentRules {
            standbys: self.num_standby_replicas as usize,
            acceptable_lag: i64::from(self.acceptable_recovery_lag),
        }
    }

    /// The options of the instance.
    #[must_use]
    pub fn options(&self) -> InstanceOptions {
        InstanceOptions {
            open_transaction_limit: self.open_transaction_limit,
            ..Default::default()
        }
    }

    /// Validates the settings. Returns one sentence for each mistake.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut mistakes = Vec::new();
        if self.commit_interval < Duration::from_millis(1)
            || self.commit_interval > Duration::from_secs(10)
        {
            mistakes.push("commit-interval: must be between 1ms and 10s".into());
        }
        if self.replication_factor == 0 || self.replication_factor < -1 {
            mistakes.push("replication-factor: must be -1 or at least 1".into());
        }
        if self.max_object_id_bytes == 0 {
            mistakes.push("max-object-id-bytes: must be at least 1".into());
        }
        if self.memory_mb < MIN_MIB {
            mistakes.push(format!("memory-mb: must be at least {MIN_MIB}"));
        }
        mistakes
    }
}
