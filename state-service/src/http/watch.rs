//! Answers `GET /v1/watch` with server-sent events: the current states first, then every transition.

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    body::{Body, Bytes},
    extract::{Extension, Query, State, rejection::QueryRejection},
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use common::{http::access::Peer, now_ms};
use engine::scenario::general::Scenario;
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::json;
use tokio::{sync::watch, task::JoinHandle};

use super::{
    App, Problem, Shared,
    list::{Filter, ListOptions, Page, page},
};
use crate::{
    cluster::PATIENCE,
    metrics::WATCHERS,
    news::{Position, event},
};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// After this time without another event, the client gets an event `alive`, which says that it has missed nothing.
const ALIVE_EVERY: Duration = Duration::from_secs(2);
/// Maximum number of transitions that are read at once.
const BATCH: usize = 500;
/// Transitions are sent as soon as they have this size. Each watcher has its own copy of them until its client has read
/// them, so large ones would take much memory during a storm.
const SENT_BYTES: usize = 64 << 10;
/// For up to this time after the snapshot, the states topic can still deliver transitions that the snapshot already
/// includes.
const REPEATED_FOR: Duration = Duration::from_secs(60);

/// Query parameters of a watch request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WatchOptions {
    /// Send only transitions from or to one of these verdicts, which are separated by commas.
    verdict: Option<String>,
    /// The id of the last event that the client has received, if it cannot send the header `Last-Event-ID`.
    last_event_id: Option<String>,
}

/// GET /v1/watch: the current states, then every transition.
pub(crate) async fn watch<S: Scenario>(
    State(shared): State<Shared<S>>,
    Extension(Peer(peer)): Extension<Peer>,
    headers: HeaderMap,
    options: Result<Query<WatchOptions>, QueryRejection>,
) -> Result<Response, Problem> {
    let access_changes = shared.access.changes();
    // The login may have been removed since it was checked, while the body of the request arrived.
    if shared.access.caller(&headers, Some(peer)).await.is_err() {
        let why = "log in, or send a valid token";
        return Err(Problem::new(StatusCode::UNAUTHORIZED, why));
    }
    let app = shared.app()?;
    let Query(options) = options.map_err(|e| Problem::bad_request(e.body_text()))?;
    let filter = Filter::of::<S>(options.verdict.as_deref())?;
    // A browser that connects again sends the same URL, and a newer header.
    let header = headers.get(LAST_EVENT_ID).and_then(|id| id.to_str().ok());
    let mut last = [header, options.last_event_id.as_deref()]
        .into_iter()
        .flatten();
    let last = last.find(|id| !id.is_empty()).map(str::parse::<Position>);
    let last = last.transpose().map_err(Problem::bad_request)?;

    let mut latest = app.news.latest();
    let caught_up = latest.wait_for(Option::is_some);
    if !matches!(tokio::time::timeout(PATIENCE, caught_up).await, Ok(Ok(_))) {
        return Err(behind());
    }
    if let Some(last) = &last {
        let known = app.news.transitions().read().after(last);
        known.ok_or_else(too_old)?;
        // The instance that sent `last` may have read more of the topic than this one. Without this wait, the next
        // events would have older ids than `last`. A client that continues from such an id would get transitions twice.
        let reached = latest.wait_for(|_| {
            let transitions = app.news.transitions().read();
            transitions.position().is_at_least(last)
        });
        if !matches!(tokio::time::timeout(PATIENCE, reached).await, Ok(Ok(_))) {
            // If this instance has all news, the topic is another one, which was created later.
            return Err(match has_all_news(&app) {
                true => too_old(),
                false => behind(),
            });
        }
    }
    let mut watcher = {
        let transitions = app.news.transitions().read();
        let next = match &last {
            None => transitions.end(),
            Some(last) => transitions.after(last).ok_or_else(too_old)?,
        };
        Watcher {
            phase: match last {
                None => Phase::Snapshot(ListOptions::of(options.verdict), None),
                Some(_) => Phase::Live,
            },
            resumed_until: last.as_ref().map_or(0, |_| transitions.end()),
            from: last.unwrap_or_else(|| transitions.position().clone()),
            next,
            filter,
            latest,
            listed: HashMap::new(),
            listed_until: (0, Instant::now()),
            begun_ms: now_ms(),
            sent: Instant::now(),
            access_changes,
            app: Arc::clone(&app),
            shared,
            _count: Count::new(),
        }
    };
    // While Kafka does not answer, reading the first page fails after `PATIENCE`. Wait a little longer, so that the
    // client gets that error.
    let first = match watcher.phase {
        Phase::Snapshot(..) => {
            let stopping = watcher.shared.stopping.clone();
            let page = watcher.page(PATIENCE + Duration::from_secs(1));
            let stops = || Problem::unavailable("this instance is stopping");
            stopping.run_until_cancelled(page).await.ok_or_else(stops)?
        }
        Phase::Live => None,
    };
    if watcher.shared.access.changes() != watcher.access_changes {
        return Err(Problem::unavailable(
            "the access file has changed: try again",
        ));
    }
    let first = first.transpose()?.map(|events| Ok(Bytes::from(events)));
    let events = stream::unfold(watcher, async |watcher| {
        let (events, watcher) = watcher.events().await?;
        Some((Ok::<_, Infallible>(Bytes::from(events)), watcher))
    });
    let events = stream::iter(first).chain(events);
    let mut response = Body::from_stream(events).into_response();
    for (name, value) in [
        (header::CONTENT_TYPE, "text/event-stream"),
        // A proxy that compresses holds events back until it has enough of them. Most obey `no-transform`, but Caddy 2.6
        // only leaves an answer alone that names its encoding.
        (header::CACHE_CONTROL, "no-store, no-transform"),
        (header::CONTENT_ENCODING, "identity"),
        // Proxies such as nginx would otherwise collect events before they send them.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    Ok(response)
}

fn behind() -> Problem {
    Problem::unavailable("this instance has not read the last transitions yet")
}

/// While Kafka or the schema registry does not answer, this instance may lack news.
fn has_all_news<S: Scenario>(app: &App<S>) -> bool {
    app.cluster.query.is_connected() && !app.news.is_waiting()
}

fn too_old() -> Problem {
    Problem::new(
        StatusCode::GONE,
        "this event is too old: watch without Last-Event-ID, to start with the current states",
    )
}

/// A client that watches.
struct Watcher<S: Scenario> {
    app: Arc<App<S>>,
    shared: Shared<S>,
    filter: Filter,
    latest: watch::Receiver<Option<u64>>,
    phase: Phase,
    /// Number of the next transition.
    next: u64,
    /// Transitions before this position are skipped.
    from: Position,
    /// Transitions with a lower number were read before the client connected. Their events get new ids, because the
    /// client may continue from an event of another instance.
    resumed_until: u64,
    /// The versions of recently changed objects in the snapshot. The same transitions may come again afterwards.
    listed: HashMap<String, i64>,
    /// When the snapshot was complete: the number of the next transition, and the time.
    listed_until: (u64, Instant),
    /// When the client connected, in ms since 1970.
    begun_ms: i64,
    /// When events were last sent.
    sent: Instant,
    /// [`Access::changes`](common::http::access::Access::changes) when the client connected.
    access_changes: u64,
    _count: Count,
}

enum Phase {
    /// The snapshot is being sent. The options select its next page. [`Reading`] is present while that page is being
    /// read.
    Snapshot(ListOptions, Option<Reading>),
    /// Transitions are being sent.
    Live,
}

/// The task that reads a page of the snapshot. Dropping this aborts the task, for example when the client has
/// disconnected.
struct Reading(JoinHandle<Result<Page, Problem>>);

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<S: Scenario> Watcher<S> {
    /// Waits for the next events. `None` ends the answer. Reasons are that this instance is stopping, that the access
    /// file has changed, that the snapshot cannot be read, or that the client reads so slowly that its next transition
    /// is no longer in memory.
    async fn events(mut self) -> Option<(String, Self)> {
        let stopping = self.shared.stopping.clone();
        let events = match self.phase {
            Phase::Snapshot(..) => stopping.run_until_cancelled(self.snapshot()).await,
            Phase::Live => stopping.run_until_cancelled(self.transitions()).await,
        };
        if self.shared.access.changes() != self.access_changes {
            return None;
        }
        self.sent = Instant::now();
        Some((events??, self))
    }

    /// The next page of the snapshot, or a sign of life while it is being read.
    async fn snapshot(&mut self) -> Option<String> {
        match self.page(ALIVE_EVERY).await {
            Some(Ok(events)) => Some(events),
            Some(Err(problem)) => {
                // The client connects again, and gets the problem as the status if it lasts.
                tracing::debug!(?problem, "a snapshot ends early");
                None
            }
            // Without signs of life, the client notices that it may lack news.
            None => has_all_news(&self.app).then(|| alive(None)),
        }
    }

    /// The next page of the snapshot; `None` if reading it takes longer than `patience`.
    async fn page(&mut self, patience: Duration) -> Option<Result<String, Problem>> {
        let Phase::Snapshot(options, reading) = &mut self.phase else {
            return None;
        };
        let Reading(task) = reading.get_or_insert_with(|| {
            let (app, options) = (Arc::clone(&self.app), options.clone());
            let page = async move {
                // Like in a request handler, a panic fails only this request.
                let page =
                    common::panics::catch_async(page(&app, &HeaderMap::new(), &options)).await;
                page.unwrap_or_else(|_| Err(Problem::unavailable("the states cannot be read")))
            };
            Reading(tokio::spawn(page))
        });
        let read = tokio::time::timeout(patience, task).await.ok()?;
        *reading = None;
        let page = match read {
            Ok(Ok(page)) => page,
            Ok(Err(problem)) => return Some(Err(problem)),
            Err(_) => return Some(Err(Problem::unavailable("the states cannot be read"))),
        };
        let mut events = String::new();
        let recent_ms = self.begun_ms - i64::try_from(REPEATED_FOR.as_millis()).unwrap_or_default();
        for state in &page.objects {
            events.push_str(&event("state", None, state));
            if state.since_ms >= recent_ms {
                self.listed.insert(state.object_id.clone(), state.version);
            }
        }
        match page.next {
            Some(last) => options.after = Some(last),
            None => {
                let at = json!({ "at_ms": now_ms() });
                events.push_str(&event("live", Some(&self.from), &at));
                let end = self.app.news.transitions().read().end();
                self.listed_until = (end, Instant::now());
                self.phase = Phase::Live;
            }
        }
        Some(Ok(events))
    }

    /// The next transitions, or a sign of life.
    async fn transitions(&mut self) -> Option<String> {
        loop {
            self.latest.mark_unchanged();
            let first = self.next;
            let (batch, position) = {
                let transitions = self.app.news.transitions().read();
                let batch = transitions.range(self.next, BATCH)?;
                let is_last = self.next + batch.len() as u64 == transitions.end();
                (batch, is_last.then(|| transitions.position().clone()))
            };
            let mut events = String::new();
            for (number, transition) in (first..).zip(&batch) {
                if events.len() >= SENT_BYTES {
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
            if !self.listed.is_empty() && self.next >= end && at.elapsed() > REPEATED_FOR {
                self.listed = HashMap::new();
            }
            if !events.is_empty() {
                return Some(events);
            }
            let pause = ALIVE_EVERY.saturating_sub(self.sent.elapsed());
            if pause.is_zero() {
                if has_all_news(&self.app) {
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

/// An event that only says that the watcher gets all news.
fn alive(position: Option<&Position>) -> String {
    event("alive", position, &json!({ "at_ms": now_ms() }))
}

/// Counts the watchers in a metric.
struct Count;

impl Count {
    fn new() -> Self {
        metrics::gauge!(WATCHERS).increment(1.0);
        Self
    }
}

impl Drop for Count {
    fn drop(&mut self) {
        metrics::gauge!(WATCHERS).decrement(1.0);
    }
}
