//! Tests named stores, undone events and replays, through a service that keeps a text for each key.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use streams::{
    service::{Context, Encoder, Event, Failure, JsonValue, NamedStore, Processor, Service},
    store::{OBJECT, row_key},
    task::{
        replay::{self, ReplayEnd},
        rules_id::RulesId,
    },
};

use crate::testing::ProcessorDriver;

const FIRST: NamedStore<String> = NamedStore::new("first");
const SECOND: NamedStore<String> = NamedStore::new("first-and-more");

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Text {
    text: String,
    due_ms: Option<i64>,
}

impl JsonValue for Text {
    fn timer_ms(&self) -> Option<i64> {
        self.due_ms
    }
}

#[derive(Debug, Clone, clap::Args)]
struct NoSettings {}

/// A record has a target and a length. It makes the value, a row or an output that much longer. A timer does the same.
struct Growing(Encoder<Text>);

impl Processor for Growing {
    type Value = Text;

    const RAW_RECORDS: bool = true;

    fn process(&mut self, event: Event<'_>, task: &mut Context<'_, Text>) -> Result<(), Failure> {
        let (key, (target, length)) = match event {
            Event::Raw(record) => (record.key.unwrap().as_bytes(), record.json()?),
            Event::Timer { key, .. } => (key, ("value", 9 << 20)),
            _ => unreachable!(),
        };
        let (value, more) = (
            task.objects.entry(key)?.get_mut_or(Text::default),
            "x".repeat(length),
        );
        value.text += if target == "value" { &more } else { "+" };
        task.stores
            .open(&FIRST, key)
            .put("row", if target == "row" { &more } else { &value.text })?;
        let text = if target == "output" {
            more
        } else {
            value.text.len().to_string()
        };
        task.outputs
            .emit(key, Some(&self.0.encode(&Text { text, due_ms: None })?));
        Ok(())
    }
}

impl Service for Growing {
    const NAME: &'static str = "growing";
    const VALUE_SCHEMA: &'static str = r#"{"type": "record", "name": "Text", "fields": [
        {"name": "text", "type": "string"}, {"name": "due_ms", "type": ["null", "long"]}]}"#;
    type Settings = NoSettings;

    fn new(_: &NoSettings, values: Encoder<Text>) -> Self {
        Self(values)
    }
}

fn driver() -> ProcessorDriver<Growing> {
    ProcessorDriver::of_service(NoSettings {}, 0)
}

fn published(driver: &mut ProcessorDriver<Growing>) -> Vec<String> {
    let all = driver.outputs::<Text>().into_iter();
    all.map(|(key, value)| format!("{key}={}", value.map_or("gone".to_owned(), |one| one.text)))
        .collect()
}

#[test]
fn a_record_that_makes_anything_too_large_is_undone() {
    let mut driver = driver();
    driver.json(Some("ann"), &("value", 1));
    for target in ["value", "row", "output"] {
        driver.commit();
        driver.json(Some("ann"), &(target, 9 << 20));
        let letter = driver.dead_letters().pop().unwrap();
        assert!(
            letter.reason == "object-too-large" && letter.detail.contains(r#""ann""#),
            "{}",
            letter.detail
        );
    }
    driver.json(Some("ann"), &("value", 1));
    assert_eq!(published(&mut driver), ["ann=1", "ann=2"]);
    assert_eq!(driver.rows(&FIRST, "ann")["row"], "xx");
    driver.assert_derived();
}

#[test]
fn a_timer_that_makes_a_value_too_large_is_skipped() {
    let mut driver = driver();
    let value = Text {
        text: String::new(),
        due_ms: Some(5),
    };
    driver.set("ann", &value).unwrap();
    driver.commit();
    assert!(driver.task.fire_timers(9).is_err() && driver.task.must_abandon());
    driver.task.abandon();
    driver.advance_to(9);
    assert_eq!(driver.value("ann"), Some(value));
}

#[test]
fn a_write_replaces_the_timer_and_a_row_that_cannot_be_read() {
    let mut driver = driver();
    let key = row_key(OBJECT, b"bad");
    driver
        .store()
        .apply([(&key[..], Some(&b"{"[..]))], 0, None)
        .unwrap();
    driver.crash();
    driver.delete("bad").unwrap();
    for due_ms in [Some(5), Some(7), None] {
        driver
            .set(
                "ann",
                &Text {
                    text: String::new(),
                    due_ms,
                },
            )
            .unwrap();
        driver.commit();
        driver.assert_derived();
    }
    assert_eq!(driver.store().get(&key).unwrap(), None);
}

#[test]
fn a_replay_publishes_only_the_differences_even_across_a_crash() {
    let mut driver = driver();
    for (key, text) in [("same", "2"), ("other", "7"), ("lost", "1")] {
        let value = driver.encode(
            5,
            &Text {
                text: text.to_owned(),
                due_ms: None,
            },
        );
        let key = replay::row_key(replay::PUBLISHED, key.as_bytes());
        driver.task.stores.put(key, Some(value)).unwrap();
    }
    driver.task.time.replay = Some(ReplayEnd {
        next_offset: 5,
        ..ReplayEnd::default()
    });
    for key in ["same", "other", "new", "same"] {
        driver.json(Some(key), &("value", 1));
    }
    assert!(published(&mut driver).is_empty());
    driver.crash();
    driver.json(Some("same"), &"a dead letter of the past");
    driver.json(Some("same"), &("value", 1));
    assert_eq!(
        published(&mut driver),
        ["new=1", "other=1", "lost=gone", "same=3"]
    );
    assert!(driver.dead_letters().is_empty());
    let rest = replay::row_key(replay::PUBLISHED, &[]);
    assert!(
        driver.task.time.replay.is_none()
            && driver.task.stores.page(&rest, &rest).unwrap().is_empty()
    );
    driver.assert_derived();
}

#[test]
fn a_replay_that_ends_during_a_commit_keeps_its_position() {
    let mut driver = driver();
    driver.task.time.replay = Some(ReplayEnd {
        next_offset: 2,
        ..ReplayEnd::default()
    });
    driver.json(Some("key"), &("value", 1));
    let task = &mut driver.task;
    let in_flight = task.close_epoch().unwrap();
    task.note_end_of_log();
    while task.fire_due().unwrap() {}
    in_flight.apply_to(task.store(), 0).unwrap();
    task.committed();
    assert_eq!(task.close_epoch().unwrap().next_offset, Some(1));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Each step has a kind, an object, a store, the first of some keys, and their number.
    #[test]
    fn a_named_store_is_a_map_in_each_stage_of_a_commit(
        steps in proptest::collection::vec((0..8_u8, 0..2_usize, 0..2_usize, 0..400_usize, prop_oneof![1..4_usize, 250..300_usize]), 1..16),
    ) {
        let (mut driver, mut staged) = (driver(), None);
        let (mut model, mut committed) = (BTreeMap::new(), BTreeMap::new());
        for (number, (kind, object, store, first, count)) in (0..).zip(steps) {
            let (object, store, task) = (["a", "ab"][object], [&FIRST, &SECOND][store], &mut driver.task);
            for key in (first..first + count).map(|key| key.to_string()).filter(|_| kind < 4) {
                let (mut rows, place) = (task.stores.open(store, object), (object, store.name(), key.clone()));
                match kind {
                    0 => prop_assert_eq!(rows.delete(&key).unwrap(), model.remove(&place)),
                    _ => prop_assert_eq!(rows.put(&key, &number.to_string()).unwrap(), model.insert(place, number.to_string())),
                }
            }
            match (kind, staged.take()) {
                (4, before) => {
                    task.stores.clear(object.as_bytes()).unwrap();
                    model.retain(|(own, ..), _| *own != object);
                    staged = before;
                }
                (5 | 6, None) => staged = task.close_epoch().map(|epoch| (epoch, model.clone())),
                (5 | 6, Some((epoch, rows))) => {
                    epoch.apply_to(task.store(), number).unwrap();
                    task.committed();
                    committed = rows;
                }
                (7, _) => {
                    task.abandon();
                    model = committed.clone();
                }
                (_, before) => staged = before,
            }
            for prefix in ["", "1"] {
                let found: Vec<_> = task.stores.open(store, object).scan(prefix).map(Result::unwrap).collect();
                let expected = model.iter().filter(|((own, name, key), _)| (*own, *name) == (object, store.name()) && key.starts_with(prefix));
                prop_assert_eq!(found, Vec::from_iter(expected.map(|((.., key), value)| (key.clone(), value.clone()))));
            }
            driver.assert_derived();
            driver.store().scan(&[OBJECT], |key, _| panic!("{key:?} is listed")).unwrap();
            prop_assert_eq!(driver.task.objects.uncommitted_keys().len(), 0, "a sweep would revisit rows as objects");
        }
    }
}

#[test]
fn only_rules_with_another_meaning_cause_a_sweep() {
    /// Has the present rules, and counts the sweeps.
    struct Ruled(Arc<Mutex<(RulesId, u32)>>);

    impl streams::task::hooks::TaskProcessor for Ruled {
        type Value = Text;
        const RAW_RECORDS: bool = true;

        fn process(&mut self, _: Event<'_>, _: &mut Context<'_, Text>) -> Result<(), Failure> {
            Ok(())
        }

        fn identify_rules(&self) -> RulesId {
            self.0.lock().0
        }

        fn set_new_rules(&mut self, since_ms: Option<i64>) {
            self.0.lock().1 += u32::from(since_ms.is_some());
        }
    }

    for (before, after, sweeps) in [
        ((1, 5), (2, 5), 0),
        ((1, 0), (1, 5), 0),
        ((1, 5), (2, 6), 1),
        ((0, 5), (0, 6), 1),
    ] {
        let shared = Arc::new(Mutex::new((RulesId::new(before.0, before.1), 0)));
        let own = Arc::clone(&shared);
        let mut driver = ProcessorDriver::of_processor(move || Ruled(Arc::clone(&own)), 0);
        driver.json(Some("ann"), &1);
        driver.commit();
        shared.lock().0 = RulesId::new(after.0, after.1);
        driver.crash();
        assert_eq!(shared.lock().1, sweeps, "{before:?} to {after:?}");
    }
}
