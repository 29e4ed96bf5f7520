//! The metrics of the notifier: one table, which `docs/reference/metrics.md` shows to operators.

use common::process::metrics::{Metric, MetricKind, recorder};
use metrics::{IntoLabels, Label};

/// Declares a constant with the name of each metric, and the table of all metrics.
macro_rules! table {
    ($($constant:ident: $kind:ident = $name:literal, $help:literal;)*) => {
        $(pub(crate) const $constant: &str = $name;)*
        /// All metrics of the notifier.
        pub const METRICS: &[Metric] = &[$(Metric::new($name, MetricKind::$kind, $help)),*];
    };
}

table! {
    RECORDS: Counter = "notifier_records_total",
        "Records of the states topic that were read, by outcome: mailed (a recipient will be told), no-mail, tombstone or dead-letter";
    RECORDS_WAITING: Gauge = "notifier_records_waiting",
        "Changes of which a recipient should know by now, but was not told yet";
    OLDEST_RECORD_AGE: Gauge = "notifier_oldest_record_age_seconds",
        "Age of the oldest change that a recipient should know by now, but was not told; 0 if there is none";
    ALARMS_UNHEARD: Counter = "notifier_alarms_without_recipient_total",
        "Alarms that no route reports to any recipient; the log names their objects";
    MAILS_SENT: Counter = "notifier_mails_sent_total",
        "Mails that the mail server accepted";
    MAILS_REFUSED: Counter = "notifier_mails_refused_total",
        "Mails that the mail server refused for good; they are in the dead letters";
    MAIL_RETRIES: Counter = "notifier_mail_retries_total",
        "Attempts after which a mail is sent again, by kind: retry (not accepted) or unknown (no answer)";
    MAIL_SECONDS: Histogram = "notifier_mail_seconds",
        "Time for the mail server to accept a mail";
    CONNECT_FAILURES: Counter = "notifier_connect_failures_total",
        "Connections to the mail server that failed";
    UNDECODABLE: Counter = "notifier_undecodable_total",
        "Records that are not states and went to the dead letters, by reason";
    PARTITIONS: Gauge = "notifier_partitions",
        "Partitions of the states topic that this notifier reads; 0 while it stands by";
    ACTIVE: Gauge = "notifier_active",
        "1 if this notifier is the active one, 0 while it stands by";
    INCIDENTS: Gauge = "notifier_incidents",
        "Open incidents, and those whose end must still be told or repeated";
    OUTAGE: Gauge = "notifier_outage",
        "1 during an outage of Kafka or the application, in which alarms cannot get through";
    HEARTBEATS: Counter = "notifier_heartbeats_total",
        "Requests to the heartbeat URL, by outcome: accepted or failed";
    BUILD_INFO: Gauge = "notifier_build_info",
        "1, with the version and the application id as labels";
}

/// The labels of an application's series. A notifier with only one application has none.
#[derive(Debug, Clone, Default)]
pub(crate) struct ApplicationLabels(Vec<Label>);

impl ApplicationLabels {
    pub(crate) fn with(
        mut self,
        name: &'static str,
        value: impl Into<metrics::SharedString>,
    ) -> Self {
        self.0.push(Label::new(name, value));
        self
    }
}

impl IntoLabels for ApplicationLabels {
    fn into_labels(self) -> metrics::LabelSet {
        self.0.into_labels()
    }
}

/// Registers the metrics at the recorder of this process.
pub(crate) fn define() {
    recorder().define(METRICS);
    recorder().start_at_zero(HEARTBEATS, "outcome", ["accepted", "failed"]);
}

/// Starts the counters of an application at 0.
pub(crate) fn start(application_id: &str, labels: &ApplicationLabels) {
    for counter in [ALARMS_UNHEARD, MAILS_SENT, MAILS_REFUSED, CONNECT_FAILURES] {
        metrics::counter!(counter, labels.clone()).increment(0);
    }
    let start_each = |counter: &'static str, name, values: &[&'static str]| {
        for value in values {
            metrics::counter!(counter, labels.clone().with(name, *value)).increment(0);
        }
    };
    start_each(
        RECORDS,
        "outcome",
        &["mailed", "no-mail", "tombstone", "dead-letter"],
    );
    start_each(MAIL_RETRIES, "kind", &["retry", "unknown"]);
    start_each(UNDECODABLE, "reason", &common::kafka::record::REASONS);
    metrics::gauge!(BUILD_INFO, "version" => common::RELEASE, "application" => application_id.to_owned()).set(1);
}
