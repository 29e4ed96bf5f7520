//! A new kind of finding in an open incident is news.

use common::schema::{Incident, IncidentDetails, incident::ReportedFinding};

use super::*;

impl World {
    fn find(&mut self, kind: &str) {
        let now_ms = self.now_ms;
        let first = || state("web", Some("CLEAR"), "UNDER_ATTACK", now_ms);
        let mut state = self.states.get("web").cloned().unwrap_or_else(first);
        let begin = || Incident::begin(b"web", "UNDER_ATTACK", Severity::Critical, now_ms);
        let incident = state.incident.get_or_insert_with(begin);
        let finding = ReportedFinding {
            agent_id: "edr",
            kind: Some(kind),
            at_ms: now_ms,
            is_finding: true,
            ..ReportedFinding::default()
        };
        let details: &mut IncidentDetails = incident.details.get_or_insert_default();
        details.add_finding(finding, |_| None);
        state.version += 1;
        self.publish(state);
    }
}

#[test]
fn a_new_kind_is_sent_once_even_after_an_acknowledgement_but_not_during_a_silence() {
    let mut world = World::new(OPS);
    world.find("adware");
    world.until(100);
    world.change("web", |state| {
        state.acknowledgement = Some(acknowledgement());
    });
    world.find("adware");
    world.until(1_000);
    assert_eq!(world.log.len(), 1, "{:?}", world.log);
    world.find("ransomware");
    world.until(1_010);
    world.restart();
    world.until(2_000);
    assert_eq!(world.log.len(), 2, "{:?}", world.log);
    world.change("web", |state| state.silence = Some(silence()));
    world.find("beacon");
    world.until(3_000);
    assert_eq!(world.log.len(), 2, "{:?}", world.log);
}

#[test]
fn endless_new_kinds_slow_down_to_one_notice_an_hour() {
    let mut world = World::new(OPS);
    let mut sent = Vec::new();
    for minute in 1..=4 * 60 {
        world.find(&minute.to_string());
        world.until(minute * 60);
        if minute % 60 == 0 {
            sent.push(world.log.len());
        }
    }
    assert_eq!(sent, [6, 7, 8, 9], "{:?}", world.log);
}
