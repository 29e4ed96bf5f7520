use common::schema::{Incident, Severity};

use super::*;
use crate::policy::incident::normal_state;

const WRITTEN_MS: i64 = 1_000;

fn incident(began_ms: i64) -> Incident {
    Incident::begin(b"shop", "UNDER_ATTACK", Severity::Critical, began_ms)
}

/// A state with this verdict, in the incident that began at `began_ms`.
fn state(verdict: &str, began_ms: Option<i64>) -> Option<ObjectState> {
    let mut state = normal_state("shop", "test", verdict, 0);
    state.severity = None;
    state.incident = began_ms.map(incident);
    Some(state)
}

/// An entry about the incident that began at 0.
fn cover(object_id: &str, verdict: &str) -> NoticeEntry {
    NoticeEntry {
        object_id: object_id.to_owned(),
        verdict: verdict.to_owned(),
        is_open: verdict != "CLEAR",
        started_ms: Some(0),
        story: Some((incident(0).id, String::new())),
        kind_count: 0,
    }
}

#[test]
fn only_what_the_present_state_confirms_is_still_true() {
    for (told, present, expected) in [
        ("UNDER_ATTACK", state("UNDER_ATTACK", Some(0)), true),
        ("UNDER_ATTACK", state("UNDER_ATTACK", Some(5_000)), false),
        ("UNDER_ATTACK", state("CLEAR", Some(0)), false),
        ("UNDER_ATTACK", state("CLEAR", None), false),
        ("UNDER_ATTACK", state("UNDETERMINED", Some(0)), false),
        ("UNDER_ATTACK", None, false),
        ("UNDETERMINED", state("UNDETERMINED", Some(0)), true),
        ("UNDETERMINED", state("UNDETERMINED", None), false),
        ("CLEAR", state("CLEAR", None), true),
        ("CLEAR", state("UNDETERMINED", None), true),
        ("CLEAR", None, true),
        ("CLEAR", state("UNDER_ATTACK", Some(5_000)), false),
        ("CLEAR", state("UNDETERMINED", Some(5_000)), false),
    ] {
        let found = is_still_true(&cover("shop", told), present.as_ref(), WRITTEN_MS);
        assert_eq!(found, expected, "{told}: {present:?}");
    }
}

#[test]
fn an_entry_without_an_incident_id_is_compared_by_its_time() {
    let repeat = NoticeEntry {
        story: None,
        ..cover("shop", "UNDER_ATTACK")
    };
    for (began_ms, expected) in [(0, true), (5_000, false)] {
        let present = state("UNDER_ATTACK", Some(began_ms));
        assert_eq!(
            is_still_true(&repeat, present.as_ref(), WRITTEN_MS),
            expected
        );
    }
}

#[test]
fn a_notice_keeps_only_its_confirmed_objects() {
    let ids = ["blog", "shop", "expected-agent:edge"];
    let notice = Notice {
        at_ms: WRITTEN_MS,
        covers: ids.map(|id| cover(id, "UNDER_ATTACK")).into(),
        ..Notice::default()
    };
    assert_eq!(notice.object_ids(), ["blog", "shop"]);
    let mut present = PresentStates::from([("blog".to_owned(), None)]);
    assert_eq!(notice.clone().still_true(&present, 9_000), None);
    present.insert("shop".to_owned(), state("UNDER_ATTACK", Some(0)));
    let left = notice.still_true(&present, 9_000).unwrap();
    assert_eq!(left.covers, [cover("shop", "UNDER_ATTACK")]);
    assert_eq!(left.at_ms, 9_000);
}
