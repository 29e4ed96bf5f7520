//! Tests what recipients are told while the state service replays a backlog.

use proptest::prelude::*;

use super::*;
use crate::policy::agents::AgentList;

const ATTACK: &str = "UNDER_ATTACK";
const ALL_KINDS: &str = r#"
    [[routes]]
    name = "all"
    recipients = ["ops@example.com", "alertmanager+http://am.example.com", "webhook+http://hook.example.com"]
    [[routes]]
    name = "pager"
    recipients = ["webhook+http://pager.example.com/#receiver=key"]
    template = "pagerduty"
"#;
const ALERTING: [RecipientKind; 3] = [
    RecipientKind::Pager,
    RecipientKind::Webhook,
    RecipientKind::Alertmanager,
];

impl World {
    /// Publishes now that the object got this verdict at `second`.
    fn replay(&mut self, object_id: &str, verdict: &str, second: i64) {
        let before = self.states.get(object_id).map(|s| s.verdict.clone());
        self.publish(state(
            object_id,
            before.as_deref(),
            verdict,
            second * SECOND,
        ));
        (self.policy).published(object_id, second * SECOND, self.now_ms, self.now_ms);
    }

    /// Lets the time pass until `second`, while the service says that it is behind by `behind_ms`.
    fn poll_until(&mut self, second: i64, behind_ms: Option<i64>) {
        for next in self.now_ms / SECOND + 1..=second {
            let list = AgentList {
                behind_ms,
                ..AgentList::default()
            };
            self.policy.agents(list, self.now_ms);
            self.until(next);
        }
    }

    fn notices(&self, kind: RecipientKind) -> impl Iterator<Item = &Notice> {
        let own = self
            .accepted
            .iter()
            .filter(move |(to, ..)| self.routes.kind(to) == kind);
        own.map(|(_, notice, _)| notice)
    }

    /// The objects that this kind of recipient was told of as open, or as over.
    fn told(&self, kind: RecipientKind, is_open: bool) -> Vec<&str> {
        let covers = self.notices(kind).flat_map(|notice| &notice.covers);
        let covers = covers.filter(|cover| cover.is_open == is_open);
        covers
            .map(|cover| &*cover.object_id)
            .sorted()
            .dedup()
            .collect()
    }
}

#[test]
fn past_incidents_are_one_notice_with_their_times_and_fire_no_alert() {
    let mut world = World::new(ALL_KINDS);
    for (published, object_id, verdict, second) in [
        (600, "shop", ATTACK, 100),
        (604, "shop", "CLEAR", 280),
        (614, "blog", ATTACK, 50),
        (624, "blog", "CLEAR", 400),
    ] {
        world.until(published);
        world.replay(object_id, verdict, second);
    }
    world.until(2_000);
    let mail = world
        .notices(RecipientKind::Person)
        .exactly_one()
        .ok()
        .unwrap();
    let times = mail
        .items
        .iter()
        .map(|i| (i.started_ms / SECOND, i.changed_ms / SECOND));
    assert_eq!(times.collect_vec(), [(50, 400), (100, 280)]);
    assert!(mail.is_late);
    for kind in ALERTING {
        assert!(world.told(kind, true).is_empty(), "{:?}", world.log);
    }
    assert_eq!(world.policy.objects(), 0);
}

#[test]
fn an_open_alarm_waits_for_the_end_of_the_catch_up_but_not_for_ever() {
    // The lag of the alarm, what the service says of its own lag, and the wait for the notice; all in seconds.
    for case @ (lag, behind, wait) in [
        // This is `group_wait_ms`, as for any alarm.
        (300, Some(0), 10),
        (300, None, 15),
        (3_000, None, 30),
        (20, Some(20), 20),
        (3_000, Some(3_000), 600),
        // This state is not late.
        (4, Some(3_000), 10),
    ] {
        let mut world = World::new(OPS);
        world.until(3_000);
        world.replay("shop", ATTACK, 3_000 - lag);
        world.poll_until(4_000, behind.map(|seconds| seconds * SECOND));
        assert_eq!(
            world.log,
            [format!("{} ops: UNDER_ATTACK shop", 3_000 + wait)],
            "{case:?}"
        );
    }
}

#[test]
fn a_service_that_stops_answering_has_not_caught_up() {
    let mut world = World::new(ALL_KINDS);
    world.poll_until(10, Some(0));
    world.until(600);
    world.replay("shop", ATTACK, 100);
    world.until(800);
    world.replay("shop", "CLEAR", 280);
    world.poll_until(900, Some(0));
    assert_eq!(world.told(RecipientKind::Person, false), ["shop"]);
    for kind in ALERTING {
        assert!(world.told(kind, true).is_empty(), "{:?}", world.log);
    }
}

#[test]
fn an_alarm_of_the_present_ends_the_deferral_of_its_object() {
    let mut world = World::new(OPS);
    world.until(600);
    for (verdict, second) in [(ATTACK, 100), ("CLEAR", 200), (ATTACK, 600)] {
        world.replay("shop", verdict, second);
    }
    world.poll_until(700, Some(MINUTE));
    assert_eq!(world.log, ["610 ops: UNDER_ATTACK shop"]);
}

#[test]
fn a_pause_in_the_backlog_resolves_nothing() {
    let mut world = World::new(ALL_KINDS);
    world.verdict("shop", ATTACK);
    world.until(600);
    world.replay("shop", "CLEAR", 100);
    // A webhook gets all its open alerts with this one.
    world.verdict("blog", ATTACK);
    world.poll_until(700, Some(MINUTE));
    world.replay("shop", ATTACK, 130);
    world.poll_until(900, Some(0));
    for kind in ALERTING {
        assert!(world.told(kind, false).is_empty(), "{:?}", world.log);
    }
    assert_eq!(
        world.notices(RecipientKind::Person).count(),
        2,
        "{:?}",
        world.log
    );
}

#[test]
fn a_new_incident_after_an_acknowledged_one_is_notified() {
    let mut world = World::new(ALL_KINDS);
    world.verdict("shop", ATTACK);
    world.until(20);
    world.change("shop", |s| s.acknowledgement = Some(acknowledgement()));
    world.until(600);
    world.accepted.clear();
    world.replay("shop", "CLEAR", 100);
    world.until(603);
    world.replay("shop", ATTACK, 400);
    world.poll_until(606, Some(0));
    let mail = world
        .notices(RecipientKind::Person)
        .exactly_one()
        .ok()
        .unwrap();
    assert_eq!(mail.items[0].started_ms, 400 * SECOND);
    assert_eq!(
        mail.items[0].earlier.as_ref().unwrap().until_ms,
        100 * SECOND
    );
    for kind in ALERTING {
        assert_eq!(world.told(kind, true), ["shop"], "{kind:?}");
    }
}

#[test]
fn an_alarm_that_has_just_ended_does_not_fire_with_an_open_one() {
    let mut world = World::new(ALL_KINDS);
    world.until(600);
    world.replay("shop", ATTACK, 100);
    world.replay("blog", ATTACK, 100);
    world.replay("shop", "CLEAR", 598);
    world.poll_until(800, Some(0));
    for kind in ALERTING {
        assert_eq!(world.told(kind, true), ["blog"], "{kind:?}");
    }
    assert_eq!(world.told(RecipientKind::Person, false), ["shop"]);
}

#[test]
fn an_attack_that_is_replayed_in_a_moment_is_told_with_its_real_times() {
    // The verdicts, each with the second at which the agents have reported it. All are dated and published at second 600.
    for (history, expected) in [
        (&[(ATTACK, 570), ("CLEAR", 590)][..], Some((570, 590))),
        (
            &[(ATTACK, 570), ("UNDETERMINED", 589), ("CLEAR", 590)],
            Some((570, 590)),
        ),
        // This one is shorter than `group_wait_ms`, however far the agents' clocks are behind.
        (&[(ATTACK, 570), ("CLEAR", 577)], None),
    ] {
        let mut world = World::new(ALL_KINDS);
        world.verdict("shop", "CLEAR");
        world.until(600);
        for (verdict, second) in history {
            let before = world.states["shop"].verdict.clone();
            let mut next = state("shop", Some(&before), verdict, second * SECOND);
            next.since_ms = world.now_ms;
            world.publish(next);
        }
        world.until(2_000);
        let mails = world.notices(RecipientKind::Person).map(|mail| {
            assert!(mail.is_late);
            (
                mail.items[0].started_ms / SECOND,
                mail.items[0].changed_ms / SECOND,
            )
        });
        assert_eq!(mails.collect_vec(), Vec::from_iter(expected), "{history:?}");
        for kind in ALERTING {
            assert!(world.told(kind, true).is_empty(), "{:?}", world.log);
        }
    }
}

proptest! {
    /// Each step changes the verdict of an object. Objects have their own clocks, as on different partitions.
    #[test]
    fn any_replay_is_one_mail_and_only_open_alarms_fire(
        steps in prop::collection::vec((0..4_usize, 11..200_i64, 0..40_i64, prop::bool::weighted(0.2)), 1..14),
        is_polled: bool,
    ) {
        const SITES: [&str; 4] = ["a", "b", "c", "d"];
        let (mut world, mut clocks) = (World::new(ALL_KINDS), [(0, false); 4]);
        world.now_ms = 4_000 * SECOND;
        for (site, after, gap, restarts) in steps {
            let gap = if is_polled { gap } else { gap / 2 };
            world.poll_until(world.now_ms / SECOND + gap, is_polled.then_some(MINUTE));
            let (second, is_attacked) = &mut clocks[site];
            (*second, *is_attacked) = (*second + after, !*is_attacked);
            world.replay(SITES[site], if *is_attacked { ATTACK } else { "CLEAR" }, *second);
            if restarts {
                world.commit();
                world.restart();
            }
        }
        world.poll_until(world.now_ms / SECOND + 120, is_polled.then_some(0));
        let sites = |is_open| {
            let all = SITES.into_iter().zip(clocks);
            all.filter_map(|(site, clock)| (clock.0 > 0 && clock.1 == is_open).then_some(site)).collect_vec()
        };
        prop_assert_eq!(world.notices(RecipientKind::Person).count(), 1);
        for is_open in [false, true] {
            prop_assert_eq!(world.told(RecipientKind::Person, is_open), sites(is_open));
        }
        for kind in ALERTING {
            prop_assert_eq!(world.told(kind, true), sites(true));
        }
    }
}
