//! Rule files whose agents report numbers.

use engine::{scenario::Scenario as _, schema::ObjectState, testing::TestDriver};
use serde_json::{Value, json};
use voting::snapshot::Vocabulary;

use crate::{File, FromFile};

const T0: i64 = 1_700_000_000_000;

fn driver(file: &str, now_ms: i64) -> TestDriver<FromFile> {
    TestDriver::new(FromFile::new(File::parse(file).unwrap().into()), now_ms)
}

/// The agents `a`, `b` and `c` report these numbers about `shop`, as far as there are some.
fn report(driver: &mut TestDriver<FromFile>, numbers: &[f64]) -> ObjectState {
    for (agent, number) in ["a", "b", "c"].into_iter().zip(numbers) {
        let report = json!({"object_id": "shop", "agent_id": agent, "ms": number, "observed_at_ms": driver.now_ms()});
        driver.report("shop", &serde_json::from_value(report).unwrap());
    }
    driver.state("shop").unwrap()
}

fn votes(state: &ObjectState) -> Vec<&str> {
    state.votes.iter().map(|vote| &*vote.verdict).collect()
}

#[test]
fn fractions_and_large_numbers_count_as_they_were_sent() {
    let file = r#"
        name = "load"
        rule = "mean"
        measurement = "ms"
        fields = { ms = "number" }
        verdicts = [
          { name = "OK", severity = "normal" },
          { name = "HIGH", severity = "warning", from = 0.8 },
          { name = "HUGE", severity = "critical", from = 5000 },
        ]"#;
    for (numbers, why, peak) in [
        (&[0.79, 0.8][..], "mean 0.795, HIGH from 0.8", None),
        (&[0.7, 0.9], "mean 0.8, HIGH from 0.8", Some(0.9)),
        (&[0.99, 0.99], "mean 0.99, HIGH from 0.8", Some(0.99)),
        (
            &[100.0, 100.0, 30_000.0],
            "mean 10067, HUGE from 5000",
            Some(30_000.0),
        ),
    ] {
        let state = report(&mut driver(file, T0), numbers);
        assert_eq!(
            votes(&state),
            Vec::from_iter(numbers.iter().map(f64::to_string))
        );
        assert_eq!(state.why.as_deref(), Some(why));
        assert_eq!(
            state.incident.and_then(|open| open.peak?.measured()),
            peak,
            "{why}"
        );
    }
}

/// Rows for the reports 100.5, 987.6 and 30,000; the last one is a check.
const ROWS_OF_0_9: &str = include_str!("../../../../tests/data/0.9/numbers.json");
/// The same, but the check has 30,000.5. In the first row, the other reports have 0.25 and 0.99.
const ROWS_OF_0_10: &str = include_str!("../../../../tests/data/0.10/numbers.json");

fn restore(rows: &str, index: usize) -> TestDriver<FromFile> {
    let all: Value = serde_json::from_str(rows).unwrap();
    let stored = &all[index];
    let mut driver = driver(
        stored["file"].as_str().unwrap(),
        stored["stopped_ms"].as_i64().unwrap(),
    );
    let vocabulary: Vocabulary = serde_json::from_value(stored["vocabulary"].clone()).unwrap();
    assert_eq!(
        vocabulary,
        Vocabulary::of::<FromFile>(),
        "no conversion is needed"
    );
    let hex = stored["row"].as_str().unwrap();
    let row = (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
    driver.restore(&[(b"oshop".to_vec(), row.collect())].into());
    driver
}

/// Opens a stored row. Returns the explanation before and after the first two agents report 100.5 and 987.6.
fn open_row(rows: &str, index: usize) -> [String; 2] {
    let mut driver = restore(rows, index);
    let states = [
        report(&mut driver, &[]),
        report(&mut driver, &[100.5, 987.6]),
    ];
    assert_eq!(driver.transitions(), []);
    states.map(|state| state.why.unwrap())
}

#[test]
fn stored_whole_numbers_keep_their_value() {
    assert_eq!(
        open_row(ROWS_OF_0_9, 0),
        ["mean 203.33, SLOW from 200", "mean 447.7, SLOW from 200"]
    );
}

#[test]
fn stored_steps_keep_their_value() {
    assert_eq!(open_row(ROWS_OF_0_9, 1), ["median 980, SLOW from 200"; 2]);
}

#[test]
fn stored_steps_of_a_sum_without_a_step_keep_their_value() {
    assert_eq!(
        open_row(ROWS_OF_0_9, 2),
        [
            "sum 2085 or more, SLOW from 1500",
            "sum 2088 or more, SLOW from 1500"
        ]
    );
}

#[test]
fn stored_real_numbers_keep_their_value() {
    assert_eq!(
        open_row(ROWS_OF_0_10, 0),
        ["mean 10001, SLOW from 200", "mean 10363, SLOW from 200"]
    );
    let state = report(&mut restore(ROWS_OF_0_10, 0), &[]);
    assert_eq!(votes(&state), ["0.25", "0.99", "30000.5"]);
    let peak = state.incident.unwrap().peak.unwrap();
    assert_eq!(peak.exact_rate, Some(30_000.5));
}

#[test]
fn stored_real_numbers_are_still_rounded_to_their_step() {
    assert_eq!(open_row(ROWS_OF_0_10, 1), ["median 980, SLOW from 200"; 2]);
}

#[test]
fn stored_real_numbers_of_a_sum_are_still_capped() {
    assert_eq!(
        open_row(ROWS_OF_0_10, 2),
        ["sum 2089 or more, SLOW from 1500"; 2]
    );
}
