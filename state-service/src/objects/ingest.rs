//! Accepts the reports of agents that have no Kafka client, and writes them to the reports topic.

use std::{
    panic::resume_unwind,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use common::process::time::now_ms;
use engine::scenario::general::Scenario;
use parking_lot::Mutex;
use serde_json::Value;

use super::{
    ObjectError, ObjectResult, ObjectService,
    execute::WriteReceipt,
    fields::Fields,
    login::Login,
    mapping::{HookOptions, HookRequest, Mapping, MonitorWarning, Speakers},
    report::ReportOrigin,
    rollout,
};

/// Maximum number of reports in one request.
pub(crate) const MAX_REPORTS: usize = 10_000;
/// Bodies with more bytes than this are parsed on a thread of their own.
const LARGE_BODY_BYTES: usize = 32 << 10;
/// Maximum number of warnings about monitors in the log of one minute.
const MAX_LOGGED_WARNINGS: usize = 10;

/// One item of a batch: a report, `None` if a mapping skips it, or what is wrong with it.
pub(crate) type Item<'j> = Result<Option<Fields<'j>>, String>;
/// Takes each item as soon as it is parsed, so that only one is in memory at a time.
pub(crate) type OnItem<'f> = &'f mut dyn FnMut(Item<'_>);

/// What a mapping has found out about the sender of a batch.
#[derive(Default)]
pub(crate) struct Remarks {
    warnings: Vec<(usize, MonitorWarning)>,
    speakers: Speakers,
}

/// The outcome of one item of a batch.
pub(crate) enum IngestOutcome {
    /// Kafka has stored the report. The text says why it will not count as its agent expects.
    Accepted(Option<String>),
    /// The item is not a vote, such as a test message.
    Skipped,
    Refused(ObjectError),
}

/// The outcome of a batch of reports.
pub(crate) struct Ingested {
    pub(crate) items: Vec<IngestOutcome>,
    /// Faults of the sender, such as a wrong clock, each with the index of an item.
    pub(crate) warnings: Vec<(usize, MonitorWarning)>,
    pub(crate) speakers: Speakers,
    /// The agent of the first report that has failed its check.
    pub(crate) refused_agent: Option<String>,
}

/// The agent that a report names, before any check.
pub(crate) fn named_agent(fields: &Fields<'_>) -> Option<String> {
    let agent = fields.get("agent_id")?.as_str()?;
    (!agent.trim().is_empty()).then(|| agent.to_owned())
}

impl<S: Scenario> ObjectService<S> {
    /// Writes one report about the object `id`. With a `deadline`, waits until then for the owner to apply it. Also returns
    /// the id of the agent.
    pub(crate) async fn ingest(
        &self,
        id: String,
        fields: Fields<'static>,
        login: Option<&Login>,
        deadline: Option<Instant>,
    ) -> ObjectResult<(WriteReceipt, String)> {
        let id = self.stored_id(id, Duration::ZERO).await?;
        let arrived_ms = now_ms();
        let origin = ReportOrigin {
            object: Some(&id),
            login,
            is_strict: true,
            arrived_ms,
            index: 0,
        };
        let report = self.check_report(fields, &origin)?;
        let mut receipt = (self.writer)
            .write(&self.cluster, &id, &report.value, deadline)
            .await?;
        if !receipt.is_applied && self.cluster.peers.may_have_other_rules(&self.cluster.query) {
            let (records, written) = ([(&*id, &*report.value)], vec![Ok(receipt.position)]);
            rollout::confirm_all(&self.cluster, &records, written)
                .await
                .pop()
                .transpose()?;
        }
        receipt.warning = report.warning;
        Ok((receipt, report.agent))
    }

    /// Turns the body of a webhook into reports.
    pub(crate) fn map(
        &self,
        mapping: &Mapping,
        body: &Value,
        given: &HookOptions,
        login: Option<&Login>,
        on_item: OnItem<'_>,
    ) -> Remarks {
        let request = HookRequest {
            given,
            login,
            scenario: S::name(),
            arrived_ms: now_ms(),
        };
        let mapped = (self.mappings).reports(mapping, body, &request, MAX_REPORTS + 1);
        for item in mapped.reports {
            on_item(item.map(|fields| fields.map(Fields::from)));
        }
        Remarks {
            warnings: mapped.warnings,
            speakers: mapped.speakers,
        }
    }

    /// Checks the reports that `parse` finds, and writes the good ones in their order. `is_strict` refuses unknown fields.
    /// `body_bytes` is the size of the text that `parse` reads. `parse` must stop when it has exceeded [`MAX_REPORTS`].
    pub(crate) async fn ingest_all<E: From<ObjectError> + Send + 'static>(
        self: &Arc<Self>,
        login: Option<Login>,
        is_strict: bool,
        body_bytes: usize,
        parse: impl FnOnce(&Self, OnItem<'_>) -> Result<Remarks, E> + Send + 'static,
    ) -> Result<Ingested, E> {
        let objects = Arc::clone(self);
        let check_all = move || {
            // Read the clock before `parse` does. Otherwise, a mapped validity could end before its report was observed.
            let (login, arrived_ms) = (login.as_ref(), now_ms());
            let (mut checked, mut refused_agent) = (Vec::new(), None);
            let mut check = |item: Item<'_>| {
                let origin = ReportOrigin {
                    object: None,
                    login,
                    is_strict,
                    arrived_ms,
                    index: checked.len(),
                };
                checked.push(item.map_err(ObjectError::Invalid).and_then(|fields| {
                    let agent = fields.as_ref().and_then(named_agent);
                    let report = fields.map(|fields| objects.check_report(fields, &origin));
                    report.transpose().inspect_err(|_| {
                        refused_agent.get_or_insert(agent);
                    })
                }));
            };
            let Remarks { warnings, speakers } = parse(&objects, &mut check)?;
            if checked.len() > MAX_REPORTS {
                let why = format!("at most {MAX_REPORTS} reports in one request");
                return Err(E::from(ObjectError::TooLarge(why)));
            }
            Ok((checked, warnings, speakers, refused_agent.flatten()))
        };
        // Thousands of reports would delay the other requests of this thread.
        let checked = tokio::task::spawn_blocking(move || {
            if body_bytes <= LARGE_BODY_BYTES {
                return check_all();
            }
            // The allocator keeps freed memory for each thread that lives on. A thread that ends gives it back.
            let checked = thread::scope(|scope| scope.spawn(check_all).join());
            checked.unwrap_or_else(|panic| resume_unwind(panic))
        });
        let (checked, warnings, mut speakers, refused_agent) =
            checked.await.map_err(ObjectError::internal)??;
        let good = checked.iter().flatten().flatten();
        let records: Vec<_> = good
            .map(|report| (&*report.object, &*report.value))
            .collect();
        let mut written = self.writer.send_all(&records).await;
        if self.cluster.peers.may_have_other_rules(&self.cluster.query) {
            written = rollout::confirm_all(&self.cluster, &records, written).await;
        }
        let mut written = written.into_iter();
        let items = checked.into_iter().map(|report| match report {
            Ok(Some(report)) => match written.next() {
                Some(Ok(_)) => {
                    speakers.add(&report.agent, None);
                    IngestOutcome::Accepted(report.warning)
                }
                Some(Err(error)) => IngestOutcome::Refused(error),
                None => IngestOutcome::Refused(ObjectError::NotConfirmed),
            },
            Ok(None) => IngestOutcome::Skipped,
            Err(error) => IngestOutcome::Refused(error),
        });
        let items = items.collect();
        warnings
            .iter()
            .for_each(|(_, warning)| log_warning(warning));
        Ok(Ingested {
            items,
            warnings,
            speakers,
            refused_agent,
        })
    }
}

/// Logs each kind of warning once a minute for each agent, because most monitors do not show the answer.
fn log_warning(warning: &MonitorWarning) {
    static LOGGED: Mutex<Vec<(i64, String)>> = Mutex::new(Vec::new());
    let entry = (now_ms() / 60_000, warning.topic());
    let mut logged = LOGGED.lock();
    logged.retain(|(minute, _)| *minute == entry.0);
    if logged.len() < MAX_LOGGED_WARNINGS && !logged.contains(&entry) {
        logged.push(entry);
        tracing::warn!(%warning, "a monitor needs attention");
    }
}
