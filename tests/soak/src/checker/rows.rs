//! Checks that the rows in the changelog equal the model. The row of an object has the votes, the checks, the override,
//! the last transition and the timer.
//!
//! The rows are decoded with the engine's own type `Stored`. What they must contain comes from the model.

use std::{collections::BTreeMap, sync::Arc};

use common::schema::{SiteAttackVerdict, Verdict as _, Vote};
use voting::object::{AgentVote, StoredCheck, StoredObject};

use super::{Class, Finding, changelog::Value};
use crate::model::{Heard, Object, leading};

const CHECK: &str = "rows";

/// First byte of the keys of rows that hold objects.
pub const OBJECT: u8 = b'o';
/// Second byte of the keys of such rows if they hold something else, such as the position in the foreign topic.
pub const NAMED: u8 = 0xff;

/// An object keeps this number of expired votes, and besides them that of the agent that saw trouble first.
const EXPIRED_VOTES: usize = 16;

/// When the rows were read. Votes that expired in that time may be in the rows or not.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Everything that expired before this time must have been processed, in ms since 1970.
    pub past_ms: i64,
    /// All rows were read before this time, in ms since 1970.
    pub until_ms: i64,
}

impl Moment {
    /// The beginning of this time span, and those of `times` that are within it.
    pub fn turning_points(self, times: impl Iterator<Item = i64>) -> impl Iterator<Item = i64> {
        let within = times.filter(move |at_ms| (self.past_ms..=self.until_ms).contains(at_ms));
        within.chain([self.past_ms])
    }
}

/// Compares the objects of a partition with the model. `candidates` returns the values that the row of an object may
/// have. These are several if the row was changed while the changelog was read. One of them must equal one of the
/// objects that the model considers possible.
pub fn check(
    partition: i32,
    objects: &BTreeMap<&str, Vec<&Object>>,
    candidates: &dyn Fn(&str) -> Vec<Value>,
    moment: Moment,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let finding = |id: &str, class, what: String| {
        let what = format!("changelog partition {partition}, object {id}: {what}");
        Finding::new(class, CHECK, what)
    };
    for (id, possible) in objects {
        let mut why = Vec::new();
        for row in candidates(id) {
            let decode = |row: Arc<[u8]>| {
                let checks = StoredCheck::decode_all(&row).map_err(|error| error.to_string())?;
                Ok::<_, String>((StoredObject::decode(&row)?, checks))
            };
            match row.map(decode) {
                None => why.push("it has no row".to_owned()),
                Some(Err(error)) => why.push(format!("its row cannot be read: {error}")),
                Some(Ok((stored, checks))) => {
                    let differs = |object: &&Object| differs(object, &stored, &checks, moment);
                    let Some(differences) =
                        possible.iter().map(differs).collect::<Option<Vec<_>>>()
                    else {
                        why.clear();
                        break;
                    };
                    why.extend(differences);
                }
            }
        }
        if let Some(why) = why.pop() {
            let class = if why == "it has no row" {
                Class::Lost
            } else {
                Class::Wrong
            };
            findings.push(finding(id, class, why));
        }
    }
    findings
}

/// Describes how a row differs from the model; `None` if they are equal.
fn differs(
    object: &Object,
    stored: &StoredObject,
    checks: &[StoredCheck],
    moment: Moment,
) -> Option<String> {
    let name = |place: Option<u8>| {
        let verdict = place.and_then(|p| SiteAttackVerdict::ALL.get(usize::from(p)));
        verdict.map_or(common::schema::UNDETERMINED, |v| v.name())
    };
    let current = stored.current.as_ref().map(|c| {
        let previous = c.previous.map(name);
        (
            name(c.verdict),
            previous,
            c.basis,
            c.cause,
            c.since_ms,
            c.version,
        )
    });
    let published = object.published().map(|p| {
        (
            p.verdict, p.previous, p.basis, p.cause, p.since_ms, p.version,
        )
    });
    if current != published {
        return Some(format!(
            "its state is {current:?}, by the model {published:?}"
        ));
    }
    let override_ = stored.override_.as_ref().map(|o| {
        (
            name(Some(o.verdict)),
            o.operator.as_deref(),
            o.note.as_deref(),
            o.set_at_ms,
            o.expires_at_ms,
        )
    });
    let expected = object.override_().map(|o| {
        (
            o.verdict.as_str(),
            o.operator.as_deref(),
            o.note.as_deref(),
            o.set_at_ms,
            o.expires_at_ms,
        )
    });
    if override_ != expected {
        return Some(format!(
            "its override is {override_:?}, by the model {expected:?}"
        ));
    }
    let rate = stored.evidence.as_ref().and_then(|e| e.peak_rate);
    let (lowest, highest) = object.rates();
    if !(lowest..=highest).contains(&rate) {
        return Some(format!(
            "its evidence is {:?}, by the model a rate from {lowest:?} to {highest:?}",
            stored.evidence
        ));
    }
    let expires_ms = stored.override_.as_ref().and_then(|o| o.expires_at_ms);
    if expires_ms.is_some_and(|at_ms| !is_armed(stored, at_ms)) {
        return Some(format!(
            "its timer is at {:?}, and its override expires at {expires_ms:?}",
            stored.timer_ms
        ));
    }
    votes_differ(object, stored, checks, moment)
}

/// Compares the votes and the checks of all agents.
fn votes_differ(
    object: &Object,
    stored: &StoredObject,
    checks: &[StoredCheck],
    moment: Moment,
) -> Option<String> {
    let expired = stored.slots.iter().filter(|slot| !slot.counted).count();
    if expired > EXPIRED_VOTES + 1 {
        return Some(format!("it has {expired} expired votes"));
    }
    let is_known = |id: &String| object.agents().any(|heard| heard[0].vote.agent_id == *id);
    let mut agents = stored.slots.iter().map(|slot| &slot.agent_id);
    if let Some(id) = agents.find(|id| !is_known(id)) {
        return Some(format!("it has a report of {id}, by the model none"));
    }
    let newest_ms = |heard: &[Arc<Heard>]| heard.iter().map(|one| one.vote.observed_at_ms).max();
    object.agents().find_map(|heard| {
        let id = &heard[0].vote.agent_id;
        let slot = stored.slots.iter().find(|slot| slot.agent_id == *id);
        let checks: Vec<_> = checks.iter().filter(|check| check.agent_id == *id).collect();
        // The agent itself is among these. After its removal, an older report of it can have been stored again.
        let newer = object.agents().filter(|other| newest_ms(other) >= newest_ms(heard));
        let may_be_pruned = newer.count() > EXPIRED_VOTES;
        let times = || heard.iter().map(|one| one.expiry_ms);
        let fits = |at_ms: i64| {
            let has_vote = match (leading(heard, at_ms), slot) {
                (Some(vote), Some(slot)) => is_fresh_vote(slot, vote),
                (Some(_), None) => false,
                (None, None) => may_be_pruned,
                (None, Some(slot)) => !slot.counted && (may_be_pruned || is_last_report(slot, heard)),
            };
            let next_ms = times().filter(|next_ms| *next_ms > at_ms).min();
            has_vote && are_checks(&checks, heard, at_ms) && next_ms.is_none_or(|next_ms| is_armed(stored, next_ms))
        };
        (!moment.turning_points(times()).any(fits)).then(|| {
            format!(
                "{id} has the vote {slot:?} and the checks {checks:?}, and the timer is at {:?}; by the model {heard:?}, \
                 looked at in {moment:?}",
                stored.timer_ms
            )
        })
    })
}

/// Is `slot` the vote of the check `heard`?
fn is_fresh_vote(slot: &AgentVote, heard: &Heard) -> bool {
    slot.counted && has_vote(slot, &heard.vote) && *slot.report == *heard.bytes
}

/// Is the expired vote `slot` the last report of an agent with the checks `heard`?
fn is_last_report(slot: &AgentVote, heard: &[Arc<Heard>]) -> bool {
    match heard {
        [only] if only.check.is_empty() => {
            has_vote(slot, &only.vote) && *slot.report == *only.bytes
        }
        // Which of its checks an agent leaves behind depends on when the service noticed their expiries.
        // After an announced end, it may count the sequence up to refuse a repeat.
        _ => {
            let last = heard.iter().max_by_key(|one| one.order());
            last.is_some_and(|last| {
                let (at_ms, sequence) = last.order();
                let highest = sequence + i64::from(last.has_end);
                // Of the checks with the same time, it keeps one that has reported the attack.
                let attacks = heard.iter().filter(|one| one.is_attack());
                let mut orders = attacks.map(|one| one.order());
                slot.observed_at_ms == at_ms
                    && ((sequence..=highest).contains(&slot.sequence)
                        || orders.any(|order| order == (at_ms, slot.sequence)))
            })
        }
    }
}

fn has_vote(slot: &AgentVote, vote: &Vote) -> bool {
    let verdict = SiteAttackVerdict::ALL.get(usize::from(slot.verdict));
    slot.observed_at_ms == vote.observed_at_ms
        && slot.sequence == vote.sequence
        && i64::from(slot.weight) == vote.weight
        && verdict.is_some_and(|v| v.name() == vote.verdict)
}

/// Are `stored` the checks of `heard` that count at the time `at_ms`? A report without check fields needs no stored check.
fn are_checks(stored: &[&StoredCheck], heard: &[Arc<Heard>], at_ms: i64) -> bool {
    let mut fresh = heard.iter().filter(|one| one.expiry_ms > at_ms);
    if stored.is_empty() {
        return fresh.all(|one| one.check.is_empty());
    }
    let stored = stored
        .iter()
        .map(|check| (&check.report[..], check.is_open));
    stored.eq(fresh.map(|one| (&one.bytes[..], one.is_attack())))
}

/// Is the timer of the object due at `at_ms` or earlier?
fn is_armed(stored: &StoredObject, at_ms: i64) -> bool {
    stored.timer_ms.is_some_and(|armed_ms| armed_ms <= at_ms)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use common::schema::{CheckFields, SITE_ATTACK_REPORT, SiteAttackReport};
    use engine::{
        scenario::{Scenario as _, majority},
        testing::TestDriver,
    };
    use site_attack::SiteAttackScenario;

    use super::*;
    use crate::model::{Change, Rules};

    const NOW_MS: i64 = 1_000_000;

    /// The engine's row and the model's object after one report of this age.
    fn after_report(age_ms: i64) -> (Value, Object) {
        let report = SiteAttackReport {
            object_id: "site".to_owned(),
            agent_id: "waf".to_owned(),
            verdict: SiteAttackVerdict::Clear,
            observed_at_ms: NOW_MS - age_ms,
            sequence: 0,
            attack_kind: None,
            requests_per_second: None,
            detail: None,
        };
        let scenario = SiteAttackScenario::new(
            majority::Rules {
                freshness: Duration::from_secs(1),
                quorum: 2,
                weight: Vec::new(),
            }
            .into(),
        );
        let mut driver = TestDriver::new(scenario, NOW_MS);
        driver.register(100, SITE_ATTACK_REPORT);
        let value = driver.encode(100, &report);
        driver.raw(Some(b"site"), Some(&value));
        driver.commit();
        let row = driver.store().get(b"osite").unwrap().unwrap();

        let rules = Rules {
            scenario: SiteAttackScenario::NAME.to_owned(),
            freshness_ms: 1_000,
            max_validity_ms: 10_000,
            max_skew_ms: 10_000,
            forget_after_ms: None,
            quorum: 2,
            weights: BTreeMap::new(),
        };
        let change = Change::Report(report, CheckFields::default(), value.into());
        let mut object = None;
        rules.apply(&mut object, "site", &change, NOW_MS);
        (Some(row.into()), object.unwrap())
    }

    #[test]
    fn one_value_of_a_row_must_equal_one_possible_object() {
        let [(row_a, a), (row_b, b), (row_c, _)] = [5_000, 5_001, 5_002].map(after_report);
        for (possible, rows, expected) in [
            (vec![&a, &b], vec![&row_a], None),
            (vec![&a, &b], vec![&row_b], None),
            (vec![&a, &b], vec![&None, &row_c, &row_b, &row_c], None),
            (vec![&a], vec![&row_b], Some(Class::Wrong)),
            (vec![&a, &b], vec![&row_c], Some(Class::Wrong)),
            (vec![&a, &b], vec![&None], Some(Class::Lost)),
        ] {
            let moment = Moment {
                past_ms: NOW_MS,
                until_ms: NOW_MS,
            };
            let candidates = |_: &str| rows.iter().copied().cloned().collect();
            let findings = check(0, &[("site", possible)].into(), &candidates, moment);
            let classes = Vec::from_iter(findings.iter().map(|finding| finding.class));
            assert_eq!(classes, Vec::from_iter(expected), "{findings:?}");
        }
    }
}
