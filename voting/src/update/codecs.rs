//! Decodes the records of the reports topic, and encodes those that a processor publishes.

use common::{
    avro::{AvroError, Decoder, Encoder, registry::Registry},
    schema::{self, COMMAND_SCHEMAS, CheckCodec, IncidentEvent, MutesInForce, ObjectState},
};
use serde::de::IgnoredAny;
use streams::task::processor::{Reason, Rejected};

use super::settings::keeps_past_problems;
use crate::{
    scenario::{Scenario, VoteValue as _, checked_opinion, judge::Judge},
    votes::first_report::TroubleThreshold,
};

/// Decodes the records of the input topic and encodes states. Shared by all tasks.
#[derive(Debug)]
pub struct Codecs<S: Scenario> {
    pub(crate) report: Decoder<S::Report>,
    /// Reads and writes the fields of checks.
    pub checks: CheckCodec,
    pub(crate) commands: CommandDecoders,
    /// Encodes the records of the states topic.
    pub state: Encoder<ObjectState>,
    /// `None` if the application has no archive of incidents.
    pub(crate) events: Option<Encoder<IncidentEvent>>,
    /// `None` if mutes are not archived.
    pub(crate) mutes: Option<Encoder<MutesInForce>>,
    /// Finds the schemas of stored reports.
    pub(crate) registry: Option<Registry>,
}

impl<S: Scenario> Codecs<S> {
    /// Creates the codecs. `state` encodes the published states.
    ///
    /// # Errors
    /// Fails if the scenario's report schema is invalid.
    pub fn new(state: Encoder<ObjectState>) -> Result<Self, AvroError> {
        Ok(Self {
            report: Decoder::new(S::report_schema())?,
            checks: CheckCodec::new(S::report_schema())?,
            commands: CommandDecoders::new()?,
            state,
            events: None,
            mutes: None,
            registry: None,
        })
    }

    /// Adds the registry that has looked up the schemas of reports. Without it, the state that begins an alarm has no
    /// evidence, because the reports of its votes cannot be read again.
    #[must_use]
    pub fn with_registry(mut self, registry: Registry) -> Self {
        self.registry = Some(registry);
        self
    }

    /// Adds the encoder of the incidents topic. Without it, states have incidents, but nothing is archived.
    #[must_use]
    pub fn with_archive(mut self, events: Encoder<IncidentEvent>) -> Self {
        self.events = Some(events);
        self
    }

    /// Adds the encoder with which mutes are written to the incidents topic.
    #[must_use]
    pub fn with_mute_archive(mut self, mutes: Encoder<MutesInForce>) -> Self {
        self.mutes = Some(mutes);
        self
    }

    /// Registers the schemas of reports and states at the schema registry, and creates the codecs.
    ///
    /// # Errors
    /// Fails if the scenario's report schema is invalid.
    pub async fn register(
        registry: &Registry,
        topics: &common::kafka::topics::TopicNames,
    ) -> Result<Self, AvroError> {
        let (_, state) = tokio::join!(
            registry.register_patiently(&topics.reports, S::report_schema()),
            registry.encoder(&topics.states, schema::STATE),
        );
        Ok(Self::new(state)?.with_registry(registry.clone()))
    }

    /// Reads and writes what reports say about their checks.
    #[must_use]
    pub fn checks(&self) -> &CheckCodec {
        &self.checks
    }

    /// The scenario, with these codecs for the reports that it reads.
    #[inline(always)]
    pub(crate) fn judge<'a>(&'a self, scenario: &'a S) -> Judge<'a, S> {
        Judge::new(scenario, &self.report, self.registry.as_ref())
    }

    /// Reads a report without copying its texts. `converted` is a buffer that the result may borrow.
    pub fn read<'r>(
        &self,
        writer: &common::avro::Schema,
        datum: &'r [u8],
        converted: &'r mut Vec<u8>,
    ) -> Result<S::Read<'r>, AvroError> {
        self.report.read(writer, datum, converted)
    }

    /// Decodes a stored report. `writer` is the schema that it was written with.
    ///
    /// # Errors
    /// Fails if the report cannot be resolved to the current schema.
    pub fn report(
        &self,
        writer: &common::avro::Schema,
        datum: &[u8],
    ) -> Result<S::Report, AvroError> {
        self.report.decode(writer, datum)
    }

    /// Checks a report as the processor does. Returns the ids of its object and its agent, and the time of its
    /// observation. `writer` is the schema with which the report was written.
    ///
    /// # Errors
    /// Says why the report would be refused.
    pub fn check(
        &self,
        scenario: &S,
        writer: &common::avro::Schema,
        datum: &[u8],
    ) -> Result<ReportIds, String> {
        self.read_ids(scenario, writer, datum)
            .map_err(|rejected| rejected.detail)
    }

    /// Like [`Self::check`], for a record that may be of another type than the scenario's reports.
    ///
    /// # Errors
    /// Says why the record would become a dead letter.
    pub fn identify(
        &self,
        scenario: &S,
        writer: &common::avro::Schema,
        datum: &[u8],
    ) -> Result<ReportIds, Rejected> {
        if writer.name != self.report.name() {
            let why = format!(
                "the record is a {}, but the reports of this scenario are called {}",
                writer.name,
                self.report.name()
            );
            return Err(Rejected::new(Reason::UnexpectedType, why));
        }
        self.read_ids(scenario, writer, datum)
    }

    fn read_ids(
        &self,
        scenario: &S,
        writer: &common::avro::Schema,
        datum: &[u8],
    ) -> Result<ReportIds, Rejected> {
        let mut scratch = Vec::new();
        let report = self.read(writer, datum, &mut scratch)?;
        let opinion = checked_opinion(scenario, &report);
        let opinion = opinion.map_err(|why| Rejected::new(Reason::Refused, why))?;
        let finding = scenario.finding(&report);
        let is_kept = finding.is_some()
            || opinion.verdict.number().is_none() && keeps_past_problems(scenario);
        Ok(ReportIds {
            object: opinion.object_id.to_owned(),
            agent: opinion.agent_id.to_owned(),
            observed_at_ms: opinion.observed_at_ms,
            is_kept_finding: is_kept
                && TroubleThreshold::new(scenario.trouble_from()).is_reached_by(opinion.verdict),
            finding: finding.map(str::to_owned),
        })
    }
}

/// What identifies a report.
#[derive(Debug)]
pub struct ReportIds {
    /// The id of its object, as it was sent.
    pub object: String,
    /// The id of its agent.
    pub agent: String,
    /// When the agent made the observation, in ms since 1970.
    pub observed_at_ms: i64,
    /// Is it a finding that counts by its own time even if it is late? The fields of a check can still make it an event or an alert.
    pub is_kept_finding: bool,
    /// See [`Scenario::finding`].
    pub finding: Option<String>,
}

/// A decoder for each of [`COMMAND_SCHEMAS`].
#[derive(Debug)]
pub(crate) struct CommandDecoders(pub(crate) Vec<Decoder<IgnoredAny>>);

impl CommandDecoders {
    pub(crate) fn new() -> Result<Self, AvroError> {
        let all = COMMAND_SCHEMAS.iter().copied().map(Decoder::new);
        Ok(Self(all.collect::<Result<_, _>>()?))
    }
}
