//! Restores a service that does not vote. It has counted four calls of `ann`, and one of `bob`, who also has a timer.

use engine::{
    service::{Context, Event, Failure, JsonValue, NamedStore, Processor},
    testing::ProcessorDriver,
};
use serde::{Deserialize, Serialize};

use crate::{Release, to_json};

/// The calls of a user, by their number modulo 3.
const PARTS: NamedStore<i64> = NamedStore::new("parts");
const STOPPED_MS: i64 = 1_799_173_955_000;
const TIMER_MS: i64 = 1_799_175_746_511;

#[derive(Serialize, Deserialize)]
struct User {
    calls: i64,
    idle_at_ms: Option<i64>,
}

impl JsonValue for User {
    fn timer_ms(&self) -> Option<i64> {
        self.idle_at_ms
    }
}

/// Clears `idle_at_ms` when its timer fires.
struct Counter;

impl Processor for Counter {
    type Value = User;

    fn process(&mut self, event: Event<'_>, task: &mut Context<'_, User>) -> Result<(), Failure> {
        if let Event::Timer { key, .. } = event
            && let Some(user) = task.objects.entry(key)?.get_mut()
        {
            user.idle_at_ms = None;
        }
        Ok(())
    }
}

#[test]
fn a_service_keeps_its_values_its_named_stores_and_its_timers() {
    let mut driver = ProcessorDriver::of_processor(|| Counter, STOPPED_MS);
    driver.restore(&Release(5).rows("service-changelog.txt"));

    assert_eq!(driver.value("ann").unwrap().calls, 4);
    let parts = to_json(driver.rows(&PARTS, "ann"));
    assert_eq!(parts, serde_json::json!({"0": 1, "1": 2, "2": 1}));
    for (now_ms, timer_ms) in [(TIMER_MS - 1, Some(TIMER_MS)), (TIMER_MS, None)] {
        driver.advance_to(now_ms);
        assert_eq!(driver.value("bob").unwrap().idle_at_ms, timer_ms);
    }
}
