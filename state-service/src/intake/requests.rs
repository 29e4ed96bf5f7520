//! Accepts the reports of agents that have no Kafka client, and writes them to the reports topic.

use std::{
    panic::resume_unwind,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use common::{process::time::now_ms, schema::urls::without_secrets};
use mappings::{
    CHUNK_ITEMS, Hooks, MappedBody, MessageDigest, MonitorWarning, Skips, Speakers, fields::Fields,
    login::Login,
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, task::block_in_place};

use super::{
    admission::{Admission, AdmittedReport, IncomingReport},
    doubts::TimeRules,
    origin::{ReportOrigin, SHIPPER_TIME},
    rollout,
};
use crate::objects::{ObjectError, ObjectResult, ObjectService, execute::WriteReceipt};

/// Maximum number of reports in one request, unless it is a webhook.
pub(crate) const MAX_REPORTS: usize = 10_000;
/// Bodies with up to this many bytes are parsed at once, because a change of threads would take longer.
const SMALL_BODY_BYTES: usize = 32 << 10;
/// Maximum number of warnings about monitors in the log of one minute.
const MAX_LOGGED_WARNINGS: usize = 10;

/// One item of a batch: a report, `None` if a mapping skips it, or what is wrong with it.
pub(crate) type Item<'j> = Result<Option<Fields<'j>>, String>;
/// Takes each item as soon as it is parsed, so that only one is in memory at a time.
pub(crate) type OnItem<'f> = &'f mut dyn FnMut(Item<'_>);

/// Where the reports of a batch come from.
pub(crate) struct BatchOrigin {
    pub(crate) login: Option<Login>,
    /// Has a mapping made the reports? If not, unknown fields are refused, and so are more than [`MAX_REPORTS`].
    pub(crate) is_hook: bool,
    /// `None` if the body, or a part of it, is still packed.
    pub(crate) body_bytes: Option<usize>,
    /// Were bytes that are not UTF-8 replaced?
    pub(crate) has_bad_bytes: bool,
}

/// The outcome of a batch of reports.
#[derive(Default)]
pub(crate) struct Ingested {
    /// The number of reports that Kafka has stored.
    pub(crate) accepted: usize,
    /// The number of items that are not votes, such as test messages.
    pub(crate) skipped: usize,
    /// The first [`MAX_REPORTS`] refusals, each with the index of its item.
    pub(crate) refused: Vec<(usize, ObjectError)>,
    /// The first [`MAX_REPORTS`] accepted reports that will not count as their agent expects, each with its index and the reason.
    pub(crate) doubts: Vec<(usize, String)>,
    /// Faults of the sender, such as a wrong clock, each with the index of an item.
    pub(crate) warnings: Vec<(usize, MonitorWarning)>,
    pub(crate) speakers: Speakers,
    pub(crate) skips: Skips,
    /// See [`MappedBody::is_inconclusive`].
    pub(crate) is_inconclusive: bool,
    /// The agent of the first report that has failed its check.
    pub(crate) refused_agent: Option<String>,
    digest: MessageDigest,
    /// The number of items so far.
    count: usize,
    /// Has Kafka failed to confirm a report? Then the sender repeats the batch, and the rest of it is not written.
    is_unconfirmed: bool,
}

impl Ingested {
    fn refuse(&mut self, error: ObjectError) {
        let is_temporary = !matches!(
            error,
            ObjectError::Invalid(_) | ObjectError::TooLarge(_) | ObjectError::OtherAgent { .. }
        );
        if self.refused.len() < MAX_REPORTS {
            self.refused.push((self.count, error));
        } else if is_temporary {
            // The sender must learn that it should try again.
            self.refused[MAX_REPORTS - 1] = (self.count, error);
        }
    }
}

/// A report that can be written, or `None` for a skipped item.
type CheckedItem = ObjectResult<Option<AdmittedReport>>;

/// The agent that a report names, before any check.
pub(crate) fn named_agent(fields: &Fields<'_>) -> Option<String> {
    let agent = fields.get("agent_id")?.as_str()?;
    (!agent.trim().is_empty()).then(|| agent.to_owned())
}

/// The entrance for reports that arrive by HTTP.
pub(crate) struct RequestIntake {
    pub(crate) objects: Arc<ObjectService>,
    pub(crate) admission: Admission,
    pub(crate) hooks: Hooks,
    pub(crate) time_rules: TimeRules,
}

impl RequestIntake {
    /// Writes one report about the object `id`. With a `deadline`, waits until then for the owner to apply it. Also returns
    /// the id of the agent.
    pub(crate) async fn ingest(
        &self,
        id: String,
        fields: Fields<'static>,
        login: Option<&Login>,
        deadline: Option<Instant>,
    ) -> ObjectResult<(WriteReceipt, String)> {
        let id = without_secrets(&id).into_owned();
        let id = self.objects.stored_id(id, Duration::ZERO).await?;
        let arrived_ms = now_ms();
        let origin = ReportOrigin {
            object: Some(&id),
            login,
            is_strict: true,
            reads_shipper_time: self.reads_shipper_time(),
            has_bad_bytes: false,
            arrived_ms,
            index: 0,
        };
        let report = self.admit(fields, &origin)?;
        let doubt = self.time_rules.doubt(&report, arrived_ms);
        let ObjectService {
            cluster, writer, ..
        } = &*self.objects;
        let mut receipt = writer.write(cluster, &id, &report.value, deadline).await?;
        if !receipt.is_applied && cluster.peers.may_have_other_rules(&cluster.query) {
            let records = [(&*id, &*report.value)];
            let written = vec![Ok(receipt.position)];
            rollout::confirm_all(cluster, &records, written)
                .await
                .pop()
                .transpose()?;
        }
        receipt.warning = doubt;
        Ok((receipt, report.agent))
    }

    /// Checks the reports that `parse` finds, and writes the good ones in their order. Unless it reads the body of a hook,
    /// `parse` must stop when it has exceeded [`MAX_REPORTS`].
    pub(crate) async fn ingest_all<E: From<ObjectError> + Send + 'static>(
        self: &Arc<Self>,
        batch: BatchOrigin,
        parse: impl FnOnce(&Self, OnItem<'_>) -> Result<MappedBody, E> + Send + 'static,
    ) -> Result<Ingested, E> {
        let is_small = batch
            .body_bytes
            .is_some_and(|bytes| bytes <= SMALL_BODY_BYTES);
        let intake = Arc::clone(self);
        let runtime = Handle::current();
        let check = move || intake.check_all(&batch, &runtime, parse);
        let (checked, mut ingested) = if is_small {
            check()?
        } else {
            on_own_thread(check).await??
        };
        self.write_all(checked, &mut ingested).await;
        if ingested.refused.is_empty() {
            self.hooks
                .note_stored(std::mem::take(&mut ingested.digest), now_ms());
        }
        ingested
            .warnings
            .iter()
            .for_each(|(_, warning)| log_warning(warning));
        Ok(ingested)
    }

    fn admit(&self, fields: Fields<'_>, origin: &ReportOrigin<'_>) -> ObjectResult<AdmittedReport> {
        Ok(self
            .admission
            .admit(IncomingReport::Fields(fields), origin)?)
    }

    /// A scenario may have a field of its own with the name of the shipper's time.
    fn reads_shipper_time(&self) -> bool {
        !self.hooks.has_field(SHIPPER_TIME)
    }

    /// Parses a body and checks its reports. Returns those that are not written yet: a webhook can have any number of
    /// reports, so they are written in chunks on the way.
    fn check_all<E: From<ObjectError>>(
        &self,
        batch: &BatchOrigin,
        runtime: &Handle,
        parse: impl FnOnce(&Self, OnItem<'_>) -> Result<MappedBody, E>,
    ) -> Result<(Vec<CheckedItem>, Ingested), E> {
        // Read the clock before `parse` does. Otherwise, a mapped validity could end before its report was observed.
        let login = batch.login.as_ref();
        let arrived_ms = now_ms();
        let reads_shipper_time = self.reads_shipper_time();
        let mut ingested = Ingested::default();
        let mut checked = Vec::new();
        let mut refused_agent = None;
        let mut mapped = parse(self, &mut |item: Item<'_>| {
            if batch.is_hook && checked.len() == CHUNK_ITEMS {
                let written = self.write_all(std::mem::take(&mut checked), &mut ingested);
                block_in_place(|| runtime.block_on(written));
            }
            let origin = ReportOrigin {
                object: None,
                login,
                is_strict: !batch.is_hook,
                reads_shipper_time,
                has_bad_bytes: batch.has_bad_bytes,
                arrived_ms,
                index: ingested.count + checked.len(),
            };
            checked.push(item.map_err(ObjectError::Invalid).and_then(|fields| {
                let agent = fields.as_ref().and_then(named_agent);
                let report = fields.map(|fields| self.admit(fields, &origin));
                report.transpose().inspect_err(|_| {
                    refused_agent.get_or_insert(agent);
                })
            }));
        })?;
        if checked.len() > MAX_REPORTS {
            let why = format!("at most {MAX_REPORTS} reports in one request");
            return Err(E::from(ObjectError::TooLarge(why)));
        }
        ingested
            .speakers
            .0
            .keys()
            .for_each(|agent| mapped.speakers.add(agent, None));
        ingested.warnings = mapped.warnings;
        ingested.speakers = mapped.speakers;
        let skip_warnings = MonitorWarning::about(&mapped.skips).map(|warning| (0, warning));
        ingested.warnings.extend(skip_warnings);
        ingested.skips = mapped.skips;
        ingested.is_inconclusive = mapped.is_inconclusive;
        ingested.digest = mapped.digest;
        ingested.refused_agent = refused_agent.flatten();
        Ok((checked, ingested))
    }

    /// Writes the good reports among the next items of a batch, and adds the outcome of each item to `ingested`.
    async fn write_all(&self, items: Vec<CheckedItem>, ingested: &mut Ingested) {
        let sent_ms = now_ms();
        let good = items
            .iter()
            .flatten()
            .flatten()
            .filter(|_| !ingested.is_unconfirmed);
        let records: Vec<_> = good
            .map(|report| (report.object_as_sent(), &*report.value))
            .collect();
        let ObjectService {
            cluster, writer, ..
        } = &*self.objects;
        let mut written = writer.send_all(&records).await;
        if cluster.peers.may_have_other_rules(&cluster.query) {
            written = rollout::confirm_all(cluster, &records, written).await;
        }
        let mut written = written.into_iter();
        for item in items {
            // Only the items with a report were written.
            let stored = match item {
                Ok(Some(report)) => {
                    let result = written.next().unwrap_or(Err(ObjectError::NotConfirmed));
                    result.map(|_| Some(report))
                }
                other => other,
            };
            match stored {
                Ok(Some(report)) => {
                    ingested.accepted += 1;
                    ingested.speakers.add(&report.agent, None);
                    let doubt = self
                        .time_rules
                        .doubt(&report, sent_ms)
                        .filter(|_| ingested.doubts.len() < MAX_REPORTS);
                    ingested
                        .doubts
                        .extend(doubt.map(|why| (ingested.count, why)));
                }
                Ok(None) => ingested.skipped += 1,
                Err(error) => {
                    ingested.is_unconfirmed |= error == ObjectError::NotConfirmed;
                    ingested.refuse(error);
                }
            }
            ingested.count += 1;
        }
    }
}

/// Runs long `work`, which would delay the other requests of this thread.
async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> ObjectResult<T> {
    // The allocator keeps freed memory for each thread that lives on. A thread that ends gives it back.
    let done = tokio::task::spawn_blocking(move || {
        let done = thread::spawn(work).join();
        done.unwrap_or_else(|panic| resume_unwind(panic))
    });
    done.await.map_err(ObjectError::internal)
}

/// Logs each kind of warning once a minute for each agent, because most monitors do not show the answer.
pub(crate) fn log_warning(warning: &MonitorWarning) {
    static LOGGED: Mutex<Vec<(i64, String)>> = Mutex::new(Vec::new());
    let entry = (now_ms() / 60_000, warning.topic());
    let mut logged = LOGGED.lock();
    logged.retain(|(minute, _)| *minute == entry.0);
    if logged.len() < MAX_LOGGED_WARNINGS && !logged.contains(&entry) {
        logged.push(entry);
        tracing::warn!(%warning, "a monitor needs attention");
    }
}
