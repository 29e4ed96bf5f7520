//! The metrics of the engine: one table, which `docs/reference/metrics.md` shows to operators.

use common::process::metrics::{Metric, MetricKind};

macro_rules! metrics {
    ($($constant:ident = $kind:ident $name:literal, $help:literal;)+) => {
        $(#[doc = $help] pub const $constant: &str = $name;)+
        /// All metrics of the engine.
        pub const METRICS: &[Metric] = &[
            $(Metric::new($name, MetricKind::$kind, $help)),+
        ];
    };
}

metrics! {
    RECORDS_CONSUMED = Counter "shared_state_records_consumed_total",
        "Records read from the reports topic";
    RECORDS_PROCESSED = Counter "shared_state_records_processed_total",
        "Records of the reports topic whose results are committed";
    INPUT_LAG = Gauge "shared_state_source_lag_records",
        "Records in the reports topic that the task has not processed yet, by partition";
    DELETED_RECORDS = Counter "shared_state_deleted_records_total",
        "Records that the retention of the reports topic or a source topic deleted before they were read";
    TRUNCATED_RECORDS = Counter "shared_state_truncated_records_total",
        "Processed records that the reports topic or a source topic has lost, for example by an unclean leader election";
    OUTPUTS_REPAIRED = Counter "shared_state_outputs_repaired_total",
        "Objects for which the states topic differed from the store, because Kafka had lost records";
    MISROUTED_RECORDS = Counter "shared_state_misrouted_records_total",
        "Records that were sent on because their key belongs to another partition";
    DEAD_LETTERS = Counter "shared_state_dead_letters_total",
        "Records that could not be processed and went to the dead letters, by reason";
    REPORTS_IGNORED = Counter "shared_state_reports_ignored_total",
        "Reports without effect, by reason: repeated, outdated (the agent's latest report is newer) or late (older than --freshness)";
    SIGNATURE_FAILURES = Counter "shared_state_signature_failures_total",
        "Records that went to the dead letters because their signature was missing or wrong, or had been used before";
    VOTES_EXPIRED = Counter "shared_state_votes_expired_total",
        "Votes that stopped counting because their agent fell silent";
    OBJECTS_FORGOTTEN = Counter "shared_state_objects_forgotten_total",
        "Objects that were removed because they had been idle for --forget-after";
    TRANSITIONS = Counter "shared_state_transitions_total",
        "Published changes of the state of an object";
    TIMERS_FIRED = Counter "shared_state_timers_fired_total",
        "Timers that came due";
    TIMER_PANICS = Counter "shared_state_timer_panics_total",
        "Timers at which the code of the scenario or the service has panicked";
    COMMITS = Counter "shared_state_commits_total",
        "Transactions, by outcome: committed, aborted, lost (the outcome is unknown) or failed";
    COMMIT_SECONDS = Histogram "shared_state_commit_seconds",
        "Time of a transaction, from its first record until its rows can be read";
    TASKS_RUNNING = Gauge "shared_state_tasks_running",
        "Partitions that this instance processes";
    GROUP_MEMBERS = Gauge "shared_state_unexpected_group_members",
        "Consumers in the application's consumer group, which must be empty: they can move its offsets";
    STORES_DISCARDED = Counter "shared_state_stores_discarded_total",
        "Stores that were set aside and restored from the changelog, by reason";
    DIGEST_MISMATCHES = Counter "shared_state_digest_mismatches_total",
        "Stores whose rows differ from those of their active task or of their changelog";
    RESTORED_RECORDS = Counter "shared_state_restored_records_total",
        "Changelog records read to complete the store of a task";
    STANDBY_RECORDS = Counter "shared_state_standby_records_total",
        "Changelog records read to keep standbys up to date";
    RESTORE_TABLES = Counter "shared_state_restore_tables_total",
        "Tables (SST files) that restores have written";
    RESTORE_REMAINING_RECORDS = Gauge "shared_state_restore_remaining_records",
        "Changelog records that a store still lacks before its task can start, by partition";
    RESTORE_REMAINING_SECONDS = Gauge "shared_state_restore_remaining_seconds",
        "Estimated time until a store is complete, by partition; NaN if it cannot be estimated";
    RESTORE_RATE = Gauge "shared_state_restore_records_per_second",
        "Changelog records that a restore reads in a second, by partition";
    STANDBY_LAG = Gauge "shared_state_standby_lag_records",
        "Changelog records that a standby lacks, by partition";
}

/// What an epoch adds to each counter. The counts belong to the epoch's outputs. So they reach the metrics with its commit,
/// and are dropped with the outputs of an abort or a replay.
#[derive(Debug, Default)]
#[expect(missing_docs, reason = "each field is explained by its metric")]
pub struct ResultCounts {
    pub transitions: u64,
    pub expired_votes: u64,
    pub forgotten_objects: u64,
    pub repeated_reports: u64,
    pub outdated_reports: u64,
    pub late_reports: u64,
    pub signature_failures: u64,
    pub(crate) misrouted_records: u64,
}

impl ResultCounts {
    /// Adds the counts to the metrics. A counter that does not exist yet is created, even for a count of 0.
    pub(crate) fn add_to_metrics(&self) {
        metrics::counter!(TRANSITIONS).increment(self.transitions);
        metrics::counter!(VOTES_EXPIRED).increment(self.expired_votes);
        metrics::counter!(OBJECTS_FORGOTTEN).increment(self.forgotten_objects);
        metrics::counter!(REPORTS_IGNORED, "reason" => "repeated").increment(self.repeated_reports);
        metrics::counter!(REPORTS_IGNORED, "reason" => "outdated").increment(self.outdated_reports);
        metrics::counter!(REPORTS_IGNORED, "reason" => "late").increment(self.late_reports);
        metrics::counter!(SIGNATURE_FAILURES).increment(self.signature_failures);
        metrics::counter!(MISROUTED_RECORDS).increment(self.misrouted_records);
    }
}
