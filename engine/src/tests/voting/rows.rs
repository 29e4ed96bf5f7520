//! The rows of objects: what users have stored can be read by every later release.

use common::schema::{
    Acknowledgement, CheckFields, Evidence, ObjectState, SetAcknowledgement, Silence,
};
use streams::{
    store::{OBJECT, row_key},
    task::{processor::Value as _, timers},
};
use voting::{
    object::{CurrentState, Object, OverrideRow, StoredObject},
    processor::view,
};

use super::*;
use crate::scenario::Opinion;

/// A row that the first release has written: two agents have reported an attack.
const ATTACKED: &[u8] =
    b"\x03\x01\xc0\xc9\xb2\xfe\xf9b\x01\x01\x01\x01\x00\x00\x00\x80\xa0\xab\xfe\xf9b\x04\x00\
    \x07shop.ex\x02\x07\x01\x16\x00\x01\r\x00h\xe5\xcf\x8b\x01\x07ample.coma...\
    \x07\x01\x16\t\x01\r\x00h\xe5\xcf\x8b\x01\x07ample.comb...";
/// A row that the first release has written: two agents have reported an attack, and an operator has set an override.
const OVERRIDDEN: &[u8] =
    b"\x03\x01\xc0\xc9\xb2\xfe\xf9b\x01\x01\x01\x01\x00\x00\x00\x80\xa0\xab\xfe\xf9b\x04\x01\
    \x14\x00\x01\x03ann\x00\x80\xa0\xab\xfe\xf9b\x01\xd0\xac\xac\xfe\xf9b\
    \x07shop.ex\x02\x07\x01\x16\x00\x01\r\x00h\xe5\xcf\x8b\x01\x07ample.coma...\
    \x07\x01\x16\t\x01\r\x00h\xe5\xcf\x8b\x01\x07ample.comb...";

fn attacked() -> Object<Sites> {
    let mut object = Object::<Sites>::default();
    for agent in ["a", "b"] {
        let report = [SITE.as_bytes(), agent.as_bytes(), b"..."].concat();
        let opinion = Opinion {
            object_id: SITE,
            agent_id: agent,
            verdict: UnderAttack,
            weight: 1,
            observed_at_ms: T0,
            sequence: 7,
        };
        object.put_counted(&opinion, &report);
    }
    object.timer_ms = Some(T0 + FRESHNESS_MS);
    object.current = Some(CurrentState {
        verdict: Some(1),
        previous: Some(None),
        basis: Basis::Votes,
        cause: Cause::Vote,
        since_ms: T0,
        version: 2,
    });
    object
}

fn row(object: &Object<Sites>) -> Vec<u8> {
    let mut row = Vec::new();
    object.encode(&mut row);
    row
}

fn overridden() -> Object<Sites> {
    let mut object = attacked();
    object.override_ = Some(Box::new(OverrideRow {
        verdict: 0,
        operator: Some("ann".into()),
        note: None,
        set_at_ms: T0,
        expires_at_ms: Some(T0 + 9_000),
        ends_with_incident: false,
    }));
    object
}

#[test]
fn objects_without_anything_new_are_stored_as_in_the_first_release() {
    for (object, expected) in [(attacked(), ATTACKED), (overridden(), OVERRIDDEN)] {
        assert_eq!(
            row(&object).escape_ascii().to_string(),
            expected.escape_ascii().to_string()
        );
        let read = Object::<Sites>::decode(expected).unwrap();
        assert_eq!(row(&read), expected);
        assert_eq!(Object::<Sites>::timer_ms(expected), Some(T0 + FRESHNESS_MS));
        let stored = StoredObject::decode(expected).unwrap();
        let state = view::stored_state::<Sites>("o", expected).unwrap().unwrap();
        assert_eq!(
            (state.version, state.votes.len(), state.incident),
            (2, 2, None)
        );
        assert_eq!(
            (stored.slots.len(), stored.override_),
            (2, object.override_.map(|o| *o))
        );
    }
}

/// A row with an acknowledgement, a silence and evidence. Later releases must still read it, even if they change the
/// layout.
const WITH_EXTRAS: &[u8] = b"\x04\x01\xc0\xc9\xb2\xfe\xf9b\x01\x01\x01\x01\x00\x00\x00\x80\xa0\xab\xfe\xf9b\x04\x01\
    \x14\x00\x01\x03ann\x00\x80\xa0\xab\xfe\xf9b\x01\xd0\xac\xac\xfe\xf9b\
    \x01\x01\x03ann\x00\x80\xa0\xab\xfe\xf9b\x00\x01\x00\x01\x05drill\x80\xa0\xab\xfe\xf9b\xd0\xac\xac\xfe\xf9b\
    \x01\x01\nhttp-flood\x01\x88\x0e\
    \x07shop.ex\x02\x07\x01\x16\x00\x01\r\x00h\xe5\xcf\x8b\x01\x07ample.coma...\
    \x07\x01\x16\t\x01\r\x00h\xe5\xcf\x8b\x01\x07ample.comb...";

#[test]
fn acknowledgement_silence_and_evidence_are_stored() {
    let mut object = overridden();
    object.acknowledgement = Some(Box::new(Acknowledgement {
        operator: Some("ann".into()),
        note: None,
        set_at_ms: T0,
        expires_at_ms: None,
    }));
    object.silence = Some(Box::new(Silence {
        operator: None,
        note: Some("drill".into()),
        set_at_ms: T0,
        expires_at_ms: T0 + 9_000,
    }));
    object.evidence = Some(Box::new(Evidence {
        kind: Some("http-flood".into()),
        peak_rate: Some(900),
        exact_peak_rate: None,
    }));
    assert_eq!(
        row(&object).escape_ascii().to_string(),
        WITH_EXTRAS.escape_ascii().to_string()
    );
    let read = Object::<Sites>::decode(WITH_EXTRAS).unwrap();
    assert_eq!(row(&read), WITH_EXTRAS);
    assert_eq!(
        Object::<Sites>::timer_ms(WITH_EXTRAS),
        Some(T0 + FRESHNESS_MS)
    );
    let stored = StoredObject::decode(WITH_EXTRAS).unwrap();
    assert_eq!(stored.acknowledgement, object.acknowledgement.map(|a| *a));
    assert_eq!(stored.silence, object.silence.map(|s| *s));
    assert_eq!(stored.evidence, object.evidence.map(|e| *e));
    assert_eq!(
        (stored.slots.len(), stored.override_),
        (2, object.override_.map(|o| *o))
    );
    for cut in 0..WITH_EXTRAS.len() {
        assert!(
            StoredObject::decode(&WITH_EXTRAS[..cut]).is_err(),
            "cut at {cut}"
        );
    }
    assert!(
        StoredObject::decode(&[10, 0, 0, 0, 0, 0])
            .unwrap_err()
            .starts_with("layout 10")
    );
}

/// An acknowledged attack with a history, and with the first report of trouble after a calm time.
fn history(driver: &mut TestDriver<Sites>) {
    for (at_ms, agent, verdict) in [
        (0, "a", Clear),
        (0, "b", Clear),
        (1, "a", UnderAttack),
        (2, "b", UnderAttack),
    ] {
        driver.advance_to(T0 + at_ms);
        let report = SiteAttackReport {
            attack_kind: Some("flood".into()),
            requests_per_second: Some(900.0),
            ..report(agent, verdict, T0 + at_ms, 1)
        };
        driver.report(SITE, &report);
    }
    driver.set_acknowledgement(&SetAcknowledgement::new(SITE, T0 + 2));
}

/// The row after [`history`] in layout 5.
const WITH_HISTORY: &[u8] = b"\x05\x01\xc0\xc9\xb2\xfe\xf9b\x01\x01\x01\x01\x01\x01\x00\x01\x84\xa0\xab\xfe\xf9b\n\x00\x01\x00\x00\x84\xa0\
    \xab\xfe\xf9b\x00\x00\x01\x01\x05flood\x01\x88\x0e\x02h\xe5\xcf\x8b\x01\x00\x00\x046\x0c\x04\x80\xa0\xab\xfe\
    \xf9b\x01\x00\x00\x00\x00\x0b\x06\x82\xa0\xab\xfe\xf9b\x00\x01\x00\x00\x0c\x08\x84\xa0\xab\xfe\xf9b\x01\x01\
    \x00\x00\x00\x0f\n\x84\xa0\xab\xfe\xf9b\x01\x01\x00\x01\x01\x02\x00\x00\x17\x00\x00\x00\x00\x01 shop.examp\
    le.com\x02\x02\x07\x01\x16\x00\x01\x1a\x01h\xe5\xcf\x8b\x01\x01a\x02\x82\xa0\xab\xfe\xf9b\x02\x02\nflood\x02\
    \x00\x00\x00\x00\x00 \x8c@\x00\x07\x01\x16\x00\x01\x1a\x02h\xe5\xcf\x8b\x01\x01b\x02\x84\xa0\xab\xfe\xf9b\x02\
    \x02\nflood\x02\x00\x00\x00\x00\x00 \x8c@\x00";
/// The row after [`history`] in layout 6.
const WITH_INCIDENT: &[u8] = b"\x06\x01\xc0\xc9\xb2\xfe\xf9b\x01\x01\x01\x01\x01\x01\x00\x01\x84\xa0\xab\xfe\xf9b\n\x00\x01\x00\x00\x84\xa0\
    \xab\xfe\xf9b\x00\x00\x01\x01\x05flood\x01\x88\x0e\x06\x1e1700000000002-9750ba2ac58d8966\x0cUNDER_ATTACK\x02\
    \x00\x84\xa0\xab\xfe\xf9b\x01\x01a\x82\xa0\xab\xfe\xf9b\x84\xa0\xab\xfe\xf9b\x00\x00\x01\x01\x05flood\x01\x88\
    \x0e\x82\xa0\xab\xfe\xf9b\x00\x00\x02\x01a\x01b\x01\x00\x00\x84\xa0\xab\xfe\xf9b\x02h\xe5\xcf\x8b\x01\x00\x00\
    \x046\x0c\x04\x80\xa0\xab\xfe\xf9b\x01\x00\x00\x00\x00\x0b\x06\x82\xa0\xab\xfe\xf9b\x00\x01\x00\x00\x0c\x08\
    \x84\xa0\xab\xfe\xf9b\x01\x01\x00\x00\x00\x0f\n\x84\xa0\xab\xfe\xf9b\x01\x01\x00\x01\x01\x02\x00\x00\x17\x00\
    \x00\x00\x00\x01 shop.example.com\x02\x02\x07\x01\x16\x00\x01\x1a\x01h\xe5\xcf\x8b\x01\x01a\x02\x82\xa0\xab\
    \xfe\xf9b\x02\x02\nflood\x02\x00\x00\x00\x00\x00 \x8c@\x00\x07\x01\x16\x00\x01\x1a\x02h\xe5\xcf\x8b\x01\x01\
    b\x02\x84\xa0\xab\xfe\xf9b\x02\x02\nflood\x02\x00\x00\x00\x00\x00 \x8c@\x00";

#[test]
fn a_history_is_read_with_and_without_its_incident() {
    let mut driver = driver(majority::Rules::default());
    history(&mut driver);
    // The details of an incident are in a section, which these layouts do not have.
    let mut object = driver.value(SITE).unwrap();
    object.incident.as_mut().unwrap().details = None;
    assert_eq!(
        row(&object).escape_ascii().to_string(),
        WITH_INCIDENT.escape_ascii().to_string()
    );
    let mut with_incident = driver.transitions().pop().unwrap().1.unwrap();
    with_incident.incident.as_mut().unwrap().details = None;
    with_incident.reason = None;
    let without_incident = ObjectState {
        incident: None,
        ..with_incident.clone()
    };
    for (expected, state) in [
        (WITH_HISTORY, without_incident),
        (WITH_INCIDENT, with_incident),
    ] {
        assert_eq!(view::stored_state::<Sites>(SITE, expected), Ok(Some(state)));
        assert_eq!(StoredObject::decode(expected).unwrap().transitions.len(), 4);
        for cut in 0..expected.len() {
            assert!(
                Object::<Sites>::decode(&expected[..cut]).is_err(),
                "cut at {cut}"
            );
        }
    }
}

/// The row of an agent with an open and a normal check, in layout 7.
const WITH_CHECKS: &[u8] = b"\x07\x90\x01\x01\x01a\x02\x00\x80\xa0\xab\xfe\xf9b\x04\x00\x00\x01\x00\x00\x00#\x00\x00\
    \x00\x00\x01 shop.example.com\x02a\x00\x80\xa0\xab\xfe\xf9b\x04\x00\x00\x00\x05flood\x80\xa0\xab\xfe\xf9b\x02\
    \x01\x01\x01\x01\xfe\x9f\xab\xfe\xf9b\x02\xd0\xac\xac\xfe\xf9b\x008\x00\x00\x00\x00\x0c shop.example.com\x02a\
    \x02\x80\xa0\xab\xfe\xf9b\x02\x00\x00\x00\x02\nflood\x02\xfe\x9f\xab\xfe\xf9b\x02\xd0\xac\xac\xfe\xf9b\x00\x00\
    \x06\x01\xd0\xac\xac\xfe\xf9b\x01\x00\x00\x02\x00\x80\xa0\xab\xfe\xf9b\x02\x00\x00\x00\x00\x01\x00h\xe5\xcf\x8b\
    \x01\x00\x00\x00\r\x00\x00\x00\x00\x0c shop.ex\x01\x07\x01\x16\x00\x01+\x00h\xe5\xcf\x8b\x01\x01ample.com\x02\
    a\x02\x80\xa0\xab\xfe\xf9b\x02\x00\x00\x00\x02\nflood\x02\xfe\x9f\xab\xfe\xf9b\x02\xd0\xac\xac\xfe\xf9b";

#[test]
fn checks_are_stored_in_front_of_the_other_parts() {
    let mut driver = driver(majority::Rules::default());
    let flood = CheckFields::named("flood")
        .began_at(T0 - 1)
        .valid_until(T0 + 9_000);
    driver.report_check(SITE, &report("a", UnderAttack, T0, 1), &flood);
    driver.report(SITE, &report("a", Clear, T0, 2));
    // The schema of this report now has the two fields of events, and the row has the report twice.
    let written = row(&driver.value(SITE).unwrap());
    assert_eq!((written[0], written.len()), (7, WITH_CHECKS.len() + 4));
    assert_eq!(
        row(&Object::<Sites>::decode(WITH_CHECKS).unwrap()),
        WITH_CHECKS
    );
    assert_eq!(
        view::stored_state::<Sites>(SITE, WITH_CHECKS),
        Ok(driver.state(SITE).map(|state| ObjectState {
            reason: None,
            ..state
        }))
    );
    assert_eq!(Object::<Sites>::timer_ms(WITH_CHECKS), Some(T0 + 9_000));
    assert!(!view::may_be_in_trouble::<Sites>(WITH_CHECKS));
    for cut in 0..WITH_CHECKS.len() {
        assert!(
            StoredObject::decode(&WITH_CHECKS[..cut]).is_err(),
            "cut at {cut}"
        );
    }
}

/// The row of an object with a muted agent and a withdrawn vote, in layout 8.
const WITH_EXCLUSIONS: &[u8] = b"\x08\x1a\x01\x01a\x01\x01b\x01\x03ann\x00\x80\xa0\xab\xfe\xf9b\x00\x80\xa0\
    \xab\xfe\xf9b\x02\x05\x01\xd0\xac\xac\xfe\xf9b\x01\x00\x01\x00\x02\x01\x80\xa0\xab\xfe\xf9b\x08\x00\x00\x00\x00\
    \x00h\xe5\xcf\x8b\x01\x00\x00\x03%\x0c\x04\x80\xa0\xab\xfe\xf9b\x01\x00\x00\x00\x00\x0b\x06\x80\xa0\xab\xfe\xf9b\
    \x00\x02\x01\x00\x0b\x08\x80\xa0\xab\xfe\xf9b\x00\x02\x01\x00\x17\x00\x00\x00\x00\x01 shop.example.com\x02\x02\
    \x06\x00\x16\x00\x01\x0c\x00h\xe5\xcf\x8b\x01\x01a\x00\x80\xa0\xab\xfe\xf9b\x02\x00\x00\x00\x06\x00\x16\x00\x01\
    \x0c\x00h\xe5\xcf\x8b\x01\x01b\x00\x80\xa0\xab\xfe\xf9b\x02\x00\x00\x00";
/// The row of its partition, which holds the mute, as release 0.4 wrote it. Today's row has one more byte.
const PARTITION: &[u8] =
    b"\x01\x08agents-0\x80\xa0\xab\xfe\xf9b\x01\x01a\x01\x03ann\x00\x80\xa0\xab\
    \xfe\xf9b\x01\xd0\xac\xac\xfe\xf9b\x00\x00\x00\x00";

#[test]
fn a_waiting_change_is_stored() {
    const AT: &[u8] = b"\x80\xa0\xab\xfe\xf9b";
    const FROM_BEFORE_MUTE: &[u8] = b"\x0d\x03\x01\x01a";
    const OPERATORS: &[u8] = b"\x01\x01\x03ann";
    let mut driver = driver(majority::Rules::default());
    driver.hold_timers(true);
    let object = [b"\x09\x0d\x04\x06", AT, FROM_BEFORE_MUTE, WITH_EXCLUSIONS].concat();
    let partition = [PARTITION, &[2, 0, 0], AT, &[1], AT, AT, &[0; 7], OPERATORS].concat();
    assert_eq!(mute_and_withdraw(&mut driver), [object, partition]);
}

/// Returns the rows of the object and of the partition.
fn mute_and_withdraw(driver: &mut TestDriver<Sites>) -> [Vec<u8>; 2] {
    for agent in ["a", "b"] {
        driver.report(SITE, &report(agent, Clear, T0, 1));
    }
    driver.command(&mutes::mute("a", Some(T0 + 9_000), T0));
    driver.command(&mutes::withdraw("b", None, T0));
    [
        row(&driver.value(SITE).unwrap()),
        driver.store().get(b"p").unwrap().unwrap().to_vec(),
    ]
}

#[test]
fn mutes_and_withdrawals_are_read() {
    let mut driver = driver(majority::Rules::default());
    let scenario = Sites::majority(majority::Rules::default());
    mute_and_withdraw(&mut driver);
    assert_eq!(
        view::state(
            &scenario,
            &driver.processor().codecs,
            SITE,
            WITH_EXCLUSIONS,
            T0
        ),
        Ok(driver.state(SITE))
    );
    for cut in 0..WITH_EXCLUSIONS.len() {
        assert!(
            StoredObject::decode(&WITH_EXCLUSIONS[..cut]).is_err(),
            "cut at {cut}"
        );
    }
}

/// Restarts the driver on a store with the rows of one object and of its partition.
fn store_row(driver: &mut TestDriver<Sites>, object: &[u8], partition: Option<&[u8]>) {
    let key = row_key(OBJECT, SITE.as_bytes());
    let due_ms = Object::<Sites>::timer_ms(object).unwrap();
    let timer = timers::row_key(due_ms, SITE.as_bytes());
    let rows = [
        (&key[..], Some(object)),
        (&b"p"[..], partition),
        (&timer[..], Some(&[][..])),
    ];
    driver.store().apply(rows, 0, None).unwrap();
    driver.crash();
}

#[test]
fn a_mute_that_waits_outside_of_the_queue_reaches_its_objects() {
    const AT: &[u8] = b"\x80\xa0\xab\xfe\xf9b";
    const UNTIL: &[u8] = b"\xd0\xac\xac\xfe\xf9b";
    let mut driver = driver(majority::Rules::default());
    let partition = [PARTITION, &[1], AT, UNTIL].concat();
    store_row(&mut driver, WITH_INCIDENT, Some(&partition));
    driver.advance_to(T0 + 3);
    let state = driver.state(SITE).unwrap();
    assert!(state.votes.iter().map(|vote| &vote.agent_id).eq(["b"]));
}

#[test]
fn an_alarm_from_before_the_upgrade_gets_its_incident() {
    let mut driver = driver(majority::Rules::default());
    store_row(&mut driver, WITH_HISTORY, None);
    driver.advance_to(T0 + 30_000);
    for agent in ["a", "b"] {
        driver.report(SITE, &report(agent, UnderAttack, T0 + 30_000, 2));
    }
    driver.advance_to(T0 + FRESHNESS_MS + 2);
    let state = driver.state(SITE).unwrap();
    let incident = state.incident.unwrap();
    assert_eq!(
        (incident.began_ms, incident.peak.unwrap().rate),
        (T0 + 2, Some(900))
    );
    assert!(incident.taken.is_some() && state.acknowledgement.is_some());
    assert_eq!(driver.incident_events().len(), 1);
}

mod fuzz {
    use proptest::{
        collection::vec,
        prelude::*,
        sample::{Index, select},
    };

    use super::*;

    const ROWS: &[&[u8]] = &[
        ATTACKED,
        OVERRIDDEN,
        WITH_EXTRAS,
        WITH_HISTORY,
        WITH_INCIDENT,
        WITH_CHECKS,
        WITH_EXCLUSIONS,
    ];

    proptest! {
        /// A damaged row is refused, or can be shown and stored again, without a panic.
        #[test]
        fn rows(seed in select(ROWS), edits in vec((any::<Index>(), 0..3_usize, vec(any::<u8>(), 0..3)), 1..4)) {
            let mut bytes = seed.to_vec();
            for (at, removed, added) in edits {
                let at = at.index(bytes.len() + 1);
                bytes.splice(at..(at + removed).min(bytes.len()), added);
            }
            _ = (Object::<Sites>::timer_ms(&bytes), view::is_unusual::<Sites>(&bytes));
            drop((StoredObject::decode(&bytes), view::stored_state::<Sites>("o", &bytes)));
            if let Ok(object) = Object::<Sites>::decode(&bytes) {
                prop_assert!(Object::<Sites>::decode(&row(&object)).is_ok());
            }
        }
    }
}
