//! A pager and a chat that limit their rate, reject messages and fail.

use proptest::prelude::*;

use super::*;

const ROUTES: &str = r#"
    [[routes]]
    name = "pager"
    recipients = ["webhook+http://pager.example.com/#receiver=s3cret"]
    template = "pagerduty"
    [[routes]]
    name = "chat"
    recipients = ["webhook+http://chat.example.com/s3cret"]
    template = "slack"
"#;

/// How the servers answer.
#[derive(Debug, Clone, Copy, Default)]
enum Mood {
    #[default]
    Up,
    Down,
    /// Each takes this number of requests in a minute.
    Limited(usize),
    /// Answers are lost. The value says whether the requests arrive.
    Lossy(bool),
    /// Requests about this object are rejected; all requests for `None`.
    Rejecting(Option<u8>),
}

/// The notifier, with its receivers. A request takes one step of 100 ms or more.
struct Bench {
    world: World,
    step_ms: i64,
    mood: Mood,
    in_flight: Vec<(Address, Notice)>,
    /// The time of each request that a server has taken.
    taken: BTreeMap<Address, Vec<i64>>,
    /// The open alerts of the pager, each with its object and whether it is acknowledged.
    alerts: Vec<(String, AlertIdentity, bool)>,
    /// What the pager has taken, as `10 trigger shop`.
    events: Vec<String>,
    /// The last verdict of each object in the chat.
    chat: BTreeMap<String, String>,
    dead_letters: usize,
    /// Number of requests to the pager, including the rejected ones.
    requests: usize,
}

impl Bench {
    fn new(step_ms: i64) -> Self {
        Self {
            world: World::new(ROUTES),
            step_ms,
            mood: Mood::Up,
            in_flight: Vec::new(),
            taken: BTreeMap::new(),
            alerts: Vec::new(),
            events: Vec::new(),
            chat: BTreeMap::new(),
            dead_letters: 0,
            requests: 0,
        }
    }

    fn is_pager(&self, to: &str) -> bool {
        self.world.routes.kind(to) == RecipientKind::Pager
    }

    fn answer(&mut self, to: &Address, notice: &Notice) -> Delivery {
        let now_ms = self.world.now_ms;
        self.requests += usize::from(self.is_pager(to));
        let taken = self.taken.entry(to.clone()).or_default();
        taken.retain(|ms| *ms > now_ms - MINUTE);
        let has = |number: u8| (notice.covers.iter()).any(|c| c.object_id == format!("o{number}"));
        match self.mood {
            Mood::Down => return Delivery::Retry,
            Mood::Limited(most) if taken.len() >= most => return Delivery::Retry,
            Mood::Lossy(false) => return Delivery::Unknown,
            Mood::Rejecting(number) if number.is_none_or(has) => {
                self.dead_letters += usize::from(notice.needs_dead_letter);
                return Delivery::Rejected;
            }
            _ => taken.push(now_ms),
        }
        if self.is_pager(to) {
            self.page(notice);
        } else {
            let said = notice.covers.iter().cloned();
            self.chat.extend(said.map(|c| (c.object_id, c.verdict)));
        }
        match self.mood {
            Mood::Lossy(_) => Delivery::Unknown,
            _ => Delivery::Accepted,
        }
    }

    /// A trigger changes nothing in an open alert, and the other events nothing in one that is not open.
    fn page(&mut self, notice: &Notice) {
        let item = notice.items.iter().exactly_one().unwrap();
        let (id, alert) = (&item.state.object_id, item.alert.clone().unwrap());
        let found = (self.alerts.iter()).position(|(own, key, _)| own == id && *key == alert);
        let event = if item.level() == Level::Normal {
            found.map(|at| self.alerts.remove(at));
            "resolve"
        } else if item.is_acknowledgement {
            found.into_iter().for_each(|at| self.alerts[at].2 = true);
            "acknowledge"
        } else if found.is_none() {
            self.alerts.push((id.clone(), alert, false));
            "trigger"
        } else {
            "repeat"
        };
        (self.events).push(format!("{} {event} {id}", self.world.now_ms / SECOND));
    }

    fn step(&mut self) {
        self.world.now_ms += self.step_ms;
        for (to, notice) in std::mem::take(&mut self.in_flight) {
            let answer = self.answer(&to, &notice);
            (self.world.policy).answered(&to, notice.at_ms, answer, self.world.now_ms);
        }
        self.in_flight = self.world.tick();
    }

    fn until(&mut self, second: i64) {
        while self.world.now_ms < second * SECOND {
            self.step();
        }
    }

    /// Kills the notifier. The requests in flight may still arrive.
    fn crash(&mut self, do_arrive: bool) {
        for (to, notice) in std::mem::take(&mut self.in_flight) {
            if do_arrive {
                self.answer(&to, &notice);
            }
        }
        self.world.commit();
        self.world.restart();
    }
}

#[test]
fn an_alert_ends_in_a_silence_and_the_next_incident_is_a_new_one() {
    let mut bench = Bench::new(100);
    bench.world.verdict("shop", "UNDER_ATTACK");
    bench.until(20);
    for (second, verdict) in [(200, "CLEAR"), (300, "UNDER_ATTACK")] {
        bench.world.verdict("shop", verdict);
        bench.world.change("shop", |s| s.silence = Some(silence()));
        bench.until(second);
    }
    bench.world.change("shop", |s| s.silence = None);
    bench.until(400);
    let expected = ["10 trigger shop", "80 resolve shop", "300 trigger shop"];
    assert_eq!(bench.events, expected);
}

#[test]
fn an_acknowledgement_reaches_the_pager_and_its_end_rings_again() {
    let mut bench = Bench::new(100);
    bench.world.verdict("shop", "UNDER_ATTACK");
    for (second, is_taken) in [(20, true), (100, false)] {
        bench.until(second);
        let taken = is_taken.then(acknowledgement);
        (bench.world).change("shop", |s| s.acknowledgement.clone_from(&taken));
    }
    bench.until(4_000);
    let expected = [
        "10 trigger shop",
        "20 acknowledge shop",
        "100 trigger shop",
        "101 resolve shop",
        "3700 repeat shop",
    ];
    assert_eq!(bench.events, expected);
    assert!(matches!(bench.alerts[..], [(_, _, false)]));
}

#[test]
fn an_acknowledgement_is_sent_again_if_it_has_overtaken_a_lost_trigger() {
    let mut bench = Bench::new(SECOND);
    bench.mood = Mood::Lossy(false);
    bench.world.verdict("shop", "UNDER_ATTACK");
    (bench.world).change("shop", |s| s.acknowledgement = Some(acknowledgement()));
    bench.until(13);
    bench.world.change("shop", |s| s.silence = Some(silence()));
    bench.mood = Mood::Up;
    bench.until(30);
    bench.world.change("shop", |s| s.silence = None);
    bench.until(100);
    let expected = ["acknowledge", "trigger", "acknowledge"];
    let events = bench.events.iter().filter_map(|e| e.split(' ').nth(1));
    assert_eq!(events.collect_vec(), expected);
    assert!(matches!(bench.alerts[..], [(_, _, true)]));
}

#[test]
fn an_alert_ends_when_the_routes_no_longer_match_its_object() {
    let mut bench = Bench::new(100);
    bench.world.verdict("shop", "UNDER_ATTACK");
    bench.until(20);
    (bench.world).set_routes(&ROUTES.replace("template", "objects = ['blog']\ntemplate"));
    bench.until(100);
    assert_eq!(bench.events, ["10 trigger shop", "20 resolve shop"]);
}

#[test]
fn the_ends_of_a_storm_leave_room_for_a_new_alarm() {
    let mut bench = Bench::new(100);
    for (verdict, second) in [("UNDER_ATTACK", 120), ("CLEAR", 230)] {
        (0..300).for_each(|site| bench.world.verdict(&format!("s{site}"), verdict));
        bench.until(second);
        bench.mood = Mood::Limited(120);
    }
    bench.world.verdict("bank", "UNDER_ATTACK");
    bench.until(241);
    assert!(bench.events.contains(&"240 trigger bank".to_owned()));
    assert!(bench.alerts.len() > 100);
    bench.until(500);
    assert_eq!(bench.alerts.len(), 1);
}

#[test]
fn a_rejected_alarm_is_tried_again_and_blocks_no_other() {
    let mut bench = Bench::new(100);
    bench.mood = Mood::Rejecting(Some(0));
    bench.world.verdict("o0", "UNDER_ATTACK");
    bench.until(300);
    bench.world.verdict("o1", "UNDER_ATTACK");
    bench.until(315);
    assert_eq!(bench.events, ["310 trigger o1"]);
    assert_eq!(Vec::from_iter(bench.chat.keys()), ["o1"]);
    let waiting = bench.world.policy.backlog(bench.world.now_ms).count();
    assert_eq!((waiting, bench.dead_letters), (2, 1));
    bench.mood = Mood::Up;
    bench.until(376);
    assert_eq!((bench.alerts.len(), bench.chat.len()), (2, 2));
}

#[test]
fn rejected_events_are_tried_again_within_the_limit_of_the_pager() {
    let mut bench = Bench::new(100);
    bench.mood = Mood::Rejecting(None);
    (0..150).for_each(|site| bench.world.verdict(&format!("s{site}"), "UNDER_ATTACK"));
    bench.until(30);
    assert!(bench.requests >= 150);
    bench.requests = 0;
    bench.until(90);
    assert!((80..=100).contains(&bench.requests), "{}", bench.requests);
    bench.mood = Mood::Up;
    bench.until(120);
    assert_eq!(bench.alerts.len(), 150);
}

#[test]
fn only_a_chat_gives_a_rejected_end_up() {
    let mut bench = Bench::new(SECOND);
    bench.world.verdict("o0", "UNDER_ATTACK");
    bench.until(20);
    bench.mood = Mood::Rejecting(None);
    bench.world.verdict("o0", "CLEAR");
    bench.until(2_000);
    bench.mood = Mood::Up;
    bench.until(2_100);
    assert_eq!((bench.alerts.len(), bench.dead_letters), (0, 1));
    assert_eq!(bench.chat["o0"], "UNDER_ATTACK");
    assert_eq!(bench.world.policy.objects(), 0);
}

#[test]
fn a_receiver_gets_the_pause_that_it_asks_for() {
    let mut bench = Bench::new(100);
    bench.world.verdict("shop", "UNDER_ATTACK");
    for to in bench.world.routes.clone().contacts() {
        bench.step();
        bench.world.policy.pause(&to.address, 45 * SECOND);
    }
    bench.until(100);
    assert_eq!(bench.events, ["45 trigger shop"]);
}

#[test]
fn the_journal_has_no_secret() {
    let mut bench = Bench::new(SECOND);
    bench.world.verdict("shop", "UNDER_ATTACK");
    bench.until(10);
    assert_eq!(bench.in_flight.len(), 2);
    for (key, row) in &bench.world.journal {
        let value = match row {
            JournalRow::Object(_, object) => serde_json::to_string(object),
            JournalRow::Recipient(_, recipient) => serde_json::to_string(recipient),
        };
        let record = format!("{key} {}", value.unwrap());
        assert!(!record.contains("s3cret"), "{record}");
    }
}

#[derive(Debug, Clone)]
enum Step {
    Verdict(u8, &'static str),
    Acknowledge(u8),
    Silence(u8),
    Wait(i64),
    Mood(Mood),
    /// The value says whether the requests in flight arrive.
    Crash(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let verdict = proptest::sample::select(&["CLEAR", "UNDER_ATTACK", "UNDETERMINED"]);
    let mood = prop_oneof![
        Just(Mood::Up),
        Just(Mood::Down),
        (1..4_usize).prop_map(Mood::Limited),
        any::<bool>().prop_map(Mood::Lossy),
        proptest::option::of(0..4_u8).prop_map(Mood::Rejecting),
    ];
    prop_oneof![
        6 => (0..4_u8, verdict).prop_map(|(object, verdict)| Step::Verdict(object, verdict)),
        1 => (0..4_u8).prop_map(Step::Acknowledge),
        1 => (0..4_u8).prop_map(Step::Silence),
        3 => (1..12_i64).prop_map(Step::Wait),
        3 => (1..150_i64).prop_map(Step::Wait),
        2 => mood.prop_map(Step::Mood),
        1 => any::<bool>().prop_map(Step::Crash),
    ]
}

proptest! {
    /// In the end, the pager has one alert for each open incident, and the chat knows each attack. On the way, no request
    /// about older news begins while the first alarm of an object is due.
    #[test]
    fn the_open_alerts_of_a_pager_are_the_open_incidents(steps in proptest::collection::vec(step(), 1..60)) {
        let mut bench = Bench::new(SECOND);
        // Each object that was ever attacked, with whether its last certain verdict was an attack.
        let mut is_open = BTreeMap::new();
        // When the first alarm of an object is due, until a request about it begins.
        let mut first_due_ms = BTreeMap::new();
        for step in steps {
            let world = &mut bench.world;
            match step {
                Step::Verdict(object, verdict) => {
                    let id = format!("o{object}");
                    let before = world.states.get(&id).cloned();
                    first_due_ms.remove(&id);
                    if before.is_none() && verdict == "UNDER_ATTACK" {
                        first_due_ms.insert(id.clone(), world.now_ms + TIMING.group_wait_ms);
                    }
                    let mut state = state(&id, before.as_ref().map(|s| &*s.verdict), verdict, world.now_ms);
                    if let Some(before) = before {
                        state.silence = before.silence;
                        state.acknowledgement = before.acknowledgement.filter(|_| verdict != "CLEAR");
                    }
                    world.publish(state);
                    if verdict != "UNDETERMINED" {
                        is_open.insert(id, verdict == "UNDER_ATTACK");
                    }
                }
                Step::Acknowledge(object) | Step::Silence(object) if !world.states.contains_key(&format!("o{object}")) => {}
                Step::Acknowledge(object) => world.change(&format!("o{object}"), |s| {
                    s.acknowledgement = s.acknowledgement.is_none().then(acknowledgement);
                }),
                Step::Silence(object) => {
                    first_due_ms.remove(&format!("o{object}"));
                    world.change(&format!("o{object}"), |s| s.silence = s.silence.is_none().then(silence));
                }
                Step::Mood(mood) => bench.mood = mood,
                Step::Crash(do_arrive) => bench.crash(do_arrive),
                Step::Wait(seconds) => for _ in 0..seconds {
                    bench.step();
                    for (_, notice) in bench.in_flight.iter().filter(|(to, _)| bench.is_pager(to)) {
                        let item = &notice.items[0];
                        first_due_ms.remove(&item.state.object_id);
                        let is_older_news = item.is_acknowledgement || item.level() == Level::Normal;
                        let is_due = |due_ms: &i64| *due_ms <= notice.at_ms;
                        prop_assert!(!is_older_news || !first_due_ms.values().any(is_due), "{:?}", bench.events);
                    }
                },
            }
            // Two things never happen in the same millisecond.
            bench.world.now_ms += 1;
        }
        bench.mood = Mood::Up;
        for id in Vec::from_iter(bench.world.states.keys().cloned()) {
            bench.world.change(&id, |s| s.silence = None);
        }
        bench.until(bench.world.now_ms / SECOND + 700);

        let states = &bench.world.states;
        let open = is_open.iter().filter(|(_, is_open)| **is_open);
        let expected = open.map(|(id, _)| (id, states[id].acknowledgement.is_some()));
        let found = bench.alerts.iter().map(|(id, _, is_acknowledged)| (id, *is_acknowledged));
        prop_assert_eq!(found.sorted().collect_vec(), expected.collect_vec(), "{:?}", bench.events);
        for (id, state) in states.iter().filter(|(_, state)| state.verdict == "UNDER_ATTACK") {
            prop_assert_eq!(bench.chat.get(id), Some(&state.verdict));
        }
    }
}
