//! Tests what recipients are told after their server was down, or did not answer.

use super::*;

/// The mail server ends after it has got the whole mail, and is down for hours.
#[test]
fn a_notice_that_is_sent_after_hours_says_what_is_true_then() {
    for is_restarted in [false, true] {
        let mut world = World::new(OPS);
        let ops = Address::from("ops@example.com");
        world.answers.insert(ops.clone(), Delivery::Unknown);
        world.verdict("shop", "UNDER_ATTACK");
        world.until(10);
        world.answers.insert(ops, Delivery::Retry);
        world.until(7_200);
        world.verdict("blog", "UNDER_ATTACK");
        if is_restarted {
            world.commit();
            world.restart();
            world.now_ms += 60 * SECOND;
        }
        world.until(7_300);
        world.answers.clear();
        world.until(7_400);
        let (_, first, accepted_ms) = &world.accepted[0];
        assert!(accepted_ms - first.at_ms < MINUTE, "{:?}", world.log);
        assert_eq!(first.covers.len(), 2, "{:?}", world.log);
    }
}

#[test]
fn a_recipient_that_fails_does_not_prolong_an_incident_for_the_others() {
    let night = "[[routes]]\nname = \"night\"\nrecipients = [\"night@example.com\"]";
    let mut world = World::new(&format!("{ESCALATION}\n{night}"));
    let night = Address::from("night@example.com");
    world.answers.insert(night, Delivery::Retry);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(2_000);
    world.verdict("shop", "CLEAR");
    world.until(10_000);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(11_000);
    let expected = [
        "10 ops: UNDER_ATTACK shop",
        "900 boss: UNDER_ATTACK shop",
        "2060 boss: CLEAR shop",
        "2060 ops: CLEAR shop",
        "10010 ops: UNDER_ATTACK shop",
        "10900 boss: UNDER_ATTACK shop",
    ];
    assert_eq!(world.log, expected);
    let again = &world.accepted[4].1;
    assert_eq!(again.items[0].started_ms, 10_000 * SECOND);
    assert!(again.threads.is_empty());
}

#[test]
fn a_recipient_that_always_times_out_gets_the_latest_state() {
    let mut world = World::new(OPS);
    world.is_late = true;
    let ops = Address::from("ops@example.com");
    world.answers.insert(ops, Delivery::Unknown);
    world.verdict("a", "UNDER_ATTACK");
    world.until(20);
    world.verdict("b", "UNDER_ATTACK");
    world.until(1_000);
    // The pauses grow to 5 minutes.
    let expected = [
        "10 ops: UNDER_ATTACK a",
        "11 ops: UNDER_ATTACK a",
        "13 ops: UNDER_ATTACK a",
        "17 ops: UNDER_ATTACK a",
        "25 ops: UNDER_ATTACK a",
        "41 ops: UNDER_ATTACK b, UNDER_ATTACK a",
        "73 ops: UNDER_ATTACK b, UNDER_ATTACK a",
        "137 ops: UNDER_ATTACK b, UNDER_ATTACK a",
        "265 ops: UNDER_ATTACK b, UNDER_ATTACK a",
        "521 ops: UNDER_ATTACK b, UNDER_ATTACK a",
        "821 ops: UNDER_ATTACK b, UNDER_ATTACK a",
    ];
    assert_eq!(std::mem::take(&mut world.log), expected);
    world.answers.clear();
    // News does not wait for the end of the pause.
    world.verdict("c", "UNDER_ATTACK");
    world.until(1_100);
    let expected = "1010 ops: UNDER_ATTACK c, UNDER_ATTACK b, UNDER_ATTACK a";
    assert_eq!(world.log, [expected]);
}

/// A recipient knows of the first attack, and is told of the others when the mail server is back.
#[test]
fn all_attacks_during_an_outage_are_told_afterwards() {
    for is_told in [false, true] {
        let mut world = World::new(OPS);
        let ops = Address::from("ops@example.com");
        let refuse = |world: &mut World| world.answers.insert(ops.clone(), Delivery::Retry);
        if !is_told {
            refuse(&mut world);
        }
        world.verdict("shop", "CLEAR");
        for minute in [0, 60, 120] {
            world.until(minute * 60);
            world.verdict("shop", "UNDER_ATTACK");
            world.change("shop", |s| {
                s.evidence = Some(Evidence {
                    kind: None,
                    peak_rate: Some(100 + minute),
                    exact_peak_rate: None,
                });
            });
            world.until(minute * 60 + 300);
            refuse(&mut world);
            if minute < 120 {
                world.verdict("shop", "CLEAR");
            }
        }
        world.commit();
        world.restart();
        world.answers.clear();
        world.until(7_600);
        let (_, notice, _) = world.accepted.last().unwrap();
        let item = &notice.items[0];
        assert_eq!(item.started_ms, 7_200 * SECOND, "{:?}", world.log);
        let earlier = item.earlier.as_ref().unwrap();
        let until_ms = 3_900 * SECOND;
        assert_eq!((earlier.count, earlier.until_ms), (2, until_ms));
        assert_eq!(earlier.from_ms, 0);
        assert_eq!(earlier.evidence.as_ref().unwrap().peak_rate, Some(160));
        // The next notice does not repeat this.
        world.verdict("shop", "CLEAR");
        world.until(7_800);
        let (_, notice, _) = world.accepted.last().unwrap();
        assert_eq!(notice.items[0].earlier, None);
    }
}

#[test]
fn an_attack_during_an_outage_of_the_mail_server_is_told_afterwards() {
    let mut world = World::new(OPS);
    world.verdict("shop", "CLEAR");
    world.verdict("shop", "UNDER_ATTACK");
    world
        .answers
        .insert("ops@example.com".into(), Delivery::Retry);
    world.until(500);
    world.verdict("shop", "CLEAR");
    world.until(1_000);
    assert_eq!(world.log, Vec::<String>::new());
    world.restart();
    world.answers.clear();
    world.until(1_100);
    assert_eq!(world.log.len(), 1);
    assert!(world.log[0].ends_with("ops: CLEAR shop"));
    assert_eq!(world.accepted[0].1.items[0].known, None);
    assert_eq!(world.policy.objects(), 0);
}
