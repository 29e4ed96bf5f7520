use apache_avro::reader::datum::GenericDatumReader;
use proptest::prelude::*;
use serde::Serialize;
use serde_json::{Value, json};

use super::{IncidentInput::*, *};
use crate::{
    avro::{Encoder, Schema, put::Put as _, wire},
    schema::{
        ActionKind, Event, Fields, FirstReport, INCIDENT_EVENT, IncidentAction, IncidentDetails,
        IncidentEvent, ObjectState, STATE, Taken,
    },
};

const ATTACK: IncidentInput<'_> = Alarm("UNDER_ATTACK", Severity::Critical);

/// An incident that began at 0 and sees one of `sights` every 10 ms. It is over after 100 ms of calm.
fn after(sights: &[IncidentInput<'_>]) -> Incident {
    let mut incident = Incident::begin(b"a", "UNDER_ATTACK", Severity::Critical, 0);
    incident.agree("waf-1");
    for (sight, step) in sights.iter().zip(1..) {
        incident.see(*sight, 10 * step, 100);
    }
    incident
}

#[test]
fn each_decision_leads_to_its_phase() {
    type Pauses = &'static [(i64, i64, bool)];
    type Case<'a> = (
        &'a [IncidentInput<'a>],
        Phase,
        Option<i64>,
        Option<i64>,
        Pauses,
    );
    #[rustfmt::skip]
    let cases: [Case<'_>; 17] = [
        // decisions, then: phase, ended, over, pauses
        (&[ATTACK], Phase::Alarm, None, None, &[]),
        (&[Normal], Phase::Calm, Some(10), Some(110), &[]),
        (&[Normal, Normal, NormalByExpiry], Phase::Calm, Some(10), Some(110), &[]),
        (&[Normal, ATTACK], Phase::Alarm, None, None, &[(10, 20, false)]),
        (&[Normal, Silent], Phase::Calm, Some(10), Some(110), &[]),
        (&[Normal, Tied, ATTACK], Phase::Alarm, None, None, &[(10, 30, false)]),
        (&[Silent, Silent], Phase::AgentsSilent, None, None, &[]),
        (&[Silent, ATTACK], Phase::Alarm, None, None, &[(10, 20, true)]),
        (&[Silent, Normal], Phase::Calm, Some(20), Some(120), &[(10, 20, true)]),
        (&[Tied], Phase::AgentsTied, None, None, &[]),
        (&[Tied, Normal], Phase::Calm, Some(20), Some(120), &[]),
        (&[NormalByExpiry, Silent], Phase::AgentsSilent, None, None, &[]),
        (&[NormalByExpiry, Normal, Silent], Phase::Calm, Some(10), Some(110), &[]),
        (&[NormalByExpiry, ATTACK], Phase::Alarm, None, None, &[(10, 20, false)]),
        (&[SetToNormal], Phase::SetToNormal, Some(10), None, &[]),
        (&[SetToNormal, Normal], Phase::Calm, Some(10), Some(120), &[]),
        (&[Normal, SetToNormal, ATTACK], Phase::Alarm, None, None, &[(10, 30, false)]),
    ];
    for (sights, phase, ended_ms, over_ms, pauses) in cases {
        let found = after(sights);
        let listed = found.pauses.iter();
        let listed: Vec<_> = listed
            .map(|pause| (pause.from_ms, pause.until_ms, pause.agents_silent))
            .collect();
        assert_eq!(
            (found.phase, found.ended_ms, found.over_ms, &listed[..]),
            (phase, ended_ms, over_ms, pauses),
            "{sights:?}"
        );
    }
}

#[test]
fn an_alarm_of_an_operator_alone_does_not_wait_for_agents() {
    let mut incident = Incident::begin(b"a", "UNDER_ATTACK", Severity::Critical, 0);
    incident.see(Silent, 10, 100);
    assert_eq!((incident.phase, incident.over_ms), (Phase::Calm, Some(110)));
}

#[test]
fn the_most_serious_alarm_names_the_incident() {
    let mut incident = Incident::begin(b"a", "ELEVATED", Severity::Warning, 0);
    assert!(incident.see(Alarm("HIGH", Severity::Critical), 10, 100));
    assert!(!incident.see(Alarm("ELEVATED", Severity::Warning), 20, 100));
    assert!(!incident.see(Alarm("HIGH", Severity::Critical), 30, 100));
    assert_eq!(incident.verdict, "HIGH");
}

#[test]
fn a_late_timer_does_not_move_the_end() {
    let mut incident = after(&[Normal]);
    assert!(!incident.is_over(109) && incident.is_over(110));
    incident.close(500);
    assert_eq!((incident.ended_ms, incident.over_ms), (Some(10), Some(110)));
    let mut deleted = after(&[Silent]);
    deleted.close(50);
    assert_eq!((deleted.ended_ms, deleted.pauses.len()), (Some(50), 1));
}

#[test]
fn the_peak_is_the_first_highest_rate_with_its_kind_and_time() {
    let mut incident = after(&[]);
    incident.measure(None, None, 1);
    assert_eq!(incident.peak, None);
    for (kind, rate, at_ms) in [
        ("a", 5, 2),
        ("a", 7, 3),
        ("b", 9, 4),
        ("c", 9, 5),
        ("a", 1, 6),
    ] {
        incident.measure(Some(kind), Some(f64::from(rate)), at_ms);
    }
    let peak = incident.peak.unwrap();
    assert_eq!(
        (peak.kind.as_deref(), peak.rate, peak.at_ms),
        (Some("b"), Some(9), 4)
    );
}

#[test]
fn an_id_names_its_time_and_differs_between_objects() {
    assert_eq!(
        id(b"a", 1_700_000_000_000),
        "1700000000000-af63dc4c8601ec8c"
    );
    assert_ne!(id(b"a", 1), id(b"b", 1));
    assert_eq!(began_ms(&id(b"a", 17)), Some(17));
    for wrong in ["", "17", "17-", "x-af63dc4c8601ec8c", "17-shop.example.com"] {
        assert_eq!(began_ms(wrong), None, "{wrong}");
    }
}

#[test]
fn both_schemas_describe_the_same_incident() {
    let incident = |schema| {
        let schema: Value = serde_json::from_str(schema).unwrap();
        let mut fields = schema["fields"].as_array().unwrap().iter();
        fields.find(|field| field["name"] == "incident").unwrap()["type"].clone()
    };
    let mut of_event = incident(INCIDENT_EVENT);
    // The schema of a state has defined this type in an earlier field.
    of_event["fields"][2]["type"] = "Severity".into();
    assert_eq!(incident(STATE)[1], of_event);
}

proptest! {
    #[test]
    fn any_history_stays_small_and_in_order(
        sights in prop::collection::vec(
            prop::sample::select(&[ATTACK, Normal, NormalByExpiry, SetToNormal, Tied, Silent][..]), 0..200),
        agents in prop::collection::vec(".{0,300}", 0..30),
    ) {
        let mut incident = after(&sights);
        agents.iter().for_each(|agent| incident.agree(agent));
        prop_assert!(incident.pauses.len() <= MAX_LISTED && incident.agents.len() <= MAX_LISTED);
        let times: Vec<i64> = incident.pauses.iter().flat_map(|p| [p.from_ms, p.until_ms]).collect();
        prop_assert!(times.is_sorted());
        let is_calming = matches!(incident.phase, Phase::Fading | Phase::Calm);
        prop_assert_eq!(incident.over_ms.is_some(), is_calming);

        // The fast encoder writes what the library writes.
        incident.measure(Some("http-flood"), Some(7.0), 3);
        incident.first_report = Some(FirstReport { agent_id: "waf-1".into(), at_ms: -5 });
        incident.taken = Some(Taken { operator: Some("ann".into()), note: None, at_ms: 9 });
        let mut details = IncidentDetails { fields: Some(Fields::new().with("team", "shop")), ..Default::default() };
        details.add_finding(ReportedFinding { agent_id: "waf-1", verdict: Some("DOWN"), kind: Some("dns"), rate: Some(0.5), at_ms: 4, is_finding: true, is_repeat: false }, |_| None);
        details.findings[0].peak_ms = Some(5);
        details.add_change("DOWN", 6, Some("why"));
        details.add_action(IncidentAction::new(ActionKind::UnmuteAgent, Some("ann"), 8).with_terms(Some("why"), Some(9)).with_target(Some("waf-1")));
        incident.details = Some(details);
        let event = IncidentEvent { object_id: String::new(), event: Event::Began, at_ms: 0, operator: None, incident };
        let encoder = Encoder::new(Schema::parse(1, INCIDENT_EVENT).unwrap().into());
        let mut fast = Vec::new();
        event.incident.put(&mut fast);
        prop_assert!(encoder.encode(&event).unwrap().ends_with(&fast));
    }
}

/// Reads a record as a consumer with the schema that release 0.9 has registered under this id, using only Avro's library.
fn read_as_release_0_9(id: u32, schema: &str, record: &impl Serialize) -> Value {
    let all = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../tests/data/schemas.json"
    ));
    let all: Vec<Value> = serde_json::from_str(&all.unwrap()).unwrap();
    let entry = all.iter().find(|entry| entry["ids"][0] == id).unwrap();
    let old = apache_avro::Schema::parse(entry["schema"].clone()).unwrap();
    let new = apache_avro::Schema::parse_str(schema).unwrap();
    let value = Encoder::new(Schema::parse(1, schema).unwrap().into())
        .encode(record)
        .unwrap();
    let reader = GenericDatumReader::builder(&new)
        .reader_schema(&old)
        .build()
        .unwrap();
    let read = reader.read_value(&mut &value[wire::HEADER_LEN..]).unwrap();
    read.try_into().unwrap()
}

#[test]
fn a_consumer_of_release_0_9_reads_an_incident_with_details() {
    let mut incident = after(&[Normal]);
    let without_details = json!(incident);
    let details = incident.details.insert(IncidentDetails::default());
    details.fields = Some(Fields::new().with("team", "shop"));
    details.add_action(IncidentAction::new(ActionKind::Release, Some("ann"), 8));
    let state = json!({
        "object_id": "shop", "scenario": "site-attack", "verdict": "CLEAR", "basis": "VOTES", "cause": "VOTE",
        "since_ms": 1, "version": 1, "votes": [], "incident": incident, "why": "a text after the incident",
    });
    let state: ObjectState = serde_json::from_value(state).unwrap();
    let read = read_as_release_0_9(116, STATE, &state);
    assert_eq!(read["incident"], without_details);
    assert_eq!(read["why"], "a text after the incident");

    let event = IncidentEvent {
        object_id: "shop".into(),
        event: Event::Over,
        at_ms: 9,
        operator: None,
        incident,
    };
    assert_eq!(
        read_as_release_0_9(115, INCIDENT_EVENT, &event)["incident"],
        without_details
    );
}
