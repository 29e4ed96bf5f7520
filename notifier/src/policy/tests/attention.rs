//! Tests of reminders and escalations, and of acknowledgements and silences, which end or delay them.

use super::*;

#[test]
fn an_acknowledgement_ends_reminders_and_stops_the_escalation() {
    let mut world = World::new(ESCALATION);
    world.verdict("a", "UNDER_ATTACK");
    world.verdict("b", "UNDER_ATTACK");
    world.until(60);
    world.change("a", |s| s.acknowledgement = Some(acknowledgement()));
    world.until(4_000);
    let expected = [
        "10 ops: UNDER_ATTACK a, UNDER_ATTACK b",
        "900 boss: UNDER_ATTACK b",
        "3610 ops: again UNDER_ATTACK b",
    ];
    assert_eq!(std::mem::take(&mut world.log), expected);
    world.change("b", |s| s.acknowledgement = Some(acknowledgement()));
    world.until(20_000);
    assert_eq!(world.log, Vec::<String>::new());
}

#[test]
fn an_escalation_waits_from_the_beginning_of_the_attack() {
    let mut world = World::new(ESCALATION);
    world.verdict("shop", "CLEAR");
    world.verdict("shop", "UNDETERMINED");
    world.until(1_200);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(2_200);
    let expected = [
        "10 agents: UNDETERMINED shop",
        "1210 ops: UNDER_ATTACK shop",
        "2100 boss: UNDER_ATTACK shop",
    ];
    assert_eq!(world.log, expected);

    // Only the recipient whose route asks for undetermined objects is reminded of one.
    let mut world = World::new(ESCALATION);
    world.verdict("shop", "CLEAR");
    world.verdict("shop", "UNDETERMINED");
    world.until(4_000);
    let expected = [
        "10 agents: UNDETERMINED shop",
        "3610 agents: again UNDETERMINED shop",
    ];
    assert_eq!(world.log, expected);

    // The notifier hears of an attack that began long ago.
    let mut world = World::new(ESCALATION);
    world.now_ms = 5_000 * SECOND;
    world.publish(state("shop", Some("CLEAR"), "UNDER_ATTACK", 0));
    world.until(6_000);
    let expected = [
        "5010 ops: UNDER_ATTACK shop",
        "5900 boss: UNDER_ATTACK shop",
    ];
    assert_eq!(world.log, expected);
}

#[test]
fn an_escalation_waits_from_the_end_of_an_acknowledgement_or_silence() {
    for is_silenced in [false, true] {
        let mut world = World::new(ESCALATION);
        world.verdict("shop", "UNDER_ATTACK");
        world.until(60);
        world.change("shop", |s| {
            if is_silenced {
                s.silence = Some(silence());
            } else {
                s.acknowledgement = Some(acknowledgement());
            }
        });
        world.until(2_400);
        world.verdict("shop", "CLEAR");
        world.until(2_401);
        world.verdict("shop", "UNDER_ATTACK");
        world.until(3_400);
        // An earlier release has published these states, so the pause ends the acknowledgement.
        let expected = [
            "10 ops: UNDER_ATTACK shop",
            "2411 ops: UNDER_ATTACK shop",
            "3300 boss: UNDER_ATTACK shop",
        ];
        assert_eq!(world.log, expected);
    }
}

#[test]
fn a_silenced_object_is_told_when_the_silence_ends() {
    let undetermined = format!("{OPS}\ntransitions = [\"* -> UNDETERMINED\"]");
    for (routes, verdict) in [(OPS, "UNDER_ATTACK"), (&undetermined, "UNDETERMINED")] {
        let mut world = World::new(routes);
        world.verdict("shop", "CLEAR");
        world.change("shop", |s| s.silence = Some(silence()));
        world.change("shop", |s| s.verdict = verdict.to_owned());
        world.until(1_000);
        assert_eq!(world.log, Vec::<String>::new());
        world.change("shop", |s| s.silence = None);
        world.until(1_100);
        assert_eq!(world.log, [format!("1010 ops: {verdict} shop")]);
    }
}

#[test]
fn a_silence_that_ends_during_a_known_attack_is_told() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(60);
    world.change("shop", |s| s.silence = Some(silence()));
    world.until(1_000);
    world.change("shop", |s| s.silence = None);
    world.until(1_100);
    let expected = ["10 ops: UNDER_ATTACK shop", "1010 ops: UNDER_ATTACK shop"];
    assert_eq!(world.log, expected);
}

#[test]
fn an_acknowledgement_that_ends_during_an_attack_is_told() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(60);
    world.change("shop", |s| s.acknowledgement = Some(acknowledgement()));
    world.until(1_000);
    world.change("shop", |s| s.acknowledgement = None);
    world.until(1_100);
    let expected = ["10 ops: UNDER_ATTACK shop", "1010 ops: UNDER_ATTACK shop"];
    assert_eq!(world.log, expected);

    // The time of an escalation begins again.
    let mut world = World::new(ESCALATION);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(1_000);
    world.change("shop", |s| s.acknowledgement = Some(acknowledgement()));
    world.until(2_000);
    world.change("shop", |s| s.acknowledgement = None);
    world.until(3_000);
    let expected = [
        "10 ops: UNDER_ATTACK shop",
        "900 boss: UNDER_ATTACK shop",
        "2010 ops: UNDER_ATTACK shop",
        "2900 boss: UNDER_ATTACK shop",
    ];
    assert_eq!(world.log, expected);

    // A recipient is told only of what its route asks for.
    let mut world = World::new(&format!("{OPS}\ntransitions = [\"* -> UNDETERMINED\"]"));
    for (second, verdict) in [(0, "CLEAR"), (0, "UNDETERMINED"), (100, "UNDER_ATTACK")] {
        world.until(second);
        world.verdict("shop", verdict);
    }
    world.change("shop", |s| s.acknowledgement = Some(acknowledgement()));
    world.change("shop", |s| s.acknowledgement = None);
    world.until(300);
    assert_eq!(world.log, ["10 ops: UNDETERMINED shop"]);
}

/// The route does not ask for undetermined objects, or for what comes after.
#[test]
fn reminders_go_on_while_agents_come_and_go() {
    let route = "transitions = [\"CLEAR -> UNDER_ATTACK\"]";
    let mut world = World::new(&format!("{OPS}\n{route}"));
    world.verdict("shop", "CLEAR");
    world.verdict("shop", "UNDER_ATTACK");
    world.until(1_000);
    world.verdict("shop", "UNDETERMINED");
    world.until(5_000);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(11_000);
    let expected = [
        "10 ops: UNDER_ATTACK shop",
        "3610 ops: again UNDETERMINED shop",
        "7210 ops: again UNDER_ATTACK shop",
        "10810 ops: again UNDER_ATTACK shop",
    ];
    assert_eq!(world.log, expected);
}

#[test]
fn silences_that_end_together_are_one_notice() {
    let mut world = World::new(OPS);
    let sites: Vec<String> = (0..20).map(|site| format!("s{site}")).collect();
    for site in &sites {
        world.verdict(site, "UNDER_ATTACK");
    }
    world.until(60);
    for site in &sites {
        world.change(site, |s| s.silence = Some(silence()));
    }
    world.until(1_000);
    for site in &sites {
        world.change(site, |s| s.silence = None);
        world.until(world.now_ms / SECOND + i64::from(site.ends_with('5')));
    }
    world.until(1_200);
    let covered = world.accepted.iter().map(|(_, n, _)| n.covers.len());
    assert_eq!(covered.collect::<Vec<_>>(), [20, 20], "{:?}", world.log);
}

/// The attack was acknowledged for more than an hour when the agents fall silent, which ends the acknowledgement.
#[test]
fn the_end_of_an_acknowledgement_begins_the_time_of_a_reminder() {
    let mut world = World::new(ESCALATION);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(1_000);
    world.change("shop", |s| s.acknowledgement = Some(acknowledgement()));
    world.until(5_000);
    world.verdict("shop", "UNDETERMINED");
    world.until(5_100);
    world.change("shop", |s| s.acknowledgement = Some(acknowledgement()));
    world.until(6_000);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(9_000);
    let expected = [
        "10 ops: UNDER_ATTACK shop",
        "900 boss: UNDER_ATTACK shop",
        "5010 agents: UNDETERMINED shop",
        "5300 ops: UNDETERMINED shop",
        "6010 ops: UNDER_ATTACK shop",
        "6900 boss: UNDER_ATTACK shop",
    ];
    assert_eq!(world.log, expected);
}

#[test]
fn an_attack_that_stops_the_agents_is_still_escalated() {
    let mut world = World::new(ESCALATION);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(300);
    world.verdict("shop", "UNDETERMINED");
    world.until(4_100);
    let expected = [
        "10 ops: UNDER_ATTACK shop",
        "310 agents: UNDETERMINED shop",
        "450 ops: UNDETERMINED shop",
        "900 boss: UNDETERMINED shop",
        "3910 agents: again UNDETERMINED shop",
        "4050 ops: again UNDETERMINED shop",
    ];
    assert_eq!(world.log, expected);
}

#[test]
fn agents_that_come_and_go_do_not_delay_the_escalation() {
    let mut world = World::new(ESCALATION);
    for minute in (0..14).step_by(4) {
        world.until(minute * 60);
        world.verdict("shop", "UNDER_ATTACK");
        world.until(minute * 60 + 120);
        world.verdict("shop", "UNDETERMINED");
    }
    world.until(1_000);
    let boss = world.log.iter().filter(|line| line.contains("boss"));
    assert_eq!(boss.collect::<Vec<_>>(), ["900 boss: UNDETERMINED shop"]);
}

#[test]
fn other_incidents_do_not_delay_a_reminder() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(3_000);
    world.verdict("blog", "UNDER_ATTACK");
    world.until(3_100);
    world.verdict("blog", "CLEAR");
    world.until(7_300);
    let expected = [
        "10 ops: UNDER_ATTACK shop",
        "3010 ops: UNDER_ATTACK blog",
        "3160 ops: CLEAR blog",
        "3610 ops: again UNDER_ATTACK shop",
        "7210 ops: again UNDER_ATTACK shop",
    ];
    assert_eq!(world.log, expected);
}

#[test]
fn steady_changes_do_not_delay_a_reminder() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(60);
    for minute in 1..70 {
        world.verdict(&format!("s{minute}"), "UNDER_ATTACK");
        world.until(60 * minute + 60);
    }
    let about_shop = world.log.iter().filter(|line| line.contains(" shop"));
    assert_eq!(about_shop.count(), 2, "{:?}", world.log);
    assert_eq!(world.log.len(), 70);
}

#[test]
fn a_long_reminder_does_not_leave_out_changes() {
    let mut world = World::new(OPS);
    for site in 0..MAX_LISTED {
        world.verdict(&format!("s{site}"), "UNDER_ATTACK");
    }
    world.until(3_580);
    world.verdict("s0", "CLEAR");
    world.until(3_800);
    let notices = world.accepted[1..].iter();
    let notices = notices.map(|(_, notice, at_ms)| (at_ms / SECOND, notice.is_reminder));
    assert_eq!(notices.collect::<Vec<_>>(), [(3_610, true), (3_670, false)]);
    assert_eq!(world.log[2], "3670 ops: CLEAR s0");
}

#[test]
fn an_escalation_that_could_not_be_sent_ends_with_the_acknowledgement() {
    let mut world = World::new(ESCALATION);
    let boss = Address::from("boss@example.com");
    world.answers.insert(boss, Delivery::Retry);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(1_000);
    world.change("shop", |s| s.acknowledgement = Some(acknowledgement()));
    world.answers.clear();
    world.until(2_000);
    assert_eq!(world.log, ["10 ops: UNDER_ATTACK shop"]);
    world.verdict("shop", "CLEAR");
    world.until(2_100);
    assert_eq!(world.log[1..], ["2060 ops: CLEAR shop"]);
    assert_eq!(world.policy.objects(), 0);
}

#[test]
fn an_attack_that_ended_during_a_silence_does_not_go_on() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(60);
    world.change("shop", |s| s.silence = Some(silence()));
    world.verdict("shop", "CLEAR");
    world.change("shop", |s| s.silence = Some(silence()));
    world.until(200);
    world.verdict("blog", "UNDER_ATTACK");
    world.until(300);
    let (_, notice, _) = world.accepted.last().unwrap();
    assert_eq!((notice.covers.len(), notice.others_open), (1, 0));
}

/// The attack begins while the recipient's server is down, so its notice waits. Then an operator silences it.
#[test]
fn an_attack_that_was_silenced_before_its_notice_is_not_told_when_it_is_over() {
    let mut world = World::new(OPS);
    world.verdict("blog", "UNDER_ATTACK");
    world.until(12);
    world
        .answers
        .insert("ops@example.com".into(), Delivery::Retry);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(40);
    world.change("shop", |s| s.silence = Some(silence()));
    world.answers.clear();
    world.until(500);
    world.verdict("shop", "CLEAR");
    world.change("shop", |s| s.silence = Some(silence()));
    world.until(900);
    world.change("shop", |s| s.silence = None);
    world.until(1_000);
    assert_eq!(world.log, ["10 ops: UNDER_ATTACK blog"]);
}

#[test]
fn an_alarm_is_unheard_only_if_no_route_reports_it() {
    for (setting, is_unrouted) in [
        ("", false),
        ("after = '15m'", false),
        ("objects = ['blog']", true),
        ("transitions = ['* -> UNDETERMINED']", true),
    ] {
        let mut world = World::new(&format!("{OPS}{setting}"));
        world.verdict("shop", "UNDER_ATTACK");
        assert_eq!(world.policy.is_unrouted("shop"), is_unrouted, "{setting}");
        world.change("shop", |s| s.silence = Some(silence()));
        assert_eq!(world.policy.is_unrouted("shop"), is_unrouted, "{setting}");
    }
}

#[test]
fn the_time_of_a_silence_does_not_count_as_a_delay() {
    let mut world = World::new(ESCALATION);
    world.verdict("shop", "UNDER_ATTACK");
    world.change("shop", |s| s.silence = Some(silence()));
    world.until(600);
    world.change("shop", |s| s.silence = None);
    assert_eq!(world.policy.backlog(620 * SECOND).min(), Some(600 * SECOND));
}

#[test]
fn a_silence_ends_at_its_time_even_if_no_state_says_so() {
    let mut world = World::new(OPS);
    world.verdict("shop", "CLEAR");
    let short = Silence {
        expires_at_ms: 1_000 * SECOND,
        ..silence()
    };
    world.change("shop", |s| s.silence = Some(short.clone()));
    world.change("shop", |s| s.verdict = "UNDER_ATTACK".to_owned());
    world.until(1_100);
    assert_eq!(world.log, ["1020 ops: UNDER_ATTACK shop"]);

    // The service catches up, and publishes the silence once more before its end.
    world.restart();
    world.change("shop", |_| ());
    world.until(1_200);
    world.change("shop", |s| s.silence = None);
    world.until(1_300);
    assert_eq!(world.log.len(), 1, "{:?}", world.log);
}
