//! The command `verify`: recomputes the published states and incidents from the reports, and lists each difference.

use std::{collections::HashMap, ffi::OsString, process::ExitCode, sync::Arc, time::Duration};

use clap::{CommandFactory as _, Parser};
use common::{
    process::{
        config::{Validate, parse_part, program, texts_of_part},
        output,
        text::printable,
    },
    schema,
};
use engine::scenario::Scenario;
use streams::task::rules_id::RulesId;
use voting::{
    audit::comparison::ComparisonScope,
    processor::{Codecs, ScenarioProcessor},
};

use super::offline::{OfflineApp, OfflineArgs, archived_rules, encoder, time};
use crate::objects::incidents::{
    rule_set::RuleSet,
    rules::{RuleFlags, as_ms},
};

mod summary;
mod topics;

use summary::VerifySummary;

/// The clocks of brokers and instances may always differ by this time, in ms.
const MIN_SKEW_MS: i64 = 10_000;

/// Was every verdict right? Recomputes the published states and incidents from the reports, and lists each difference
///
/// The rules are read from the incidents topic, where each instance records them. Flags such as --quorum apply only if the rules
/// are missing there. Nothing is written to Kafka. The exit code is 0 without differences, 1 with differences, and 2 if the check
/// itself failed.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} verify [OPTIONS]", program()),
    after_help = format!("Example: {} verify --since 24h", program())
)]
#[group(skip)]
struct VerifyConfig<S: Scenario> {
    /// Start of the period: a duration ago, or a timestamp with a time zone
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = common::process::time::moment_from_now)]
    since: i64,
    /// Has no effect: expiries are checked to the millisecond
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    tolerance: Duration,
    /// As in the service. The clocks of brokers and instances may also differ by this time, or by 10s
    #[arg(long, env = "MAX_SKEW", value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    max_skew: Duration,
    /// Check this copy of the states topic; it must have the same partitions and timestamps
    #[arg(long, value_name = "TOPIC")]
    states_topic: Option<String>,
    /// Check this copy of the incidents topic; it must have the same timestamps
    #[arg(long, value_name = "TOPIC")]
    incidents_topic: Option<String>,
    /// Has no effect: reports are not kept in memory
    #[arg(long, value_name = "MIB", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    reports_mb: u32,
    #[command(flatten)]
    application: OfflineArgs,
    #[command(flatten, next_help_heading = "Rules")]
    rules: RuleFlags<S>,
}

impl<S: Scenario> Validate for VerifyConfig<S> {
    fn validate(&self) -> Vec<String> {
        let mut errors = self.rules.mistakes();
        if self.since > common::process::time::now_ms() {
            errors.push("since: must not be in the future".to_owned());
        }
        errors
    }
}

/// Runs the command. `args` are without the word `verify`.
pub(crate) fn main<S: Scenario>(args: Vec<OsString>) -> ExitCode {
    let service = crate::server::config::Config::<S>::command();
    let config: VerifyConfig<S> = parse_part(args.clone(), &service);
    let flags = texts_of_part::<VerifyConfig<S>>(args, &service);
    let flags = flags
        .as_ref()
        .map(RuleFlags::<S>::flags)
        .unwrap_or_default();
    config
        .application
        .run(("verify", S::name()), ExitCode::from(2), |application| {
            let mut summary = VerifySummary::new(config.since);
            let names = &application.names;
            let check = topics::ApplicationCheck {
                rules: known_rules(&config, &flags, application, &mut summary)?,
                application,
                states: config.states_topic.as_ref().unwrap_or(&names.states),
                incidents: config.incidents_topic.as_ref().unwrap_or(&names.incidents),
                scope: ComparisonScope {
                    since_ms: config.since,
                    skew_ms: as_ms(config.max_skew).clamp(MIN_SKEW_MS, u32::MAX.into()),
                },
            };
            check.run(&mut summary)?;
            let code = ExitCode::from(summary.exit_code());
            output::say(summary.finish());
            Ok(code)
        })
}

/// The rules with which a service may have run.
struct KnownRules<'c, S: Scenario> {
    /// By their fingerprint.
    archived: HashMap<u64, RuleFlags<S>>,
    /// The fingerprint of the rules that were archived last; 0 if there are none.
    latest_id: u64,
    /// The rules of the command, with their fingerprint.
    own: (RulesId, &'c RuleFlags<S>),
    codecs: Arc<Codecs<S>>,
    max_skew: Duration,
}

impl<S: Scenario> KnownRules<'_, S> {
    fn processor(&self, id: RulesId) -> Option<ScenarioProcessor<S>> {
        let own =
            (id.spelling == 0 || id.is_same_as(self.own.0) == Some(true)).then_some(self.own.1);
        Some(
            self.archived
                .get(&id.spelling)
                .or(own)?
                .processor(&self.codecs, self.max_skew),
        )
    }
}

/// Reads the archived rules, and notes them in `summary`. `flags` are those of `config`.
fn known_rules<'c, S: Scenario>(
    config: &'c VerifyConfig<S>,
    flags: &[String],
    application: &OfflineApp,
    summary: &mut VerifySummary,
) -> anyhow::Result<KnownRules<'c, S>> {
    let mut starts = archived_rules::read(application, 0).unwrap_or_else(|error| {
        summary.note(format!(
            "The rules come from the flags, because the archive cannot be read: {error:#}"
        ));
        Vec::new()
    });
    starts.sort_by_key(|start| start.started_ms);
    starts.dedup_by(|later, earlier| later.rules == earlier.rules);
    let flags = RuleSet {
        flags: flags.to_vec(),
        file: None,
    };
    let file = S::new(config.rules.scenario.clone())
        .rule_file()
        .map(str::to_owned);
    let own_id = config.rules.id(Some(&RuleSet {
        file,
        ..flags.clone()
    }));
    // These are the first rules that matter.
    let first = starts.partition_point(|start| start.started_ms < config.since);
    summary.note(match starts.get(first.saturating_sub(1)) {
        None => format!("Rules: {flags}, from the flags, because no archived rules were found"),
        Some(start) => format!(
            "Rules: {}, archived by instance {}, which started {}",
            start.rules,
            start.instance,
            time(start.started_ms)
        ),
    });
    let mut archived = HashMap::new();
    for (index, start) in starts.iter().enumerate() {
        let (since, next_ms) = (
            time(start.started_ms),
            starts.get(index + 1).map(|next| next.started_ms),
        );
        match RuleFlags::<S>::archived(&start.rules) {
            Ok(rules) => drop(archived.insert(start.rules.spelling(), rules)),
            Err(_) if next_ms.is_some_and(|next_ms| next_ms <= config.since) => {}
            Err(why) if start.rules.file.is_some() => {
                let or_later = next_ms.map_or_else(String::new, |next_ms| {
                    format!(", or let --since begin after {} UTC", time(next_ms))
                });
                anyhow::bail!(
                    "the rule file of {since} cannot be used: {}. Name a file with its verdicts and fields in --scenario{or_later}",
                    printable(&why)
                );
            }
            Err(why) => summary.note(format!(
                "The archived rules of {since} cannot be used: {why}"
            )),
        }
    }
    for pair in starts
        .windows(2)
        .filter(|pair| pair[1].started_ms >= config.since)
    {
        let [old, new] = [0, 1].map(|at| {
            archived
                .get(&pair[at].rules.spelling())
                .map_or(0, RuleFlags::meaning)
        });
        if old == 0 || old != new {
            summary.rules_changed(&pair[0], &pair[1]);
        }
    }
    let codecs =
        Codecs::new(encoder(schema::STATE)?)?.with_archive(encoder(schema::INCIDENT_EVENT)?);
    Ok(KnownRules {
        max_skew: config.max_skew,
        archived,
        latest_id: (starts.last()).map_or(0, |last| last.rules.spelling()),
        own: (own_id, &config.rules),
        codecs: Arc::new(codecs.with_registry(application.registry.clone())),
    })
}
