//! The public view of an object: its state with the votes, and its last transitions.

use std::{borrow::Cow, collections::BTreeMap};

use common::{
    avro::put::{self, Put},
    schema::{
        Action, Basis, Cause, Fields, Incident, ObjectState, Override, PER_SECOND, Severity,
        UNDETERMINED, Verdict as _, Vote,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use streams::{
    store::{IdDigest, Store, StoreError},
    task::processor::Value as _,
};

use crate::{
    incidents::evidence::{self, KindTally},
    object::{
        CurrentState, Object, OverrideRow, StoredObject, class_of_row, has_incident,
        history::TransitionHistory, is_overridden, split_class, verdict_at, verdict_index,
        verdict_name, verdict_of_row,
    },
    scenario::{Scenario, VoteOf, VoteValue, judge::Judge},
    update::Codecs,
    verdict::explanation::Explanation,
    votes::{Measurement, Opinion, StoredValue, first_report::TroubleThreshold},
};

/// Makes two functions from one list of fields. `to_state` returns an [`ObjectState`]. `put_state` appends the same state as a
/// datum of [`STATE`](common::schema::STATE), several times faster than serialising an [`ObjectState`] would.
macro_rules! fields {
    (|$id:ident, $current:ident, $object:ident, $why:ident, $votes:ident| $($field:ident: $value:expr,)*) => {
        pub(super) fn to_state<S: Scenario>($id: &str, $current: &CurrentState, $object: &Object<S>, $why: &Explanation) -> ObjectState {
            let $votes = FreshVotes($object);
            ObjectState { $($field: Field::owned($value),)* }
        }

        pub(super) fn put_state<S: Scenario>(
            out: &mut Vec<u8>, $id: &str, $current: &CurrentState, $object: &Object<S>, $why: &Explanation,
            $votes: &impl Put,
        ) {
            $(Put::put(&$value, out);)*
        }
    };
}

// The fields of a state, in the order of its schema.
fields! { |id, current, object, explanation, votes|
    object_id: id,
    scenario: S::name(),
    verdict: verdict_name::<S>(current.verdict),
    previous_verdict: current.previous.map(verdict_name::<S>),
    basis: current.basis,
    cause: current.cause,
    since_ms: current.since_ms,
    version: current.version,
    votes: votes,
    override_: object.override_.as_deref().map(override_::<S>),
    severity: severity::<S>(current.verdict),
    evidence: object.evidence.as_deref(),
    acknowledgement: object.acknowledgement.as_deref(),
    silence: object.silence_in_force(),
    verdict_since_ms: object.verdict_since_ms(),
    incident: object.incident.as_deref(),
    why: explanation.why.as_deref(),
    unit: Some(S::unit()).filter(|unit| *unit != PER_SECOND),
    kept_until_ms: explanation.kept_until_ms,
    fields: explanation.fields.as_ref(),
    reason: explanation.reason,
    field_roles: explanation.field_roles.as_ref(),
}

/// The state of the object in a stored row at the time `now_ms`; `None` before the first decision. A published state has the
/// votes, the evidence and the incident at the time of the change. This one has the current ones.
///
/// # Errors
/// One sentence that says what is wrong with the row.
pub fn state<S: Scenario>(
    scenario: &S,
    codecs: &Codecs<S>,
    object_id: &str,
    row: &[u8],
    now_ms: i64,
) -> Result<Option<ObjectState>, String> {
    let object = Object::<S>::decode(row)?;
    Ok(state_of(scenario, codecs, object_id, &object, now_ms))
}

/// Like [`state`], with only what the row itself says. The scenario is not asked, so `why` and `fields` are missing.
///
/// # Errors
/// One sentence that says what is wrong with the row.
pub fn stored_state<S: Scenario>(
    object_id: &str,
    row: &[u8],
) -> Result<Option<ObjectState>, String> {
    let object = Object::<S>::decode(row)?;
    let current = object.current.as_ref();
    Ok(current.map(|current| to_state(object_id, current, &object, &Explanation::default())))
}

/// Some fields of [`state`], among them the one with this `name` if the state has it. This decodes fewer reports.
///
/// # Errors
/// One sentence that says what is wrong with the row.
pub fn field<S: Scenario>(
    scenario: &S,
    codecs: &Codecs<S>,
    object_id: &str,
    row: &[u8],
    name: &str,
    now_ms: i64,
) -> Result<Option<Fields>, String> {
    let object = Object::<S>::decode(row)?;
    Ok(match scenario.report_fields() {
        _ if object.current.is_none() => None,
        [] => codecs.explain(scenario, object_id, &object, now_ms).fields,
        names if names.contains(&name) => {
            Some(codecs.find_fields(scenario, &object, &[name]).fields)
        }
        _ => None,
    })
}

/// The open incident of [`state`].
///
/// # Errors
/// One sentence that says what is wrong with the row.
pub fn incident<S: Scenario>(row: &[u8]) -> Result<Option<Incident>, String> {
    if !has_incident(row) {
        return Ok(None);
    }
    Ok(Object::<S>::decode(row)?
        .incident
        .take()
        .map(|incident| *incident))
}

/// Like [`state`], for a decoded object.
fn state_of<S: Scenario>(
    scenario: &S,
    codecs: &Codecs<S>,
    object_id: &str,
    object: &Object<S>,
    now_ms: i64,
) -> Option<ObjectState> {
    let current = object.current.as_ref()?;
    let explanation = codecs.explain(scenario, object_id, object, now_ms);
    Some(to_state(object_id, current, object, &explanation))
}

/// Is the object in a stored row anything but plainly normal? That holds if its verdict is not normal, if it has an
/// incident, or if it has an override. The votes are not decoded.
#[must_use]
pub fn is_unusual<S: Scenario>(row: &[u8]) -> bool {
    has_incident(row)
        || severity::<S>(verdict_of_row(row).flatten()) != Some(Severity::Normal)
        || is_overridden(row)
}

/// Like [`is_unusual`], but an undetermined verdict alone does not count. There can be millions of such objects.
#[must_use]
pub fn may_be_in_trouble<S: Scenario>(row: &[u8]) -> bool {
    has_incident(row)
        || severity::<S>(verdict_of_row(row).flatten()) > Some(Severity::Normal)
        || is_overridden(row)
}

/// An object that is in trouble, with what its agents report now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Alarm {
    /// Id of the object.
    pub object_id: String,
    /// The version of its state.
    pub version: i64,
    /// The highest rate in the fresh reports of trouble, or their sum if the scenario adds them up. It is rounded to a whole number.
    pub rate: Option<i64>,
    /// That rate, if it is not a whole number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exact_rate: Option<f64>,
    /// The kind of trouble in the report with that rate. If the scenario measures something else, such as a latency, the
    /// kind that most of these reports give.
    pub kind: Option<String>,
    /// The highest rate of the open incident, rounded to a whole number.
    pub peak_rate: Option<i64>,
    /// That rate, if it is not a whole number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exact_peak_rate: Option<f64>,
    /// The alarm that the votes would decide, if an operator has set a normal verdict instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overruled: Option<String>,
    /// The state, if its verdict is not an alarm. A client that watches the alarms has all other states.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<ObjectState>,
}

/// A rate is never NaN.
impl Eq for Alarm {}

/// The present trouble of the object in a stored row. `None` unless the object has an alarm, an open incident, or an
/// override that hides an alarm. Most other rows are not decoded.
///
/// # Errors
/// One sentence that says what is wrong with the row.
pub fn alarm<S: Scenario>(
    scenario: &S,
    codecs: &Codecs<S>,
    object_id: &str,
    row: &[u8],
    now_ms: i64,
) -> Result<Option<Alarm>, String> {
    let is_alarm = |verdict| severity::<S>(verdict) > Some(Severity::Normal);
    if !may_be_in_trouble::<S>(row) {
        return Ok(None);
    }
    let object = Object::<S>::decode(row)?;
    let Some(current) = &object.current else {
        return Ok(None);
    };
    let has_alarm = is_alarm(current.verdict);
    let judge = codecs.judge(scenario);
    let voted = object
        .ruling(judge, now_ms)
        .decision
        .parts()
        .0
        .map(verdict_index);
    let is_overruled = current.basis == Basis::Override
        && !has_alarm
        && is_alarm(voted)
        && !object.awaits_schema(judge);
    if !has_alarm && !is_overruled && object.incident.is_none() {
        return Ok(None);
    }
    let mut highest = None;
    let mut kinds = KindTally::default();
    codecs.measure_votes(scenario, &object.votes, |measured, _| {
        kinds.add(measured);
        evidence::raise(&mut highest, measured);
    });
    let total = object
        .total(judge, now_ms)
        .filter(|_| object.votes.has_counted());
    evidence::raise(&mut highest, Measurement::new(None, total));
    let peak = object.incident.as_ref().and_then(|open| open.peak.as_ref());
    let rate = highest.as_ref().and_then(|highest| highest.peak_rate);
    let exact_rate = highest.as_ref().and_then(|highest| highest.exact_peak_rate);
    // The strongest attack matters most, but the slowest monitor does not know the cause best.
    let kind = match rate {
        Some(_) if S::unit() == PER_SECOND => highest.and_then(|highest| highest.kind),
        _ => kinds.most_frequent(),
    };
    Ok(Some(Alarm {
        object_id: object_id.to_owned(),
        version: current.version,
        rate,
        exact_rate,
        kind,
        peak_rate: peak.and_then(|peak| peak.rate),
        exact_peak_rate: peak.and_then(|peak| peak.exact_rate),
        overruled: is_overruled.then(|| verdict_name::<S>(voted).to_owned()),
        state: match has_alarm {
            true => None,
            false => state_of(scenario, codecs, object_id, &object, now_ms),
        },
    }))
}

/// A transition of an object, as the API shows it: with the name of the verdict instead of its index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Transition {
    /// Number of the transition: the object's first one is 1.
    pub version: i64,
    /// When it happened, in ms since 1970.
    pub at_ms: i64,
    /// The new verdict.
    pub verdict: String,
    /// What the new verdict is based on.
    pub basis: Basis,
    /// What caused the transition.
    pub cause: Cause,
    /// What the operator did; `None` if an agent or the time caused the transition.
    pub action: Option<Action>,
    /// Name of the operator.
    pub operator: Option<String>,
    /// The operator's reason.
    pub note: Option<String>,
}

/// The last transitions of the object in a stored row, the newest first.
///
/// # Errors
/// One sentence that says what is wrong with the row.
pub fn transitions<S: Scenario>(row: &[u8]) -> Result<Vec<Transition>, String> {
    let object = Object::<S>::decode(row)?;
    let entries = TransitionHistory::entries(object.history.as_deref(), object.current.as_ref())?;
    let shown = entries.into_iter().map(|entry| {
        let command = entry
            .command
            .map(|one| (Some(one.action), one.operator, one.note));
        let (action, operator, note) = command.unwrap_or_default();
        Transition {
            version: entry.version,
            at_ms: entry.at_ms,
            verdict: verdict_name::<S>(entry.verdict).to_owned(),
            basis: entry.basis,
            cause: entry.cause,
            action,
            operator,
            note,
        }
    });
    Ok(shown.collect())
}

/// The names of all verdicts that a state can have.
pub fn verdicts<S: Scenario>() -> impl Iterator<Item = &'static str> {
    let verdicts = S::Verdict::all().iter().map(|verdict| verdict.name());
    verdicts.chain([UNDETERMINED])
}

/// The name of the verdict in an object's stored row; `None` before the first decision.
#[must_use]
pub fn verdict<S: Scenario>(row: &[u8]) -> Option<&'static str> {
    verdict_of_row(row).map(verdict_name::<S>)
}

/// Maximum number of votes that [`votes_needed`] tries.
const MAX_VOTES: u32 = 100;

/// For each verdict, the number of additional votes (with the weight 1) that would make it the object's verdict; `None`
/// if 100 votes are not enough, for example during an override. `row` is the stored row of the object. The result is
/// empty if agents do not vote for verdicts, or if the scenario reads their reports.
///
/// # Errors
/// One sentence that says what is wrong with the row.
pub fn votes_needed<S: Scenario>(
    scenario: &S,
    row: &[u8],
    now_ms: i64,
) -> Result<BTreeMap<&'static str, Option<u32>>, String> {
    let mut needed = BTreeMap::new();
    for (verdict, index, value) in votable(scenario) {
        let mut object = Object::<S>::decode(row)?;
        let mut votes = 0;
        while !has_verdict(&object, index) && votes < MAX_VOTES {
            votes += 1;
            // The id begins with a control character, so that it differs from the ids of real agents.
            let agent_id = format!("\u{1}{votes}");
            let vote = Opinion::new("", &agent_id, value, now_ms);
            try_vote(&mut object, scenario, &vote, now_ms);
        }
        needed.insert(verdict.name(), has_verdict(&object, index).then_some(votes));
    }
    Ok(needed)
}

/// For each verdict, how many of the agents with a fresh vote must vote for it to make it the object's verdict. Agents
/// with a higher weight are the first to change their vote. `None` if all agents, or 100 changed votes, are not enough.
/// The result is empty if agents do not vote for verdicts, or if the scenario reads their reports.
///
/// # Errors
/// One sentence that says what is wrong with the row.
pub fn agents_needed<S: Scenario>(
    scenario: &S,
    row: &[u8],
    now_ms: i64,
) -> Result<BTreeMap<&'static str, Option<usize>>, String> {
    let mut slots = StoredObject::decode(row)?.slots;
    slots.retain(|slot| slot.counted);
    slots.sort_by_key(|slot| std::cmp::Reverse(slot.weight));
    let mut needed = BTreeMap::new();
    for (verdict, index, value) in votable(scenario) {
        let mut object = Object::<S>::decode(row)?;
        let mut agents = slots.iter().filter(|slot| slot.verdict == index).count();
        let others = slots.iter().filter(|slot| slot.verdict != index);
        for (slot, _) in others.zip(0..MAX_VOTES) {
            if has_verdict(&object, index) {
                break;
            }
            agents += 1;
            let at_ms = now_ms.max(slot.observed_at_ms.saturating_add(1));
            let vote = Opinion::new("", &slot.agent_id, value, at_ms).with_weight(slot.weight);
            try_vote(&mut object, scenario, &vote, now_ms);
        }
        needed.insert(
            verdict.name(),
            has_verdict(&object, index).then_some(agents),
        );
    }
    Ok(needed)
}

/// The fewest agents that can raise an alarm about a new object. The first agents that vote have these `weights`, and further
/// ones the weight 1. A routine verdict, such as a ban, counts as an alarm. `None` unless the scenario states the number, or up to
/// 100 imagined votes raise an alarm. They have no reports, and no time passes.
pub fn agents_for_alarm<S: Scenario>(scenario: &S, weights: &[u32], now_ms: i64) -> Option<usize> {
    /// A number that is higher than any threshold.
    const HUGE: f64 = 1e18;
    if let Some(stated) = scenario.agents_for_alarm() {
        return Some(stated);
    }
    let mut fewest = None;
    // High votes are usually the most serious ones. Each later vote is only tried with fewer agents.
    let listed = (0..=u8::MAX).rev().filter_map(VoteOf::<S>::from_index);
    let huge = [HUGE, -HUGE]
        .into_iter()
        .filter_map(VoteOf::<S>::from_number);
    for value in huge.chain(listed) {
        let mut object = Object::<S>::default();
        for count in 1..fewest.unwrap_or(MAX_VOTES as usize + 1) {
            let agent_id = format!("\u{1}{count}");
            let weight = weights.get(count - 1).copied().unwrap_or(1);
            let vote = Opinion::new("", &agent_id, value, now_ms).with_weight(weight);
            try_vote(&mut object, scenario, &vote, now_ms);
            if object.is_alarm_by_votes() || has_routine_verdict(&object) {
                fewest = Some(count);
                break;
            }
        }
    }
    fewest
}

fn has_routine_verdict<S: Scenario>(object: &Object<S>) -> bool {
    let mut verdicts = S::Verdict::all().iter();
    verdicts.any(|verdict| verdict.is_routine() && has_verdict(object, verdict_index(*verdict)))
}

/// The verdicts for which votes can be imagined, each with its index and as a vote. An imagined vote has no report.
fn votable<S: Scenario>(scenario: &S) -> impl Iterator<Item = (S::Verdict, u8, VoteOf<S>)> {
    let verdicts = S::Verdict::all()
        .iter()
        .filter(|_| !scenario.reads_reports());
    verdicts.filter_map(|verdict| {
        let index = verdict_index(*verdict);
        let vote = VoteOf::<S>::from_index(index).filter(|vote| vote.label() == verdict.name())?;
        Some((*verdict, index, vote))
    })
}

fn has_verdict<S: Scenario>(object: &Object<S>, index: u8) -> bool {
    object.current.as_ref().and_then(|current| current.verdict) == Some(index)
}

/// Adds an imagined vote to a copy of an object, and decides again.
fn try_vote<S: Scenario>(
    object: &mut Object<S>,
    scenario: &S,
    vote: &Opinion<'_, VoteOf<S>>,
    now_ms: i64,
) {
    object.put_counted(vote, &[]);
    object.decide(Judge::without_reports(scenario), Cause::Vote, now_ms, false);
}

/// Counts some objects of a task's store by verdict. Returns the counts of all verdicts once all objects are counted,
/// and `None` before that. Afterwards, commits keep the counts up to date.
///
/// # Errors
/// If the store fails.
pub fn count<S: Scenario>(
    store: &Store,
) -> Result<Option<BTreeMap<&'static str, u64>>, StoreError> {
    if !store.count_some(class_of_row::<S>)? {
        return Ok(None);
    }
    let mut found: BTreeMap<_, _> = verdicts::<S>().map(|verdict| (verdict, 0)).collect();
    for (class, count) in store.counts().unwrap_or_default() {
        let (index, _) = split_class::<S>(class);
        *found.entry(verdict_name::<S>(Some(index))).or_default() += count;
    }
    Ok(Some(found))
}

/// The digest of the objects in a task's store whose verdict is wanted. The first call reads all rows.
///
/// # Errors
/// If the store fails.
pub fn digest<S: Scenario>(
    store: &Store,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<IdDigest, StoreError> {
    loop {
        if let Some(digests) = store.digests() {
            let digests = digests.into_iter();
            let wanted = digests.filter(|(class, _)| {
                is_wanted(verdict_name::<S>(Some(split_class::<S>(*class).0)))
            });
            return Ok(wanted.map(|(_, digest)| digest).sum());
        }
        store.count_some(class_of_row::<S>)?;
    }
}

/// Does the stored vote with this index report trouble?
pub fn is_trouble<S: Scenario>(scenario: &S, vote: u8) -> bool {
    let threshold = TroubleThreshold::new(scenario.trouble_from());
    VoteOf::<S>::from_index(vote).is_some_and(|vote| threshold.is_reached_by(vote))
}

/// Is this verdict an alarm, or routine?
pub fn is_finding<V: common::schema::Verdict>(verdict: V) -> bool {
    verdict.severity() != Severity::Normal || verdict.is_routine()
}

/// Visits the id and the verdict of each object in a task's store whose verdict [is a finding](is_finding). Only the first call
/// reads rows. Returns `false`, and visits none, if there are too many.
///
/// # Errors
/// If the store fails.
pub fn scan_findings<S: Scenario>(
    store: &Store,
    mut visit: impl FnMut(&[u8], &str),
) -> Result<bool, StoreError> {
    let is_listed =
        |class| verdict_at::<S::Verdict>(split_class::<S>(class).0).is_some_and(is_finding);
    store.scan_ids(class_of_row::<S>, is_listed, |id, class| {
        visit(id, verdict_name::<S>(Some(split_class::<S>(class).0)));
    })
}

/// The number of objects in a task's store that have no fresh vote, override or silence, and that no setting will remove.
/// It is 0 until [`count`] has returned the counts.
#[must_use]
pub fn count_idle<S: Scenario>(store: &Store) -> u64 {
    let counts = store.counts().unwrap_or_default().into_iter();
    let idle = counts.filter(|(class, _)| split_class::<S>(*class).1);
    idle.map(|(_, count)| count).sum()
}

fn override_<S: Scenario>(row: &OverrideRow) -> Override {
    Override {
        verdict: verdict_name::<S>(Some(row.verdict)).to_owned(),
        operator: row.operator.clone(),
        note: row.note.clone(),
        set_at_ms: row.set_at_ms,
        expires_at_ms: row.expires_at_ms,
        ends_with_incident: row.ends_with_incident,
    }
}

fn severity<S: Scenario>(index: Option<u8>) -> Option<Severity> {
    let verdict = index.and_then(verdict_at::<S::Verdict>);
    verdict.map(S::Verdict::severity)
}

/// What an agent has voted for, as text.
pub(super) fn vote_label<S: Scenario>(vote: StoredValue) -> Cow<'static, str> {
    let value = vote.read::<VoteOf<S>>();
    value.map_or(UNDETERMINED.into(), VoteValue::label)
}

/// A value that can become a field of [`ObjectState`] with the type `T`.
trait Field<T> {
    fn owned(self) -> T;
}

impl<T> Field<T> for T {
    fn owned(self) -> T {
        self
    }
}

impl Field<String> for &str {
    fn owned(self) -> String {
        self.to_owned()
    }
}

impl Field<Option<String>> for Option<&str> {
    fn owned(self) -> Option<String> {
        self.map(str::to_owned)
    }
}

impl<T: Clone> Field<Option<T>> for Option<&T> {
    fn owned(self) -> Option<T> {
        self.cloned()
    }
}

/// The votes of an object that count, sorted by agent id.
pub(super) struct FreshVotes<'o, S: Scenario>(pub(super) &'o Object<S>);

impl<S: Scenario> Field<Vec<Vote>> for FreshVotes<'_, S> {
    fn owned(self) -> Vec<Vote> {
        let counted = self.0.votes.iter().filter(|vote| vote.counted);
        let mut votes = Vec::with_capacity(self.0.votes.len());
        votes.extend(counted.map(|vote| Vote {
            agent_id: String::from_utf8_lossy(vote.agent).into_owned(),
            verdict: vote_label::<S>(vote.verdict).into_owned(),
            weight: i64::from(vote.weight),
            observed_at_ms: vote.observed_at_ms,
            sequence: vote.sequence,
        }));
        votes
    }
}

impl<S: Scenario> Put for FreshVotes<'_, S> {
    /// Writes one block of an Avro array, and the end of the array.
    fn put(&self, out: &mut Vec<u8>) {
        let votes = &self.0.votes;
        let start = out.len();
        put::length(out, votes.len());
        let first = out.len();
        let mut counted = 0;
        for vote in votes.iter().filter(|vote| vote.counted) {
            counted += 1;
            put::text(out, vote.agent);
            put::text(out, vote_label::<S>(vote.verdict).as_bytes());
            put::long(out, i64::from(vote.weight));
            put::long(out, vote.observed_at_ms);
            put::long(out, vote.sequence);
        }
        if counted < votes.len() {
            // Some votes do not count: correct the number of items.
            let mut length = Vec::new();
            put::length(&mut length, counted);
            out.splice(start..first, length);
        }
        // An empty block ends the array.
        if counted > 0 {
            put::length(out, 0);
        }
    }
}
