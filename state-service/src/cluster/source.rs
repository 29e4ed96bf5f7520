//! Knows whether the source topic is being copied, and words the cause if it is not. Times are in ms since 1970.

use std::{sync::OnceLock, time::Duration};

use engine::runtime::task::fates::Fates;
use parking_lot::Mutex;

use super::lag::MAX_LAG_MS;

/// A failure must last this long before the instance is not ready, and a sample of the progress is outdated after it; in ms.
const SETTLED_MS: i64 = 5_000;

/// Why records of the source topic wait, if any do.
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

/// Why alarms from the source topic do not get through.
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

/// What an instance knows about its source topic. Without one, it has no problem.
#[derive(Debug, Default)]
pub(crate) struct SourceHealth {
    /// The topic, and the `--open-transaction-limit`.
    settings: OnceLock<(String, Duration)>,
    facts: Mutex<SourceFacts>,
    /// The records that have become dead letters.
    pub(crate) losses: Mutex<Fates>,
}

#[derive(Debug, Clone, Default)]
struct SourceFacts {
    started_ms: i64,
    /// `None` until the records that the topic had at the start are copied.
    copied_until_ms: Option<i64>,
    delay: SourceDelay,
    /// When `delay` was last set.
    sampled_ms: i64,
    /// When `delay` was last an open transaction.
    held_ms: i64,
    /// Since when this instance cannot copy although that is its job, and why.
    failure: Option<(i64, String)>,
}

impl SourceHealth {
    pub(crate) fn start(&self, topic: &str, open_transaction_limit: Duration, now_ms: i64) {
        self.facts.lock().started_ms = now_ms;
        self.set_delay(SourceDelay::Backlog, now_ms);
        self.settings
            .get_or_init(|| (topic.to_owned(), open_transaction_limit));
    }

    /// The names of this instance's source topics.
    pub(crate) fn topics(&self) -> Vec<String> {
        Vec::from_iter(self.settings.get().map(|(topic, _)| topic.clone()))
    }

    pub(crate) fn set_copied_until(&self, at_ms: i64) {
        self.facts.lock().copied_until_ms = Some(at_ms);
    }

    pub(crate) fn set_delay(&self, delay: SourceDelay, now_ms: i64) {
        let mut facts = self.facts.lock();
        if matches!(delay, SourceDelay::OpenTransaction(_)) {
            facts.held_ms = now_ms;
        }
        facts.delay = delay;
        facts.sampled_ms = now_ms;
    }

    pub(crate) fn copier_fails(&self, why: String, now_ms: i64) {
        let failure = &mut self.facts.lock().failure;
        let since_ms = failure.as_ref().map_or(now_ms, |(since_ms, _)| *since_ms);
        *failure = Some((since_ms, why));
    }

    pub(crate) fn copier_works(&self) {
        self.facts.lock().failure = None;
    }

    /// `others` are the ids of the instances with other source topics.
    pub(super) fn problem(&self, others: &[String], now_ms: i64) -> Option<SourceProblem> {
        let (topic, open_transaction_limit) = self.settings.get()?;
        let facts = self.facts.lock();
        if let Some((since_ms, why)) = &facts.failure
            && now_ms - since_ms >= SETTLED_MS
        {
            let why = format!("cannot copy topic {topic}: {why}");
            return Some(SourceProblem {
                kind: SourceProblemKind::Failure,
                why,
            });
        }
        let behind_ms = now_ms - facts.copied_until_ms.unwrap_or(facts.started_ms);
        if behind_ms <= MAX_LAG_MS {
            return None;
        }
        let why = format!("topic {topic} is behind: {}", facts.cause(others, now_ms));
        let is_tolerated = facts.is_held(now_ms)
            && Duration::from_millis(behind_ms.unsigned_abs()) < *open_transaction_limit;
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
        let (topic, _) = self.settings.get()?;
        let facts = self.facts.lock();
        let may_be_behind = facts.copied_until_ms.is_none() && !facts.is_held(now_ms);
        may_be_behind
            .then(|| format!("topic {topic} is not copied up to this instance's start yet"))
    }
}

impl SourceFacts {
    /// Do records wait for an open transaction, or in the backlog that one has just left?
    fn is_held(&self, now_ms: i64) -> bool {
        now_ms - self.held_ms < SETTLED_MS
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
        let health = SourceHealth::default();
        health.start("audit", Duration::from_mins(2), START_MS);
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
        let held = OpenTransaction(vec![3]);
        // The second of the last sample, and the present one.
        for (delay, sampled, now, kind, cause) in [
            (Backlog, 10, 10, "none", ""),
            (Backlog, 11, 11, "Behind", "quota"),
            (Backlog, 2, 11, "Behind", "respond slowly"),
            (Unknown("no leader".into()), 11, 11, "Behind", "no leader"),
            (
                held.clone(),
                11,
                11,
                "Tolerated",
                "transaction on partition 3",
            ),
            (held, 120, 120, "Behind", "transaction on partition 3"),
        ] {
            let health = started();
            health.set_delay(delay, START_MS + sampled * 1_000);
            let problem = problem_at(&health, &[], now);
            assert!(problem.starts_with(kind), "{problem}");
            assert!(problem.contains(cause), "{problem}");
            assert!(kind == "none" || problem.contains("topic audit"));
        }
    }

    #[test]
    fn an_instance_with_other_sources_is_named_once_records_wait() {
        let health = started();
        let others = ["b".to_owned()];
        health.set_delay(SourceDelay::Backlog, START_MS + 10_000);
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
        health.set_copied_until(START_MS);
        assert!(is_ready(&health));

        let held = started();
        held.set_delay(SourceDelay::OpenTransaction(vec![0]), START_MS);
        assert!(is_ready(&held));
    }

    #[test]
    fn a_failure_counts_if_it_lasts() {
        let health = started();
        health.copier_fails("first".into(), START_MS);
        health.copier_fails("second".into(), START_MS + 4_000);
        assert_eq!(problem_at(&health, &[], 4), "none");
        assert!(problem_at(&health, &[], 5).contains("cannot copy topic audit: second"));
        health.copier_works();
        assert_eq!(problem_at(&health, &[], 6), "none");
    }
}
