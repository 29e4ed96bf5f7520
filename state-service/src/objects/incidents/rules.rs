//! The settings that decide about states. Each instance writes them to the incidents topic, so that `backtest` and `verify`
//! know which rules were in force.

use std::{ffi::OsStr, sync::Arc, time::Duration};

use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use common::{
    avro::{Encoder, registry::Registry},
    kafka,
    schema::{RULE_FILE, RULES_IN_FORCE, RULES_KEY, RuleFile, RulesInForce},
};
use engine::scenario::{Scenario, SharedFlags};
use rdkafka::producer::FutureRecord;
use streams::task::rules_id::RulesId;
use voting::processor::{Codecs, ScenarioProcessor};
use xxhash_rust::xxh3::xxh3_64;

use super::rule_set::RuleSet;

/// A running instance writes its rules again after this time, so that the retention of the topic never removes them.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_hours(1);
/// Time until the next attempt if the rules could not be written.
const RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// Does the name of a flag suggest a secret, or is its value a URL with a password or a query?
fn looks_secret(name: &str, value: &str) -> bool {
    const ENDINGS: [&str; 5] = ["password", "secret", "token", "credentials", "api-key"];
    let url = reqwest::Url::parse(value)
        .ok()
        .filter(reqwest::Url::has_host);
    ENDINGS.iter().any(|ending| name.ends_with(ending))
        || url.is_some_and(|url| url.password().is_some() || url.query().is_some())
}

// The flags that decide about states. A doc comment would replace the description in `--help`.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct RuleFlags<S: Scenario> {
    /// An incident is over when its object has been normal for this time; a shorter pause belongs to the incident
    #[arg(long, env = "INCIDENT_ENDS_AFTER", value_name = "DURATION", default_value = "1m", value_parser = common::process::time::parse_duration)]
    pub(crate) incident_ends_after: Duration,
    /// A report with valid_until_ms counts for at most this time
    #[arg(long, env = "MAX_VALIDITY", value_name = "DURATION", default_value = "7d", value_parser = parse_lifetime)]
    pub(crate) max_validity: Duration,
    /// Remove an object that has had no fresh vote, override, silence or open incident for this time; default: as in the
    /// scenario's file, or never
    #[arg(long, env = "FORGET_AFTER", value_name = "DURATION", value_parser = parse_lifetime)]
    pub(crate) forget_after: Option<Duration>,
    #[command(flatten)]
    pub(crate) shared: SharedFlags,
    #[command(flatten)]
    pub(crate) scenario: S::Rules,
}

impl<S: Scenario> Clone for RuleFlags<S> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            scenario: self.scenario.clone(),
            ..*self
        }
    }
}

impl<S: Scenario> RuleFlags<S> {
    /// A command with only these flags. It does not look at the environment.
    pub(crate) fn command() -> Command {
        let command = Self::augment_args(Command::new("rules").no_binary_name(true));
        command.mut_args(|arg| arg.env(None::<&'static str>))
    }

    /// The flags with their values in `matches`, such as `quorum=2`. Flags that can have a secret are left out.
    pub(crate) fn flags(matches: &ArgMatches) -> Vec<String> {
        let mut flags = Vec::new();
        for arg in Self::command().get_arguments() {
            let values = matches.try_get_raw(arg.get_id().as_str()).ok().flatten();
            let (Some(name), Some(values)) = (arg.get_long(), values) else {
                continue;
            };
            for value in values.map(OsStr::to_string_lossy) {
                if arg.is_hide_env_values_set() || looks_secret(name, &value) {
                    continue;
                }
                let is_default = arg
                    .get_default_values()
                    .iter()
                    .any(|usual| usual == &*value);
                if arg.get_action().takes_values() {
                    flags.push(format!("{name}={value}"));
                } else if !is_default && value != "false" {
                    flags.push(name.to_owned());
                }
            }
        }
        flags
    }

    /// Reads rules that an instance has archived.
    pub(crate) fn archived(rules: &RuleSet) -> Result<Self, String> {
        Self::of(&rules.to_args())
    }

    /// Reads what [`Self::flags`] has returned.
    pub(crate) fn of(flags: &[String]) -> Result<Self, String> {
        let matches =
            Self::command().try_get_matches_from(flags.iter().map(|flag| format!("--{flag}")));
        let rules = matches.and_then(|matches| Self::from_arg_matches(&matches));
        let rules = rules.map_err(|error| {
            error
                .to_string()
                .lines()
                .next()
                .unwrap_or_default()
                .replace("error: ", "")
        })?;
        match rules.mistakes().join("; ") {
            errors if errors.is_empty() => Ok(rules),
            errors => Err(errors),
        }
    }

    /// One sentence for each mistake in the rules.
    pub(crate) fn mistakes(&self) -> Vec<String> {
        self.shared.mistakes::<S>(&self.scenario)
    }

    /// Identifies the rules in each commit. `written` is `None` if a program has built its `Config` itself.
    pub(crate) fn id(&self, written: Option<&RuleSet>) -> RulesId {
        match (written, self.meaning()) {
            (Some(written), meaning) => RulesId::new(written.spelling(), meaning),
            // Without any id, quiet objects would never be decided again. `Debug` is the only text that all rules have.
            (None, 0) => RulesId::new(0, self.fingerprint(&format!("{:?}", self.scenario))),
            (None, meaning) => RulesId::new(0, meaning),
        }
    }

    /// The fingerprint of what the rules mean; 0 if the scenario does not say.
    pub(crate) fn meaning(&self) -> u64 {
        S::meaning(&self.scenario).map_or(0, |text| self.fingerprint(&text))
    }

    /// The fingerprint of a text about the scenario's rules, and of the other flags.
    fn fingerprint(&self, text: &str) -> u64 {
        let times = (
            self.incident_ends_after,
            self.max_validity,
            self.forget_after,
        );
        // Commits store this hash, so only the one freshness that is no limit by itself may change it.
        let is_limited =
            self.shared.has_freshness() && !S::new(self.scenario.clone()).is_freshness_a_limit();
        let limit = if is_limited { " limited" } else { "" };
        xxh3_64(format!("{times:?} {text}{limit}").as_bytes())
    }

    /// The time after which an incident ends, in ms.
    pub(crate) fn calm_for_ms(&self) -> i64 {
        as_ms(self.incident_ends_after)
    }

    /// The longest time for which a report with `valid_until_ms` counts, in ms.
    pub(crate) fn max_validity_ms(&self) -> i64 {
        as_ms(self.max_validity)
    }

    /// A processor for past records. `max_skew` is that of the service.
    pub(crate) fn processor(
        &self,
        codecs: &Arc<Codecs<S>>,
        max_skew: Duration,
    ) -> ScenarioProcessor<S> {
        let scenario = Arc::new(S::new(self.scenario.clone()));
        let processor = ScenarioProcessor::new(scenario, Arc::clone(codecs), as_ms(max_skew));
        self.apply_to(processor).without_warnings()
    }

    /// Gives a processor the rules that are not the scenario's own.
    pub(crate) fn apply_to(&self, processor: ScenarioProcessor<S>) -> ScenarioProcessor<S> {
        processor
            .with_flags(&self.shared)
            .with_calm_for(self.calm_for_ms())
            .with_max_validity(self.max_validity_ms())
            .with_forget_after(self.forget_after.map(as_ms))
    }
}

pub(crate) fn as_ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Parses a time for which something is kept. It must not be 0, which other programs read as "for ever".
pub(crate) fn parse_lifetime(text: &str) -> anyhow::Result<Duration> {
    let duration = humantime::parse_duration(text)?;
    anyhow::ensure!(duration.as_secs() >= 1, "must be at least 1s");
    Ok(duration)
}

/// Writes the rules to `topic`, with the content of their `file`, and keeps them there. Never returns.
pub(crate) async fn publish(
    kafka: kafka::KafkaArgs,
    registry: Registry,
    topic: String,
    rules: RulesInForce,
    file: Option<String>,
) {
    let file = file.map(|text| RuleFile {
        instance: rules.instance.clone(),
        started_ms: rules.started_ms,
        text,
    });
    repeat([REFRESH_INTERVAL, RETRY_INTERVAL], || async {
        // The file comes first, so that a reader who sees the flags has it. The flags are useful without it, too.
        let of_file = match &file {
            Some(file) => write(&kafka, &registry, &topic, RULE_FILE, file).await,
            None => Ok(()),
        };
        write(&kafka, &registry, &topic, RULES_IN_FORCE, &rules)
            .await
            .and(of_file)
    })
    .await;
}

/// Calls `write` for ever, and pauses for `refresh` after a success and for `retry` after a failure. A failure is only logged,
/// because the service works without these records.
async fn repeat<F: Future<Output = anyhow::Result<()>>>(
    [refresh, retry]: [Duration; 2],
    write: impl Fn() -> F,
) {
    let mut has_failed = false;
    loop {
        let written = write().await;
        if let (Err(error), false) = (&written, has_failed) {
            tracing::warn!(
                error = format!("{error:#}"),
                "the rules were not archived, retrying; until then, backtest and verify need them as flags"
            );
        }
        has_failed = written.is_err();
        tokio::time::sleep(if has_failed { retry } else { refresh }).await;
    }
}

async fn write(
    kafka: &kafka::KafkaArgs,
    registry: &Registry,
    topic: &str,
    schema: &str,
    record: &impl serde::Serialize,
) -> anyhow::Result<()> {
    let value = Encoder::new(registry.register(topic, schema).await?).encode(record)?;
    let writer = kafka::RecordWriter::new(&kafka.producer("rules"))?;
    let written = writer
        .write(FutureRecord::to(topic).key(RULES_KEY).payload(&value))
        .await;
    // Closing a producer blocks.
    tokio::task::spawn_blocking(move || drop(writer));
    Ok(written.map(drop)?)
}

#[cfg(test)]
mod tests {
    use common::schema::{SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackVerdict};
    use engine::scenario::{
        Decision, Opinion,
        majority::{Count, KOfN},
    };

    use super::*;

    type Tested = RuleFlags<site_attack::SiteAttackScenario>;

    #[tokio::test]
    async fn the_rules_are_written_again_after_a_success_and_after_a_failure() {
        for (succeeds, pauses) in [
            (true, [Duration::ZERO, REFRESH_INTERVAL]),
            (false, [REFRESH_INTERVAL, Duration::ZERO]),
        ] {
            let (count, mut counted) = tokio::sync::watch::channel(0);
            let write = || async {
                count.send_modify(|count| *count += 1);
                anyhow::ensure!(succeeds, "no broker");
                Ok(())
            };
            let thrice = counted.wait_for(|count| *count >= 3);
            tokio::select! {
                () = repeat(pauses, write) => panic!("it has given up"),
                thrice = tokio::time::timeout(RETRY_INTERVAL, thrice) => assert!(thrice.is_ok()),
            }
        }
    }

    #[test]
    fn secrets_are_recognised_without_a_mark() {
        for (name, value, expected) in [
            ("feed-token", "k7", true),
            ("api-key", "k7", true),
            ("feed", "https://ann:k7@feed.example", true),
            ("feed", "https://feed.example/list?key=k7", true),
            ("feed", "https://feed.example/list", false),
            ("group-key", "team", false),
            ("weight", "a:b=2", false),
        ] {
            assert_eq!(looks_secret(name, value), expected, "{name}={value}");
        }
    }

    #[test]
    fn only_other_values_change_the_meaning_of_flags() {
        let meaning = |flags: &str| {
            Tested::of(&Vec::from_iter(flags.split(' ').map(String::from)))
                .unwrap()
                .meaning()
        };
        for (one, other, is_same) in [
            ("freshness=60s", "freshness=1m", true),
            ("max-validity=24h", "max-validity=1d", true),
            ("count-together", "count-together quorum=2", true),
            ("freshness=1m", "quorum=2", false),
            ("weight=a=2,b=3", "weight=b=3,c=1,a=2", true),
            ("weight=a=2,a=3", "weight=a=3,a=2", false),
            ("quorum=2", "quorum=3", false),
            ("quorum=2", "freshness=61s", false),
            ("quorum=2", "forget-after=1d", false),
            ("quorum=2", "incident-ends-after=2m", false),
            ("quorum=2", "votes-for=UNDER_ATTACK=1", false),
        ] {
            assert_eq!(meaning(one) == meaning(other), is_same, "{one}, {other}");
        }
    }

    /// Commits store this number, so another one would make all instances decide again after an upgrade.
    #[test]
    fn the_fingerprint_of_the_shipped_rules_stays() {
        let rules = Tested::of(&["count-together".to_owned()]).unwrap();
        let text = "(60s, 604800s, None) (60000, 2, {}, {}) together";
        assert_eq!(rules.id(None), RulesId::new(0, xxh3_64(text.as_bytes())));
    }

    #[derive(Debug, Clone, clap::Args)]
    struct OwnRules {
        #[command(flatten)]
        vote: KOfN,
    }

    /// A scenario that does not say what its rules mean.
    struct Meaningless(OwnRules);

    impl Scenario for Meaningless {
        const NAME: &'static str = "meaningless";
        const REPORT_SCHEMA: &'static str = SITE_ATTACK_REPORT;
        type Report = SiteAttackReport;
        type Read<'r> = SiteAttackReport;
        type Verdict = SiteAttackVerdict;
        type Tally = Count<SiteAttackVerdict>;
        type Rules = OwnRules;

        fn new(rules: OwnRules) -> Self {
            Self(rules)
        }

        fn opinion<'r>(&self, report: &'r SiteAttackReport) -> Opinion<'r, SiteAttackVerdict> {
            Opinion::new(
                &report.object_id,
                &report.agent_id,
                report.verdict,
                report.observed_at_ms,
            )
        }

        fn freshness_ms(&self) -> i64 {
            self.0.vote.freshness_ms()
        }

        fn decide(&self, tally: &Self::Tally) -> Decision<SiteAttackVerdict> {
            self.0.vote.decide(tally)
        }
    }

    #[test]
    fn the_shared_flags_work_although_the_scenario_ignores_them() {
        let parse = |flag: &str| RuleFlags::<Meaningless>::of(&[flag.to_owned()]);
        for (flag, mistake) in [
            ("freshness=0s", "at least 1ms"),
            ("votes-for=CLEAR=1", "not an alarm"),
        ] {
            assert!(parse(flag).err().unwrap().contains(mistake), "{flag}");
        }
        let rules = parse("weight=a=3,b=0,a=4").unwrap();
        assert_eq!(
            rules.shared.weights(),
            [("a".to_owned(), 3), ("b".to_owned(), 0)].into()
        );
        assert_eq!(
            (rules.shared.quorum(), rules.scenario.vote.weight.len()),
            (Some(2), 3)
        );
        assert_eq!(
            Tested::of(&["freshness=0s".to_owned()])
                .err()
                .unwrap()
                .matches("1ms")
                .count(),
            1
        );
    }

    /// A task decides again about its quiet objects if the id of its rules is known and has changed.
    #[test]
    fn rules_without_flags_and_without_a_meaning_have_an_id() {
        let [one, same, other, limited] =
            ["quorum=2", "max-validity=168h", "quorum=3", "freshness=1m"].map(|flag| {
                let rules = RuleFlags::<Meaningless>::of(&[flag.to_owned()]);
                rules.unwrap().id(None)
            });
        assert_eq!(one.is_same_as(same), Some(true));
        assert_eq!(one.is_same_as(other), Some(false));
        assert_eq!(one.is_same_as(limited), Some(false));
    }

    #[test]
    fn only_other_values_change_the_meaning_of_a_file() {
        let meaning = |text: &str| {
            from_file::FromFile::meaning(&from_file::File::parse(text).unwrap().into())
        };
        let text = include_str!("../../../../scenarios/from-file/site-slow.toml");
        assert_eq!(
            meaning(text),
            meaning(&format!(
                "# A note.\n{}",
                text.replace(" = ", "=").replace('\n', "\r\n")
            ))
        );
        assert_ne!(meaning(text), meaning(&text.replace("median", "mean")));
    }

    /// Release 0.9 has always archived the quorum, so its rules are read as they were meant.
    #[test]
    fn the_archived_flags_say_whether_events_need_a_vote() {
        for (given, expected) in [(&[][..], true), (&["--quorum=2"], false)] {
            let flags = Tested::flags(&Tested::command().get_matches_from(given));
            let rules = Tested::of(&flags).unwrap().scenario;
            assert_eq!(rules.events_need_no_vote(), expected, "{flags:?}");
        }
    }

    #[test]
    fn flags_are_written_with_their_defaults_and_read_again() {
        let matches = Tested::command().get_matches_from(["--quorum", "3", "--weight", "a=2,b=4"]);
        let flags = Tested::flags(&matches);
        assert_eq!(
            flags.join(" "),
            "incident-ends-after=1m max-validity=7d quorum=3 weight=a=2 weight=b=4"
        );
        let rules = Tested::of(&flags).unwrap().scenario.vote;
        assert_eq!((rules.quorum, rules.weight.len()), (3, 2));
        let unknown = Tested::of(&["colour=red".to_owned()]).err().unwrap();
        assert!(unknown.contains("--colour"), "{unknown}");
        let at_once = Tested::of(&["forget-after=0s".to_owned()]).err().unwrap();
        assert!(at_once.contains("at least 1s"), "{at_once}");
    }
}
