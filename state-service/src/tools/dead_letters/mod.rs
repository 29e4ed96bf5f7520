//! The command `dead-letters`: lists the records that the service could not process, and sends reports again.

use std::{collections::BTreeSet, ffi::OsString, fmt, io, process::ExitCode, str::FromStr};

use anyhow::bail;
use clap::{Parser, builder::PossibleValuesParser};
use common::{
    avro::{
        Decoder,
        wire::{ORIGINAL_SCHEMA_HEADER, SchemaRef},
    },
    kafka::{native::last_header, record::TopicRecord, signature},
    process::{
        config::{Validate, parse_part, program},
        output,
        time::moment_from_now,
    },
    schema::{DEAD_LETTER, DeadLetter},
};
use rdkafka::{
    Message as _,
    message::{BorrowedHeaders, OwnedHeaders},
};
use streams::task::processor::Reason;

use super::offline::{OfflineApp, OfflineArgs, kind::StateKind};

mod list;
mod resend;
mod schemas;

/// List the records that the service could not process, or resend them
///
/// Shows the newest dead letters, and counts all of them by reason. Once you have fixed the cause, add --resend. The dead
/// letters stay in their topic, and a scenario counts a report once, however often it is sent. Run the command with the settings of the service.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} dead-letters [OPTIONS] [PLACE]...", program()),
    after_help = format!("Example: {} dead-letters --since 2h --reason refused --resend", program())
)]
struct DeadLettersConfig {
    /// Only the dead letters at these positions in the list, such as 0:17
    #[arg(value_name = "PLACE")]
    places: Vec<Place>,
    /// Only the dead letters since this time: a duration ago, or a timestamp with a time zone
    #[arg(long, value_name = "TIME", value_parser = moment_from_now)]
    since: Option<i64>,
    /// Only the dead letters with this reason; repeatable
    #[arg(long, value_name = "REASON", value_delimiter = ',', hide_possible_values = true, value_parser = PossibleValuesParser::new(Reason::ALL.map(Reason::name)))]
    reason: Vec<String>,
    /// Print each dead letter as a line of JSON, with the original record
    #[arg(long, conflicts_with = "resend")]
    json: bool,
    /// Write the reports among them to the reports topic again
    #[arg(long)]
    resend: bool,
    #[command(flatten)]
    application: OfflineArgs,
}

impl Validate for DeadLettersConfig {
    fn validate(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The partition and the offset of a dead letter in its own topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place(i32, i64);

impl FromStr for Place {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(partition, offset): (&str, &str)| {
            Some(Self(partition.parse().ok()?, offset.parse().ok()?))
        };
        let place = text.split_once(':').and_then(parse);
        place.ok_or("write partition:offset, as the list shows it")
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}:{}", self.0, self.1))
    }
}

/// The headers of the original record.
struct OriginalHeaders {
    all: Option<OwnedHeaders>,
    /// The schema of a value that has no frame.
    schema: Option<SchemaRef>,
    signature: Option<Vec<u8>>,
}

/// A dead letter as its topic has it.
struct StoredLetter {
    place: Place,
    letter: DeadLetter,
    headers: OriginalHeaders,
}

impl DeadLettersConfig {
    /// Passes each selected dead letter to `found`. Reads up to the end that the topic has when this is called.
    fn read(
        &self,
        application: &OfflineApp,
        mut found: impl FnMut(StoredLetter) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (decoder, since_ms) = (
            Decoder::<DeadLetter>::new(DEAD_LETTER)?,
            self.since.unwrap_or(0),
        );
        let mut topic = application.open(&application.names.dead_letters)?;
        let offsets = topic.offsets(since_ms)?;
        let mut pace = application.pace(offsets.iter().map(|all| all.end - all.start).sum());
        let (mut missing, mut records) = (BTreeSet::from_iter(&self.places), 0);
        topic.start((0..).zip(offsets))?;
        while let Some((record, headers)) = topic.next_message(|message| {
            let headers = OriginalHeaders {
                all: message.headers().map(BorrowedHeaders::detach),
                schema: last_header(message, ORIGINAL_SCHEMA_HEADER).and_then(SchemaRef::of_header),
                signature: last_header(message, signature::HEADER).map(<[u8]>::to_vec),
            };
            (TopicRecord::of(message), headers)
        })? {
            records += 1;
            pace.keep(records);
            let place = Place(record.partition, record.offset);
            if !self.places.is_empty() && !missing.contains(&place) {
                continue;
            }
            match application.decode(&decoder, &record.value.unwrap_or_default())? {
                Ok(letter) if self.reason.is_empty() || self.reason.contains(&letter.reason) => {
                    missing.remove(&place);
                    found(StoredLetter {
                        place,
                        letter,
                        headers,
                    })?;
                }
                Ok(_) => {}
                Err(why) => {
                    output::complain(format!("{place} cannot be read as a dead letter: {why}"));
                }
            }
        }
        match missing.first() {
            Some(place) => bail!("the list has no dead letter at {place}"),
            None => Ok(()),
        }
    }
}

/// Runs the command. `args` are without its name.
pub(crate) fn main<K: StateKind>(args: Vec<OsString>) -> ExitCode {
    let config: DeadLettersConfig = parse_part(args, &K::service_command());
    config.application.run(
        ("dead-letters", K::name()),
        ExitCode::from(2),
        |application| {
            if config.resend {
                return resend::run(&config, application, K::report_schema());
            }
            let print = if config.json { list::json } else { list::text };
            match print(&config, application) {
                // The reader, such as `head`, has seen enough.
                Err(error)
                    if error.downcast_ref().map(io::Error::kind)
                        == Some(io::ErrorKind::BrokenPipe) =>
                {
                    Ok(ExitCode::SUCCESS)
                }
                printed => printed.map(|()| ExitCode::SUCCESS),
            }
        },
    )
}
