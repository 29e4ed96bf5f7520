//! The command `verify`: recomputes the published states from the reports, and names each difference.

use std::{ffi::OsString, process::ExitCode, sync::Arc, time::Duration};

use clap::{CommandFactory as _, Parser};
use common::{
    process::{
        config::{Validate, parse_part, program, texts_of_part},
        output,
        text::printable,
    },
    schema,
};
use engine::{
    scenario::general::Scenario,
    voting::{
        audit::verify::{Tolerance, Verifier},
        processor::Codecs,
    },
};

use crate::{
    cli::{
        archived_rules::{self, describe},
        offline::{OfflineApp, OfflineArgs, encoder, time},
    },
    incidents::rules::RuleFlags,
};

mod partition;
mod summary;

use summary::VerifySummary;

/// Was every verdict right? Recomputes the published states from the reports, and names each difference
///
/// The rules come from the incidents topic, to which each instance writes them while it runs. Flags such as --quorum count
/// only for the time before that. Nothing is written to Kafka. The exit code is 0 without differences, 1 with differences,
/// and 2 if the check has failed.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} verify [OPTIONS]", program()),
    after_help = format!("Example: {} verify --since 24h", program())
)]
#[group(skip)]
struct VerifyConfig<S: Scenario> {
    /// The beginning: how long ago, or a time with its zone
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = common::process::time::moment_from_now)]
    since: i64,
    /// How late an expiry may be published while its partition is at work
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    tolerance: Duration,
    /// How far the clocks of agents and instances may differ
    #[arg(long, env = "MAX_SKEW", value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    max_skew: Duration,
    /// Check this copy of the states topic; it must have the same partitions and timestamps
    #[arg(long, value_name = "TOPIC")]
    states_topic: Option<String>,
    /// Memory for reports, in MiB; a partition that needs more is read several times
    #[arg(long, value_name = "MIB", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    reports_mb: u32,
    #[command(flatten)]
    application: OfflineArgs,
    #[command(flatten, next_help_heading = "Rules")]
    rules: RuleFlags<S>,
}

impl<S: Scenario> Validate for VerifyConfig<S> {
    fn validate(&self) -> Vec<String> {
        let mut errors = S::check(&self.rules.scenario);
        if self.since > common::process::time::now_ms() {
            errors.push("since: must not be in the future".to_owned());
        }
        errors
    }
}

/// Runs the command. `args` are without the word `verify`.
pub(crate) fn main<S: Scenario>(args: Vec<OsString>) -> ExitCode {
    let service = crate::config::Config::<S>::command();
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
            let mut check = partition::PartitionCheck {
                verifier: verifier(&config, &flags, application, &mut summary)?,
                application,
                since_ms: config.since,
                reports_bytes: usize::try_from(config.reports_mb)? << 20,
                summary: &mut summary,
            };
            check.all(
                config
                    .states_topic
                    .as_ref()
                    .unwrap_or(&application.names.states),
            )?;
            let code = ExitCode::from(u8::from(summary.has_differences()));
            output::say(summary.finish());
            Ok(code)
        })
}

/// Creates the verifier with the rules that were in force, and notes them in `summary`. `flags` are those of `config`.
fn verifier<S: Scenario>(
    config: &VerifyConfig<S>,
    flags: &[String],
    application: &OfflineApp,
    summary: &mut VerifySummary,
) -> anyhow::Result<Verifier<S>> {
    let ms =
        |duration: Duration| i64::from(u32::try_from(duration.as_millis()).unwrap_or(u32::MAX));
    let tolerance = Tolerance {
        skew_ms: ms(config.max_skew),
        late_ms: ms(config.tolerance),
    };
    let mut starts = archived_rules::read(application, 0).unwrap_or_else(|error| {
        summary.note(format!(
            "The rules come from the flags, because the archive cannot be read: {error:#}"
        ));
        Vec::new()
    });
    starts.sort_by_key(|start| start.started_ms);
    starts.dedup_by(|later, earlier| later.flags == earlier.flags);
    // Changes of the last day before the beginning can still matter.
    let old = starts.partition_point(|start| start.started_ms < config.since - 86_400_000);
    starts.drain(..old.saturating_sub(1));
    let codecs = Arc::new(Codecs::new(encoder(schema::STATE)?)?);
    let flags = describe(flags);
    // These are the first rules that matter.
    let first = starts.partition_point(|start| start.started_ms < config.since);
    summary.note(match starts.get(first.saturating_sub(1)) {
        None => format!("Rules: {flags}, from the flags, because no archived rules were found"),
        Some(start) => format!(
            "Rules: {}, archived by instance {}, which started {}",
            describe(&start.flags),
            start.instance,
            time(start.started_ms)
        ),
    });
    if first == 0 && !starts.is_empty() {
        summary.note(format!("Rules before that: {flags}, from the flags"));
    }
    let mut known = Vec::new();
    for (index, start) in starts.iter().enumerate() {
        // A rule file that an earlier release has not archived can be on another machine, and a flag can be gone.
        let rules = RuleFlags::<S>::of(&start.flags).inspect_err(|why| {
            let since = time(start.started_ms);
            summary.note(format!("The rules of {since} come from the flags ({flags}), because the archived ones cannot be used: {why}"));
        });
        let next_ms = starts.get(index + 1).map(|next| next.started_ms);
        if let Err(why) = &rules
            && archived_rules::has_file(&start.flags)
            && next_ms.is_none_or(|next_ms| next_ms > config.since)
        {
            let or_later = next_ms.map_or_else(String::new, |next_ms| {
                format!(", or let --since begin after {} UTC", time(next_ms))
            });
            anyhow::bail!(
                "the rule file of {} cannot be used: {}. Name a file with its verdicts and fields in --scenario{or_later}",
                time(start.started_ms),
                printable(why)
            );
        }
        known.push((
            start.started_ms,
            rules.as_ref().unwrap_or(&config.rules).processor(&codecs),
        ));
    }
    for pair in starts
        .windows(2)
        .filter(|pair| pair[1].started_ms >= config.since)
    {
        summary.rules_changed(&pair[0], &pair[1]);
    }
    // The first rules also count for clocks that are a little behind.
    if let Some((started_ms, _)) = known.first_mut() {
        *started_ms -= tolerance.skew_ms;
    }
    Ok(Verifier::new(
        config.rules.processor(&codecs),
        known,
        tolerance,
    )?)
}
