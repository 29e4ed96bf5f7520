//! Knows whether the source topics are being copied, and names the topic and the cause if they are not. Times are in ms since 1970.

use std::{collections::BTreeMap, ops::Range, sync::OnceLock, time::Duration};

use itertools::Itertools as _;
use parking_lot::Mutex;
use streams::{task::fates::Fates, worker::SourceProgress};

use super::lag::MAX_LAG_MS;

/// A failure must last this long before the instance is not ready, and a sample of the progress is outdated after it; in ms.
const SETTLED_MS: i64 = 5_000;

/// The other partitions go on without one that has held them up for this time, in ms. A new leader is elected much sooner.
pub(crate) const STALLED_AFTER_MS: i64 = 30_000;

/// The cause if records wait behind a transaction that has exceeded its limit.
pub(crate) const OPEN_TRANSACTION: &str = "an open transaction holds back its records until its producer commits or aborts it, \
    or it times out; `kafka-transactions.sh` can find and abort it";

/// The last sample of a topic.
#[derive(Debug, Clone, Default)]
pub(crate) struct TopicStatus {
    /// Of the partitions that are not missing. `None` until the records that they had at the start are copied.
    pub(crate) copied_until_ms: Option<i64>,
    /// Why the progress of one of them is not known.
    pub(crate) error: Option<String>,
    /// The partitions that are copied up to an open transaction.
    pub(crate) open_transactions: Vec<i32>,
    pub(crate) missing: Option<MissingRecords>,
}

/// The partitions of a topic that the copier has stopped waiting for.
#[derive(Debug, Clone)]
pub(crate) struct MissingRecords {
    /// `None` stands for the whole topic.
    pub(crate) partitions: Option<Vec<i32>>,
    pub(crate) cause: String,
    /// The latest time until which one of its partitions was copied, if that is known.
    pub(crate) since_ms: Option<i64>,
}

impl MissingRecords {
    /// Without a `partition`, asks about the whole topic.
    pub(crate) fn contains(&self, partition: Option<i32>) -> bool {
        let partitions = self.partitions.as_ref();
        partitions.is_none_or(|all| partition.is_some_and(|one| all.contains(&one)))
    }

    fn describe(&self, topic: &str) -> String {
        match &self.partitions {
            None => format!("topic {topic} cannot be read: {}", self.cause),
            Some(all) => format!(
                "partition {} of topic {topic} has stalled: {}",
                all.iter().join(", "),
                self.cause
            ),
        }
    }
}

/// Why no alarm from the source topics gets through.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceProblem {
    pub(crate) kind: SourceProblemKind,
    /// Names the topic and the cause.
    pub(crate) why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceProblemKind {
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
    /// When the topics were last sampled.
    sampled_ms: i64,
    topics: Vec<TopicFacts>,
    /// The last wait for an open transaction: how far the topics were copied then, and when it was last seen.
    blocked: Option<Range<i64>>,
    /// Since when this instance cannot copy although that is its job, and why.
    failure: Option<(i64, String)>,
}

#[derive(Debug)]
struct TopicFacts {
    name: String,
    status: TopicStatus,
}

impl SourceHealth {
    pub(crate) fn start(&self, settings: SourceSettings, now_ms: i64) {
        let topics = settings.topics.iter().map(|name| TopicFacts {
            name: name.clone(),
            status: TopicStatus::default(),
        });
        *self.facts.lock() = SourceFacts {
            started_ms: now_ms,
            sampled_ms: now_ms,
            topics: topics.collect(),
            ..SourceFacts::default()
        };
        self.settings.get_or_init(|| settings);
    }

    /// See [`SourceSettings::identities`].
    pub(crate) fn topics(&self) -> Vec<String> {
        let settings = self.settings.get();
        settings.map_or_default(|settings| settings.identities.clone())
    }

    pub(crate) fn open_transaction_limit_ms(&self) -> i64 {
        let limit = self
            .settings
            .get()
            .map_or_default(|settings| settings.open_transaction_limit);
        limit.as_millis().try_into().unwrap_or(i64::MAX)
    }

    /// Takes a sample of each topic.
    pub(crate) fn set_statuses(&self, statuses: Vec<TopicStatus>, now_ms: i64) {
        let mut facts = self.facts.lock();
        for (topic, status) in facts.topics.iter_mut().zip(statuses) {
            topic.set_status(status);
        }
        facts.sampled_ms = now_ms;
        if facts.topics.iter().any(|one| one.status.error.is_some()) {
            facts.blocked = None;
        } else if facts.topics.iter().any(TopicFacts::awaits_transaction) {
            facts.blocked = Some(facts.copied_ms().unwrap_or(facts.started_ms)..now_ms);
        }
    }

    /// What the engine must know of the last samples.
    pub(crate) fn progress(&self) -> SourceProgress {
        let facts = self.facts.lock();
        let missing = facts
            .topics
            .iter()
            .filter_map(|one| one.status.missing.as_ref());
        SourceProgress {
            copied_ms: facts.copied_ms(),
            missing_since_ms: missing
                .map(|part| part.since_ms.unwrap_or(facts.started_ms))
                .max(),
            tolerated_wait: facts.tolerated_wait(self.open_transaction_limit_ms()),
        }
    }

    /// Without a `partition`, asks about the whole topic.
    pub(crate) fn is_missing(&self, topic: usize, partition: Option<i32>) -> bool {
        let facts = self.facts.lock();
        let missing = facts.topics[topic].status.missing.as_ref();
        missing.is_some_and(|part| part.contains(partition))
    }

    pub(crate) fn has_open_transaction(&self, topic: usize, partition: i32) -> bool {
        let facts = self.facts.lock();
        facts.topics[topic]
            .status
            .open_transactions
            .contains(&partition)
    }

    /// Each topic of which records are missing, with the sentence that says which and why.
    pub(crate) fn missing(&self) -> Vec<(String, String)> {
        let facts = self.facts.lock();
        let describe = |one: &TopicFacts| {
            Some((
                one.name.clone(),
                one.status.missing.as_ref()?.describe(&one.name),
            ))
        };
        facts.topics.iter().filter_map(describe).collect()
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
        let facts = self.facts.lock();
        if let Some((since_ms, why)) = &facts.failure
            && now_ms - since_ms >= SETTLED_MS
        {
            return Some(SourceProblem {
                kind: SourceProblemKind::Failure,
                why: why.clone(),
            });
        }
        let is_behind = facts.topics.iter().any(|one| facts.is_behind(one, now_ms));
        if !is_behind || facts.is_tolerated(self.open_transaction_limit_ms(), now_ms) {
            return None;
        }
        let culprits = facts.culprits(now_ms);
        let cause = facts.cause(culprits.first()?, others, now_ms);
        Some(SourceProblem {
            kind: SourceProblemKind::Behind,
            why: format!("topic {} is behind: {cause}", names(culprits.into_iter())),
        })
    }

    /// Why `/readyz` fails. Unlike the watchdog, it does not wait after a start, because the backlog may have any age.
    pub(super) fn not_ready(&self, others: &[String], now_ms: i64) -> Option<String> {
        if let Some(problem) = self.problem(others, now_ms) {
            return Some(problem.why);
        }
        let facts = self.facts.lock();
        let unknown = facts.topics.iter();
        let topics = names(unknown.filter(|one| one.status.copied_until_ms.is_none()));
        let may_be_behind =
            !topics.is_empty() && !facts.is_tolerated(self.open_transaction_limit_ms(), now_ms);
        may_be_behind
            .then(|| format!("topic {topics} is not copied up to this instance's start yet"))
    }
}

fn names<'t>(topics: impl Iterator<Item = &'t TopicFacts>) -> String {
    topics.map(|topic| &topic.name).join(", ")
}

impl SourceFacts {
    fn copied_ms(&self) -> Option<i64> {
        let all = self.topics.iter();
        all.map(|one| one.status.copied_until_ms).min().flatten()
    }

    fn is_behind(&self, topic: &TopicFacts, now_ms: i64) -> bool {
        now_ms - topic.status.copied_until_ms.unwrap_or(self.started_ms) > MAX_LAG_MS
    }

    /// The time in which records may wait for an open transaction, or in the backlog that one has just left.
    fn tolerated_wait(&self, limit_ms: i64) -> Option<Range<i64>> {
        let blocked = self.blocked.as_ref()?;
        let end_ms = blocked.start.saturating_add(limit_ms);
        Some(blocked.start..end_ms.min(blocked.end + SETTLED_MS))
    }

    fn is_tolerated(&self, limit_ms: i64, now_ms: i64) -> bool {
        self.tolerated_wait(limit_ms)
            .is_some_and(|wait| wait.contains(&now_ms))
    }

    /// The topics that hold up the copier. All others wait for them, so a topic with a cause of its own is named alone.
    fn culprits(&self, now_ms: i64) -> Vec<&TopicFacts> {
        let all = || self.topics.iter();
        let unknown = all().find(|one| one.status.error.is_some());
        match unknown.or(all().find(|one| one.awaits_transaction())) {
            Some(topic) => vec![topic],
            None => all().filter(|one| self.is_behind(one, now_ms)).collect(),
        }
    }

    /// The text has no changing numbers, so that all instances report the same problem.
    fn cause(&self, topic: &TopicFacts, others: &[String], now_ms: i64) -> String {
        if let Some(error) = &topic.status.error {
            format!("its progress is unknown: {error}")
        } else if now_ms - self.sampled_ms >= SETTLED_MS {
            "its brokers respond slowly, or not at all".to_owned()
        } else if topic.awaits_transaction() {
            let numbers = topic.status.open_transactions.iter().join(", ");
            format!("on partition {numbers}, {OPEN_TRANSACTION}")
        } else if !others.is_empty() {
            format!(
                "instance {} does not have the same --source-topic; restart all instances with the same settings",
                others.join(", ")
            )
        } else {
            "its backlog is not copied yet; if that lasts, look for a consumer quota or a slow broker, and at /readyz of the \
             owner of partition 0"
                .to_owned()
        }
    }
}

impl TopicFacts {
    /// Logs only the first of several failures in a row.
    fn set_status(&mut self, mut status: TopicStatus) {
        let topic = &self.name;
        let before = &self.status;
        if let (None, Some(error)) = (&before.error, &status.error) {
            tracing::warn!(
                error,
                topic,
                "cannot find out how far the source topic was copied, retrying"
            );
        }
        if let (None, Some(missing)) = (&before.missing, &status.missing) {
            tracing::warn!(
                topic,
                "{}; the other sources go on",
                missing.describe(topic)
            );
        }
        status.copied_until_ms = status.copied_until_ms.or(before.copied_until_ms);
        self.status = status;
    }

    /// Does the copier wait for an open transaction in this topic?
    fn awaits_transaction(&self) -> bool {
        let missing = self.status.missing.as_ref();
        let mut blocked = self.status.open_transactions.iter();
        blocked.any(|partition| missing.is_none_or(|part| !part.contains(Some(*partition))))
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

    fn copied(second: i64) -> TopicStatus {
        TopicStatus {
            copied_until_ms: Some(START_MS + second * 1_000),
            ..TopicStatus::default()
        }
    }

    fn blocked() -> TopicStatus {
        TopicStatus {
            open_transactions: vec![3],
            ..copied(0)
        }
    }

    fn unknown() -> TopicStatus {
        TopicStatus {
            error: Some("no leader".into()),
            ..TopicStatus::default()
        }
    }

    #[test]
    fn a_topic_that_is_behind_is_named_with_the_cause() {
        // The second of the last sample, and the present one.
        for (status, sampled, now, cause) in [
            (copied(0), 10, 10, "none"),
            (copied(0), 11, 11, "quota"),
            (copied(0), 2, 11, "respond slowly"),
            (unknown(), 11, 11, "no leader"),
            (blocked(), 119, 119, "none"),
            (blocked(), 50, 60, "respond slowly"),
            (blocked(), 120, 120, "on partition 3, an open transaction"),
        ] {
            let health = started();
            health.set_statuses(vec![status], START_MS + sampled * 1_000);
            let problem = problem_at(&health, &[], now);
            assert!(problem.contains(cause), "{problem}");
            assert!(cause == "none" || problem.starts_with("Behind: topic audit"));
        }
    }

    #[test]
    fn of_several_topics_the_one_that_holds_up_the_others_is_named() {
        // Topic `a` is idle, and so is not behind.
        for (b, c, expected) in [
            (copied(0), copied(0), "Behind: topic b, c is behind"),
            (copied(0), blocked(), "Behind: topic c is"),
            (blocked(), unknown(), "Behind: topic c is"),
        ] {
            let health = started_with(&["a", "b", "c"]);
            health.set_statuses(vec![copied(200), b, c], START_MS + 200_000);
            let problem = problem_at(&health, &[], 200);
            assert!(problem.starts_with(expected), "{problem}");
        }
    }

    #[test]
    fn a_wait_for_a_transaction_is_tolerated_until_its_backlog_can_be_copied() {
        let health = started();
        health.set_statuses(vec![blocked()], START_MS + 45_000);
        health.set_statuses(vec![copied(45)], START_MS + 46_000);
        assert_eq!(
            health.progress().tolerated_wait,
            Some(START_MS..START_MS + 50_000)
        );
    }

    #[test]
    fn a_missing_partition_is_named_and_is_no_outage() {
        let health = started();
        let status = TopicStatus {
            open_transactions: vec![3],
            missing: Some(MissingRecords {
                partitions: Some(vec![3]),
                cause: "it hangs".to_owned(),
                since_ms: None,
            }),
            ..copied(200)
        };
        health.set_statuses(vec![status], START_MS + 200_000);
        assert_eq!(problem_at(&health, &[], 200), "none");
        assert_eq!(
            health.missing()[0].1,
            "partition 3 of topic audit has stalled: it hangs"
        );
        let progress = health.progress();
        assert_eq!(
            (progress.missing_since_ms, progress.tolerated_wait),
            (Some(START_MS), None)
        );
    }

    #[test]
    fn an_instance_with_other_sources_is_named_once_records_wait() {
        let health = started();
        let others = ["b".to_owned()];
        health.set_statuses(vec![copied(0)], START_MS + 10_000);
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
        health.set_statuses(vec![copied(0)], START_MS);
        assert!(is_ready(&health));

        let health = started();
        let status = TopicStatus {
            copied_until_ms: None,
            ..blocked()
        };
        health.set_statuses(vec![status], START_MS);
        assert!(is_ready(&health));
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
