//! The processor API, as in Kafka Streams.
//!
//! A [`Processor`] handles one event at a time. It may change its task's store and timers and emit outputs. It is pure:
//! no clock, no I/O, no async; the time is an argument. All effects of one event are committed in the same transaction.

use std::{
    ffi::{CStr, CString},
    ops::Range,
};

use common::{
    avro::{AvroError, Schema},
    kafka::{
        LARGEST_RECORD_BYTES,
        signature::{C_HEADER, Signature},
    },
    schema::Capability,
};
use serde::Deserialize;

use super::{
    clock::LogClock, epoch::Outputs, intake::TaskRecord, objects::Objects, positions::CommandTimes,
    raw::RawRecord, stores::NamedStores, timers::Timers,
};
use crate::{kafka::headers::Original, store::StoreError};

/// Maximum size of a stored or published value with its key, in bytes. The rest of a Kafka record is for its framing.
pub(crate) const MAX_VALUE_BYTES: usize = LARGEST_RECORD_BYTES - (4 << 10);

/// A value in a task's store. It is cached in decoded form and encoded once per commit.
pub trait Value: Sized + Send + 'static {
    /// Appends the encoded value to `out`.
    fn encode(&self, out: &mut Vec<u8>);
    /// Decodes a stored value.
    ///
    /// # Errors
    /// One sentence that says what is wrong with the bytes.
    fn decode(bytes: &[u8]) -> Result<Self, String>;
    /// Reads the due time of the value's timer from the encoded value, in ms since 1970; `None` if it has no timer. A
    /// restore uses it to rebuild the timer index.
    fn timer_ms(row: &[u8]) -> Option<i64>;
    /// Estimated heap memory of this value, in bytes. It is used to limit the memory of the object cache.
    fn heap_bytes(&self) -> usize;
    /// Estimated length of this value when it is encoded, in bytes. It is used to limit the size of an epoch.
    fn stored_bytes(&self) -> usize {
        self.heap_bytes()
    }
    /// The class of this value, for services that count their objects by class. A scenario's objects are counted by
    /// their verdict. By default, values are not counted.
    fn class(&self) -> Option<u8> {
        None
    }
    /// Reads some of the heap memory that the next event will need, so that it is in the CPU cache. The result is
    /// ignored.
    fn glance(&self) -> usize {
        0
    }
    /// Reads the value that an operator sets with `PUT /v1/objects/{id}`. By default, values cannot be set.
    ///
    /// ```
    /// use engine::{serde::{Deserialize, Serialize}, service::{JsonValue, Value}};
    ///
    /// #[derive(Serialize, Deserialize)]
    /// #[serde(crate = "engine::serde")]
    /// struct Quota { calls: u32 }
    /// impl JsonValue for Quota {}
    ///
    /// assert_eq!(Quota::from_json(r#"{"calls": 7}"#).unwrap().calls, 7);
    /// assert!(Quota::from_json(r#"{"calls": -1}"#).is_err());
    /// ```
    ///
    /// # Errors
    /// One sentence that says what is wrong with the JSON.
    fn from_json(_json: &str) -> Result<Self, String> {
        Err("the values of this service cannot be set".to_owned())
    }
}

/// The logic of a task: handles its records and timers.
pub trait Processor: Send + 'static {
    /// The type of the values in the task's store.
    type Value: Value;

    /// Does the processor get each record as [`Event::Raw`], instead of [`Event::Record`]? It then also gets tombstones,
    /// records without a key, and values that are not Avro, which otherwise become dead letters.
    ///
    /// ```
    /// use engine::{
    ///     serde::{Deserialize, Serialize},
    ///     service::{Context, Event, Failure, JsonValue, Processor},
    ///     testing::ProcessorDriver,
    /// };
    ///
    /// #[derive(Default, Serialize, Deserialize)]
    /// #[serde(crate = "engine::serde")]
    /// struct Login { user: String, #[serde(default)] at_ms: i64, #[serde(default)] host: Vec<u8> }
    /// impl JsonValue for Login {}
    ///
    /// /// Keeps the last login of each user, from an audit log with JSON and without keys.
    /// struct Logins;
    ///
    /// impl Processor for Logins {
    ///     type Value = Login;
    ///     const RAW_RECORDS: bool = true;
    ///
    ///     fn process(&mut self, event: Event<'_>, task: &mut Context<'_, Login>) -> Result<(), Failure> {
    ///         let Event::Raw(record) = event else { return Ok(()) };
    ///         let mut login: Login = record.json()?;
    ///         let Some(user) = record.key.filter(|key| *key == login.user) else {
    ///             task.process_under(login.user.into());
    ///             return Ok(());
    ///         };
    ///         login.at_ms = task.record_time_ms();
    ///         login.host = task.header("host").unwrap_or_default().to_vec();
    ///         *task.objects.entry(user.as_bytes())?.get_mut_or(Login::default) = login;
    ///         Ok(())
    ///     }
    /// }
    ///
    /// let mut driver = ProcessorDriver::of_processor(|| Logins, 9_000);
    /// driver.written_at(5_000).header("host", b"web-1").raw(None, Some(br#"{"user": "ann"}"#));
    /// let login = driver.value("ann").unwrap();
    /// assert_eq!((login.at_ms, &login.host[..]), (5_000, &b"web-1"[..]));
    /// ```
    const RAW_RECORDS: bool = false;

    /// Handles one event.
    ///
    /// # Errors
    /// If a record fails with [`Failure::Rejected`], it is sent to the dead-letter topic, and the task continues with
    /// the next record. A processor must not change anything before it rejects. Any other failure closes the task, and
    /// so does each failure of a timer event. A timer that panics twice is skipped. An event that makes a value larger than
    /// 8 MiB is undone: a record becomes a dead letter, and a timer is skipped.
    fn process(
        &mut self,
        event: Event<'_>,
        context: &mut Context<'_, Self::Value>,
    ) -> Result<(), Failure>;
}

/// An event for a processor.
#[non_exhaustive]
#[derive(Debug)]
pub enum Event<'a> {
    /// An input record with a valid key and a known schema.
    Record(Record<'a>),
    /// Any input record, for a processor with [`Processor::RAW_RECORDS`].
    Raw(&'a RawRecord<'a>),
    /// A timer that is due. It was already removed from the task's timers. It may be stale: check that the key's value
    /// still has this timer (see [`super::timers`]).
    Timer {
        /// The key that the timer was set for.
        key: &'a [u8],
        /// The time to which the timer was set, in ms since 1970.
        due_ms: i64,
    },
}

/// A record of the input topic.
#[derive(Debug, Clone, Copy)]
pub struct Record<'a> {
    /// The key: a UTF-8 object id within the length limit.
    pub key: &'a [u8],
    /// The value, including its wire-format frame.
    pub value: &'a [u8],
    /// The Avro datum in `value`.
    pub datum: &'a [u8],
    /// The writer's schema of the datum.
    pub schema: &'a Schema,
}

impl<'a> Record<'a> {
    /// Decodes the fields of `T` from the datum, and ignores all others. So one type can read records of different
    /// schemas.
    ///
    /// # Errors
    /// The datum is malformed, or lacks a field of `T`.
    pub fn read<T: Deserialize<'a>>(&self) -> Result<T, Rejected> {
        Ok(self.schema.read(self.datum)?)
    }
}

/// What a processor may use while it handles an event.
pub struct Context<'a, V> {
    /// The time of the event, in ms since 1970: when the brokers stored the record, or when the timer was due. After an
    /// outage of the service, it is in the past. Processors must not read another clock.
    pub now_ms: i64,
    /// The objects in the task's store.
    pub objects: &'a mut Objects<V>,
    /// The auxiliary rows of the objects.
    pub stores: &'a mut NamedStores,
    /// The task's timers.
    pub timers: &'a mut Timers,
    /// Records for the output topic.
    pub outputs: &'a mut Outputs,
    /// Says which [capabilities](Capability) all running instances have.
    #[doc(hidden)]
    pub layout: u8,
    #[doc(hidden)]
    pub request: Option<TaskRequest>,
    #[doc(hidden)]
    pub clock: &'a LogClock,
    #[doc(hidden)]
    pub commands: &'a mut CommandTimes,
    /// `None` if the event is not a record.
    pub(crate) record: Option<&'a TaskRecord<'a>>,
    /// Set if the event is a copy, and the processor dates copies.
    #[doc(hidden)]
    pub original: Option<Original>,
}

/// What a processor asks its task to do after an event.
#[derive(Debug, PartialEq, Eq)]
pub enum TaskRequest {
    /// A report is dated in the future, so the partition's clock may be behind.
    DoubtClock,
    /// A copy has taken effect, so timers must wait for further copies until this time, in ms since 1970.
    AwaitCopies(i64),
    /// See [`Context::process_under`].
    ProcessUnder(Vec<u8>),
    /// Offer the record again after the due timers and the revisit.
    Defer,
    /// Begin a revisit, because the record has changed the whole partition.
    Revisit,
    /// A revisit has adapted a value to new settings, at a time that does not follow from the log.
    NoteNewRules,
}

impl<V> Context<'_, V> {
    /// The last time in which nobody could write to the input partition, in ms since 1970. For a timer that came due in
    /// that time, its end is after [`Self::now_ms`]. A processor that waits for records should then wait longer.
    ///
    /// Outages are detected while the partition has timers. They are remembered for as long as they have lasted, but at
    /// least for five minutes.
    #[must_use]
    pub fn last_outage(&self) -> Option<Range<i64>> {
        self.clock.outages_at(self.now_ms).next().cloned()
    }

    /// The timestamp of the current record in the topic to which its producer wrote it, in ms since 1970. For a record from a
    /// `--source-topic`, or one that was forwarded, this is earlier than [`Self::now_ms`]. For a timer, it is its due time.
    /// [`Processor::RAW_RECORDS`] has an example.
    #[must_use]
    pub fn record_time_ms(&self) -> i64 {
        Original::of(|name| self.last_header(name))
            .map(|original| original.at_ms)
            .or_else(|| self.record?.timestamp_ms)
            .unwrap_or(self.now_ms)
    }

    /// The value of the current record's last header with this name. [`Processor::RAW_RECORDS`] has an example.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.last_header(&CString::new(name).ok()?)
    }

    #[inline(always)]
    fn last_header(&self, name: &CStr) -> Option<&[u8]> {
        self.record?.headers.last(name)
    }

    #[doc(hidden)]
    pub fn signature(&self) -> Option<Signature> {
        self.last_header(C_HEADER)?.try_into().ok()
    }

    /// Do all running instances have this capability?
    #[inline(always)]
    #[doc(hidden)]
    pub fn all_have(&self, capability: Capability) -> bool {
        capability.is_in(self.layout)
    }

    /// Notes an operator's command. Rejects it if it may have been applied before.
    #[doc(hidden)]
    pub fn admit_command(&mut self, issued_at_ms: i64) -> Result<(), Rejected> {
        if self.commands.admit(issued_at_ms, self.now_ms) {
            return Ok(());
        }
        let why = "the reports topic was cut or replaced after this command was issued, so it may have been applied \
                   before; if not, issue it again";
        Err(Rejected::new(Reason::Refused, why))
    }

    /// Makes the task process the current record again, under `key`, after the processor has returned. If `key` belongs
    /// to another partition, the record is forwarded to that partition. The processor must not have changed anything
    /// before.
    pub fn process_under(&mut self, key: Vec<u8>) {
        self.request = Some(TaskRequest::ProcessUnder(key));
    }
}

/// Why a record is dead-lettered. The names are part of the public interface: they are the `reason` of a dead letter
/// and a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Reason {
    /// The value is not in the Confluent wire format.
    WrongMagicByte,
    /// There is no value, or it is shorter than its frame.
    Truncated,
    /// The schema registry does not know the schema id.
    UnknownSchema,
    /// This application does not process this record type.
    UnexpectedType,
    /// The datum does not match its schema.
    Malformed,
    /// The datum cannot be resolved to this service's schema.
    Unresolvable,
    /// The scenario does not have this verdict.
    UnknownVerdict,
    /// The key is missing, empty, too long, not UTF-8, or a path segment that URLs cannot contain (`.` or `..`).
    InvalidObjectId,
    /// The key differs from the object id in the value.
    KeyMismatch,
    /// The observation time is further in the future than the allowed clock skew.
    FromTheFuture,
    /// The record is larger than the limit.
    TooLarge,
    /// The stored reports of the object, or a value of a service, would become too large for one row.
    ObjectTooLarge,
    /// The object to acknowledge is not known, or has neither an incident nor an undetermined verdict.
    NothingToAcknowledge,
    /// The state does not have the version that the command expects.
    VersionChanged,
    /// An instance of the previous release is still running, and does not know this command.
    EarlierRelease,
    /// The scenario says that the report cannot be right, the command cannot be applied or may have been applied before, or
    /// the signature is missing or wrong.
    Refused,
    /// The code of the scenario or of another processor has panicked.
    Panicked,
}

/// The explanation in dead letters with [`Reason::EarlierRelease`].
pub const EARLIER_RELEASE: &str =
    "an instance of an earlier release is still running; try again after the upgrade";

impl Reason {
    /// Does the task find this before its processor sees the record?
    #[doc(hidden)]
    pub fn precedes_processing(self) -> bool {
        matches!(
            self,
            Self::WrongMagicByte
                | Self::Truncated
                | Self::UnknownSchema
                | Self::InvalidObjectId
                | Self::TooLarge
        )
    }

    /// The reason that has this [name](Self::name).
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.name() == name)
    }

    /// All reasons.
    pub const ALL: [Self; 17] = [
        Self::WrongMagicByte,
        Self::Truncated,
        Self::UnknownSchema,
        Self::UnexpectedType,
        Self::Malformed,
        Self::Unresolvable,
        Self::UnknownVerdict,
        Self::InvalidObjectId,
        Self::KeyMismatch,
        Self::FromTheFuture,
        Self::TooLarge,
        Self::ObjectTooLarge,
        Self::NothingToAcknowledge,
        Self::VersionChanged,
        Self::EarlierRelease,
        Self::Refused,
        Self::Panicked,
    ];

    /// The name in dead letters and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::WrongMagicByte => "wrong-magic-byte",
            Self::Truncated => "truncated",
            Self::UnknownSchema => "unknown-schema",
            Self::UnexpectedType => "unexpected-type",
            Self::Malformed => "malformed",
            Self::Unresolvable => "unresolvable",
            Self::UnknownVerdict => "unknown-verdict",
            Self::InvalidObjectId => "invalid-object-id",
            Self::KeyMismatch => "key-mismatch",
            Self::FromTheFuture => "from-the-future",
            Self::TooLarge => "too-large",
            Self::ObjectTooLarge => "object-too-large",
            Self::NothingToAcknowledge => "nothing-to-acknowledge",
            Self::VersionChanged => "version-changed",
            Self::EarlierRelease => "earlier-release",
            Self::Refused => "refused",
            Self::Panicked => "panicked",
        }
    }
}

/// Why a record cannot be processed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    /// The category of the error.
    pub reason: Reason,
    /// An explanation for people, including the offending values.
    pub detail: String,
}

impl Rejected {
    /// Creates a rejection. The `detail` may quote the record, so it loses the secrets of URLs.
    #[must_use]
    pub fn new(reason: Reason, detail: impl Into<String>) -> Self {
        Self {
            reason,
            detail: common::schema::urls::without_secrets(&detail.into()).into_owned(),
        }
    }
}

impl From<AvroError> for Rejected {
    fn from(error: AvroError) -> Self {
        let reason = match error {
            AvroError::Unresolvable(_) => Reason::Unresolvable,
            _ => Reason::Malformed,
        };
        Self::new(reason, error.to_string())
    }
}

/// Why an event could not be handled.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The record is invalid. The task continues.
    #[error("{}: {}", .0.reason.name(), .0.detail)]
    Rejected(Rejected),
    /// The store failed. The task must be closed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The processor failed, for example because a state does not fit its schema. The task must be closed.
    #[error("processor: {0}")]
    Broken(String),
}

impl From<Rejected> for Failure {
    fn from(rejected: Rejected) -> Self {
        Self::Rejected(rejected)
    }
}

/// A record that cannot be decoded is rejected. A value that cannot be encoded is a mistake of the processor.
impl From<AvroError> for Failure {
    fn from(error: AvroError) -> Self {
        match error {
            AvroError::Encode(_) => Self::Broken(error.to_string()),
            error => Self::Rejected(error.into()),
        }
    }
}
