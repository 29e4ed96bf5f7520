use common::schema::{
    Acknowledgement, Basis, Cause, Evidence, Fields, ObjectState, Severity, Silence, Vote,
};

use super::{
    notice::{MAX_ALERTS, MAX_LISTED, MAX_OBJECTS},
    *,
};
use crate::routing::routes;

mod agents;
mod attention;
mod catch_up;
mod fields;
mod findings;
mod flapping;
mod histories;
mod incidents;
mod outages;
mod pagers;
mod reach;
mod receivers;
mod reconcile;
mod rest;

const SECOND: i64 = 1_000;
const MINUTE: i64 = 60 * SECOND;

const TIMING: Timing = Timing {
    group_wait_ms: 10 * SECOND,
    group_interval_ms: MINUTE,
    keep_firing_ms: None,
    repeat_ms: 60 * MINUTE,
    retry_ms: (SECOND, MINUTE),
    unknown_pause_ms: 5 * MINUTE,
};

fn state(object_id: &str, before: Option<&str>, verdict: &str, now_ms: i64) -> ObjectState {
    let vote = |agent: &str, verdict: &str| Vote {
        agent_id: agent.to_owned(),
        verdict: verdict.to_owned(),
        weight: 1,
        observed_at_ms: now_ms,
        sequence: 1,
    };
    ObjectState {
        object_id: object_id.to_owned(),
        scenario: "site-attack".to_owned(),
        verdict: verdict.to_owned(),
        previous_verdict: before.map(str::to_owned),
        basis: Basis::Votes,
        cause: Cause::Vote,
        since_ms: now_ms,
        version: 1,
        votes: vec![vote("a", verdict), vote("b", verdict), vote("c", "CLEAR")],
        override_: None,
        severity: None,
        evidence: None,
        acknowledgement: None,
        silence: None,
        verdict_since_ms: None,
        why: None,
        unit: None,
        kept_until_ms: None,
        field_roles: None,
        reason: None,
        fields: None,
        incident: None,
    }
}

/// An object that has just come under attack, and of which no recipient knows.
pub(crate) fn attack(now_ms: i64) -> TrackedObject {
    let state = crate::delivery::mail::tests::state();
    TrackedObject {
        tracked: TrackedIncident::new(state, &TIMING, now_ms),
        told: Vec::new(),
    }
}

fn acknowledgement() -> Acknowledgement {
    Acknowledgement {
        operator: Some("ann".to_owned()),
        note: None,
        set_at_ms: 0,
        expires_at_ms: None,
    }
}

fn silence() -> Silence {
    Silence {
        operator: None,
        note: None,
        set_at_ms: 0,
        expires_at_ms: 1_000_000 * SECOND,
    }
}

/// The rules with a simulated journal, clock and mail server.
struct World {
    policy: NotificationPolicy,
    journal: BTreeMap<String, JournalRow>,
    routes: Routes,
    states: BTreeMap<String, ObjectState>,
    now_ms: i64,
    /// The server's answer to notices for a recipient. Other notices are accepted.
    answers: BTreeMap<Address, Delivery>,
    /// Do recipients get the notices whose outcome is unknown?
    is_late: bool,
    /// Objects about which a recipient may have a notice whose outcome is unknown, with the time of that notice.
    unknown: BTreeMap<(Address, String), i64>,
    /// Notices that may repeat what such a notice says.
    may_repeat: BTreeSet<(Address, i64)>,
    /// Each accepted notice, as `10 ops: UNDER_ATTACK shop`.
    log: Vec<String>,
    accepted: Vec<(Address, Notice, i64)>,
}

impl World {
    fn new(routes: &str) -> Self {
        let routes = Routes::new(routes::tests::parse(routes).unwrap());
        Self {
            policy: NotificationPolicy::new(TIMING, routes.clone(), []),
            journal: BTreeMap::new(),
            routes,
            states: BTreeMap::new(),
            now_ms: 0,
            answers: BTreeMap::new(),
            is_late: false,
            unknown: BTreeMap::new(),
            may_repeat: BTreeSet::new(),
            log: Vec::new(),
            accepted: Vec::new(),
        }
    }

    fn verdict(&mut self, object_id: &str, verdict: &str) {
        let before = self.states.get(object_id).map(|s| s.verdict.clone());
        let state = state(object_id, before.as_deref(), verdict, self.now_ms);
        self.publish(state);
    }

    fn publish(&mut self, state: ObjectState) {
        self.states.insert(state.object_id.clone(), state.clone());
        self.policy.state(state, self.now_ms);
    }

    /// Publishes the state again, after an operator has changed something.
    fn change(&mut self, object_id: &str, change: impl Fn(&mut ObjectState)) {
        let mut state = self.states[object_id].clone();
        state.previous_verdict = Some(state.verdict.clone());
        change(&mut state);
        self.publish(state);
    }

    fn commit(&mut self) {
        for row in self.policy.changes() {
            let key = match &row {
                JournalRow::Object(id, _) => format!("i {id}"),
                JournalRow::Recipient(to, _) => format!("r {to}"),
            };
            match row {
                JournalRow::Object(_, None) => drop(self.journal.remove(&key)),
                row => drop(self.journal.insert(key, row)),
            }
        }
    }

    /// One pass of the notifier's loop. Returns the notices to send.
    fn tick(&mut self) -> Vec<(Address, Notice)> {
        let due = self.policy.due(self.now_ms, |_, _| ());
        self.commit();
        due.into_iter()
            .map(|(to, n)| (to.address.clone(), n))
            .collect()
    }

    fn note(&mut self, to: &Address, notice: &Notice, outcome: Delivery) {
        let mut unknown = self.unknown.iter();
        if unknown.any(|((other, _), at_ms)| other == to && *at_ms != notice.at_ms) {
            self.may_repeat.insert((to.clone(), notice.at_ms));
        }
        for cover in &notice.covers {
            let key = (to.clone(), cover.object_id.clone());
            match outcome {
                Delivery::Accepted | Delivery::Unconfirmed | Delivery::Refused => {
                    self.unknown.remove(&key);
                }
                Delivery::Unknown => drop(self.unknown.insert(key, notice.at_ms)),
                Delivery::Retry | Delivery::Rejected => {}
            }
        }
    }

    fn deliver(&mut self, to: &Address, notice: Notice) {
        let shown = notice
            .covers
            .iter()
            .map(|c| format!("{} {}", c.verdict, c.object_id));
        let shown = shown.collect::<Vec<_>>().join(", ");
        let reminder = if notice.is_reminder { "again " } else { "" };
        let name = to.split('@').next().unwrap_or_default();
        let second = self.now_ms / SECOND;
        self.log.push(format!("{second} {name}: {reminder}{shown}"));
        self.accepted.push((to.clone(), notice, self.now_ms));
    }

    /// Lets the time pass until this second.
    fn until(&mut self, second: i64) {
        while self.now_ms < second * SECOND {
            self.now_ms += SECOND;
            for (to, notice) in self.tick() {
                let at_ms = notice.at_ms;
                let answer = self.answers.get(&to).copied().unwrap_or(Delivery::Accepted);
                self.note(&to, &notice, answer);
                if answer == Delivery::Accepted || answer == Delivery::Unknown && self.is_late {
                    self.deliver(&to, notice);
                }
                self.policy.answered(&to, at_ms, answer, self.now_ms);
            }
            self.commit();
        }
    }

    fn set_routes(&mut self, routes: &str) {
        self.routes = Routes::new(routes::tests::parse(routes).unwrap());
        self.policy.set_routes(self.routes.clone());
    }

    fn restart(&mut self) {
        let rows = self.journal.values().cloned();
        self.policy = NotificationPolicy::new(TIMING, self.routes.clone(), rows);
    }
}

const OPS: &str = r#"
    [[routes]]
    name = "all"
    recipients = ["ops@example.com"]
"#;

const BOTH: &str = r#"
    [[routes]]
    name = "all"
    recipients = ["a@example.com", "b@example.com"]
"#;

const ESCALATION: &str = r#"
    [[routes]]
    name = "agents"
    recipients = ["agents@example.com"]
    transitions = ["* -> UNDETERMINED"]
    [[routes]]
    name = "on call"
    recipients = ["ops@example.com"]
    [[routes]]
    name = "escalation"
    recipients = ["boss@example.com"]
    after = "15m"
"#;

#[test]
fn a_storm_is_one_notice_and_its_end_another() {
    let mut world = World::new(OPS);
    for site in 0..7 {
        world.verdict(&format!("s{site}"), "UNDER_ATTACK");
        world.until(2 * site + 2);
    }
    world.until(200);
    assert_eq!(world.log.len(), 1, "{:?}", world.log);
    // The last incident began at 12 s, and `group_wait_ms` is 10 s.
    assert!(world.log[0].starts_with("22 ops:"), "{:?}", world.log);
    assert_eq!(world.accepted[0].1.covers.len(), 7);
    for site in 0..7 {
        world.verdict(&format!("s{site}"), "CLEAR");
    }
    world.until(400);
    assert_eq!(world.log.len(), 2, "{:?}", world.log);
    assert!(world.log[1].starts_with("260 ops: CLEAR s0, CLEAR s1"));
    assert_eq!(world.accepted[1].1.threads, [22 * SECOND]);
    assert_eq!(world.policy.objects(), 0);
    assert!(world.journal.keys().all(|key| key.starts_with('r')));
}

#[test]
fn an_endless_storm_is_told_nevertheless() {
    let mut world = World::new(OPS);
    for site in 0..100 {
        world.verdict(&format!("s{site}"), "UNDER_ATTACK");
        world.until(site + 1);
    }
    assert!(world.log[0].starts_with("50 ops:"), "{:?}", world.log);
}

#[test]
fn agents_that_fall_silent_are_one_notice() {
    let mut world = World::new(OPS);
    for verdict in ["UNDER_ATTACK", "UNDETERMINED"] {
        for site in 0..200 {
            world.verdict(&format!("s{site}"), verdict);
        }
        world.until(world.now_ms / SECOND + 200);
    }
    let covered: Vec<usize> = world
        .accepted
        .iter()
        .map(|(_, notice, _)| notice.covers.len())
        .collect();
    assert_eq!(covered, [200, 200]);
}

#[test]
fn an_attack_begins_with_its_verdict_and_not_with_its_acknowledgement() {
    let mut world = World::new(OPS);
    world.now_ms = 500 * SECOND;
    let mut acknowledged = state("shop", Some("UNDER_ATTACK"), "UNDER_ATTACK", 400 * SECOND);
    acknowledged.verdict_since_ms = Some(100 * SECOND);
    world.policy.past_state(acknowledged, false, world.now_ms);
    world.until(600);
    let item = &world.accepted[0].1.items[0];
    assert_eq!(
        (item.started_ms, item.changed_ms),
        (100 * SECOND, 100 * SECOND)
    );
}

#[test]
fn notices_follow_their_rules() {
    let mut world = World::new(OPS);
    // An attack that is shorter than `group_wait_ms` is not reported.
    world.verdict("short", "UNDER_ATTACK");
    world.until(5);
    world.verdict("short", "CLEAR");
    // Without an incident, `UNDETERMINED` is not reported.
    world.verdict("quiet", "CLEAR");
    world.verdict("quiet", "UNDETERMINED");
    world.until(300);
    assert_eq!(world.log, Vec::<String>::new());

    // During an incident, `UNDETERMINED` is reported too.
    world.verdict("shop", "UNDER_ATTACK");
    world.until(400);
    world.verdict("shop", "UNDETERMINED");
    world.until(500);
    world.verdict("shop", "CLEAR");
    world.until(600);
    assert_eq!(
        std::mem::take(&mut world.log),
        [
            "310 ops: UNDER_ATTACK shop",
            "460 ops: UNDETERMINED shop",
            "560 ops: CLEAR shop"
        ]
    );

    // New attacks do not wait for `group_interval_ms`.
    world.verdict("a", "UNDER_ATTACK");
    world.until(612);
    world.verdict("b", "UNDER_ATTACK");
    world.until(620);
    world.verdict("c", "UNDER_ATTACK");
    world.until(700);
    assert_eq!(
        std::mem::take(&mut world.log),
        [
            "610 ops: UNDER_ATTACK a",
            "630 ops: UNDER_ATTACK c, UNDER_ATTACK b"
        ]
    );
    world.policy.deleted("a", world.now_ms, world.now_ms);
    world.until(800);
    assert_eq!(world.log, ["760 ops: DELETED a"]);
}

/// A scenario can have several verdicts that are alarms.
#[test]
fn an_alarm_whose_verdict_changes_is_told() {
    let only_high = format!("{OPS}\ntransitions = [\"* -> HIGH\"]");
    let expected: &[&str] = &["24 ops: ELEVATED address", "90 ops: LOW address"];
    for (routes, expected) in [(OPS, expected), (&only_high, &[])] {
        let mut world = World::new(routes);
        for (second, verdict) in [(0, "ELEVATED"), (7, "HIGH"), (14, "ELEVATED"), (30, "LOW")] {
            world.until(second);
            let before = world.states.get("address").map(|s| s.verdict.clone());
            let mut state = state("address", before.as_deref(), verdict, world.now_ms);
            if verdict == "LOW" {
                state.severity = Some(Severity::Normal);
            }
            world.publish(state);
        }
        world.until(200);
        assert_eq!(world.log, expected);
    }
}

#[test]
fn only_a_webhook_gets_the_end_of_an_alarm_that_has_moved_to_a_new_id() {
    let url = "shop.example/up?key=k7";
    for (recipient, ends) in [
        ("ops@example.com", 0),
        ("webhook+http://hook.example.com", 1),
    ] {
        let mut world = World::new(&OPS.replace("ops@example.com", recipient));
        world.verdict(url, "UNDER_ATTACK");
        world.until(100);
        world.policy.deleted(url, world.now_ms, world.now_ms);
        world.until(1_000);
        let deletions = world.log.iter().filter(|line| line.contains("DELETED"));
        assert_eq!(deletions.count(), ends, "{:?}", world.log);
    }
}

/// No notifier was running when the object was deleted and attacked again.
#[test]
fn an_attack_after_a_deletion_is_told() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(2_000);
    world.policy.deleted("shop", 1_000 * SECOND, world.now_ms);
    world.publish(state("shop", None, "UNDER_ATTACK", 1_500 * SECOND));
    world.until(2_100);
    let expected = ["10 ops: UNDER_ATTACK shop", "2001 ops: UNDER_ATTACK shop"];
    assert_eq!(world.log, expected);
}

#[test]
fn a_webhook_gets_all_open_alerts() {
    let mut world = World::new(&OPS.replace("ops@example.com", "webhook+http://chat.example.com"));
    world.verdict("shop", "UNDER_ATTACK");
    world.verdict("quiet", "UNDER_ATTACK");
    world.verdict("blog", "UNDER_ATTACK");
    world.until(100);
    world.change("quiet", |s| s.silence = Some(silence()));
    world.verdict("blog", "CLEAR");
    world.until(200);
    let (_, last, _) = world.accepted.last().unwrap();
    let said = last.covers.iter().map(|c| (&*c.object_id, &*c.verdict));
    let expected = [("blog", "CLEAR"), ("shop", "UNDER_ATTACK")];
    assert_eq!(said.collect::<Vec<_>>(), expected);
    assert_eq!(last.others_open, 1);
}

#[test]
fn a_silence_does_not_hold_back_the_end_of_a_webhooks_alert() {
    let mut world = World::new(&OPS.replace("ops@example.com", "webhook+http://chat.example.com"));
    for (verdict, second) in [("UNDER_ATTACK", 100), ("CLEAR", 200)] {
        world.verdict("shop", verdict);
        world.until(second - 50);
        world.change("shop", |s| s.silence = Some(silence()));
        world.until(second);
    }
    let said = world.accepted.iter().map(|(_, n, _)| n.covers[0].is_open);
    assert_eq!(said.collect_vec(), [true, false]);
}

#[test]
fn the_kind_belongs_to_the_highest_rate() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    let evidence = |kind: &str, peak_rate| Evidence {
        kind: Some(kind.to_owned()),
        peak_rate: Some(peak_rate),
        exact_peak_rate: None,
    };
    world.change("shop", |s| {
        s.evidence = Some(evidence("http-flood", 48_000));
    });
    world.change("shop", |s| s.evidence = Some(evidence("syn-flood", 700)));
    world.until(10);
    let (_, notice, _) = &world.accepted[0];
    assert_eq!(
        notice.items[0].evidence,
        Some(evidence("http-flood", 48_000))
    );
}

#[test]
fn a_storm_describes_its_strongest_attacks() {
    let mut world = World::new(OPS);
    for site in 0..=MAX_LISTED {
        let mut state = state(&format!("s{site}"), None, "UNDER_ATTACK", 0);
        let (kind, peak_rate) = (None, site.try_into().ok());
        state.evidence = Some(Evidence {
            kind,
            peak_rate,
            exact_peak_rate: None,
        });
        world.publish(state);
    }
    world.until(10);
    let (_, notice, _) = &world.accepted[0];
    assert_eq!(notice.items[0].state.object_id, format!("s{MAX_LISTED}"));
    assert_eq!(notice.covers[MAX_LISTED].object_id, "s0");
}

/// An Alertmanager forgets its alerts when it restarts, so open alerts are sent again every minute.
#[test]
fn an_alertmanager_gets_each_open_alert_again_until_its_end() {
    let mut world = World::new(
        r#"
        [[routes]]
        name = "all"
        recipients = ["alertmanager+http://am.example.com"]
        "#,
    );
    world.verdict("shop", "UNDER_ATTACK");
    for number in 0..MAX_ALERTS + 500 {
        world.verdict(&format!("s{number}"), "UNDER_ATTACK");
    }
    for minute in 1..=20 {
        world.until(minute * 60);
        match minute {
            5 => world.verdict("shop", "UNDETERMINED"),
            10 => world.change("shop", |s| s.silence = Some(silence())),
            _ => world.verdict(
                "other",
                ["CLEAR", "UNDER_ATTACK"][usize::from(minute % 2 == 0)],
            ),
        }
    }
    world.change("shop", |s| s.verdict = "CLEAR".to_owned());
    world.until(1_205);
    for object_id in ["shop", "s0", "s1499"] {
        // When each notice about the object was sent, and its verdict.
        let told = world.accepted.iter().filter_map(|(_, notice, at_ms)| {
            let cover = notice.covers.iter().find(|c| c.object_id == object_id)?;
            Some((*at_ms, cover.verdict.as_str()))
        });
        let told: Vec<(i64, &str)> = told.collect();
        let longest_ms = told.windows(2).map(|pair| pair[1].0 - pair[0].0).max();
        let is_often = longest_ms.is_some_and(|ms| ms < 2 * MINUTE);
        let (last_ms, last) = told[told.len() - 1];
        let is_true = last == world.states[object_id].verdict;
        let is_new = last_ms > 19 * MINUTE;
        assert!(is_often && is_true && is_new, "{object_id}: {told:?}");
    }
}

#[test]
fn a_clock_that_was_ahead_delays_no_notice() {
    for is_restarted in [false, true] {
        let mut world = World::new(OPS);
        world.until(7_200);
        world.verdict("told", "UNDER_ATTACK");
        world.until(7_220);
        world.verdict("waits", "UNDER_ATTACK");
        world.commit();
        world.now_ms = 100 * SECOND;
        if is_restarted {
            world.restart();
        }
        world.verdict("new", "UNDER_ATTACK");
        world.until(200);
        let expected = [
            "7210 ops: UNDER_ATTACK told",
            "111 ops: UNDER_ATTACK waits, UNDER_ATTACK new",
        ];
        assert_eq!(world.log, expected);
    }
}

#[test]
fn a_storm_with_too_many_objects_for_a_notice_is_not_repeated_more_often() {
    let mut world = World::new(OPS);
    world.is_late = true;
    let ops = Address::from("ops@example.com");
    world.answers.insert(ops, Delivery::Unknown);
    for site in 0..=MAX_OBJECTS {
        world.verdict(&format!("s{site}"), "UNDER_ATTACK");
    }
    world.until(1_000);
    let times = |world: &World| -> Vec<i64> {
        let accepted = world.accepted.iter();
        accepted.map(|(_, _, at_ms)| at_ms / SECOND).collect()
    };
    assert_eq!(
        times(&world),
        [10, 11, 13, 17, 25, 41, 73, 137, 265, 521, 821]
    );
    // An attack that begins later is news.
    world.verdict("new", "UNDER_ATTACK");
    world.until(1_100);
    assert_eq!(times(&world)[11..], [1_010]);
}

#[test]
fn a_removed_recipient_gets_no_more_notices() {
    let mut world = World::new(BOTH);
    let removed = Address::from("b@example.com");
    world.answers.insert(removed, Delivery::Unknown);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(20);
    world.set_routes(&BOTH.replace(", \"b@example.com\"", ""));
    world.answers.clear();
    world.until(100);
    world.restart();
    world.until(200);
    assert_eq!(world.log, ["10 a: UNDER_ATTACK shop"]);
    world.set_routes(BOTH);
    world.until(300);
    assert_eq!(world.log[1..], ["201 b: UNDER_ATTACK shop"]);
}

#[test]
fn an_end_that_was_not_told_does_not_divide_the_next_storm() {
    let mut world = World::new(OPS);
    world.verdict("a", "UNDER_ATTACK");
    world.until(100);
    world.verdict("a", "CLEAR");
    world.until(120);
    world.verdict("b", "UNDER_ATTACK");
    // The end of the attack on `a` is due at 160 s, but must wait for the interval. So the next notice is about another attack.
    world.until(170);
    world.verdict("a", "UNDER_ATTACK");
    for (second, site) in [(400, "s0"), (409, "s1"), (418, "s2")] {
        world.until(second);
        world.verdict(site, "UNDER_ATTACK");
    }
    world.until(600);
    let storm = "428 ops: UNDER_ATTACK s2, UNDER_ATTACK s1, UNDER_ATTACK s0";
    assert_eq!(world.log[2..], ["180 ops: UNDER_ATTACK a", storm]);
    let earlier = world.accepted[2].1.items[0].earlier.as_ref().unwrap();
    assert_eq!((earlier.from_ms, earlier.until_ms), (0, 100 * SECOND));
}

/// The states of `CLEAR` objects are published again, for example when a silence ends.
#[test]
fn only_new_objects_match_new() {
    let mut world = World::new(&format!("{OPS}\ntransitions = [\"NEW -> *\"]"));
    world.verdict("new", "CLEAR");
    world.publish(state("old", Some("CLEAR"), "CLEAR", 0));
    world.publish(state("lost", Some("UNDETERMINED"), "UNDETERMINED", 0));
    world.until(100);
    assert_eq!(world.log, ["10 ops: CLEAR new"]);
}

#[test]
fn what_a_route_wants_is_told_and_the_end_of_it() {
    let mut world = World::new(
        r#"
        [[routes]]
        name = "agents"
        recipients = ["agents@example.com"]
        transitions = ["* -> UNDETERMINED"]
        [[routes]]
        name = "ends"
        recipients = ["ends@example.com"]
        transitions = ["UNDER_ATTACK -> *"]
        "#,
    );
    world.verdict("shop", "CLEAR");
    world.verdict("shop", "UNDETERMINED");
    world.until(100);
    world.verdict("shop", "CLEAR");
    world.until(200);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(300);
    world.verdict("shop", "CLEAR");
    world.until(400);
    assert_eq!(
        world.log,
        [
            "10 agents: UNDETERMINED shop",
            "160 agents: CLEAR shop",
            "360 ends: CLEAR shop"
        ]
    );
}

#[test]
fn the_first_start_tells_what_is_under_attack_now() {
    let mut world = World::new(OPS);
    let past = [
        state("old", Some("CLEAR"), "UNDER_ATTACK", 0),
        state("old", Some("UNDER_ATTACK"), "CLEAR", 0),
        // An operator has acknowledged the object, so the state was published again with the same verdict.
        state("now", Some("UNDER_ATTACK"), "UNDER_ATTACK", 0),
    ];
    for state in past.clone() {
        world.policy.past_state(state, false, 0);
    }
    world.until(100);
    assert_eq!(world.log, ["10 ops: UNDER_ATTACK now"]);

    // A notifier of the first release has mailed these states. It was stopped before the attacks ended.
    let mut world = World::new(OPS);
    for state in past {
        world.policy.past_state(state, true, 0);
    }
    world.until(100);
    assert_eq!(world.log, Vec::<String>::new());
    world
        .states
        .insert("now".into(), state("now", None, "UNDER_ATTACK", 0));
    world.verdict("now", "CLEAR");
    let end = state("gone", Some("UNDER_ATTACK"), "CLEAR", world.now_ms);
    world.policy.past_beginning(&end, world.now_ms);
    world.publish(end);
    world.until(200);
    assert_eq!(world.log, ["160 ops: CLEAR gone, CLEAR now"]);
}

#[test]
fn a_first_state_that_the_first_release_has_not_mailed_is_told() {
    let new = format!("{OPS}\ntransitions = [\"NEW -> *\"]");
    for (routes, expected) in [(OPS, &["10 ops: UNDER_ATTACK shop"][..]), (&new, &[])] {
        let mut world = World::new(routes);
        let first = state("shop", None, "UNDER_ATTACK", 0);
        world.policy.past_state(first, true, 0);
        world.until(100);
        assert_eq!(world.log, expected);
    }
}

#[test]
fn the_level_is_the_severity_or_follows_from_the_verdict() {
    use Severity::{Critical, Normal, Warning};
    for (severity, verdict, level) in [
        (Some(Normal), "UP", Level::Normal),
        (Some(Warning), "SLOW", Level::Alarm),
        (Some(Critical), "CLEAR", Level::Alarm),
        (None, "CLEAR", Level::Normal),
        (None, "DELETED", Level::Normal),
        (None, "UNDETERMINED", Level::Unknown),
        (None, "DOWN", Level::Alarm),
    ] {
        let mut state = state("link", None, verdict, 0);
        state.severity = severity;
        assert_eq!(Level::of(&state), level, "{severity:?} {verdict}");
    }
}

/// A row that does not fit would stop the notifier for all recipients.
#[test]
fn the_largest_rows_fit_into_a_record() {
    let mut world = World::new(
        &r#"
        [[routes]]
        name = "all"
        recipients = ["ops@example.com", "alertmanager+http://am.example.com", "webhook+http://chat.example.com"]
        runbook = "TEXT"
        contact = "TEXT"
        severity = "LABEL"
        "#
        .replace("LABEL", &"x".repeat(routes::file::MAX_LABELS_BYTES - 8))
        .replace("TEXT", &"x".repeat(routes::file::MAX_TEXT_BYTES)),
    );
    let long = "ä".repeat(10_000);
    let fields = (0..16).fold(Fields::new(), |all, n| {
        all.with(&format!("{n}{long}"), &long)
    });
    for number in 0..MAX_OBJECTS + 10 {
        let id = format!("{number:0512}");
        let mut state = state(&id, None, "UNDER_ATTACK", 0);
        state.votes[0].agent_id.clone_from(&long);
        state.fields = Some(fields.clone());
        state.acknowledgement = Some(Acknowledgement {
            operator: Some(long.clone()),
            note: Some(long.clone()),
            set_at_ms: 0,
            expires_at_ms: None,
        });
        world.policy.state(state, 0);
    }
    let mut objects = world.policy.objects.all().map(|(_, object)| object);
    assert!(objects.all(|object| object.tracked.state.votes[0].agent_id.capacity() < 10_000));
    drop(objects);
    world.now_ms = 100 * SECOND;
    let notices = world.tick();
    let covered: Vec<usize> = notices.iter().map(|(_, n)| n.covers.len()).collect();
    assert_eq!(covered, [MAX_ALERTS, MAX_OBJECTS, MAX_ALERTS]);
    assert_eq!(notices[2].1.left_out, MAX_OBJECTS + 10 - MAX_ALERTS);
    // A message to a webhook or an Alertmanager describes each object that then counts as told.
    let shown: Vec<usize> = notices.iter().map(|(_, n)| n.items.len()).collect();
    assert_eq!(shown, [MAX_ALERTS, MAX_LISTED, MAX_ALERTS]);
    for row in world.journal.values() {
        let bytes = match row {
            JournalRow::Object(_, incident) => serde_json::to_vec(incident),
            JournalRow::Recipient(_, recipient) => serde_json::to_vec(recipient),
        };
        assert!(bytes.unwrap().len() < common::kafka::topics::LARGEST_RECORD_BYTES * 9 / 10);
    }
}

#[test]
fn a_busy_application_delays_the_ends_of_another_for_one_interval_and_no_alarm() {
    let seconds = |is_busy: bool| {
        let mut world = World::new(OPS);
        world.verdict("shop", "UNDER_ATTACK");
        for second in 1..400 {
            if is_busy {
                world
                    .policy
                    .sent_elsewhere(&"ops@example.com".into(), world.now_ms);
            }
            world.until(second);
            if second == 100 {
                world.verdict("shop", "CLEAR");
            }
        }
        Vec::from_iter(world.accepted.iter().map(|(.., ms)| ms / SECOND))
    };
    let alone = seconds(false);
    assert_eq!(seconds(true), [alone[0], alone[1] + 60]);
}
