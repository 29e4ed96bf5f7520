//! Knows whether the source topics are being copied, and names the topic and the cause if they are not. Times are in ms since 1970.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use itertools::Itertools as _;
use parking_lot::Mutex;
use streams::task::fates::Fates;

use super::lag::MAX_LAG_MS;

/// A failure must last this long before the instance is not ready, and a sample of the progress is outdated after it; in ms.
const SETTLED_MS: i64 = 5_000;

/// Why records of a source topic wait, if any do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum SourceDelay {
    /// They can be read, but were not copied yet.
    #[default]
    Backlog,
    /// These partitions are copied up to an open transaction.
    OpenTransaction(Vec<i32>),
    /// The progress is not known, because of this error.
    Unknown(String),
}

/// Why alarms from the source topics do not get through.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceProblem {
    pub(crate) kind: SourceProblemKind,
    /// Names the topic and the cause.
    pub(crate) why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceProblemKind {
    /// An open transaction is younger than `--open-transaction-limit`. The state is behind, but the instance is ready.
    Tolerated,
    Behind,
    /// This instance cannot copy, although that is its job.
    Failure,
}

/// What an instance knows about its source topics. Without any, it has no problem. Methods name a topic by its index.
#[derive(Debug, Default)]
pub(crate) struct SourceHealth {
    settings: OnceLock<SourceSettings>,
    facts: Mutex<SourceFacts>,
    /// The records that have become dead letters, by their topic.
    pub(crate) losses: Mutex<BTreeMap<String, Fates>>,
}

#[derive(Debug)]
pub(crate) struct SourceSettings {
    pub(crate) topics: Vec<String>,
    /// Each topic with its mapping. All instances must have the same ones.
    pub(crate) identities: Vec<String>,
    pub(crate) open_transaction_limit: Duration,
}

#[derive(Debug, Default)]
struct SourceFacts {
    started_ms: i64,
    topics: Vec<TopicFacts>,
    /// Since when this instance cannot copy although that is its job, and why.
    failure: Option<(i64, String)>,
}

#[derive(Debug, Default)]
struct TopicFacts {
    name: String,
    /// `None` until the records that the topic had at the start are copied.
    copied_until_ms: Option<i64>,
    delay: SourceDelay,
    /// When `delay` was last set.
    sampled_ms: i64,
    /// When `delay` was last an open transaction.
    blocked_ms: i64,
}

impl SourceHealth {
    pub(crate) fn start(&self, settings: SourceSettings, now_ms: i64) {
        let topics = settings.topics.iter().map(|name| TopicFacts {
            name: name.clone(),
            sampled_ms: now_ms,
            ..TopicFacts::default()
        });
        *self.facts.lock() = SourceFacts {
            started_ms: now_ms,
            topics: topics.collect(),
            failure: None,
        };
        self.settings.get_or_init(|| settings);
    }

    /// See [`SourceSettings::identities`].
    pub(crate) fn topics(&self) -> Vec<String> {
        let settings = self.settings.get();
        settings.map_or_default(|settings| settings.identities.clone())
    }

    pub(crate) fn set_copied_until(&self, topic: usize, at_ms: i64) {
        self.facts.lock().topics[topic].copied_until_ms = Some(at_ms);
    }

    /// Returns the previous delay.
    pub(crate) fn set_delay(&self, topic: usize, delay: SourceDelay, now_ms: i64) -> SourceDelay {
        let facts = &mut self.facts.lock().topics[topic];
        if matches!(delay, SourceDelay::OpenTransaction(_)) {
            facts.blocked_ms = now_ms;
        }
        facts.sampled_ms = now_ms;
        std::mem::replace(&mut facts.delay, delay)
    }

    /// `topic` is the one that has caused the failure, if any has.
    pub(crate) fn copier_fails(&self, topic: Option<&str>, why: &str, now_ms: i64) {
        let mut facts = self.facts.lock();
        let topics = topic.map_or_else(|| names(facts.topics.iter()), str::to_owned);
        let since_ms = facts.failure.as_ref().map_or(now_ms, |(at_ms, _)| *at_ms);
        facts.failure = Some((since_ms, format!("cannot copy topic {topics}: {why}")));
    }

    pub(crate) fn copier_works(&self) {
        self.facts.lock().failure = None;
    }

    /// `others` are the ids of the instances with other source topics.
    pub(super) fn problem(&self, others: &[String], now_ms: i64) -> Option<SourceProblem> {
        let open_transaction_limit = self.settings.get()?.open_transaction_limit;
        let facts = self.facts.lock();
        if let Some((since_ms, why)) = &facts.failure
            && now_ms - since_ms >= SETTLED_MS
        {
            return Some(SourceProblem {
                kind: SourceProblemKind::Failure,
                why: why.clone(),
            });
        }
        let lags = facts.topics.iter().map(|one| facts.lag_ms(one, now_ms));
        let behind_ms = lags.max().filter(|ms| *ms > MAX_LAG_MS)?;
        let stalled = facts.stalled(now_ms);
        let cause = stalled.first()?.cause(others, now_ms);
        let why = format!("topic {} is behind: {cause}", names(stalled.into_iter()));
        let is_tolerated = facts.is_blocked(now_ms)
            && Duration::from_millis(behind_ms.unsigned_abs()) < open_transaction_limit;
        let kind = match is_tolerated {
            true => SourceProblemKind::Tolerated,
            false => SourceProblemKind::Behind,
        };
        Some(SourceProblem { kind, why })
    }

    /// Why `/readyz` fails. Unlike the watchdog, it does not wait after a start, because the backlog may have any age.
    pub(super) fn not_ready(&self, others: &[String], now_ms: i64) -> Option<String> {
        if let Some(problem) = self.problem(others, now_ms) {
            return (problem.kind != SourceProblemKind::Tolerated).then_some(problem.why);
        }
        let facts = self.facts.lock();
        let unknown = facts.topics.iter();
        let topics = names(unknown.filter(|one| one.copied_until_ms.is_none()));
        let may_be_behind = !topics.is_empty() && !facts.is_blocked(now_ms);
        may_be_behind
            .then(|| format!("topic {topics} is not copied up to this instance's start yet"))
    }
}

fn names<'t>(topics: impl Iterator<Item = &'t TopicFacts>) -> String {
    topics.map(|topic| &topic.name).join(", ")
}

impl SourceFacts {
    fn lag_ms(&self, topic: &TopicFacts, now_ms: i64) -> i64 {
        now_ms - topic.copied_until_ms.unwrap_or(self.started_ms)
    }

    /// Do records wait only for an open transaction, or in the backlog that one has just left?
    fn is_blocked(&self, now_ms: i64) -> bool {
        self.topics
            .iter()
            .any(|one| now_ms - one.blocked_ms < SETTLED_MS)
            && !self.topics.iter().any(TopicFacts::is_unknown)
    }

    /// The topics that hold up the copier. All others wait for them, so a topic with a cause of its own is named alone.
    fn stalled(&self, now_ms: i64) -> Vec<&TopicFacts> {
        let all = || self.topics.iter();
        let has_transaction =
            |one: &&TopicFacts| matches!(one.delay, SourceDelay::OpenTransaction(_));
        match all()
            .find(|one| one.is_unknown())
            .or(all().find(has_transaction))
        {
            Some(topic) => vec![topic],
            None => all()
                .filter(|one| self.lag_ms(one, now_ms) > MAX_LAG_MS)
                .collect(),
        }
    }
}

impl TopicFacts {
    fn is_unknown(&self) -> bool {
        matches!(self.delay, SourceDelay::Unknown(_))
    }

    /// The text has no changing numbers, so that all instances report the same problem.
    fn cause(&self, others: &[String], now_ms: i64) -> String {
        match &self.delay {
            SourceDelay::Unknown(error) => format!("its progress is unknown: {error}"),
            _ if now_ms - self.sampled_ms >= SETTLED_MS => {
                "its brokers respond slowly, or not at all".to_owned()
            }
            SourceDelay::OpenTransaction(partitions) => {
                let numbers = Vec::from_iter(partitions.iter().map(i32::to_string));
                format!(
                    "an open transaction on partition {} holds back its records until its producer commits or aborts it, or \
                     it times out; `kafka-transactions.sh` can find and abort it",
                    numbers.join(", ")
                )
            }
            SourceDelay::Backlog if !others.is_empty() => format!(
                "instance {} does not have the same --source-topic; restart all instances with the same settings",
                others.join(", ")
            ),
            SourceDelay::Backlog => "its backlog is not copied yet; if that lasts, look for a consumer quota or a slow broker, \
                and at /readyz of the owner of partition 0"
                .to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: i64 = 1_000_000;

    fn started() -> SourceHealth {
        started_with(&["audit"])
    }

    fn started_with(topics: &[&str]) -> SourceHealth {
        let health = SourceHealth::default();
        let settings = SourceSettings {
            topics: topics.iter().map(ToString::to_string).collect(),
            identities: Vec::new(),
            open_transaction_limit: Duration::from_mins(2),
        };
        health.start(settings, START_MS);
        health
    }

    /// The problem at this second after the start, as in `Behind: topic …`.
    fn problem_at(health: &SourceHealth, others: &[String], second: i64) -> String {
        let problem = health.problem(others, START_MS + second * 1_000);
        problem.map_or_else(
            || "none".to_owned(),
            |problem| format!("{:?}: {}", problem.kind, problem.why),
        )
    }

    #[test]
    fn a_topic_that_is_behind_is_named_with_the_cause() {
        use SourceDelay::{Backlog, OpenTransaction, Unknown};
        let blocked = OpenTransaction(vec![3]);
        // The second of the last sample, and the present one.
        for (delay, sampled, now, kind, cause) in [
            (Backlog, 10, 10, "none", ""),
            (Backlog, 11, 11, "Behind", "quota"),
            (Backlog, 2, 11, "Behind", "respond slowly"),
            (Unknown("no leader".into()), 11, 11, "Behind", "no leader"),
            (
                blocked.clone(),
                11,
                11,
                "Tolerated",
                "transaction on partition 3",
            ),
            (blocked, 120, 120, "Behind", "transaction on partition 3"),
        ] {
            let health = started();
            health.set_delay(0, delay, START_MS + sampled * 1_000);
            let problem = problem_at(&health, &[], now);
            assert!(problem.starts_with(kind), "{problem}");
            assert!(problem.contains(cause), "{problem}");
            assert!(kind == "none" || problem.contains("topic audit"));
        }
    }

    #[test]
    fn of_several_topics_the_one_that_holds_up_the_others_is_named() {
        use SourceDelay::{Backlog, OpenTransaction, Unknown};
        let blocked = OpenTransaction(vec![3]);
        let gone = Unknown("no leader".into());
        // Topic `a` is idle, and so is not behind.
        for (delays, expected) in [
            ([Backlog, Backlog, Backlog], "Behind: topic b, c is behind"),
            ([Backlog, Backlog, blocked.clone()], "Tolerated: topic c is"),
            ([Backlog, blocked, gone], "Behind: topic c is"),
        ] {
            let health = started_with(&["a", "b", "c"]);
            health.set_copied_until(0, START_MS + 11_000);
            for (topic, delay) in delays.into_iter().enumerate() {
                health.set_delay(topic, delay, START_MS + 11_000);
            }
            let problem = problem_at(&health, &[], 11);
            assert!(problem.starts_with(expected), "{problem}");
        }
    }

    #[test]
    fn an_instance_with_other_sources_is_named_once_records_wait() {
        let health = started();
        let others = ["b".to_owned()];
        health.set_delay(0, SourceDelay::Backlog, START_MS + 10_000);
        assert_eq!(problem_at(&health, &others, 10), "none");
        assert!(problem_at(&health, &others, 11).contains("instance b"));
    }

    #[test]
    fn an_instance_is_not_ready_before_it_knows_the_progress() {
        let is_ready = |health: &SourceHealth| health.not_ready(&[], START_MS + 1_000).is_none();
        assert!(is_ready(&SourceHealth::default()));
        let health = started();
        assert!(!is_ready(&health));
        assert_eq!(problem_at(&health, &[], 1), "none");
        health.set_copied_until(0, START_MS);
        assert!(is_ready(&health));

        let blocked = started();
        blocked.set_delay(0, SourceDelay::OpenTransaction(vec![0]), START_MS);
        assert!(is_ready(&blocked));
    }

    #[test]
    fn a_failure_counts_if_it_lasts() {
        let health = started();
        health.copier_fails(None, "first", START_MS);
        health.copier_fails(None, "second", START_MS + 4_000);
        assert_eq!(problem_at(&health, &[], 4), "none");
        assert!(problem_at(&health, &[], 5).contains("cannot copy topic audit: second"));
        health.copier_works();
        assert_eq!(problem_at(&health, &[], 6), "none");
    }
}
