//! Tests states that carry their incident, and news that cannot wait.

use common::schema::{Incident, incident::IncidentInput};

use super::*;

const ATTACK: IncidentInput<'_> = IncidentInput::Alarm("UNDER_ATTACK", Severity::Critical);

/// Publishes decisions about `shop` at their seconds, as a state service does whose incidents end after 20 s.
fn play(world: &mut World, sights: &[(i64, IncidentInput<'_>)]) {
    for &(second, sight) in sights {
        world.until(second);
        let (before, now_ms) = (world.states.get("shop"), world.now_ms);
        let mut incident = before.and_then(|state| state.incident.clone());
        incident.take_if(|incident| incident.is_over(now_ms));
        let verdict = match sight {
            IncidentInput::Alarm(verdict, severity) => {
                let begin = || Incident::begin(b"shop", verdict, severity, now_ms);
                incident.get_or_insert_with(begin).agree("a");
                verdict
            }
            IncidentInput::Tied | IncidentInput::Silent => "UNDETERMINED",
            _ => "CLEAR",
        };
        if let Some(incident) = &mut incident {
            incident.see(sight, now_ms, 20 * SECOND);
        }
        let mut state = state("shop", before.map(|s| &*s.verdict), verdict, now_ms);
        state.acknowledgement = before.and_then(|state| state.acknowledgement.clone());
        state.incident = incident;
        world.publish(state);
    }
}

#[test]
fn recipients_follow_the_incident_of_the_state_service() {
    use IncidentInput::{Normal, NormalByExpiry, SetToNormal, Silent};
    type Story<'a> = (Option<i64>, &'a [(i64, IncidentInput<'a>)], &'a [&'a str]);
    #[rustfmt::skip]
    let stories: [Story<'_>; 8] = [
        // `--keep-firing-for` in seconds, the decisions after an attack at 0 s, and the notices after the first one.
        (None, &[(100, Normal)], &["120 CLEAR"]),
        (Some(15), &[(100, Normal)], &["115 CLEAR"]),
        // For the state service, these are two incidents.
        (Some(90), &[(100, Normal), (150, ATTACK), (200, Normal)], &["290 CLEAR"]),
        // Agents that have said "clear" may fall silent.
        (None, &[(100, Normal), (110, Silent)], &["120 CLEAR"]),
        (None, &[(100, NormalByExpiry), (110, Silent), (300, Normal)], &["170 UNDETERMINED", "320 CLEAR"]),
        (None, &[(100, SetToNormal)], &["160 CLEAR"]),
        (None, &[(100, SetToNormal), (130, ATTACK)], &[]),
        // For the state service, this is one incident.
        (None, &[(100, SetToNormal), (300, ATTACK), (400, Normal)], &["160 CLEAR", "310 UNDER_ATTACK", "420 CLEAR"]),
    ];
    for (keep_firing, sights, expected) in stories {
        let mut world = World::new(OPS);
        let timing = Timing {
            keep_firing_ms: keep_firing.map(|seconds| seconds * SECOND),
            group_interval_ms: 0,
            ..TIMING
        };
        world.policy = NotificationPolicy::new(timing, world.routes.clone(), []);
        play(&mut world, &[(0, ATTACK)]);
        play(&mut world, sights);
        world.until(1_000);
        let told = world.log[1..].iter();
        let told = told.map(|line| line.replace(" ops:", "").replace(" shop", ""));
        assert_eq!(told.collect_vec(), expected, "{keep_firing:?} {sights:?}");
    }
}

#[test]
fn an_incident_whose_alerts_have_all_expired_gets_no_all_clear() {
    let silent = |state: &mut ObjectState| {
        (state.basis, state.cause) = (Basis::NoQuorum, Cause::Expiry);
        state.votes.clear();
    };
    let mut world = World::new(OPS);
    play(&mut world, &[(0, ATTACK)]);
    let mut tracked = TrackedIncident::new(world.states["shop"].clone(), &TIMING, 0);
    let mut ended = state("shop", Some("UNDER_ATTACK"), "UNDETERMINED", 100 * SECOND);
    ended.incident = world.states["shop"].incident.clone();
    ended
        .incident
        .as_mut()
        .unwrap()
        .see(IncidentInput::Normal, 100 * SECOND, 20 * SECOND);
    silent(&mut ended);
    tracked.update(ended, &TIMING, 100 * SECOND);
    assert!(tracked.has_expired);

    // A scenario may call an object without votes normal.
    let mut normal = state("shop", Some("UNDETERMINED"), "CLEAR", 120 * SECOND);
    normal.votes.clear();
    tracked.update(normal.clone(), &TIMING, 120 * SECOND);
    assert!(tracked.has_expired);
    normal.votes.push(Vote {
        agent_id: "a".into(),
        verdict: "CLEAR".into(),
        weight: 1,
        observed_at_ms: 0,
        sequence: 0,
    });
    tracked.update(normal, &TIMING, 121 * SECOND);
    assert!(!tracked.has_expired);
}

#[test]
fn an_acknowledgement_that_survives_a_pause_causes_no_notice() {
    let mut world = World::new(ESCALATION);
    play(&mut world, &[(0, ATTACK)]);
    world.until(60);
    world.change("shop", |s| s.acknowledgement = Some(acknowledgement()));
    play(
        &mut world,
        &[
            (100, IncidentInput::Normal),
            (110, ATTACK),
            (5_000, IncidentInput::Normal),
        ],
    );
    world.until(5_020);
    world.change("shop", |s| (s.acknowledgement, s.incident) = (None, None));
    world.until(10_000);
    assert_eq!(
        world.log,
        ["10 ops: UNDER_ATTACK shop", "5020 ops: CLEAR shop"]
    );
}

/// An instance of an earlier release runs for a while, so some states have no incident.
#[test]
fn a_derived_incident_continues_a_published_one() {
    let mut world = World::new(OPS);
    play(&mut world, &[(0, ATTACK)]);
    let id = world.states["shop"].incident.clone().unwrap().id;
    world.until(100);
    world.change("shop", |s| {
        (s.acknowledgement, s.incident) = (Some(acknowledgement()), None);
    });
    world.verdict("shop", "CLEAR");
    world.until(200);
    assert_eq!(
        world.log,
        ["10 ops: UNDER_ATTACK shop", "160 ops: CLEAR shop"]
    );
    let (_, end, _) = &world.accepted[1];
    assert_eq!(end.covers[0].story, Some((id, "over".to_owned())));
    let taken = end.items[0].taken.clone().unwrap();
    assert_eq!(taken.operator.as_deref(), Some("ann"));
}

#[test]
fn an_incident_whose_end_compaction_has_removed_is_followed_by_another() {
    let mut world = World::new(OPS);
    play(&mut world, &[(0, ATTACK)]);
    world.until(100);
    world.states.clear();
    play(&mut world, &[(1_000, ATTACK)]);
    world.until(1_100);
    assert_eq!(world.log[1..], ["1010 ops: UNDER_ATTACK shop"]);
}

#[test]
fn new_alarms_are_rate_limited_only_if_they_are_few_and_frequent() {
    let mut world = World::new(OPS);
    // The second at which attacks begin, their number, and the second of their notice.
    for (second, sites, expected) in [
        (0, 1, 10),
        (11, 60, 21),
        (22, 5, 32),
        (33, 5, 43),
        (44, 4, 103),
        (104, 9, 114),
        // The last three notices were not within ten minutes.
        (800, 3, 810),
        (811, 2, 821),
    ] {
        world.until(second);
        for site in 0..sites {
            world.verdict(&format!("s{second}-{site}"), "UNDER_ATTACK");
        }
        world.until(expected);
        let (_, notice, at_ms) = world.accepted.last().unwrap();
        assert_eq!((at_ms / SECOND, notice.covers.len()), (expected, sites));
    }
}

#[test]
fn each_wait_has_its_reason() {
    let mut world = World::new(ESCALATION);
    let why = |world: &World| {
        let lacking = world.policy.explain("shop", world.now_ms);
        lacking
            .map(|(to, news, wait)| format!("{to} {news:?} {:?}", wait().unwrap()))
            .join(", ")
            .replace("@example.com", "")
    };
    world.verdict("shop", "UNDER_ATTACK");
    assert_eq!(why(&world), "boss Firing TooEarly, ops Firing TooEarly");
    world.change("shop", |s| s.silence = Some(silence()));
    assert_eq!(why(&world), "boss Firing Silenced, ops Firing Silenced");
    world.change("shop", |s| {
        (s.silence, s.acknowledgement) = (None, Some(acknowledgement()));
    });
    world
        .answers
        .insert("ops@example.com".into(), Delivery::Retry);
    world.until(20);
    assert_eq!(why(&world), "boss Firing Acknowledged, ops Firing InFlight");
    world.answers.clear();
    world.until(100);
    world.verdict("shop", "CLEAR");
    world.verdict("blog", "UNDER_ATTACK");
    world.until(165);
    assert_eq!(why(&world), "ops Resolved RateLimited");
}

#[test]
fn another_problem_just_after_a_dismissal_is_a_new_alarm() {
    use common::schema::{Incident, Severity, VerdictReason};

    for (reason, is_new) in [
        (VerdictReason::Dismissed, true),
        (VerdictReason::Override, false),
    ] {
        let incident =
            |began_ms| Incident::begin(b"shop", "UNDER_ATTACK", Severity::Critical, began_ms);
        let mut alarm = state("shop", None, "UNDER_ATTACK", 0);
        alarm.incident = Some(incident(0));
        let mut tracked = TrackedIncident::new(alarm.clone(), &TIMING, 0);
        let mut normal = state("shop", Some("UNDER_ATTACK"), "CLEAR", SECOND);
        let mut open = incident(0);
        open.see(IncidentInput::SetToNormal, SECOND, 20 * SECOND);
        (normal.incident, normal.reason) = (Some(open), Some(reason));
        tracked.update(normal, &TIMING, SECOND);

        let mut next = state("shop", Some("CLEAR"), "UNDER_ATTACK", 2 * SECOND);
        next.incident = Some(incident(2 * SECOND));
        assert_eq!(
            tracked.is_replaced_by(&next, &TIMING, 2 * SECOND),
            is_new,
            "{reason:?}"
        );
    }
}
