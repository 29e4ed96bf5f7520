//! Tests alarms that come and go.

use super::*;

#[test]
fn a_site_that_flaps_is_two_notices() {
    let mut world = World::new(OPS);
    world.verdict("shop", "CLEAR");
    for round in 0..10 {
        world.verdict("shop", "UNDER_ATTACK");
        world.until(round * 40 + 20);
        world.verdict("shop", "CLEAR");
        world.until(round * 40 + 40);
    }
    world.until(1_000);
    assert_eq!(
        world.log,
        ["10 ops: UNDER_ATTACK shop", "440 ops: CLEAR shop"]
    );
}

/// The agents of an attacked site come and go.
#[test]
fn agents_that_flap_are_few_notices() {
    let mut world = World::new(OPS);
    for round in 0..20 {
        world.verdict("shop", "UNDER_ATTACK");
        world.until(round * 240 + 120);
        world.verdict("shop", "UNDETERMINED");
        world.until(round * 240 + 240);
    }
    world.verdict("shop", "CLEAR");
    world.until(5_000);
    let news = world.accepted.iter().filter(|(_, n, _)| !n.is_reminder);
    assert_eq!(news.count(), 4, "{:?}", world.log);
}

#[test]
fn agents_that_flap_after_an_attack_do_not_delay_its_end() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(100);
    for round in 0..20 {
        world.verdict("shop", "CLEAR");
        world.until(round * 45 + 115);
        world.verdict("shop", "UNDETERMINED");
        world.until(round * 45 + 145);
    }
    let expected = ["10 ops: UNDER_ATTACK shop", "160 ops: CLEAR shop"];
    assert_eq!(world.log, expected);
}

/// The severity of an alarm goes up and down.
#[test]
fn an_alarm_that_is_less_serious_for_a_moment_is_not_told_again() {
    let mut world = World::new(OPS);
    for round in 0..40 {
        for (second, verdict) in [(0, "HIGH"), (24, "ELEVATED")] {
            world.until(round * 30 + second);
            let before = world.states.get("address").map(|s| s.verdict.clone());
            let mut state = state("address", before.as_deref(), verdict, world.now_ms);
            state.severity = Some(match verdict {
                "HIGH" => Severity::Critical,
                _ => Severity::Warning,
            });
            world.publish(state);
        }
    }
    world.until(1_500);
    let expected = ["10 ops: HIGH address", "1494 ops: ELEVATED address"];
    assert_eq!(world.log, expected);
}

/// The agents fall silent during an attack. Later, the attack ends, and comes back within a minute.
#[test]
fn an_incident_goes_on_after_its_agents_were_silent() {
    let mut world = World::new(ESCALATION);
    for (second, verdict) in [
        (0, "UNDER_ATTACK"),
        (300, "UNDETERMINED"),
        (720, "CLEAR"),
        (740, "UNDER_ATTACK"),
        (1_000, "CLEAR"),
    ] {
        world.until(second);
        world.verdict("shop", verdict);
    }
    world.until(1_100);
    let boss = world.log.iter().find(|line| line.contains("boss"));
    assert_eq!(boss.unwrap(), "900 boss: UNDER_ATTACK shop");
    let (_, last, _) = world.accepted.last().unwrap();
    assert_eq!(last.items[0].started_ms, 0);
}

/// Each attack is shorter than `group_wait_ms`.
#[test]
fn an_attack_that_comes_and_goes_quickly_is_told() {
    for calm in ["CLEAR", "UNDETERMINED"] {
        let mut world = World::new(OPS);
        world.verdict("shop", "CLEAR");
        for round in 0..20 {
            world.verdict("shop", "UNDER_ATTACK");
            world.until(round * 10 + 7);
            world.verdict("shop", calm);
            world.until(round * 10 + 10);
        }
        world.verdict("shop", "CLEAR");
        world.until(1_000);
        let (_, first, at_ms) = &world.accepted[0];
        let last = &world.log[1..];
        assert!(
            *at_ms < MINUTE && first.covers[0].is_open,
            "{:?}",
            world.log
        );
        assert!(
            last.last().unwrap().ends_with("ops: CLEAR shop"),
            "{last:?}"
        );
        assert!(last.len() < 4, "{last:?}");
        assert_eq!(world.policy.objects(), 0);
        assert!(world.journal.keys().all(|key| key.starts_with('r')));
    }
}

#[test]
fn a_storm_that_comes_back_is_one_notice() {
    let mut world = World::new(OPS);
    for verdict in ["UNDER_ATTACK", "CLEAR", "UNDER_ATTACK"] {
        for site in 0..200 {
            world.verdict(&format!("s{site}"), verdict);
            if site % 100 == 0 {
                world.until(world.now_ms / SECOND + 2);
            }
        }
        world.until(world.now_ms / SECOND + 20 * i64::from(verdict == "CLEAR"));
    }
    world.until(world.now_ms / SECOND + 30);
    let covered: Vec<usize> = world
        .accepted
        .iter()
        .map(|(_, notice, _)| notice.covers.len())
        .collect();
    assert_eq!(covered, [200], "{:?}", world.log);
}

/// A site is attacked only at times when no notice can be sent, because of a storm of other sites.
#[test]
fn a_site_that_flaps_during_a_storm_is_told() {
    let mut world = World::new(OPS);
    for minute in 0..6 {
        world.verdict(&format!("s{minute}"), "UNDER_ATTACK");
        world.until(minute * 60 + 15);
        world.verdict("shop", "UNDER_ATTACK");
        world.until(minute * 60 + 35);
        world.verdict("shop", "CLEAR");
        world.until(minute * 60 + 60);
    }
    let mut told = world
        .accepted
        .iter()
        .flat_map(|(_, notice, _)| &notice.covers);
    assert!(
        told.any(|cover| cover.object_id == "shop"),
        "{:?}",
        world.log
    );
}

/// A site was attacked again and again while no notifier was running.
#[test]
fn an_attack_that_came_and_went_during_an_outage_is_told() {
    let mut world = World::new(OPS);
    world.restart();
    for _ in 0..20 {
        for verdict in ["UNDER_ATTACK", "CLEAR"] {
            world.verdict("shop", verdict);
            world.now_ms += 2 * SECOND;
        }
    }
    world.until(200);
    assert_eq!(world.log.len(), 1, "{:?}", world.log);
}

/// The second attack begins soon after the first, so both are one incident.
#[test]
fn a_route_for_ends_is_told_of_the_last_one() {
    let mut world = World::new(&format!("{OPS}\ntransitions = [\"UNDER_ATTACK -> *\"]"));
    for _ in 0..2 {
        world.verdict("shop", "UNDER_ATTACK");
        world.until(world.now_ms / SECOND + 300);
        world.verdict("shop", "CLEAR");
        world.until(world.now_ms / SECOND + 30);
    }
    world.until(world.now_ms / SECOND + 300);
    assert_eq!(world.log, ["690 ops: CLEAR shop"]);
}

/// Between the attack and the absence of the agents, the object is normal for a moment, because severities fade.
#[test]
fn an_attack_whose_agents_fall_silent_slowly_is_escalated() {
    let mut world = World::new(ESCALATION);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(651);
    let mut expired = state("shop", Some("UNDER_ATTACK"), "CLEAR", world.now_ms);
    expired.cause = Cause::Expiry;
    world.publish(expired);
    world.until(660);
    world.verdict("shop", "UNDETERMINED");
    world.until(1_000);
    let expected = [
        "10 ops: UNDER_ATTACK shop",
        "670 agents: UNDETERMINED shop",
        "900 boss: UNDETERMINED shop",
        "960 ops: UNDETERMINED shop",
    ];
    assert_eq!(world.log, expected);
    let (_, last, _) = world.accepted.last().unwrap();
    assert_eq!(last.items[0].lost_alarm.as_deref(), Some("UNDER_ATTACK"));
}

/// The agents say that the attack is over. After that, the object is undetermined for most of a minute.
#[test]
fn the_time_in_which_calm_agents_are_silent_counts_for_the_end() {
    let mut world = World::new(OPS);
    for (second, verdict) in [
        (0, "UNDER_ATTACK"),
        (300, "UNDETERMINED"),
        (302, "CLEAR"),
        (304, "UNDETERMINED"),
        (370, "CLEAR"),
        (371, "UNDETERMINED"),
        (372, "UNDER_ATTACK"),
        (600, "CLEAR"),
    ] {
        world.until(second);
        world.verdict("shop", verdict);
    }
    world.until(1_000);
    let expected = [
        "10 ops: UNDER_ATTACK shop",
        "362 ops: CLEAR shop",
        "382 ops: UNDER_ATTACK shop",
        "660 ops: CLEAR shop",
    ];
    assert_eq!(world.log, expected);
}

/// The votes are tied for a moment before the attack ends.
#[test]
fn a_route_for_ends_is_told_after_a_tie() {
    let mut world = World::new(&format!("{OPS}\ntransitions = [\"UNDER_ATTACK -> *\"]"));
    for (second, verdict) in [(0, "UNDER_ATTACK"), (300, "UNDETERMINED"), (301, "CLEAR")] {
        world.until(second);
        world.verdict("shop", verdict);
    }
    world.until(310);
    // An operator's change publishes the state again.
    world.change("shop", |_| ());
    world.until(1_000);
    assert_eq!(world.log, ["361 ops: CLEAR shop"]);
}

/// When the object becomes normal, a notice about its silent agents is waiting for the next possible time.
#[test]
fn an_end_is_not_told_early_because_another_notice_was_due() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(600);
    world.verdict("shop", "UNDETERMINED");
    world.until(880);
    world.verdict("blog", "UNDER_ATTACK");
    world.until(930);
    world.verdict("shop", "CLEAR");
    world.until(960);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(1_100);
    assert!(
        !world.log.iter().any(|line| line.contains("CLEAR")),
        "{:?}",
        world.log
    );
}

/// The object is normal for less than a minute each time.
#[test]
fn an_attack_that_comes_back_within_a_minute_is_the_same_incident() {
    let mut world = World::new(ESCALATION);
    for round in 0..3 {
        world.until(round * 345);
        world.verdict("shop", "UNDER_ATTACK");
        world.until(round * 345 + 300);
        world.verdict("shop", "CLEAR");
    }
    world.until(2_000);
    let expected = [
        "10 ops: UNDER_ATTACK shop",
        "900 boss: UNDER_ATTACK shop",
        "1050 boss: CLEAR shop",
        "1050 ops: CLEAR shop",
    ];
    assert_eq!(world.log, expected);
}

/// The agents fall silent after the attack, but not because of it.
#[test]
fn an_end_that_is_known_or_of_a_short_attack_is_not_in_doubt() {
    let pager = OPS.replace("ops@example.com", "alertmanager+http://pager.example.com");
    for (routes, attack, count) in [(OPS, 5, 0), (&pager, 300, 2)] {
        let mut world = World::new(routes);
        for (second, verdict) in [
            (0, "UNDER_ATTACK"),
            (attack, "CLEAR"),
            (attack + 30, "UNDETERMINED"),
        ] {
            world.until(second);
            world.verdict("shop", verdict);
        }
        world.until(attack + 300);
        let mut told: Vec<_> = world
            .log
            .iter()
            .filter_map(|line| line.split(' ').nth(2))
            .collect();
        told.dedup();
        assert_eq!(told.len(), count, "{:?}", world.log);
    }
}

/// The notice about the end waits until the next possible time. Before that, the agents fall silent.
#[test]
fn an_end_that_was_due_is_told_although_the_agents_are_silent() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(300);
    world.verdict("shop", "CLEAR");
    world.until(335);
    world.verdict("blog", "UNDER_ATTACK");
    world.until(380);
    world.verdict("shop", "UNDETERMINED");
    world.until(500);
    let mut items = world.accepted.iter().flat_map(|(_, n, _)| &n.items);
    let last = items.rfind(|item| item.state.object_id == "shop").unwrap();
    let told = (&*last.state.verdict, last.started_ms, last.changed_ms);
    assert_eq!(told, ("CLEAR", 0, 300 * SECOND), "{:?}", world.log);
}

/// After an attack that was too short to be told, the agents come and go, and then fail for hours.
#[test]
fn agents_that_fail_after_a_short_attack_do_not_prolong_it() {
    let mut world = World::new(ESCALATION);
    world.verdict("shop", "CLEAR");
    for (second, verdict) in [
        (100, "UNDER_ATTACK"),
        (105, "CLEAR"),
        (125, "UNDETERMINED"),
        (145, "CLEAR"),
        (155, "UNDETERMINED"),
        (9_000, "UNDER_ATTACK"),
    ] {
        world.until(second);
        world.verdict("shop", verdict);
    }
    world.until(10_000);
    world.log.retain(|line| !line.contains("agents"));
    let expected = [
        "9010 ops: UNDER_ATTACK shop",
        "9900 boss: UNDER_ATTACK shop",
    ];
    assert_eq!(world.log, expected);
}
