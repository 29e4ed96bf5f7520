//! Compares the published states and incident events of a partition with those of its replay. Times are in ms since 1970.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use common::{
    avro::Schema,
    kafka::record::TopicRecord,
    schema::{INCIDENT_EVENT, IncidentEvent, ObjectState, STATE},
};
use itertools::Itertools as _;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    alignment::align,
    changelog::{NotChecked, ReplayedPartition, ReplayedSpan},
    replay::{ReplayedOutput, ReplayedValue},
};

/// A record that a service publishes.
pub trait Publication: Clone + PartialEq + Serialize + DeserializeOwned {
    /// The Avro schema of its topic.
    const SCHEMA: &'static str;
    /// Is its topic the compacted one of states?
    const IS_STATE: bool;
    /// Its time, and a number that tells records of the same key and time apart.
    fn identity(&self) -> (i64, i64);
    /// A short description, for a line about a difference.
    fn describe(&self) -> String;
}

/// Is a published value what the replay expects?
fn is_expected<T: Publication>(published: &Decoded<T>, expected: &Option<T>) -> bool {
    published
        .as_ref()
        .is_ok_and(|published| published == expected)
}

impl Publication for ObjectState {
    const SCHEMA: &'static str = STATE;
    const IS_STATE: bool = true;

    fn identity(&self) -> (i64, i64) {
        (self.since_ms, self.version)
    }

    fn describe(&self) -> String {
        format!("the state {} with version {}", self.verdict, self.version)
    }
}

impl Publication for IncidentEvent {
    const SCHEMA: &'static str = INCIDENT_EVENT;
    const IS_STATE: bool = false;

    fn identity(&self) -> (i64, i64) {
        (self.at_ms, self.event as i64)
    }

    fn describe(&self) -> String {
        format!("the event {:?} of {}", self.event, self.object_id)
    }
}

/// What a topic has for one partition of the state.
#[derive(Debug, Default)]
pub struct PublishedRecords {
    /// In the order of their offsets. Of the records before the beginning, the last one of each key is enough.
    pub by_key: BTreeMap<Vec<u8>, Vec<TopicRecord>>,
    /// The end of each partition of the topic before the changelog was read. Later records may be of later commits.
    pub ends: Vec<i64>,
    /// Kafka may have removed records until this time, by compaction or retention.
    pub whole_since_ms: i64,
}

/// The result for one record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// The replay has produced the same record.
    Right,
    /// The record cannot be checked, for this reason.
    NotChecked(NotChecked),
    /// Its time, and a line that names the record and says what is wrong.
    Difference(i64, String),
}

/// Which records are compared.
#[derive(Debug, Clone, Copy)]
pub struct ComparisonScope {
    /// Earlier records are left out; in ms since 1970.
    pub since_ms: i64,
    /// How far the clocks of instances and brokers may differ, in ms.
    pub skew_ms: i64,
}

/// The [`Publication::identity`] of a record, and whether it stands for the deletion after that record.
type Identity = Option<((i64, i64), bool)>;
/// A published value; `None` is a deletion. An error says why the value cannot be read.
type Decoded<T> = Result<Option<T>, String>;

struct Expected<T> {
    value: Option<T>,
    identity: Identity,
    at_ms: i64,
    /// Had the service surely come to it? It fires timers in the background.
    is_due: bool,
    is_found: bool,
}

impl<T: Publication> Expected<T> {
    fn of(span: &ReplayedSpan, output: &ReplayedOutput, schema: &Schema) -> anyhow::Result<Self> {
        let (value, identity, at_ms) = match &output.value {
            ReplayedValue::Deletion(last) => (None, last.map(|last| (last, true)), output.clock_ms),
            ReplayedValue::State(datum) | ReplayedValue::IncidentEvent(datum) => {
                let value: T = schema.read(datum)?;
                let identity = value.identity();
                (Some(value), Some((identity, false)), identity.0)
            }
        };
        let is_due = output.clock_ms < span.until.row.settled_ms;
        Ok(Self {
            value,
            identity,
            at_ms,
            is_due,
            is_found: false,
        })
    }
}

impl ReplayedPartition {
    /// Passes the result for each published or missing record to `found`. `decode` reads a published value.
    pub fn compare<T: Publication>(
        &self,
        published: &PublishedRecords,
        scope: ComparisonScope,
        mut decode: impl FnMut(&[u8]) -> anyhow::Result<Result<T, String>>,
        mut found: impl FnMut(Finding),
    ) -> anyhow::Result<()> {
        let schema = Schema::parse(0, T::SCHEMA)?;
        let outputs = (self.spans.iter())
            .flat_map(|span| span.outputs.iter().map(move |output| (span, output)))
            .filter(|(_, one)| matches!(one.value, ReplayedValue::IncidentEvent(_)) != T::IS_STATE)
            .into_group_map_by(|(_, output)| &output.key);
        for key in BTreeSet::from_iter(published.by_key.keys().chain(outputs.keys().copied())) {
            let records = published.by_key.get(key).map_or(&[][..], Vec::as_slice);
            let values = records.iter().map(|record| {
                anyhow::Ok(
                    record
                        .value
                        .as_deref()
                        .map(&mut decode)
                        .transpose()?
                        .transpose(),
                )
            });
            let expected = outputs.get(key).into_iter().flatten();
            let expected = expected.map(|(span, output)| Expected::of(span, output, &schema));
            let kind = if T::IS_STATE { "" } else { "incident " };
            let mut comparison = KeyComparison {
                name: format!("{kind}{}", String::from_utf8_lossy(key)),
                records,
                values: values.try_collect()?,
                expected: expected.try_collect()?,
                replayed: self,
                published,
                scope,
            };
            comparison.check_published(&mut found);
            comparison.check_missing(&mut found);
        }
        Ok(())
    }

    /// Was a record, which has the time `at_ms` in its value, surely published by a commit that was replayed?
    fn covers(&self, written_ms: i64, at_ms: Option<i64>, skew_ms: i64) -> bool {
        // After a change of the rules, a span begins at the commit where the previous one ends. A record near that commit
        // belongs to one of the two, so only the outer ends need a margin.
        let mut chains = self
            .spans
            .chunk_by(|one, next| one.until.offset == next.from.offset);
        chains.any(|chain| {
            let from = &chain[0].from;
            let until = &chain[chain.len() - 1].until;
            let times = from.row.clock.now_ms + 1..until.row.settled_ms.min(until.row.record_ms);
            let margin_ms = if at_ms.is_some_and(|at_ms| times.contains(&at_ms)) {
                0
            } else {
                skew_ms
            };
            (from.written_ms + margin_ms..=until.written_ms - margin_ms).contains(&written_ms)
        })
    }

    fn reason_at(&self, written_ms: i64) -> NotChecked {
        let gap = self.gaps.iter().rfind(|(from_ms, _)| *from_ms < written_ms);
        gap.or(self.gaps.first())
            .map_or(NotChecked::NoStart, |(_, why)| *why)
    }
}

/// The records of one object, or of one incident.
struct KeyComparison<'c, T> {
    name: String,
    records: &'c [TopicRecord],
    values: Vec<Decoded<T>>,
    expected: Vec<Expected<T>>,
    replayed: &'c ReplayedPartition,
    published: &'c PublishedRecords,
    scope: ComparisonScope,
}

fn written_ms(record: &TopicRecord) -> i64 {
    record.timestamp_ms.unwrap_or_default()
}

impl<T: Publication> KeyComparison<'_, T> {
    /// For each published record, the position of the expected one with the same identity.
    fn pair(&mut self) -> Vec<Option<usize>> {
        let mut positions = HashMap::<Identity, VecDeque<usize>>::new();
        for (at, expected) in self.expected.iter().enumerate() {
            positions
                .entry(expected.identity)
                .or_default()
                .push_back(at);
        }
        let (mut pairs, mut last) = (vec![None; self.records.len()], None);
        let identities = Vec::from_iter(self.values.iter().map(|value| {
            if let Ok(Some(value)) = value {
                last = Some(value.identity());
            }
            last.zip(value.as_ref().ok().map(Option::is_none))
        }));
        for (index, at) in self.pair_repeated(&identities) {
            pairs[index] = Some(at);
            positions
                .entry(identities[index])
                .or_default()
                .retain(|other| *other != at);
        }
        // Equal records first.
        for must_be_equal in [true, false] {
            for (index, (record, value)) in self.records.iter().zip(&self.values).enumerate() {
                // After a reset, the service publishes the same states again.
                if pairs[index].is_some() || written_ms(record) < self.replayed.created_ms {
                    continue;
                }
                let Some(candidates) = positions.get_mut(&identities[index]) else {
                    continue;
                };
                let fits =
                    |at: &usize| !must_be_equal || is_expected(value, &self.expected[*at].value);
                pairs[index] = candidates
                    .iter()
                    .position(fits)
                    .and_then(|at| candidates.remove(at));
            }
        }
        for at in pairs.iter().flatten() {
            self.expected[*at].is_found = true;
        }
        // Where two replays meet, both can have the same output of a timer.
        let paired = BTreeSet::from_iter(
            pairs
                .iter()
                .flatten()
                .filter(|at| !self.expected[**at].is_due),
        );
        for at in paired {
            for twin in positions
                .remove(&self.expected[*at].identity)
                .into_iter()
                .flatten()
            {
                self.expected[twin].is_found = true;
            }
        }
        pairs
    }

    /// An object that is deleted and reported within one ms has an identity twice, and can even publish equal records. If only some
    /// of them were replayed, or some were replayed twice, their neighbours say which are the same. Returns the positions of the
    /// published and the expected record.
    fn pair_repeated(&self, identities: &[Identity]) -> Vec<(usize, usize)> {
        /// Maximum number of records of one ms that are aligned.
        const MAX_RECORDS: usize = 1_000;
        let time = |identity: Identity| identity.map(|((at_ms, _), _)| at_ms);
        let of_expected = || self.expected.iter().map(|one| one.identity);
        let repeated = identities
            .iter()
            .copied()
            .duplicates()
            .chain(of_expected().duplicates());
        let times = BTreeSet::from_iter(repeated.filter_map(time));
        let by_time = |all: &mut dyn Iterator<Item = Identity>| {
            let positions = all
                .enumerate()
                .filter_map(|(at, identity)| Some((time(identity)?, at)));
            positions
                .filter(|(at_ms, _)| times.contains(at_ms))
                .into_group_map()
        };
        let (mut pairs, mut expected) = (Vec::new(), by_time(&mut of_expected()));
        for (at_ms, mut published) in by_time(&mut identities.iter().copied()) {
            published.retain(|index| written_ms(&self.records[*index]) >= self.replayed.created_ms);
            let expected = expected.remove(&at_ms).unwrap_or_default();
            if published.len().max(expected.len()) > MAX_RECORDS {
                continue;
            }
            // A record that is surely of a replayed commit needs its pair more than the others do.
            let is_covered = |index: &usize| {
                self.replayed.covers(
                    written_ms(&self.records[*index]),
                    Some(at_ms),
                    self.scope.skew_ms,
                )
            };
            let weights = Vec::from_iter(
                published
                    .iter()
                    .map(|index| 1 + u32::from(is_covered(index))),
            );
            let weight = |left: usize, right: usize| {
                let (index, one) = (published[left], &self.expected[expected[right]]);
                weights[left]
                    * u32::from(
                        identities[index] == one.identity
                            && is_expected(&self.values[index], &one.value),
                    )
            };
            let aligned = align(published.len(), expected.len(), weight);
            pairs.extend(
                aligned
                    .into_iter()
                    .map(|(left, right)| (published[left], expected[right])),
            );
        }
        pairs
    }

    fn check_published(&mut self, found: &mut impl FnMut(Finding)) {
        let mut next = 0;
        for (index, pair) in self.pair().into_iter().enumerate() {
            let (record, value) = (&self.records[index], &self.values[index]);
            let written_ms = written_ms(record);
            let end = self
                .published
                .ends
                .get(record.partition.unsigned_abs() as usize);
            let is_counted = written_ms >= self.scope.since_ms && Some(&record.offset) < end;
            let at_ms = value
                .as_ref()
                .ok()
                .and_then(|value| Some(value.as_ref()?.identity().0));
            let unchecked = if index == 0
                && matches!(value, Ok(None))
                && written_ms <= self.published.whole_since_ms
            {
                Some(NotChecked::Compacted)
            } else if written_ms < self.replayed.created_ms {
                Some(NotChecked::NoStart)
            } else {
                let is_covered = self.replayed.covers(written_ms, at_ms, self.scope.skew_ms);
                (!is_covered).then(|| self.replayed.reason_at(written_ms))
            };
            // A record with a wrong time or version takes the place of the right one, so that it is one difference.
            let is_free = |at: &usize| self.expected.get(*at).is_some_and(|one| !one.is_found);
            let pair =
                pair.or(Some(next).filter(|at| is_counted && unchecked.is_none() && is_free(at)));
            let difference = match (value, pair.map(|at| &self.expected[at])) {
                (Err(why), _) => Some(format!("the record cannot be read: {why}")),
                (Ok(value), None) => Some(format!(
                    "{} does not follow from the reports, or was published twice",
                    describe(value.as_ref())
                )),
                (Ok(value), Some(expected))
                    if !is_expected(&self.values[index], &expected.value) =>
                {
                    Some(differences(value.as_ref(), expected.value.as_ref()))
                }
                (Ok(value), Some(expected)) if pair < Some(next) && expected.is_due => {
                    Some(format!("{} is out of order", describe(value.as_ref())))
                }
                _ => None,
            };
            if let Some(at) = pair {
                (self.expected[at].is_found, next) = (true, at + 1);
            }
            if is_counted {
                let (name, partition, offset) = (&self.name, record.partition, record.offset);
                found(match (difference, unchecked) {
                    (None, _) => Finding::Right,
                    (Some(_), Some(why)) => Finding::NotChecked(why),
                    (Some(what), None) => Finding::Difference(
                        written_ms,
                        format!("{name}  partition {partition}, offset {offset}: {what}"),
                    ),
                });
            }
        }
    }

    fn check_missing(&self, found: &mut impl FnMut(Finding)) {
        // Kafka removes only the first records of a key. Compaction keeps the last one, unless that is a deletion.
        let first = self.expected.iter().position(|one| one.is_found);
        let removable = &self.expected[..first.unwrap_or(self.expected.len())];
        let whole_ms = self.published.whole_since_ms;
        let is_old = |at_ms: i64| at_ms <= whole_ms;
        let first_ms = self
            .records
            .first()
            .map(written_ms)
            .filter(|at_ms| is_old(*at_ms));
        let deletion = removable
            .iter()
            .rposition(|one| one.value.is_none() && is_old(one.at_ms));
        for (at, one) in self.expected.iter().enumerate() {
            if one.is_found || !one.is_due || one.at_ms < self.scope.since_ms {
                continue;
            }
            let is_replaced = at < removable.len() && Some(one.at_ms) <= first_ms;
            if T::IS_STATE && (is_replaced || Some(at) <= deletion) {
                found(Finding::NotChecked(NotChecked::Compacted));
            } else if T::IS_STATE || !is_old(one.at_ms) {
                let what = describe(one.value.as_ref());
                found(Finding::Difference(
                    one.at_ms,
                    format!("{}  missing: {what}", self.name),
                ));
            }
        }
    }
}

fn describe(value: Option<&impl Publication>) -> String {
    value.map_or_else(|| "a deletion".to_owned(), Publication::describe)
}

/// Names each field that differs.
fn differences<T: Publication>(published: Option<&T>, expected: Option<&T>) -> String {
    fn add(path: &str, published: &Value, expected: &Value, out: &mut Vec<String>) {
        match (published, expected) {
            _ if published == expected => {}
            (Value::Object(fields), Value::Object(others)) => {
                for name in fields.keys().chain(others.keys()).unique() {
                    add(
                        &format!("{path}.{name}"),
                        &published[name],
                        &expected[name],
                        out,
                    );
                }
            }
            (Value::Array(items), Value::Array(others)) => {
                // After a missing item, all later ones differ, so only the first is named.
                let at = items.iter().zip(others).take_while(|(a, b)| a == b).count();
                add(&format!("{path}[{at}]"), &published[at], &expected[at], out);
            }
            _ => out.push(format!(
                "{} is {published}, not {expected}",
                path.trim_start_matches('.')
            )),
        }
    }
    if published.is_none() || expected.is_none() {
        return format!("it is {}, not {}", describe(published), describe(expected));
    }
    let [published, expected] =
        [published, expected].map(|one| serde_json::to_value(one).unwrap_or_default());
    let mut found = Vec::new();
    add("", &published, &expected, &mut found);
    found.join("; ")
}
