//! The command `backtest`: runs today's rules and new ones over past reports, and compares their incidents.

use std::{
    ffi::OsString, io::Write as _, path::PathBuf, process::ExitCode, sync::Arc, time::Duration,
};

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser};
use common::{
    avro::{Encoder, Schema},
    process::{
        config::{Validate, parse_part, program, texts_of_part},
        output, private_files,
        time::{moment_from_now, now_ms},
    },
    schema,
};
use engine::scenario::Scenario;
use streams::{
    store::memory::MemoryPool,
    task::{
        self,
        intake::{MAX_RECORD_BYTES, RecordLimits},
    },
};
use voting::{audit::replay::Replay, processor::Codecs};

use super::offline::{OfflineApp, OfflineArgs, encoder};
use crate::{
    intake::{admission::Admission, sources::SourceSetting},
    objects::{
        encoder::ReportEncoder,
        incidents::rules::{RuleFlags, as_ms},
        scenario::TypedScenario,
    },
};

mod comparison;
mod foreign;
mod inputs;
mod logs;
mod picture;
mod recorded;
mod rules;
mod samples;
mod sorted_replay;
mod sorter;
mod source_topics;
mod warm_up;

use comparison::Comparison;
use foreign::ForeignReader;
use inputs::ReplayResult;
use rules::UsedRules;

/// Memory for the objects of one replay, in bytes.
const OBJECTS_BYTES: usize = 32 << 20;

/// The ids of the schemas with which a backtest encodes reports. No registry has given out so many.
const SCHEMA_IDS: [u32; 3] = [0x7fff_fff0, 0x7fff_fff1, 0x7fff_fff2];

/// What would other rules have done? Runs the current rules and new ones over past reports, and compares their incidents
///
/// The current rules are read from the incidents topic, where each instance records them. If they are missing there, or for a
/// recording, they come from the settings file and the environment. Use --today to correct them, and flags such as --quorum to
/// define the new rules. Nothing is written to Kafka.
///
/// Given the LOG files of a web server or a firewall, the command runs without Kafka. It reports whether a site was attacked and
/// by whom, and suggests thresholds for the service.
#[derive(Debug, Parser)]
#[command(
    override_usage = format!("{} backtest [OPTIONS] [LOG]...", program()),
    after_help = format!("Examples:\n  {0} backtest --since 7d --quorum 3\n  {0} backtest /var/log/nginx/access.log*", program())
)]
#[group(skip)]
struct BacktestConfig<S: Scenario> {
    /// Start of the period: a duration ago, or a timestamp with a time zone; default: 24h, or all of a recording
    #[arg(long, value_name = "TIME", value_parser = moment_from_now)]
    since: Option<i64>,
    /// End of the period, in the same format as --since; default: now, or the end of a recording
    #[arg(long, value_name = "TIME", value_parser = moment_from_now)]
    until: Option<i64>,
    /// Start reading the topic this long before --since; default: one freshness and one --incident-ends-after, plus
    /// --max-validity if earlier reports have valid_until_ms
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    warm_up: Option<Duration>,
    /// Read this recording instead of the reports topic: reports as JSON, in any order; - for standard input
    #[arg(long, value_name = "FILE")]
    recording: Option<PathBuf>,
    /// Read this topic instead of the reports topic, as the service would; repeatable. The topics in the service's settings are read
    /// only before its first start
    #[arg(
        long = "source-topic",
        env = "SOURCE_TOPIC",
        value_name = "TOPIC[=MAPPING]",
        value_delimiter = ',',
        value_parser = SourceSetting::parse
    )]
    source_topics: Vec<SourceSetting>,
    /// A flag that the service currently runs with, such as quorum=3; repeatable
    #[arg(long, value_name = "FLAG=VALUE")]
    today: Vec<String>,
    /// As in the service: a report that is dated further in the future counts from its arrival
    #[arg(long, env = "MAX_SKEW", value_name = "DURATION", default_value = "10s", value_parser = common::process::time::parse_duration)]
    max_skew: Duration,
    /// As in the service: reports with a longer object id do not count
    #[arg(
        long,
        env = "MAX_OBJECT_ID_BYTES",
        value_name = "BYTES",
        default_value_t = 512
    )]
    max_object_id_bytes: usize,
    /// As in the service: larger records do not count
    #[arg(long, env = "MAX_RECORD_BYTES", value_name = "BYTES", default_value_t = MAX_RECORD_BYTES)]
    max_record_bytes: usize,
    /// Print all incidents as JSON
    #[arg(long)]
    json: bool,
    /// Draw the incidents of both rules into this SVG file
    #[arg(long, value_name = "FILE")]
    picture: Option<PathBuf>,
    #[command(flatten)]
    application: OfflineArgs,
    #[command(flatten, next_help_heading = "Rules")]
    rules: RuleFlags<S>,
    #[command(flatten, next_help_heading = "Logs")]
    logs: logs::LogArgs,
}

impl<S: Scenario> Validate for BacktestConfig<S> {
    fn validate(&self) -> Vec<String> {
        let mut errors = self.rules.mistakes();
        if self
            .since
            .zip(self.until)
            .is_some_and(|(since, until)| since >= until)
        {
            errors.push("since: must be before --until".to_owned());
        }
        errors
    }
}

/// Splits the arguments into those for today's rules and those for the new ones. `rules` has the flags of [`RuleFlags`].
/// The flags in `archived` count as today's, unless `--today` names them.
fn split_args(args: &[OsString], rules: &clap::Command, archived: &[String]) -> [Vec<OsString>; 2] {
    let words: Vec<String> = args
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let (mut shared, mut today, mut new) = (Vec::new(), Vec::new(), Vec::new());
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let (flag, has_value) = word
            .split_once('=')
            .map_or((&*word, false), |(flag, _)| (flag, true));
        let name = flag.strip_prefix("--").unwrap_or_default();
        let rule = rules
            .get_arguments()
            .find(|arg| arg.get_long() == Some(name));
        let needs_value =
            !has_value && rule.map_or(name == "today", |rule| rule.get_action().takes_values());
        let whole = match needs_value.then(|| words.next()).flatten() {
            Some(value) => format!("{word}={value}"),
            None => word.clone(),
        };
        match (rule, whole.strip_prefix("--today=")) {
            (_, Some(flag)) => today.push(format!("--{}", flag.trim_start_matches('-'))),
            (Some(rule), _) => new.push((whole, rule.is_required_set())),
            (None, _) => shared.push(whole),
        }
    }
    let is_same = |one: &str, other: &str| one.split('=').next() == other.split('=').next();
    let mut archived: Vec<String> = archived.iter().map(|flag| format!("--{flag}")).collect();
    archived.retain(|flag| !today.iter().any(|other| is_same(flag, other)));
    today.extend(archived);
    // What only one side names counts for both, except for the flags that are being tried.
    let kept = today
        .iter()
        .filter(|flag| !new.iter().any(|(other, _)| is_same(flag, other)));
    let required = new.iter().filter(|(flag, is_required)| {
        *is_required && !today.iter().any(|other| is_same(flag, other))
    });
    let of_today = shared
        .iter()
        .chain(&today)
        .chain(required.map(|(flag, _)| flag));
    let of_new = shared
        .iter()
        .chain(kept)
        .chain(new.iter().map(|(flag, _)| flag));
    [
        of_today.map(Into::into).collect(),
        of_new.map(Into::into).collect(),
    ]
}

/// Runs the command. `args` are without the word `backtest`.
pub(crate) fn main<S: Scenario>(args: &[OsString]) -> ExitCode {
    let service = crate::server::config::Config::<S>::command();
    let split = |archived: &[String]| split_args(args, &RuleFlags::<S>::command(), archived);
    let parse = |args| parse_part::<BacktestConfig<S>>(args, &service);
    // The first reading finds mistakes, and says where the archived rules are.
    let [given, _] = split(&[]).map(parse);
    given
        .application
        .run(("backtest", S::name()), ExitCode::FAILURE, |application| {
            let has_today = has_flag(args, "--today");
            let (archived, source) = rules::of_today::<S>(
                application,
                given.recording.is_some() || given.logs.has_files(),
                has_today,
            )?;
            let [today, new] = split(&archived.to_args()).map(|args| {
                let texts = texts_of_part::<BacktestConfig<S>>(args, &service);
                archived.changed_to(
                    texts
                        .as_ref()
                        .map(RuleFlags::<S>::flags)
                        .unwrap_or_default(),
                )
            });
            let rules = UsedRules { source, today, new };
            let configs = split(&archived.to_args()).map(parse);
            run(&configs, rules, application, args).map(|()| ExitCode::SUCCESS)
        })
}

/// Is this flag on the command line, and not only in the service's settings?
fn has_flag(args: &[OsString], flag: &str) -> bool {
    let mut words = args.iter().filter_map(|word| word.to_str());
    words.any(|word| word.split('=').next() == Some(flag))
}

fn run<S: Scenario>(
    configs: &[BacktestConfig<S>; 2],
    rules: UsedRules,
    application: &OfflineApp,
    args: &[OsString],
) -> anyhow::Result<()> {
    let config = &configs[0];
    let codecs =
        Codecs::new(encoder(schema::STATE)?)?.with_archive(encoder(schema::INCIDENT_EVENT)?);
    let factory = ReplayFactory {
        rules: configs.each_ref().map(|config| &config.rules),
        codecs: Arc::new(codecs.with_registry(application.registry.clone())),
        application,
        limits: RecordLimits {
            object_id_bytes: config.max_object_id_bytes,
            record_bytes: config.max_record_bytes,
        },
        max_skew: config.max_skew,
    };
    if has_flag(args, "--mapping") {
        let hooks = config.logs.hooks::<S>()?;
        if let Some(mapping) = config.logs.mapping_of_samples(&hooks) {
            return samples::show(&factory, &hooks, mapping, &config.logs.files, config.json);
        }
    }
    if config.logs.has_files() {
        let time = config.since.unwrap_or(i64::MIN)..=config.until.unwrap_or(i64::MAX);
        let findings = logs::replay(&factory, &config.logs, time, rules.new, config.json)?;
        output::say(if config.json {
            serde_json::to_string(&findings)?
        } else {
            findings.to_string()
        });
        return findings.check();
    }
    let read = match &config.recording {
        Some(path) => inputs::recording(&factory, path, config.since, config.until)
            .with_context(|| path.display().to_string())?,
        None => replay_topics(&factory, config, has_flag(args, "--source-topic"))?,
    };
    let comparison = Comparison {
        rules,
        ..Comparison::of(read)
    };
    if let Some(path) = &config.picture {
        let written = private_files::create(path)
            .and_then(|mut file| file.write_all(picture::draw(&comparison).as_bytes()));
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    output::say(if config.json {
        serde_json::to_string(&comparison)?
    } else {
        comparison.to_string()
    });
    Ok(())
}

/// Replays the reports topic, which also has the reports by HTTP and the commands of operators. The source topics are read instead if
/// the command line names them, or if the service has never run.
fn replay_topics<'f, S: Scenario>(
    factory: &'f ReplayFactory<'f, S>,
    config: &BacktestConfig<S>,
    is_asked: bool,
) -> anyhow::Result<ReplayResult> {
    let until_ms = config.until.unwrap_or(i64::MAX).min(now_ms());
    let since_ms = config.since.unwrap_or(until_ms.saturating_sub(86_400_000));
    let application = factory.application;
    let reports = &application.names.reports;
    let settings = SourceSetting::others(&config.source_topics, reports);
    if settings.is_empty() || !is_asked && application.open(reports).is_ok() {
        let from_ms = warm_up::begin_ms(factory, since_ms, config.warm_up)?;
        return inputs::topic(factory, from_ms, since_ms..until_ms);
    }
    let foreign = ForeignReader::new(factory, &settings, &config.logs.hooks::<S>()?)?;
    let warm_up_ms = factory.earlier_ms().max(config.warm_up.map_or(0, as_ms));
    let from_ms = since_ms.saturating_sub(warm_up_ms);
    source_topics::replay(factory, foreign, from_ms, since_ms..until_ms)
}

/// Makes the replays for today's rules and for the new ones.
struct ReplayFactory<'b, S: Scenario> {
    rules: [&'b RuleFlags<S>; 2],
    codecs: Arc<Codecs<S>>,
    application: &'b OfflineApp,
    limits: RecordLimits,
    max_skew: Duration,
}

impl<S: Scenario> ReplayFactory<'_, S> {
    /// The shortest warm-up, in ms. It is enough for reports without `valid_until_ms`.
    fn earlier_ms(&self) -> i64 {
        let needs = |rules: &RuleFlags<S>| {
            S::new(rules.scenario.clone())
                .freshness_ms()
                .saturating_add(rules.calm_for_ms())
        };
        needs(self.rules[0]).max(needs(self.rules[1]))
    }

    /// The scenario with today's rules (0) or the new ones (1).
    fn scenario(&self, side: usize) -> S {
        S::new(self.rules[side].scenario.clone())
    }

    /// The encoder of reports for today's rules (0) or the new ones (1), with the schemas for checks and for windows.
    fn encoder(&self, side: usize) -> anyhow::Result<(ReportEncoder<S>, [Arc<Schema>; 2])> {
        let (registry, checks) = (&self.application.registry, self.codecs.checks());
        let encoder = ReportEncoder {
            scenario: Arc::new(self.scenario(side)),
            codecs: Arc::clone(&self.codecs),
            reports: Encoder::new(registry.remember(SCHEMA_IDS[0], S::report_schema())?),
        };
        let schemas = [
            registry.remember(SCHEMA_IDS[1], checks.schema())?,
            registry.remember(SCHEMA_IDS[2], checks.window_schema())?,
        ];
        Ok((encoder, schemas))
    }

    /// Admits reports as a service with today's rules (0) or the new ones (1) would.
    fn admission(&self, side: usize) -> anyhow::Result<Admission> {
        let (encoder, [checks_schema, window_schema]) = self.encoder(side)?;
        Ok(Admission {
            scenario: Arc::new(TypedScenario(encoder, Vec::new())),
            checks_schema: Arc::new(checks_schema.into()),
            window_schema: Arc::new(window_schema.into()),
            limits: self.limits,
            max_ahead_ms: None,
        })
    }

    fn replay(&self, side: usize, partition: u32, partitions: u32) -> anyhow::Result<Replay<S>> {
        let settings = task::TaskSettings {
            input_topic: self.application.names.reports.as_str().into(),
            partitions,
            limits: self.limits,
            dead_letters: encoder(schema::DEAD_LETTER)?,
            objects: MemoryPool::of(OBJECTS_BYTES),
        };
        Ok(Replay::new(
            self.rules[side].processor(&self.codecs, self.max_skew),
            partition,
            settings,
        )?)
    }

    fn replays(&self, partition: u32, partitions: u32) -> anyhow::Result<[Replay<S>; 2]> {
        Ok([
            self.replay(0, partition, partitions)?,
            self.replay(1, partition, partitions)?,
        ])
    }
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    #[test]
    fn flags_of_the_rules_are_new_unless_today_names_them() {
        let flag = |name: &'static str| Arg::new(name).long(name);
        let rules = clap::Command::new("rules").args([
            flag("quorum"),
            flag("freshness"),
            flag("scenario").required(true),
        ]);
        let cases = [
            (
                "p --since 7d --quorum 3",
                "p --since 7d",
                "p --since 7d --quorum=3",
            ),
            (
                "p --today quorum=4 --today=freshness=5m --quorum=3",
                "p --quorum=4 --freshness=5m",
                "p --freshness=5m --quorum=3",
            ),
            (
                "p --scenario a --quorum 3",
                "p --scenario=a",
                "p --scenario=a --quorum=3",
            ),
            (
                "p --scenario b --today scenario=a --json",
                "p --json --scenario=a",
                "p --json --scenario=b",
            ),
        ];
        for (given, today, new) in cases {
            let args: Vec<OsString> = given.split(' ').map(Into::into).collect();
            let found = split_args(&args, &rules, &[]).map(|words| words.join(" ".as_ref()));
            assert_eq!(found, [today, new], "{given}");
        }
        let args = ["p", "--today=freshness=5m", "--scenario=b"].map(Into::into);
        let archived = ["freshness=1m", "quorum=3", "scenario=a"].map(String::from);
        assert_eq!(
            split_args(&args, &rules, &archived).map(|words| words.join(" ".as_ref())),
            [
                "p --freshness=5m --quorum=3 --scenario=a",
                "p --freshness=5m --quorum=3 --scenario=b"
            ]
        );
    }
}
