//! Answers requests that read an object, its reports, its history, or what would change its verdict.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use axum::{
    Json,
    body::Bytes,
    extract::{
        Path, Query, State,
        rejection::{PathRejection, QueryRejection},
    },
    http::{HeaderValue, Method, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use common::{
    now_ms,
    schema::{self, CheckFields},
    wire,
};
use engine::{
    instance::query::{LocalTask, Outcome},
    scenario::{
        general::Scenario,
        object::{Stored, StoredCheck},
        view,
    },
    store::{OBJECT, row_key},
    task::intake::check_key,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{App, Problem, Shared, names};
use crate::{
    batches,
    cluster::{self, Cluster, Hop, PATIENCE, Place},
    commands::Position,
};

/// Maximum size of a state in another instance's answer, in bytes.
const LARGEST_ANSWER: usize = 8 << 20;
/// Maximum value of the query parameter `wait`.
const LONGEST_WAIT: Duration = Duration::from_secs(60);
/// Error text for a read that came while Kafka does not answer: another instance may have taken over the object by now.
pub(super) const NOT_CONFIRMED: &str = "Kafka does not confirm that this instance still owns the object; \
    ?stale=1m accepts an answer that may be a minute older";

/// Query parameters of a request that reads one object.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadOptions {
    /// Position of a command, such as `3:1042`. The read waits until the command has been applied.
    at_least: Option<String>,
    /// How long the read may wait for the command or for an owner of the object, such as `5s`.
    wait: Option<String>,
    /// How far the result may lag behind the current state, such as `1m`, while Kafka does not confirm that the
    /// instance still owns the object.
    stale: Option<String>,
}

/// An agent's latest report.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportView {
    agent_id: String,
    /// Does the report count in the current vote? It does not if it is too old.
    counted: bool,
    weight: u32,
    /// The fields of the report, as the agent sent them. For an agent with checks, it is that of the most serious one.
    report: Value,
    /// The agent's checks, sorted by id.
    checks: Vec<CheckView>,
}

/// The latest report about one check of an agent.
#[derive(Debug, Serialize, Deserialize)]
struct CheckView {
    /// Null if the report names no check.
    check_id: Option<String>,
    /// Does the check report trouble that has not ended?
    open: bool,
    began_at_ms: Option<i64>,
    valid_until_ms: Option<i64>,
    /// The other fields of the report.
    report: Value,
}

/// GET /v1/objects/{id}: the state of an object.
pub(crate) async fn get<S: Scenario>(
    State(shared): State<Shared<S>>,
    hop: Hop,
    id: Result<Path<String>, PathRejection>,
    options: Result<Query<ReadOptions>, QueryRejection>,
) -> Result<Response, Problem> {
    let app = shared.app()?;
    let read = Read::of(&app, hop, id, options, "").await?;
    match read.find(&app.cluster).await? {
        Found::There(response) => Ok(response),
        Found::Here(task, row) => {
            let mut response = match state(&app, &read.id, row.as_deref())? {
                Some(state) => json(names::added(&read.id, to_json(&state)?.into())),
                None => unknown(&read.id).into_response(),
            };
            if let Some(position) = read.at_least {
                let outcome = Told::from(task.outcome(position.offset)).header();
                response.headers_mut().insert(cluster::OUTCOME, outcome);
            }
            Ok(response)
        }
    }
}

/// POST /v1/internal/states: the states of several objects, for another instance.
pub(crate) async fn states<S: Scenario>(
    State(shared): State<Shared<S>>,
    hop: Hop,
    Json(ids): Json<Vec<String>>,
) -> Result<Vec<u8>, Problem> {
    let app = shared.app()?;
    batches::answer(&app.cluster, hop, &ids, |id, row| {
        state(&app, id, Some(row))
    })
}

/// GET /v1/objects/{id}/reports: the latest report of each agent about an object.
pub(crate) async fn reports<S: Scenario>(
    State(shared): State<Shared<S>>,
    hop: Hop,
    id: Result<Path<String>, PathRejection>,
    options: Result<Query<ReadOptions>, QueryRejection>,
) -> Result<Response, Problem> {
    let app = shared.app()?;
    let read = Read::of(&app, hop, id, options, "/reports").await?;
    match read.find(&app.cluster).await? {
        Found::There(response) => Ok(response),
        Found::Here(_, row) => {
            let stored = with_state(row.as_deref(), &read.id)?;
            let mut reports = Vec::with_capacity(stored.slots.len());
            let checks = StoredCheck::decode_all(row.as_deref().unwrap_or_default());
            let mut checks = checks
                .map_err(|e| Problem::internal(&e))?
                .into_iter()
                .peekable();
            for slot in stored.slots {
                let mut view = ReportView {
                    report: decode_report(&app, &slot.report).await?.0,
                    agent_id: slot.agent_id,
                    counted: slot.counted,
                    weight: slot.weight,
                    checks: Vec::new(),
                };
                while let Some(check) = checks.next_if(|check| check.agent_id == view.agent_id) {
                    let (report, fields) = decode_report(&app, &check.report).await?;
                    view.checks.push(CheckView {
                        check_id: fields.check_id,
                        open: check.is_open,
                        began_at_ms: fields.began_at_ms,
                        valid_until_ms: fields.valid_until_ms,
                        report,
                    });
                }
                reports.push(view);
            }
            Ok(Json(reports).into_response())
        }
    }
}

/// The last transitions of an object.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct History {
    object_id: String,
    /// The newest first.
    transitions: Vec<view::Transition>,
}

/// GET /v1/objects/{id}/history: the last transitions of an object.
pub(crate) async fn history<S: Scenario>(
    State(shared): State<Shared<S>>,
    hop: Hop,
    id: Result<Path<String>, PathRejection>,
    options: Result<Query<ReadOptions>, QueryRejection>,
) -> Result<Response, Problem> {
    let app = shared.app()?;
    let read = Read::of(&app, hop, id, options, "/history").await?;
    match read.find(&app.cluster).await? {
        Found::There(response) => Ok(response),
        Found::Here(_, row) => {
            let stored = with_state(row.as_deref(), &read.id)?;
            let history = History {
                transitions: view::history::<S>(&stored),
                object_id: read.id,
            };
            Ok(Json(history).into_response())
        }
    }
}

/// GET /v1/objects/{id}/votes-needed: how many further votes would change the verdict.
pub(crate) async fn votes_needed<S: Scenario>(
    State(shared): State<Shared<S>>,
    hop: Hop,
    id: Result<Path<String>, PathRejection>,
    options: Result<Query<ReadOptions>, QueryRejection>,
) -> Result<Response, Problem> {
    let app = shared.app()?;
    let read = Read::of(&app, hop, id, options, "/votes-needed").await?;
    needed(&app, read, view::votes_needed::<S>).await
}

/// GET /v1/objects/{id}/agents-needed: how many of the agents must agree to change the verdict.
pub(crate) async fn agents_needed<S: Scenario>(
    State(shared): State<Shared<S>>,
    hop: Hop,
    id: Result<Path<String>, PathRejection>,
    options: Result<Query<ReadOptions>, QueryRejection>,
) -> Result<Response, Problem> {
    let app = shared.app()?;
    let read = Read::of(&app, hop, id, options, "/agents-needed").await?;
    needed(&app, read, view::agents_needed::<S>).await
}

/// Answers with what `count` computes from the scenario, the object's row and the time.
async fn needed<S: Scenario, T: Serialize>(
    app: &App<S>,
    read: Read,
    count: fn(&S, &[u8], i64) -> Result<T, String>,
) -> Result<Response, Problem> {
    match read.find(&app.cluster).await? {
        Found::There(response) => Ok(response),
        Found::Here(_, row) => {
            with_state(row.as_deref(), &read.id)?;
            let needed = count(&app.scenario, &row.unwrap_or_default(), now_ms());
            Ok(Json(needed.map_err(|e| Problem::internal(&e))?).into_response())
        }
    }
}

/// The scenario's fields of a stored report, and what it says about its check.
async fn decode_report<S: Scenario>(
    app: &App<S>,
    value: &[u8],
) -> Result<(Value, CheckFields), Problem> {
    let (schema_id, datum) = wire::split(value).map_err(|e| Problem::internal(&e))?;
    let writer = app.registry.resolve(schema_id).await;
    let writer = writer.map_err(|e| Problem::unavailable(e.to_string()))?;
    let report = app.codecs.report(&writer, datum);
    let report = report.map_err(|e| Problem::internal(&e))?;
    let report = serde_json::to_value(report).map_err(|e| Problem::internal(&e))?;
    // An earlier release has stored reports without looking at these fields.
    Ok((
        report,
        app.codecs.checks().read(&writer, datum).unwrap_or_default(),
    ))
}

/// A request to read one object, on this instance or on the one that owns the object.
pub(crate) struct Read {
    pub(crate) id: String,
    pub(crate) hop: bool,
    pub(crate) at_least: Option<Position>,
    /// The part of the path after the object id, such as `/reports`.
    pub(crate) what: &'static str,
    pub(crate) deadline: Instant,
    /// How much older than the current state an answer may be while Kafka does not answer.
    pub(crate) stale: Duration,
}

/// After a read has waited for a position, the owner's answer may take this time.
const LAST_WORD: Duration = Duration::from_secs(1);

/// Where a read found its object: in the store of a task on this instance, with its row, or at the instance that owns
/// the object. That instance's answer is passed on.
pub(crate) enum Found {
    Here(LocalTask, Option<Vec<u8>>),
    There(Response),
}

impl Read {
    async fn of<S: Scenario>(
        app: &App<S>,
        hop: Hop,
        id: Result<Path<String>, PathRejection>,
        options: Result<Query<ReadOptions>, QueryRejection>,
        what: &'static str,
    ) -> Result<Self, Problem> {
        let mut read = Self::parse(hop, id, options, what, app.longest_object_id)?;
        // An instance that forwards a request has already replaced the id by the spelling under which the object is
        // stored.
        if !read.hop {
            read.id = spelling(app, read.id, read.stale).await?;
        }
        Ok(read)
    }

    /// A read of the state of the object `id`.
    fn plain(id: String, stale: Duration) -> Self {
        Self {
            id,
            hop: false,
            at_least: None,
            what: "",
            deadline: Instant::now() + PATIENCE,
            stale,
        }
    }

    /// Reads a request for the object `id`, which may have at most `longest` bytes.
    pub(super) fn parse(
        hop: Hop,
        id: Result<Path<String>, PathRejection>,
        options: Result<Query<ReadOptions>, QueryRejection>,
        what: &'static str,
        longest: usize,
    ) -> Result<Self, Problem> {
        let id = object_id(id, longest)?;
        let Query(options) = options.map_err(|e| Problem::bad_request(e.body_text()))?;
        let at_least = options.at_least.map(|text| text.parse::<Position>());
        let wait = duration("wait", options.wait.as_deref())?;
        Ok(Self {
            id,
            hop: hop.0,
            at_least: at_least.transpose().map_err(Problem::bad_request)?,
            what,
            deadline: Instant::now() + wait.unwrap_or(PATIENCE),
            stale: duration("stale", options.stale.as_deref())?.unwrap_or_default(),
        })
    }

    /// Reads the object's row, or gets the answer of the instance that owns the object. When this instance begins to
    /// stop, gets the answer of any other instance.
    pub(crate) async fn find(&self, cluster: &Cluster) -> Result<Found, Problem> {
        tokio::select! {
            biased;
            found = self.find_owner(cluster) => found,
            () = cluster.hands_over(), if !self.hop => {
                let path = self.path();
                // Boxed, because the future is large and rarely needed.
                let answer = Box::pin(cluster.hand_over(&Method::GET, &path));
                answer.await.map(Found::There)
            }
        }
    }

    /// Reads the object's row, or gets the answer of the instance that owns the object. Tries again if the partition
    /// moves.
    async fn find_owner(&self, cluster: &Cluster) -> Result<Found, Problem> {
        let partition = cluster.query.partition(self.id.as_bytes());
        let partition = partition.ok_or_else(|| Problem::unavailable("still starting"))?;
        if self.at_least.is_some_and(|at| at.partition != partition) {
            return Err(Problem::bad_request(format!(
                "at_least is not a position of {:?}: pass the one from the answer to your write",
                self.id
            )));
        }
        let mut is_plain = self.what.is_empty() && self.at_least.is_none() && self.stale.is_zero();
        loop {
            let why = match cluster.locate(partition, self.hop, self.deadline).await? {
                Place::Here(task) => {
                    if self.applied(&task).await? {
                        let row = read_row(&task, &self.id);
                        // Check this after reading the row: the process may have been suspended before, while another
                        // instance took over, or the read may have found damage in the store.
                        if cluster.query.is_current(&task, self.stale) {
                            return Ok(Found::Here(task, row?));
                        }
                    }
                    tokio::time::sleep(cluster::PAUSE).await;
                    NOT_CONFIRMED.to_owned()
                }
                Place::There(endpoint) => {
                    let partitions = BTreeSet::from([partition]);
                    // A shared request is cheaper, but does not say why it failed. So use it only for the first attempt.
                    if std::mem::take(&mut is_plain) {
                        let state =
                            cluster.state_at(&endpoint, &self.id, &partitions, self.deadline);
                        if let Some(state) = state.await {
                            return Ok(Found::There(self.answer(state)));
                        }
                    }
                    let path = self.path();
                    // If the position is not applied in time, the owner says so. Give its answer time to arrive.
                    let until = match self.at_least {
                        Some(_) => self.deadline + LAST_WORD,
                        None => self.deadline,
                    };
                    let answer = Box::pin(cluster.ask(&endpoint, &path, &partitions, until));
                    match answer.await {
                        Ok(answer) => return Ok(Found::There(cluster::pass_on(answer).await)),
                        Err(why) => why,
                    }
                }
            };
            if self.hop || Instant::now() >= self.deadline {
                return Err(Problem::unavailable(why));
            }
        }
    }

    /// Answers with a state that another instance has sent as JSON. `null` means that the object is not known.
    fn answer(&self, state: Bytes) -> Response {
        if state == "null" {
            return unknown(&self.id).into_response();
        }
        json(names::added(&self.id, state))
    }

    /// Waits until the task has applied the command at `at_least`. Returns `false` if the task was closed before that.
    async fn applied(&self, task: &LocalTask) -> Result<bool, Problem> {
        let Some(position) = self.at_least else {
            return Ok(true);
        };
        let mut applied = task.applied.clone();
        let left = self.deadline.saturating_duration_since(Instant::now());
        let reached = applied.wait_for(|next| *next > position.offset);
        match tokio::time::timeout(left, reached).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(_)) => Ok(false),
            Err(_) => Err(Problem::new(
                StatusCode::GATEWAY_TIMEOUT,
                format!("position {position} has not been applied in time"),
            )),
        }
    }

    pub(crate) fn path(&self) -> String {
        let id: String = form_urlencoded::byte_serialize(self.id.as_bytes()).collect();
        // A plus means a space in a query, but not in a path. So write `%20`.
        let id = id.replace('+', "%20");
        let mut query = form_urlencoded::Serializer::new(String::new());
        if let Some(at) = self.at_least {
            let left = self.deadline.saturating_duration_since(Instant::now());
            query.append_pair("at_least", &at.to_string());
            query.append_pair("wait", &format!("{}ms", left.as_millis()));
        }
        if !self.stale.is_zero() {
            query.append_pair("stale", &format!("{}ms", self.stale.as_millis()));
        }
        let query = query.finish();
        let mark = if query.is_empty() { "" } else { "?" };
        format!("/v1/objects/{id}{}{mark}{query}", self.what)
    }
}

/// What became of the command that a read has waited for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Told {
    Accepted,
    Unknown,
    /// The command became a dead letter. The text says why.
    Rejected(String),
}

impl From<Outcome> for Told {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Accepted => Self::Accepted,
            Outcome::Unknown => Self::Unknown,
            Outcome::Rejected(why) => {
                Self::Rejected(format!("{}: {}", why.reason.name(), why.detail))
            }
        }
    }
}

impl Told {
    fn header(&self) -> HeaderValue {
        let text = match self {
            Self::Accepted => "accepted".to_owned(),
            Self::Unknown => "unknown".to_owned(),
            Self::Rejected(why) => {
                let why: String = form_urlencoded::byte_serialize(why.as_bytes()).collect();
                format!("rejected={why}")
            }
        };
        HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static("unknown"))
    }

    /// Reads the outcome from the response of another instance. Instances of the first release do not send it, but they
    /// answer only after they have applied the command. So a missing outcome means that the command was accepted.
    pub(crate) fn by(answer: &Response) -> Self {
        let Some(text) = answer.headers().get(cluster::OUTCOME) else {
            return Self::Accepted;
        };
        match text.as_bytes() {
            b"accepted" => Self::Accepted,
            text => form_urlencoded::parse(text)
                .find(|(name, _)| name == "rejected")
                .map_or(Self::Unknown, |(_, why)| Self::Rejected(why.into_owned())),
        }
    }
}

/// Returns the id under which an object is stored: `id` itself if such an object exists, otherwise the scenario's
/// canonical spelling of `id`. `stale` is that of the request.
pub(crate) async fn spelling<S: Scenario>(
    app: &App<S>,
    id: String,
    stale: Duration,
) -> Result<String, Problem> {
    let canonical = S::canonical(&id);
    if canonical == id {
        return Ok(id);
    }
    let canonical = canonical.into_owned();
    let read = Read::plain(id, stale);
    match read.find(&app.cluster).await? {
        Found::Here(_, Some(_)) => Ok(read.id),
        Found::Here(_, None) => Ok(canonical),
        // An instance that takes requests over while this one stops may have found the canonical spelling itself.
        Found::There(answer) if answer.status().is_success() => {
            let body = axum::body::to_bytes(answer.into_body(), LARGEST_ANSWER).await;
            let state: Option<Value> = body.ok().and_then(|b| serde_json::from_slice(&b).ok());
            let found = state.as_ref().and_then(|state| state["object_id"].as_str());
            Ok(found.map_or(canonical, ToOwned::to_owned))
        }
        Found::There(_) => Ok(canonical),
    }
}

/// The current state of the object that is stored under `id`; `None` if the object is not known.
pub(super) async fn current<S: Scenario>(
    app: &App<S>,
    id: &str,
) -> Result<Option<schema::State>, Problem> {
    let read = Read::plain(id.to_owned(), Duration::ZERO);
    match read.find(&app.cluster).await? {
        Found::Here(_, row) => state(app, id, row.as_deref()),
        Found::There(answer) if answer.status() == StatusCode::NOT_FOUND => Ok(None),
        Found::There(answer) => {
            let body = axum::body::to_bytes(answer.into_body(), LARGEST_ANSWER).await;
            let state = body
                .ok()
                .and_then(|body| serde_json::from_slice(&body).ok());
            let why = "the instance that owns the object has not sent its state";
            state.map(Some).ok_or_else(|| Problem::unavailable(why))
        }
    }
}

pub(super) fn unknown(object_id: &str) -> Problem {
    Problem::new(
        StatusCode::NOT_FOUND,
        format!("object {object_id:?} is not known; no report about it has been processed"),
    )
}

/// Reads the row of an object from the store of its task.
pub(crate) fn read_row(task: &LocalTask, id: &str) -> Result<Option<Vec<u8>>, Problem> {
    let row = task.store.get(&row_key(OBJECT, id.as_bytes()));
    row.map_err(|e| Problem::internal(&e))
}

/// The bytes of a state as JSON. `axum::Json` begins with little memory, and so copies most states several times.
fn to_json(state: &schema::State) -> Result<Vec<u8>, Problem> {
    let mut bytes = Vec::with_capacity(1_024);
    serde_json::to_writer(&mut bytes, state).map_err(|e| Problem::internal(&e))?;
    Ok(bytes)
}

fn json(body: Bytes) -> Response {
    let mut response = Response::new(body.into());
    let format = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, format);
    response
}

/// The state in the row of an object; `None` if the object is not known.
fn state<S: Scenario>(
    app: &App<S>,
    id: &str,
    row: Option<&[u8]>,
) -> Result<Option<schema::State>, Problem> {
    let state = row.map_or(Ok(None), |row| {
        view::state_with_why(&*app.scenario, id, row, now_ms())
    });
    state.map_err(|e| Problem::internal(&e))
}

fn decode(row: &[u8]) -> Result<Stored, Problem> {
    Stored::decode(row).map_err(|e| Problem::internal(&e))
}

/// Decodes the row of an object that has a state. An object that was silenced before its first report has a row, but no
/// state yet.
fn with_state(row: Option<&[u8]>, object_id: &str) -> Result<Stored, Problem> {
    let stored = row.map(decode).transpose()?;
    let stored = stored.filter(|stored| stored.current.is_some());
    stored.ok_or_else(|| unknown(object_id))
}

/// Checks the object id that a client gave in the path of a request.
pub(crate) fn object_id(
    id: Result<Path<String>, PathRejection>,
    longest: usize,
) -> Result<String, Problem> {
    let Path(id) = id.map_err(|e| Problem::bad_request(e.body_text()))?;
    check_key(Some(id.as_bytes()), longest).map_err(Problem::bad_request)?;
    Ok(id)
}

/// Parses a duration such as `5s` in the query parameter `name`.
pub(crate) fn duration(name: &str, text: Option<&str>) -> Result<Option<Duration>, Problem> {
    let Some(text) = text else { return Ok(None) };
    let duration = humantime::parse_duration(text).map_err(|e| {
        Problem::bad_request(format!("{name}={text}: {e}; write it as 5s or 500ms"))
    })?;
    if name == "wait" && duration > LONGEST_WAIT {
        return Err(Problem::bad_request("wait: at most 60s"));
    }
    Ok(Some(duration))
}
