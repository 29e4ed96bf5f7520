//! The programs of the first release do what they did.

use std::{path::Path, sync::Arc, time::Duration};

use common::{
    avro::{Encoder, Schema},
    schema::{Basis, Cause, DEAD_LETTER, SetState, UNDETERMINED},
    wire,
};
use engine::{
    intake::{Limits, SourceRecord},
    memory::Pool,
    scenario::Scenario as _,
    store::{Shared, Store},
    task::{Progress, Schemas, Settings, Task},
    testing::{MAX_SKEW_MS, TestDriver},
};

use crate::{
    links::{LinkHealth, LinkReport, Rules},
    visits::{Counter, GONE_AFTER_MS},
};

const T0: i64 = 1_700_000_000_000;

fn report(agent: &str, up: bool, at_ms: i64) -> LinkReport {
    LinkReport {
        object_id: "a-b".to_owned(),
        agent_id: agent.to_owned(),
        observed_at_ms: at_ms,
        sequence: 1,
        up,
        loss: None,
    }
}

#[test]
fn a_scenario_decides() {
    let rules = Rules {
        keep: Duration::from_secs(30),
        probes: 2,
    };
    assert!(LinkHealth::check(&rules).is_empty());
    let mut driver = TestDriver::new(LinkHealth::new(rules), T0);
    driver.report("a-b", &report("p1", true, T0));
    driver.report("a-b", &report("p2", true, T0));
    let state = driver.state("a-b").unwrap();
    assert_eq!((state.verdict.as_str(), state.version), ("UP", 2));
    assert_eq!((state.basis, state.cause), (Basis::Votes, Cause::Vote));
    driver.set_state(&SetState {
        object_id: "a-b".to_owned(),
        verdict: "DOWN".to_owned(),
        operator: Some("me".to_owned()),
        note: None,
        issued_at_ms: T0,
        expires_at_ms: None,
    });
    assert_eq!(driver.state("a-b").unwrap().verdict, "DOWN");
    driver.clear_override("a-b");
    driver.commit();
    driver.crash();
    driver.assert_derived();
    driver.advance_to(T0 + 30_000);
    assert_eq!(driver.now_ms(), T0 + 30_000);
    assert_eq!(driver.state("a-b").unwrap().verdict, UNDETERMINED);
    driver.report("a-b", &report("p1", true, T0 + 30_001 + MAX_SKEW_MS));
    let letters = driver.dead_letters();
    assert_eq!(letters[0].reason, "from-the-future");
    driver.commit();
    driver.delete("a-b");
    let transitions = driver.transitions();
    let verdicts = transitions
        .iter()
        .map(|(_, state)| state.as_ref().map(|state| state.verdict.as_str()));
    let expected = [
        Some(UNDETERMINED),
        Some("UP"),
        Some("DOWN"),
        Some("UP"),
        Some(UNDETERMINED),
        None,
    ];
    assert_eq!(verdicts.collect::<Vec<_>>(), expected);
    assert!(driver.stored("a-b").is_none());
}

struct OneSchema(Arc<Schema>);

impl Schemas for OneSchema {
    fn lookup(&mut self, _: u32) -> Option<Result<Arc<Schema>, String>> {
        Some(Ok(Arc::clone(&self.0)))
    }
}

#[test]
fn a_processor_keeps_values_timers_and_outputs() {
    let schema = |id, text| Arc::new(Schema::parse(id, text).unwrap());
    let mut schemas = OneSchema(schema(
        1,
        r#"{"type": "record", "name": "Visit", "fields": []}"#,
    ));
    let settings = Settings {
        source_topic: "visits".into(),
        partitions: 1,
        limits: Limits {
            object_id_bytes: 8,
            record_bytes: 64,
        },
        dead_letters: Encoder::new(schema(2, DEAD_LETTER)),
        objects: Pool::of(1 << 20),
    };
    let shared = Shared::in_memory().unwrap();
    let store = Arc::new(Store::open(&shared, Path::new("/visits"), "visits", 0).unwrap());
    let mut task = Task::new(0, settings, Counter, Arc::clone(&store), 0).unwrap();
    let mut value = wire::header(1);
    value.push(1);
    for offset in 0..2 {
        let record = SourceRecord {
            offset,
            timestamp_ms: None,
            key: Some(b"ann"),
            value: Some(&value),
        };
        let progress = task.process(&record, &mut schemas, T0 + offset).unwrap();
        assert_eq!(progress, Progress::Done);
    }
    while task.fire_timers(T0 + GONE_AFTER_MS + 1).unwrap() {}
    let epoch = task.cut().unwrap();
    let outputs: Vec<_> = epoch.outputs.iter().map(|o| (o.key, o.value)).collect();
    assert_eq!(outputs.len(), 2);
    assert_eq!(outputs[0], (Some(&b"ann"[..]), None));
    assert_eq!(outputs[1], (Some(&b"gone"[..]), Some(&b"ann"[..])));
    store.apply_epoch(&epoch, 1).unwrap();
    task.committed();
    assert_eq!(store.position().unwrap(), 1);
}
