//! Tests two special cases of scenarios: a verdict that lasts longer than the votes for it, and stored votes of a kind
//! that the running release does not know.

use std::{borrow::Cow, cell::Cell, time::Duration};

use crate::{
    scenario::{AnyTally, Case, Decision, Opinion, Scenario, majority},
    schema::VoteValue,
    serde::{Deserialize, Serialize},
    testing::TestDriver,
};

const T0: i64 = 1_700_000_000_000;
const MINUTE: i64 = 60_000;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(crate = "crate::serde")]
struct Report {
    object_id: String,
    observed_at_ms: i64,
}

crate::verdicts! {
    /// The state of a door.
    enum Door { Closed = "CLOSED" Normal, Open = "OPEN" Warning }
}

thread_local! {
    /// The number of angles that this release knows.
    static KNOWN: Cell<u8> = const { Cell::new(2) };
}

/// How far the door is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Angle(u8);

impl VoteValue for Angle {
    fn to_index(self) -> u8 {
        self.0
    }

    fn from_index(index: u8) -> Option<Self> {
        (index < KNOWN.get()).then_some(Self(index))
    }

    fn label(self) -> Cow<'static, str> {
        self.0.to_string().into()
    }

    fn is_normal(self) -> bool {
        self.0 == 0
    }
}

struct NoTally;

impl AnyTally<Door> for NoTally {
    type Vote = Angle;

    fn empty() -> Self {
        Self
    }

    fn count(&mut self, _: Angle, _: u32) {}

    fn uncount(&mut self, _: Angle, _: u32) {}

    fn allocated_bytes(&self) -> usize {
        0
    }
}

/// A door counts as open for ten minutes after the first report.
struct Doors(majority::Rules);

impl Scenario for Doors {
    const NAME: &'static str = "doors";
    const REPORT_SCHEMA: &'static str = r#"{"type": "record", "name": "DoorReport", "fields": [
        {"name": "object_id", "type": "string"}, {"name": "observed_at_ms", "type": "long"}]}"#;
    type Report = Report;
    type Read<'r> = Report;
    type Verdict = Door;
    type Tally = NoTally;
    type Rules = majority::Rules;

    fn new(rules: majority::Rules) -> Self {
        Self(rules)
    }

    fn opinion<'r>(&self, report: &'r Report) -> Opinion<'r, Angle> {
        let at_ms = report.observed_at_ms;
        Opinion::new(&report.object_id, "sensor", Angle(1), at_ms)
    }

    fn freshness_ms(&self) -> i64 {
        self.0.freshness_ms()
    }

    fn decides_every_ms(&self) -> Option<i64> {
        Some(MINUTE / 2)
    }

    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<Door> {
        let since_ms = case
            .previous
            .map_or(case.now_ms, |previous| previous.since_ms);
        let is_recent = case.now_ms - since_ms < 10 * MINUTE;
        match case.votes().count() {
            0 if !(case.was(Door::Open) && is_recent) => Decision::Verdict(Door::Closed),
            _ => Decision::Verdict(Door::Open),
        }
    }
}

/// A driver with a report about the front door.
fn reported() -> TestDriver<Doors> {
    let rules = majority::Rules {
        freshness: Duration::from_mins(1),
        quorum: 1,
        weight: Vec::new(),
    };
    let mut driver = TestDriver::new(Doors::new(rules), T0);
    driver.report("front", &report(T0));
    driver
}

fn report(observed_at_ms: i64) -> Report {
    Report {
        object_id: "front".into(),
        observed_at_ms,
    }
}

/// After a rollback, stores have votes that the earlier release does not know.
#[test]
fn an_unknown_vote_does_not_stop_the_service() {
    let mut driver = reported();
    driver.commit();
    KNOWN.set(1);
    driver.crash();
    driver.report("front", &report(T0 + 1));
    driver.advance_to(T0 + 2 * MINUTE);
    assert!(driver.state("front").is_some());
    assert!(driver.dead_letters().is_empty());
}

#[test]
fn an_alarm_without_votes_is_decided_again() {
    let mut driver = reported();
    for (minute, verdict) in [(1, "OPEN"), (9, "OPEN"), (11, "CLOSED"), (60, "CLOSED")] {
        driver.advance_to(T0 + minute * MINUTE);
        let state = driver.state("front").unwrap();
        assert_eq!(state.verdict, verdict, "after {minute} min");
    }
}
