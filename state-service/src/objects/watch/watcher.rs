//! Makes the server-sent events for one client: the current states first, then every transition.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::body::Bytes;
use common::process::time::now_ms;
use serde_json::json;
use tokio::{sync::watch, task::JoinHandle};

use super::{
    feed::TransitionFeed, position::FeedPosition, snapshot_reader::SnapshotReader,
    transitions::event,
};
use crate::{
    budget::{HttpBudget, PAGE_BYTES, Reserved},
    cluster::{ClusterError, OWNER_TIMEOUT},
    metrics::WATCHERS,
    objects::{
        ObjectError,
        list::{ListItem as _, ListQuery, Page, VerdictFilter},
    },
};

/// After this time without another event, the client gets an event `alive`, which says that it has missed nothing.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of transitions that are read at once.
const BATCH: usize = 64;
/// Transitions are sent as soon as they have this size. Each watcher has its own copy of them until its client has read
/// them, so large ones would take much memory during a storm.
const MAX_CHUNK_BYTES: usize = 8 << 10;
/// Number of objects on a page of the snapshot. A client that stops reading keeps one page in memory.
const SNAPSHOT_PAGE_SIZE: usize = 250;
/// Memory in bytes that is reserved for the events of such a page, until their size is known.
const SNAPSHOT_PAGE_BYTES: usize = 2 << 20;
/// Memory for a remembered version in bytes, without its object id.
const VERSION_BYTES: usize = 80;
/// For up to this time after the snapshot, the states topic can still deliver transitions that the snapshot already
/// includes.
const REPEATED_FOR: Duration = Duration::from_secs(60);

/// Why a client cannot begin to watch.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WatchError {
    #[error("this instance has not read the last transitions yet")]
    Behind,
    #[error("this event is too old: watch without Last-Event-ID, to start with the current states")]
    TooOld,
}

/// A client that watches.
pub(crate) struct Watcher<S: SnapshotReader> {
    objects: Arc<S>,
    feed: Arc<TransitionFeed>,
    budget: Arc<HttpBudget>,
    filter: VerdictFilter,
    latest: watch::Receiver<Option<u64>>,
    phase: WatchPhase<S::Item>,
    /// Number of the next transition.
    next: u64,
    /// Transitions before this position are skipped.
    from: FeedPosition,
    /// Transitions with a lower number were read before the client connected. Their events get new ids, because the
    /// client may continue from an event of another instance.
    resumed_until: u64,
    /// The versions of recently changed objects in the snapshot. The same transitions may come again afterwards.
    listed: HashMap<String, i64>,
    /// The memory of `listed`, and its size in bytes.
    listed_memory: (Reserved, usize),
    /// When the snapshot was complete: the number of the next transition, and the time.
    listed_until: (u64, Instant),
    /// When the client connected, in ms since 1970.
    begun_ms: i64,
    /// When events were last sent.
    sent: Instant,
    _count: WatcherGauge,
}

enum WatchPhase<T> {
    /// The snapshot is being sent. The query selects its next page. [`PageTask`] is present while that page is being
    /// read.
    Snapshot(ListQuery, Option<PageTask<T>>),
    /// Transitions are being sent.
    Live,
}

/// The task that reads a page of the snapshot. Dropping this aborts the task, for example when the client has
/// disconnected.
struct PageTask<T>(JoinHandle<Result<(Page<T>, Reserved), ObjectError>>);

impl<T> Drop for PageTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<S: SnapshotReader> Watcher<S> {
    /// Begins after the event `last`; without one, with a snapshot of the states.
    pub(crate) async fn start(
        objects: Arc<S>,
        feed: Arc<TransitionFeed>,
        budget: Arc<HttpBudget>,
        filter: VerdictFilter,
        last: Option<FeedPosition>,
    ) -> Result<Self, WatchError> {
        let mut latest = feed.latest();
        let caught_up = latest.wait_for(Option::is_some);
        if !matches!(
            tokio::time::timeout(OWNER_TIMEOUT, caught_up).await,
            Ok(Ok(_))
        ) {
            return Err(WatchError::Behind);
        }
        if let Some(last) = &last {
            let known = feed.transitions().read().after(last);
            known.ok_or(WatchError::TooOld)?;
            // The instance that sent `last` may have read more of the topic than this one. Without this wait, the next
            // events would have older ids than `last`. A client that continues from such an id would get transitions twice.
            let reached =
                latest.wait_for(|_| feed.transitions().read().position().is_at_least(last));
            if !matches!(
                tokio::time::timeout(OWNER_TIMEOUT, reached).await,
                Ok(Ok(_))
            ) {
                // If this instance is up to date, then `last` belongs to a topic that was deleted since.
                return Err(if is_up_to_date(&*objects, &feed) {
                    WatchError::TooOld
                } else {
                    WatchError::Behind
                });
            }
        }
        let transitions = feed.transitions().read();
        let (phase, next, resumed_until) = match &last {
            Some(last) => (
                WatchPhase::Live,
                transitions.after(last).ok_or(WatchError::TooOld)?,
                transitions.end(),
            ),
            None => {
                let query = ListQuery {
                    verdicts: filter.clone(),
                    limit: Some(SNAPSHOT_PAGE_SIZE),
                    ..ListQuery::default()
                };
                (WatchPhase::Snapshot(query, None), transitions.end(), 0)
            }
        };
        Ok(Self {
            from: last.unwrap_or_else(|| transitions.position().clone()),
            objects,
            feed: Arc::clone(&feed),
            filter,
            latest,
            phase,
            next,
            resumed_until,
            listed: HashMap::new(),
            listed_memory: (budget.versions.empty(), 0),
            budget,
            listed_until: (0, Instant::now()),
            begun_ms: now_ms(),
            sent: Instant::now(),
            _count: WatcherGauge::new(),
        })
    }

    /// The first page of the snapshot; `None` if there is no snapshot, or the page is slow. Reading it before the answer
    /// begins lets the client get an error as the status.
    pub(crate) async fn first_page(&mut self) -> Result<Option<Bytes>, ObjectError> {
        // While Kafka does not answer, the read fails after `OWNER_TIMEOUT`. Wait a little longer to get that error.
        self.page(OWNER_TIMEOUT + Duration::from_secs(1))
            .await
            .transpose()
    }

    /// Waits for the next events. Returns `None` if the snapshot cannot be read, or if the client reads so slowly that its
    /// next transition is no longer in memory.
    pub(crate) async fn next_events(&mut self) -> Option<Bytes> {
        let events = match self.phase {
            WatchPhase::Snapshot(..) => self.snapshot().await,
            WatchPhase::Live => self.transitions().await.map(Bytes::from),
        };
        self.sent = Instant::now();
        events
    }

    /// The next page of the snapshot, or a heartbeat while it is being read.
    async fn snapshot(&mut self) -> Option<Bytes> {
        match self.page(HEARTBEAT_INTERVAL).await {
            Some(Ok(events)) => Some(events),
            Some(Err(error)) => {
                // The client connects again, and gets the error as the status if it lasts.
                tracing::debug!(%error, "a snapshot ends early");
                None
            }
            // Without heartbeats, the client notices that it may miss transitions.
            None => is_up_to_date(&*self.objects, &self.feed).then(|| alive(None).into()),
        }
    }

    /// The next page of the snapshot; `None` if reading it takes longer than `timeout`.
    async fn page(&mut self, timeout: Duration) -> Option<Result<Bytes, ObjectError>> {
        let WatchPhase::Snapshot(query, reading) = &mut self.phase else {
            return None;
        };
        let unreadable = || ClusterError::unavailable("the states cannot be read").into();
        let PageTask(task) = reading.get_or_insert_with(|| {
            let (objects, query) = (Arc::clone(&self.objects), query.clone());
            let budget = Arc::clone(&self.budget);
            let page = async move {
                // Wait here first, so that only a few watchers at a time are in the queue of other requests.
                let for_events = budget.snapshots.reserve(SNAPSHOT_PAGE_BYTES).await;
                let _for_states = budget.requests(PAGE_BYTES).reserve(PAGE_BYTES).await;
                // Like in a request handler, a panic fails only this request.
                let page = common::process::panics::catch_async(objects.page(&query)).await;
                Ok((page.unwrap_or_else(|_| Err(unreadable()))?, for_events))
            };
            PageTask(tokio::spawn(page))
        });
        let read = tokio::time::timeout(timeout, task).await.ok()?;
        *reading = None;
        let (page, memory) = match read {
            Ok(Ok(page)) => page,
            Ok(Err(error)) => return Some(Err(error)),
            Err(_) => return Some(Err(unreadable())),
        };
        let mut events = String::new();
        let recent_ms = self.begun_ms - i64::try_from(REPEATED_FOR.as_millis()).unwrap_or_default();
        for state in &page.objects {
            events.push_str(&event("state", None, state));
            // Without memory for the version, the client may get a transition that its snapshot already includes.
            let (reserved, bytes) = &mut self.listed_memory;
            let needed = *bytes + VERSION_BYTES + state.object_id().len();
            if let Some((version, _)) =
                S::version(state).filter(|(_, since_ms)| *since_ms >= recent_ms)
                && reserved.resize(needed)
            {
                *bytes = needed;
                self.listed.insert(state.object_id().to_owned(), version);
            }
        }
        match page.next {
            Some(last) => query.after = Some(last),
            None => {
                let at = json!({ "at_ms": now_ms() });
                events.push_str(&event("live", Some(&self.from), &at));
                let end = self.feed.transitions().read().end();
                self.listed_until = (end, Instant::now());
                self.phase = WatchPhase::Live;
            }
        }
        events.shrink_to_fit();
        Some(Ok(memory.attach_to(events.into())))
    }

    /// The next transitions, or a heartbeat.
    async fn transitions(&mut self) -> Option<String> {
        loop {
            self.latest.mark_unchanged();
            let first = self.next;
            let (batch, position) = {
                let transitions = self.feed.transitions().read();
                let batch = transitions.range(self.next, BATCH)?;
                let is_last = self.next + batch.len() as u64 == transitions.end();
                (batch, is_last.then(|| transitions.position().clone()))
            };
            let mut events = String::new();
            for (number, transition) in (first..).zip(&batch) {
                if events.len() >= MAX_CHUNK_BYTES {
                    break;
                }
                self.next = number + 1;
                let resumed;
                let event = if number < self.resumed_until {
                    resumed = transition.event_after(&mut self.from);
                    resumed.as_deref()
                } else {
                    let is_new = !transition.is_before(&self.from);
                    is_new.then_some(transition.event.as_str())
                };
                let is_repeated = match transition.version {
                    Some(version) => {
                        let listed = self.listed.get(&transition.object_id);
                        listed.is_some_and(|listed| version <= *listed)
                    }
                    None => {
                        self.listed.remove(&transition.object_id);
                        false
                    }
                };
                let mut verdicts = transition.verdicts.iter();
                let is_selected = transition.version.is_none()
                    || verdicts.any(|verdict| self.filter.has(verdict));
                if let Some(event) = event.filter(|_| is_selected && !is_repeated) {
                    events.push_str(event);
                }
            }
            let (end, at) = self.listed_until;
            if self.listed_memory.1 > 0 && self.next >= end && at.elapsed() > REPEATED_FOR {
                self.listed = HashMap::new();
                self.listed_memory = (self.budget.versions.empty(), 0);
            }
            if !events.is_empty() {
                return Some(events);
            }
            let pause = HEARTBEAT_INTERVAL.saturating_sub(self.sent.elapsed());
            if pause.is_zero() {
                if is_up_to_date(&*self.objects, &self.feed) {
                    // With the id, the client can continue from here, even if it gets few events because of its filter.
                    return Some(alive(position.as_ref()));
                }
                self.sent = Instant::now();
            } else if batch.is_empty()
                && let Ok(Err(_)) = tokio::time::timeout(pause, self.latest.changed()).await
            {
                return None;
            }
        }
    }
}

/// While Kafka or the schema registry does not answer, this instance may miss transitions.
fn is_up_to_date<S: SnapshotReader>(objects: &S, feed: &TransitionFeed) -> bool {
    objects.cluster().query.is_connected() && !feed.is_waiting()
}

/// The heartbeat: an event that only says that the client has missed nothing.
fn alive(position: Option<&FeedPosition>) -> String {
    event("alive", position, &json!({ "at_ms": now_ms() }))
}

/// Counts the watchers in a metric.
struct WatcherGauge;

impl WatcherGauge {
    fn new() -> Self {
        metrics::gauge!(WATCHERS).increment(1.0);
        Self
    }
}

impl Drop for WatcherGauge {
    fn drop(&mut self) {
        metrics::gauge!(WATCHERS).decrement(1.0);
    }
}
