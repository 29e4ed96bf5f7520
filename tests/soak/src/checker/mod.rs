//! Computes with the [model](crate::model) what the service must have done with the written records, and compares that
//! with what the service did.
//!
//! The checker runs while nothing is written and all records are processed. Each comparison has its own file, and
//! returns [`Finding`]s. All records are kept in memory, so that each round reads only the new ones.
//!
//! - `offsets`: every input record was processed.
//! - [`ledger`]: the reports topic has every record that was written to it.
//! - `copies`: each report in the foreign topic was copied once.
//! - [`dead_letters`]: every bad record has one dead letter, and no good record has any.
//! - [`transitions`] with [`timeline`] and [`clock`]: the transitions of each object in the states topic.
//! - [`rows`]: the compacted changelog equals the model.
//! - [`api`]: the answers of all instances equal the model.
//! - [`stores`]: every store on disk equals the changelog up to its position.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use common::{
    avro::{Decoder, wire},
    kafka::{KafkaArgs, topics::TopicNames},
    schema::{DEAD_LETTER, DeadLetter, ObjectState, STATE},
};
use e2e::topics::Record;
use serde::de::DeserializeOwned;

use self::changelog::Changelog;
use self::copies::Copies;
use self::dead_letters::DeadLetters;
use self::input::Reader;
use self::ledger::{Ledger, Written};
use self::rows::Moment;
use self::transitions::{Published, Stretch, Transitions};
use crate::generator::foreign_topic;
use crate::model::{Object, Rules};
use crate::now_ms;
use crate::tail::Tail;

pub mod api;
pub mod changelog;
pub mod clock;
mod copies;
pub mod dead_letters;
mod finding;
pub mod input;
pub mod ledger;
mod offsets;
mod overtaking;
pub mod rows;
pub mod stores;
pub mod timeline;
pub mod transitions;

pub use finding::{Class, Finding};

/// An expiry that was due more than this time ago must have been processed when the checker runs. Otherwise, it counts
/// as lost. That includes the wait for copies.
pub const GRACE: Duration = Duration::from_secs(6);

/// The application that is checked, and its Kafka cluster.
#[derive(Clone, Debug)]
pub struct Place {
    /// Settings of the Kafka clients.
    pub kafka: KafkaArgs,
    /// Id of the application. It is also the name of its consumer group.
    pub application_id: String,
    /// Number of partitions of each topic.
    pub partitions: i32,
    /// Do the instances copy reports from a foreign topic?
    pub has_source_topic: bool,
}

/// Reads the topics of the application, and compares them with the model.
pub struct Checker {
    place: Place,
    names: TopicNames,
    reader: Reader,
    state: Decoder<ObjectState>,
    dead_letter: Decoder<DeadLetter>,
    input: Tail,
    foreign: Option<Tail>,
    copies: Copies,
    /// See [`Stretch::originals`].
    originals: HashMap<(i32, i64), i64>,
    states: Tail,
    letters: Tail,
    rows: Tail,
    ledger: Ledger,
    transitions: Transitions,
    changelog: Changelog,
    /// End offset of each partition of the reports topic, without transaction markers.
    input_ends: BTreeMap<i32, i64>,
    /// Published states that were read from the topic, but are compared with the model only in the next round.
    later: Vec<Published>,
    checked: u64,
}

impl Checker {
    /// Creates a checker that has not read any records yet. The topics must exist.
    ///
    /// # Errors
    /// A Kafka client cannot be created with these settings.
    pub fn new(place: Place, reader: Reader, rules: Rules) -> Result<Self> {
        let names = TopicNames::of(&place.application_id);
        let tail = |topic: &str| Tail::new(&place.kafka, topic);
        let foreign = || tail(&foreign_topic(&names.reports));
        Ok(Self {
            foreign: place.has_source_topic.then(foreign).transpose()?,
            copies: Copies::default(),
            originals: HashMap::new(),
            state: Decoder::new(STATE)?,
            dead_letter: Decoder::new(DEAD_LETTER)?,
            input: tail(&names.reports)?,
            states: tail(&names.states)?,
            letters: tail(&names.dead_letters)?,
            rows: tail(&names.changelog)?,
            ledger: Ledger::default(),
            transitions: Transitions::new(rules),
            changelog: Changelog::default(),
            input_ends: BTreeMap::new(),
            later: Vec::new(),
            checked: 0,
            place,
            names,
            reader,
        })
    }

    /// Number of records that were checked so far.
    pub fn checked(&self) -> u64 {
        self.checked
    }

    /// Number of records that the soak itself has written twice (see [`ledger`]).
    pub fn twins(&self) -> u64 {
        self.ledger.twins()
    }

    /// Number of expiries that were published, and the longest time by which one was late, in ms.
    pub fn expiries(&self) -> (u64, i64) {
        self.transitions.expiries()
    }

    /// See [`Transitions::suspended`].
    pub fn suspended(&self) -> (usize, usize) {
        self.transitions.suspended()
    }

    /// Waits until all records are processed, and checks everything that is new since the last round. `written` must
    /// have all records that the soak has written since then. Writing must be paused.
    ///
    /// # Errors
    /// The brokers or the registry do not answer.
    pub fn round(&mut self, written: Vec<Written>, patience: Duration) -> Result<Vec<Finding>> {
        self.ledger.wrote(written);
        if let Some(foreign) = &mut self.foreign {
            self.copies.expect(&foreign.advance()?);
        }
        let (input, mut findings) = self.processed(patience)?;
        findings.extend(self.copies.check());
        if !findings.is_empty() {
            // If a record was not processed, all other checks would find differences too.
            return Ok(findings);
        }
        self.changelog.add(self.rows.advance()?);
        let letters = self.letters.advance()?;
        let letters = letters.into_iter().map(|record| {
            let letter = decode(&mut self.reader, &self.dead_letter, &record);
            letter?.context("a dead letter has a value")
        });
        let letters = letters.collect::<Result<Vec<_>>>()?;
        let letters = DeadLetters::new(letters);
        let complete_ms = now_ms();
        let mut outputs = std::mem::take(&mut self.later);
        outputs.extend(self.read_states()?);
        let until_ms = now_ms();

        let reports = &self.names.reports;
        findings.extend(self.ledger.check(reports, &input));
        let grace_ms = i64::try_from(GRACE.as_millis())?;
        let stretch = Stretch {
            input: &input,
            originals: &std::mem::take(&mut self.originals),
            outputs: &outputs,
            rejected: &letters,
            complete_ms,
            until_ms,
        };
        findings.extend(
            self.transitions
                .check(&self.names.states, &stretch, grace_ms),
        );
        findings.extend(letters.check(reports, &input));
        findings.extend(self.ledger.check_sent_on());
        findings.extend(self.check_rows(complete_ms - grace_ms)?);
        self.checked += input.len() as u64;
        Ok(findings)
    }

    /// Compares the lists of objects of all instances with the model. This method itself calls `list`, which requests
    /// the lists, because it must know which states were published at that time.
    ///
    /// # Errors
    /// The brokers or the registry do not answer.
    pub fn compare_lists(
        &mut self,
        list: impl FnOnce() -> Result<Vec<api::Listed>>,
    ) -> Result<Vec<Finding>> {
        let from_ms = now_ms();
        let lists = list()?;
        let until_ms = now_ms();
        let published = self.read_states()?;
        let mut later: BTreeMap<String, Vec<Option<ObjectState>>> = BTreeMap::new();
        for (record, state) in self.later.iter().chain(&published) {
            let of_object = later.entry(record.key_text()).or_default();
            of_object.push(state.clone());
        }
        let objects: BTreeMap<&str, &Object> = self.transitions.objects().collect();
        let moment = Moment {
            past_ms: from_ms - i64::try_from(GRACE.as_millis())?,
            until_ms,
        };
        let mut findings = Vec::new();
        for listed in &lists {
            let skip = |id: &str| self.transitions.is_broken(id);
            findings.extend(api::check(listed, &objects, &later, &skip, moment));
        }
        self.later.extend(published);
        Ok(findings)
    }

    /// Compares the stores on disk with the changelog. All instances must have ended.
    ///
    /// # Errors
    /// The brokers do not answer, or a directory cannot be read.
    pub fn compare_stores(&mut self, states: &[std::path::PathBuf]) -> Result<Vec<Finding>> {
        self.changelog.add(self.rows.advance()?);
        let (dumps, mut findings) = stores::read(states)?;
        findings.extend(stores::check(&dumps, &self.changelog));
        Ok(findings)
    }

    fn read_states(&mut self) -> Result<Vec<Published>> {
        let records = self.states.advance()?;
        let decoded = records.into_iter().map(|record| {
            let state = decode(&mut self.reader, &self.state, &record)?;
            Ok((record, state))
        });
        decoded.collect()
    }

    /// Compares the changelog with the model. Votes can expire during the check, and change rows. So the check accepts
    /// each value that a row has had since the check began.
    fn check_rows(&mut self, past_ms: i64) -> Result<Vec<Finding>> {
        let before: BTreeMap<i32, changelog::Rows> = self
            .changelog
            .compacted()
            .map(|(partition, rows)| (partition, rows.clone()))
            .collect();
        let since = self.rows.advance()?;
        let until_ms = now_ms();
        let mut changed: BTreeMap<Vec<u8>, Vec<changelog::Value>> = BTreeMap::new();
        for row in &since {
            let key = row.key.clone().unwrap_or_default();
            let value = row.value.as_deref().map(Arc::from);
            changed.entry(key).or_default().push(value);
        }
        let mut findings = Vec::new();
        let mut known = HashSet::new();
        let partitions = u32::try_from(self.place.partitions)?;
        let mut by_partition: BTreeMap<i32, BTreeMap<&str, Vec<&Object>>> = BTreeMap::new();
        for (id, _) in self.transitions.objects() {
            known.insert(id);
            let partition = common::kafka::partitioner::partition_of(id.as_bytes(), partitions);
            let partition = i32::try_from(partition)?;
            by_partition
                .entry(partition)
                .or_default()
                .insert(id, self.transitions.possible_objects(id));
        }
        let moment = Moment { past_ms, until_ms };
        let none = changelog::Rows::new();
        for partition in 0..self.place.partitions {
            let rows = before.get(&partition).unwrap_or(&none);
            let objects = by_partition.remove(&partition).unwrap_or_default();
            let candidates = |id: &str| {
                let key = [&[rows::OBJECT][..], id.as_bytes()].concat();
                let first = rows.get(&key[..]).cloned();
                let later = changed.get(&key).cloned().unwrap_or_default();
                std::iter::once(first).chain(later).collect()
            };
            findings.extend(rows::check(partition, &objects, &candidates, moment));
            for key in rows.keys() {
                if let Some((&rows::OBJECT, id)) = key.split_first()
                    && id.first() != Some(&rows::NAMED)
                {
                    let id = String::from_utf8_lossy(id);
                    let is_forgotten = changed
                        .get(&key[..])
                        .is_some_and(|values| values.contains(&None));
                    if !known.contains(&*id) && !is_forgotten && !self.transitions.is_broken(&id) {
                        let what = format!(
                            "changelog partition {partition}, object {id}: by the model it does not exist"
                        );
                        findings.push(Finding::new(Class::Wrong, "rows", what));
                    }
                }
            }
        }
        drop(known);
        self.changelog.add(since);
        Ok(findings)
    }
}

/// Decodes the value of a record. Returns `None` for a tombstone.
fn decode<T: DeserializeOwned>(
    reader: &mut Reader,
    decoder: &Decoder<T>,
    record: &Record,
) -> Result<Option<T>> {
    let Some(value) = &record.value else {
        return Ok(None);
    };
    let (id, datum) = wire::split(value)?;
    let writer = reader.schema(id)?;
    let writer = writer.with_context(|| format!("the registry does not know schema {id}"))?;
    Ok(Some(decoder.decode(&writer, datum)?))
}
