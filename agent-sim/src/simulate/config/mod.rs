//! The settings of `agent-sim simulate`.

use std::{path::PathBuf, time::Duration};

use clap::Parser;
use common::process::{config::Validate, logging, time::other_unit};

use crate::{
    connection::{self, SITE_ATTACK_RECORD},
    generator::Settings,
    pace::Rate,
    profile,
    share::{Share, parse_probability},
    signing::SigningArgs,
    waves::{Attack, Waves},
};

/// Generate the reports of many agents while sites come under attack
///
/// Agents watch sites, and report in turn. Sites come under attack in waves, or at times that you choose. Agents notice it one
/// after another. Some agents can lie or fall silent, and reports can be repeated or late. The same seed gives the same
/// reports.
#[derive(Debug, Clone, Parser)]
#[command(
    name = "agent-sim simulate",
    version = common::RELEASE,
    after_help = "\
Examples:
  Twenty sites, one of them under attack for half of the time, until Ctrl-C:
    agent-sim simulate --agents 5 --objects 20

  Attack one named site now, for a minute, and nothing else:
    agent-sim simulate --attack shop.example.com --only-attack --duration 1m

  The same site again, quiet:
    agent-sim simulate --object shop.example.com --attacked 0 --duration 30s

  Unreliable agents and an unreliable network:
    agent-sim simulate --agents 10 --lying 20% --silent 1 --reordered 0.05 --repeated 0.05

  A load test:
    agent-sim simulate --agents 10 --objects 100000 --rate max --count 10000000

  A recording instead of Kafka, for `agent-sim replay`:
    agent-sim simulate --seed 7 --duration 20s --to wave.ndjson

  Another scenario, with a profile to edit:
    agent-sim simulate --application-id link-health --print-profile > links.toml
    agent-sim simulate --application-id link-health --profile links.toml"
)]
pub struct Config {
    /// TOML file with any of these settings: `agents = 5`
    #[arg(long, env = "AGENT_SIM_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// How many agents: agent-01, agent-02 and so on
    #[arg(long, value_name = "N", default_value_t = 5, help_heading = "Fleet")]
    pub agents: usize,
    /// How many objects: site-0001.example.com and so on; for scenarios other than site-attack, object-0001 and so on
    #[arg(long, value_name = "N", default_value_t = 10, help_heading = "Fleet")]
    pub objects: usize,
    /// Name of an object; repeatable. Replaces `--objects`
    #[arg(long = "object", value_name = "NAME", help_heading = "Fleet")]
    pub object_names: Vec<String>,
    /// Number of agents (3, or 25%) that fall silent
    #[arg(
        long,
        value_name = "N|PART",
        default_value = "0",
        help_heading = "Fleet"
    )]
    pub silent: Share,
    /// When they fall silent, since the start
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = common::process::time::parse_duration, help_heading = "Fleet")]
    pub silent_after: Duration,
    /// Number of agents (3, or 25%) that report the opposite of what they see
    #[arg(
        long,
        value_name = "N|PART",
        default_value = "0",
        help_heading = "Fleet"
    )]
    pub lying: Share,
    /// Number of agents (3, or 25%) that always report an attack, on all objects
    #[arg(
        long,
        value_name = "N|PART",
        default_value = "0",
        help_heading = "Fleet"
    )]
    pub alarming: Share,
    /// Probability that an honest agent sees an attack where there is none
    #[arg(long, value_name = "P", default_value = "0", value_parser = parse_probability, help_heading = "Fleet")]
    pub false_positives: f64,

    /// Attack this object, optionally at a time since the start; repeatable. Adds the object if necessary
    #[arg(long, value_name = "NAME[@FROM[..TO]]", help_heading = "Attacks")]
    pub attack: Vec<Attack>,
    /// Report only on the objects of `--attack`, without waves
    #[arg(long, requires = "attack", help_heading = "Attacks")]
    pub only_attack: bool,
    /// Objects that a wave attacks at once; 0 for no waves
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Attacks")]
    pub attacked: usize,
    /// How long a wave lasts
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = common::process::time::parse_duration, help_heading = "Attacks")]
    pub wave: Duration,
    /// Pause before each wave, the first included
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = common::process::time::parse_duration, help_heading = "Attacks")]
    pub pause: Duration,
    /// Time from the first agent that notices a change to the last one
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = common::process::time::parse_duration, help_heading = "Attacks")]
    pub ramp_up: Duration,

    /// Reports per second of all agents together, or `max`. Each agent reports on each object every (agents × objects / rate)
    /// seconds; votes expire if that is too rare
    #[arg(
        long,
        value_name = "R|max",
        default_value = "20",
        help_heading = "Traffic"
    )]
    pub rate: Rate,
    /// Probability that a report is overtaken by later ones
    #[arg(long, value_name = "P", default_value = "0", value_parser = parse_probability, help_heading = "Traffic")]
    pub reordered: f64,
    /// Probability that a report is sent again, byte for byte
    #[arg(long, value_name = "P", default_value = "0", value_parser = parse_probability, help_heading = "Traffic")]
    pub repeated: f64,
    /// Stop after this number of reports
    #[arg(long, value_name = "N", help_heading = "Traffic")]
    pub count: Option<u64>,
    /// Stop after this time
    #[arg(long, value_name = "DURATION", value_parser = common::process::time::parse_duration, help_heading = "Traffic")]
    pub duration: Option<Duration>,
    /// Seed of all random decisions
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Traffic")]
    pub seed: u64,

    /// Write the reports to this file as lines of JSON, without pauses, instead of sending them; `-` is standard output.
    /// For a scenario other than site-attack, give `--schema`
    #[arg(long, value_name = "FILE", help_heading = "Recording")]
    pub to: Option<PathBuf>,
    /// Time of the recording's start, in ms since 1970 or as 2026-01-31T12:00:00Z; default: now
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "to", help_heading = "Recording")]
    pub start_at: Option<i64>,

    /// Print the profile that would be used, with explanations, and exit
    #[arg(long, help_heading = "Scenario")]
    pub print_profile: bool,
    /// What the reports contain
    #[command(flatten)]
    pub files: profile::Args,
    /// Where the reports are sent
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
        let settings = self.settings(0);
        if self.agents == 0 {
            errors.push("--agents: there must be at least one".to_owned());
        }
        if settings.objects.is_empty() {
            errors.push("--objects: there must be at least one; or name them with --object".into());
        }
        let named = self.object_names.iter();
        if named.clone().any(String::is_empty) {
            errors.push("--object: a name must not be empty".into());
        }
        let (silent, lying, all) = (settings.silent, settings.lying, self.agents);
        if silent.saturating_add(lying) > all {
            errors.push(format!(
                "--silent {silent} and --lying {lying} are more than the {all} agents there are"
            ));
        } else if self.alarming.of(all) > all - silent - lying {
            errors.push(format!(
                "--alarming: only {} of the {all} agents are neither silent nor lying",
                all - silent - lying
            ));
        }
        if self.attacked > 0 && self.wave.is_zero() {
            errors.push("--wave: a wave must last; use --attacked 0 for none".into());
        }
        if self.to.is_some() {
            if self.rate == Rate::Max {
                errors.push("--to: a recording needs times, so give --rate a number".into());
            }
            if self.count.is_none() && self.duration.is_none() {
                errors.push("--to: a recording must end, so give --count or --duration".into());
            }
        }
        errors
    }
}

impl Config {
    /// The settings of a generator whose simulated time starts at `start_ms` (ms since 1970). Sequence numbers start at
    /// the same value, so that they are higher than those of earlier runs.
    ///
    /// Objects that the user has not named get names of sites.
    #[must_use]
    pub fn settings(&self, start_ms: i64) -> Settings {
        self.settings_for(SITE_ATTACK_RECORD, start_ms)
    }

    /// Like [`Self::settings`], for reports with the record name `record`. Only site-attack gets names of sites.
    pub(super) fn settings_for(&self, record: &str, start_ms: i64) -> Settings {
        let default_object = |number: usize| {
            if record == SITE_ATTACK_RECORD {
                format!("site-{number:04}.example.com")
            } else {
                format!("object-{number:04}")
            }
        };
        let mut objects = match (&self.object_names[..], self.only_attack) {
            (_, true) => Vec::new(),
            ([], false) => (1..=self.objects).map(default_object).collect(),
            (names, false) => names.to_vec(),
        };
        let mut attacks = Vec::new();
        for attack in &self.attack {
            let known = objects.iter().position(|name| *name == attack.object_id);
            let index = known.unwrap_or(objects.len());
            if known.is_none() {
                objects.push(attack.object_id.clone());
            }
            attacks.push((index, attack.clone()));
        }
        Settings {
            agents: self.agents,
            objects,
            waves: Waves {
                attacked: if self.only_attack { 0 } else { self.attacked },
                wave: self.wave,
                pause: self.pause,
            },
            attacks,
            ramp_up: self.ramp_up,
            false_positives: self.false_positives,
            silent: self.silent.of(self.agents),
            silent_after: self.silent_after,
            lying: self.lying.of(self.agents),
            reordered: self.reordered,
            repeated: self.repeated,
            count: self.count,
            duration: self.duration,
            first_sequence: start_ms,
        }
    }
}

/// Parses a time, which is given in ms since 1970 or like `2026-01-31T12:00:00Z`. Returns it in ms since 1970.
pub(crate) fn parse_time(text: &str) -> Result<i64, String> {
    if let Ok(ms) = text.parse() {
        return match other_unit(ms) {
            Some(unit) => Err(format!(
                "{text} seems to be in {unit}: it must be in milliseconds"
            )),
            None => Ok(ms),
        };
    }
    let wrong = |why: &dyn std::fmt::Display| {
        format!("{text:?} is neither ms since 1970 nor a time such as 2026-01-31T12:00:00Z: {why}")
    };
    let time = humantime::parse_rfc3339(text).map_err(|e| wrong(&e))?;
    let since = time
        .duration_since(std::time::SystemTime::UNIX_EPOCH)
        .map_err(|e| wrong(&e))?;
    Ok(crate::waves::millis(since))
}

#[cfg(test)]
mod tests;
