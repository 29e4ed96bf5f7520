//! `agent-sim report`: sends one report by hand.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, bail, ensure};
use clap::Parser;
use common::{
    avro::Encoder,
    kafka,
    process::{config::Validate, logging, output, shutdown::Shutdown, time::moment_from_now},
    schema::{CheckFields, SiteAttackReport, SiteAttackVerdict},
};
use rdkafka::producer::FutureRecord;

use crate::{
    connection::{self, SITE_ATTACK_RECORD},
    generator::Observation,
    pace::now_ms,
    signing::SigningArgs,
    simulate::parse_time,
};

/// Send one report by hand
///
/// Prints where the report went once the brokers have acknowledged it.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "agent-sim report",
    version = common::RELEASE,
    after_help = "\
Examples:
  Two agents see an attack, which is a quorum by default:
    agent-sim report shop.example.com UNDER_ATTACK --agent alice --kind http-flood --rps 12000
    agent-sim report shop.example.com UNDER_ATTACK --agent bob

  One of them sees it end:
    agent-sim report shop.example.com CLEAR --agent alice

  One check of an agent sees an attack, which ends by itself in four hours:
    agent-sim report shop.example.com UNDER_ATTACK --agent carol --check waf --valid-for 4h"
)]
pub struct Config {
    /// The site, for example shop.example.com
    #[arg(value_name = "OBJECT")]
    pub object: String,
    /// What the agent sees: CLEAR or UNDER_ATTACK
    #[arg(value_name = "VERDICT", value_parser = parse_verdict)]
    pub verdict: SiteAttackVerdict,
    /// The agent that reports
    #[arg(long, value_name = "ID")]
    pub agent: String,
    /// TOML file with any of these settings: `agent = "me"`
    #[arg(long, env = "AGENT_SIM_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Kind of attack, for example http-flood
    #[arg(long, value_name = "TEXT")]
    pub kind: Option<String>,
    /// Requests per second that the agent measured
    #[arg(long, value_name = "R")]
    pub rps: Option<f64>,
    /// Other details for operators
    #[arg(long, value_name = "TEXT")]
    pub detail: Option<String>,
    /// When the agent saw it, in ms since 1970 or as 2026-01-31T12:00:00Z; default: now
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub observed_at: Option<i64>,
    /// Sequence number, which orders reports of the same millisecond; default: the time in ms
    #[arg(long, value_name = "N")]
    pub sequence: Option<i64>,
    /// Which of the agent's checks the report is about; the agent's vote is its most serious open check
    #[arg(long, value_name = "ID")]
    pub check: Option<String>,
    /// When the problem began: a duration ago, or a timestamp with a time zone. A later time than in the check's last report
    /// means a new outage
    #[arg(long, value_name = "TIME", value_parser = moment_from_now)]
    pub began: Option<i64>,
    /// How long the report is valid after its observation; an attack ends then. Default: the freshness of votes
    #[arg(long, value_name = "DURATION", value_parser = common::process::time::parse_duration)]
    pub valid_for: Option<Duration>,
    /// How long to retry
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = common::process::time::parse_duration)]
    pub timeout: Duration,
    /// Where the report is sent
    #[command(flatten)]
    pub connection: connection::Args,
    /// The keys with which reports are signed
    #[command(flatten)]
    pub signing: SigningArgs,
    /// Settings of the logs
    #[command(flatten)]
    pub telemetry: logging::LogArgs,
}

impl Validate for Config {
    fn validate(&self) -> Vec<String> {
        let mut errors = self.connection.mistakes();
        for (name, value) in [("OBJECT", &self.object), ("--agent", &self.agent)] {
            if value.is_empty() {
                errors.push(format!("{name}: must not be empty"));
            }
        }
        errors
    }
}

fn parse_verdict(text: &str) -> Result<SiteAttackVerdict, String> {
    match text.to_ascii_uppercase().replace('-', "_").as_str() {
        "CLEAR" => Ok(SiteAttackVerdict::Clear),
        "UNDER_ATTACK" => Ok(SiteAttackVerdict::UnderAttack),
        _ => Err(
            "a verdict is CLEAR or UNDER_ATTACK; for another scenario, use `agent-sim replay -`"
                .to_owned(),
        ),
    }
}

/// Creates the report. `now_ms` is its time of observation and its sequence number, unless the user has given others.
fn report(config: &Config, now_ms: i64) -> SiteAttackReport {
    SiteAttackReport {
        object_id: config.object.clone(),
        agent_id: config.agent.clone(),
        verdict: config.verdict,
        observed_at_ms: config.observed_at.unwrap_or(now_ms),
        sequence: config.sequence.unwrap_or(now_ms),
        attack_kind: config.kind.clone(),
        requests_per_second: config.rps,
        detail: config.detail.clone(),
    }
}

/// The check fields of a report that was observed at `observed_at_ms`. Fails if the service would refuse them.
fn check_fields(config: &Config, observed_at_ms: i64) -> anyhow::Result<CheckFields> {
    let mut fields = CheckFields::default();
    fields.check_id.clone_from(&config.check);
    fields.began_at_ms = config.began;
    if let Some(valid_for) = config.valid_for {
        let ms = i64::try_from(valid_for.as_millis()).unwrap_or(i64::MAX);
        fields.valid_until_ms = Some(observed_at_ms.saturating_add(ms));
    }
    let valid = fields.validate(observed_at_ms);
    valid.context("--check, --began or --valid-for is wrong")?;
    Ok(fields)
}

impl From<Observation> for SiteAttackReport {
    fn from(seen: Observation) -> Self {
        Self {
            object_id: seen.object_id,
            agent_id: seen.agent_id,
            verdict: if seen.sees_trouble {
                SiteAttackVerdict::UnderAttack
            } else {
                SiteAttackVerdict::Clear
            },
            observed_at_ms: seen.observed_at_ms,
            sequence: seen.sequence,
            attack_kind: seen.attack_kind,
            requests_per_second: Some(seen.rate),
            detail: None,
        }
    }
}

/// Sends the report, and prints the topic, partition and offset at which the brokers have stored it.
///
/// # Errors
/// The brokers do not acknowledge the report within `--timeout`, or `shutdown` is cancelled before.
pub async fn run(config: Config, shutdown: Shutdown) -> anyhow::Result<()> {
    let waited = humantime::format_duration(config.timeout);
    tokio::select! {
        sent = tokio::time::timeout(config.timeout, send(&config)) => match sent {
            Ok(sent) => sent,
            Err(_) => bail!(
                "not acknowledged within {waited}: are Kafka at {} and the schema registry at {} up, \
                 and does topic {} exist?{}",
                config.connection.kafka.bootstrap_servers,
                config.connection.registry.addresses(),
                config.connection.topic(),
                kafka::last_connection_error().map(|why| format!(" The last error was: {why}")).unwrap_or_default()
            ),
        },
        () = shutdown.cancelled() => bail!("stopped before the report was acknowledged"),
    }
}

async fn send(config: &Config) -> anyhow::Result<()> {
    let signer = config.signing.signer(&config.connection.application_id)?;
    let (schema, _, checks) = config.connection.ready_for_checks(None).await?;
    ensure!(
        schema.name == SITE_ATTACK_RECORD,
        "the application {} reads {}, which this command cannot write: use `agent-sim replay -`",
        config.connection.application_id,
        schema.name
    );
    let encoder = Encoder::new(schema);
    let writer = kafka::RecordWriter::new(&config.connection.producer())
        .context("the Kafka settings make no producer")?;
    let report = report(config, now_ms());
    let mut value = encoder.encode(&report)?;
    let fields = check_fields(config, report.observed_at_ms)?;
    if !fields.is_empty() {
        value = checks.append(&value, &fields).await?;
    }
    let topic = config.connection.topic();
    let mut record = FutureRecord::to(&topic)
        .key(&report.object_id)
        .payload(&value);
    if let Some(signer) = signer {
        record = record.headers(signer.headers(&report.agent_id, &value)?);
    }
    match writer.write(record).await {
        Ok(placed) => {
            let partition = placed.partition;
            let offset = placed.offset;
            output::say(format!(
                "topic {topic}, partition {partition}, offset {offset}"
            ));
            Ok(())
        }
        Err(error) => Err(error).context("the report was not delivered"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_verdicts_as_people_write_them() {
        for text in ["UNDER_ATTACK", "under_attack", "under-attack"] {
            assert_eq!(parse_verdict(text), Ok(SiteAttackVerdict::UnderAttack));
        }
        assert_eq!(parse_verdict("clear"), Ok(SiteAttackVerdict::Clear));
        assert!(parse_verdict("UNDETERMINED").is_err());
    }

    #[test]
    fn flags_become_check_fields() {
        const NOW_MS: i64 = 1_700_000_005_000;
        let fields = |flags: &str| {
            let args = format!("report a CLEAR --agent b {flags}");
            let config = Config::try_parse_from(args.split_whitespace()).unwrap();
            check_fields(&config, NOW_MS).map_err(|why| format!("{why:#}"))
        };
        assert_eq!(fields(""), Ok(CheckFields::default()));
        assert_eq!(
            fields("--check waf --began 1700000004000 --valid-for 2s"),
            Ok(CheckFields::named("waf")
                .began_at(NOW_MS - 1_000)
                .valid_until(NOW_MS + 2_000))
        );
        let why = fields("--began 1700000009000 --valid-for 2s").unwrap_err();
        assert!(why.contains("is before began_at_ms"), "{why}");
    }

    #[test]
    fn fills_in_the_time() {
        let args = [
            "agent-sim report",
            "a",
            "CLEAR",
            "--agent",
            "b",
            "--sequence",
            "3",
        ];
        let config = Config::try_parse_from(args).unwrap();
        let made = report(&config, 17);
        assert_eq!((made.observed_at_ms, made.sequence), (17, 3));
        assert_eq!(
            (made.object_id.as_str(), made.agent_id.as_str()),
            ("a", "b")
        );
    }
}
