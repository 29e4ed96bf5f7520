//! From the lines of a log to the states of a site, without any flag. Times are in seconds from [`NOW_MS`].

use common::schema::{CheckCodec, MuteAgent, ObjectState};
use engine::{
    scenario::{Scenario as _, majority::EdgeRules},
    testing::{Random, TestDriver},
};
use site_attack::SiteAttackScenario;

use super::*;

const MAPPING: &str = "object = '/site'\ntime = '/at'\n[events]\nthreshold = 10\nwithin = '2m'\ndistinct = '/from'\npath = '/uri'\n";

struct Site {
    driver: TestDriver<SiteAttackScenario>,
    all: Hooks,
    mapping: Mapping,
    codec: CheckCodec,
}

impl Site {
    fn new(more_keys: &str) -> Self {
        let rules = EdgeRules::default();
        let all = Hooks::read::<SiteAttackVerdict>(&[], SITE_ATTACK_REPORT).unwrap();
        Self {
            driver: TestDriver::new(SiteAttackScenario::new(rules), NOW_MS),
            mapping: all.parse(&format!("{MAPPING}{more_keys}")).unwrap(),
            all,
            codec: CheckCodec::new(SITE_ATTACK_REPORT).unwrap(),
        }
    }

    /// A batch arrives. Each event has its time, and the number of its attacker.
    fn ship(&mut self, arrives: i64, edge: usize, events: impl IntoIterator<Item = (i64, i64)>) {
        let line = |(at, from)| json!({"site": "shop", "at": NOW_MS / 1_000 + at, "from": from, "uri": "/pay?card=1"});
        let body = Value::from_iter(events.into_iter().map(line)).to_string();
        self.post(
            arrives,
            None,
            &json!({"agent": format!("edge-{edge}")}),
            &body,
        );
    }

    /// A body arrives at the hook for `tool`, or for this test's mapping.
    fn post(&mut self, arrives: i64, tool: Option<&str>, query: &Value, body: &str) {
        self.post_at_ms(arrives * 1_000, tool, query, body);
    }

    fn post_at_ms(&mut self, arrives_ms: i64, tool: Option<&str>, query: &Value, body: &str) {
        self.driver.advance_to(NOW_MS + arrives_ms);
        let request = HookRequest {
            given: &serde_json::from_value(query.clone()).unwrap(),
            login: None,
            scenario: "site-attack",
            arrived_ms: self.driver.now_ms(),
            timing: EventTiming::Live,
        };
        let mapping = tool.map_or(&self.mapping, |tool| self.all.get(tool).unwrap());
        self.all
            .reports(mapping, HookBody::Text(body), &request, &mut |report| {
                if let Some(mut fields) = report.unwrap().map(ReportFields::from) {
                    let check = self.codec.take(&mut fields).unwrap();
                    let report = serde_json::from_value(fields.into()).unwrap();
                    self.driver.report_check("shop", &report, &check);
                }
            });
    }

    /// Five clients ask for one path, `per_minute` times. Their lines are dealt to `edges`, whose shippers cut batches anywhere, and
    /// send some twice.
    fn flood(
        &mut self,
        random: &mut Random,
        edges: usize,
        threshold: i64,
        per_minute: i64,
        seconds: i64,
    ) {
        let numbers = Vec::from_iter(0..edges);
        for second in 0..seconds {
            let mut batches = vec![vec![String::new()]; edges];
            for _ in per_minute * second / 60..per_minute * (second + 1) / 60 {
                let of_edge = &mut batches[random.pick(&numbers)];
                if random.below(20) == 0 {
                    of_edge.push(String::new());
                }
                let line = access_line(second, 1 + random.below(5), 200);
                of_edge.last_mut().unwrap().push_str(&line);
            }
            for (edge, bodies) in batches.iter().enumerate() {
                let query = json!({"agent": format!("edge-{edge}"), "object": "shop", "requests": threshold});
                for body in bodies.iter().filter(|body| !body.is_empty()) {
                    for _ in 0..random.pick(&[1, 1, 3]) {
                        self.post(second, Some("access-log"), &query, body);
                    }
                }
            }
        }
    }

    fn published(&mut self) -> Vec<ObjectState> {
        self.driver.advance_to(self.driver.now_ms() + 1_000_000);
        self.driver
            .transitions()
            .into_iter()
            .filter_map(|(_, state)| state)
            .collect()
    }

    /// The times at which alarms have begun and ended, and the number of incidents.
    fn alarms(&mut self) -> (Vec<i64>, usize) {
        let mut states = self.published();
        states.retain(|state| state.incident.is_some());
        states.dedup_by_key(|state| state.verdict.clone());
        let times = states
            .iter()
            .map(|state| (state.since_ms - NOW_MS) / 1_000)
            .collect();
        states.dedup_by_key(|state| state.incident.as_ref().unwrap().began_ms);
        (times, states.len())
    }
}

fn access_line(second: i64, client: impl std::fmt::Display, status: u16) -> String {
    let time = jiff::Timestamp::from_second(NOW_MS / 1_000 + second).unwrap();
    let time = time.strftime("%d/%b/%Y:%H:%M:%S +0000");
    format!("192.0.2.{client} - - [{time}] \"POST /login HTTP/1.1\" {status} 0\n")
}

fn crowd(at: i64, attackers: std::ops::Range<i64>) -> impl Iterator<Item = (i64, i64)> {
    attackers.map(move |from| (at, from))
}

#[test]
fn the_same_events_give_the_same_incidents_however_they_are_dealt() {
    let mut incidents = 0;
    for seed in engine::testing::twin::seeds() {
        let (mut random, mut now, mut events) = (Random::new(seed), 0, Vec::new());
        let attackers = Vec::from_iter(0..random.pick(&[11, 15, 200]));
        for _ in 0..120 {
            // No event comes in the second in which another ends.
            now += 7 * random.pick(&[0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 1, 2, 2, 3, 15]);
            events.push((now, random.pick(&attackers)));
        }
        let is_attacked = |now: i64| {
            let valid = events
                .iter()
                .filter(|(at, _)| (0..120).contains(&(now - at)));
            std::collections::BTreeSet::from_iter(valid.map(|(_, from)| from)).len() >= 10
        };
        let times =
            Vec::from_iter((0..now + 200).filter(|at| is_attacked(*at) != is_attacked(at - 1)));
        let short_pauses = times
            .windows(2)
            .skip(1)
            .step_by(2)
            .filter(|pause| pause[1] - pause[0] < 60)
            .count();
        let expected = (times.clone(), times.len() / 2 - short_pauses);

        let (mut site, mut sent) = (Site::new(""), Vec::new());
        let edges = Vec::from_iter(0..=usize::try_from(seed * 11 % 20).unwrap());
        for event in &events {
            sent.push(*event);
            site.ship(event.0, random.pick(&edges), [*event]);
            match random.below(12) {
                0..3 => site.ship(
                    event.0,
                    random.pick(&edges),
                    sent.iter().rev().take(random.pick(&[1, 3, 15])).copied(),
                ),
                3 => {
                    site.driver.commit();
                    site.driver.crash();
                }
                _ => {}
            }
        }
        assert_eq!(site.alarms(), expected, "seed {seed}");
        incidents += expected.1;
    }
    assert!(incidents > 10, "{incidents}");
}

#[test]
fn a_muted_edge_adds_no_attackers() {
    let mut site = Site::new("");
    site.ship(0, 1, crowd(0, 0..6));
    site.ship(1, 2, crowd(1, 6..12));
    assert_eq!(
        site.driver.state("shop").unwrap().incident.unwrap().agents,
        ["edge-1", "edge-2"]
    );
    site.ship(10, 1, []);
    site.driver.command(&MuteAgent {
        key: "agents-0".into(),
        agent_id: "edge-2".into(),
        operator: None,
        note: None,
        expires_at_ms: Some(NOW_MS + 30_000),
        issued_at_ms: NOW_MS + 10_000,
    });
    site.ship(20, 2, crowd(20, 0..50));
    assert_eq!(site.alarms(), (vec![1, 10, 30, 140], 1));
}

#[test]
fn a_late_attack_is_told_once_with_its_time_and_size() {
    let mut site = Site::new("");
    // Newer scanners come before the attack and after it.
    let scanners = |first: i64| (0..12).map(move |n| (first + 60 * n, 1_000 + n));
    let log = || scanners(200).chain((0..750).rev().map(|n| (n / 15 * 4 - 200, n)));
    site.ship(1_000, 1, scanners(230));
    site.ship(1_000, 1, log());
    for (arrives, edge) in [(1_030, 1), (1_150, 1), (1_500, 1), (1_600, 2)] {
        site.ship(arrives, edge, log());
    }
    let states = site.published();
    let mut incidents = Vec::from_iter(
        states
            .iter()
            .filter_map(|state| Some(state.incident.as_ref()?.began_ms)),
    );
    incidents.dedup();
    assert_eq!(incidents, [NOW_MS + 1_000_000]);
    let line = |state: &ObjectState| {
        format!(
            "{} {} {}\n",
            (state.since_ms - NOW_MS) / 1_000,
            state.verdict,
            state.why.as_deref().unwrap_or("-")
        )
    };
    expect_test::expect![[r#"
        1000 CLEAR -
        1000 UNDER_ATTACK 15 attackers sent 15 requests from 2026-01-31 11:56:40 to 11:56:40 UTC, reported 20m late; no client stands out; paths: /pay (100 %); latest attackers: 1, 10, 12, 13, 2, 3, 4, 5, 6, 8
        1002 UNDER_ATTACK about 750 attackers sent about 900 requests from 2026-01-31 11:56:40 to 11:59:56 UTC, reported 20m late; no client stands out; paths: /pay (100 %); latest attackers: 735, 736, 737, 738, 739, 740, 741, 746, 747, 748
        1030 UNDER_ATTACK about 750 attackers sent about 900 requests from 2026-01-31 11:56:40 to 11:59:56 UTC, reported 20m late; no client stands out; paths: /pay (100 %); latest attackers: 735, 736, 737, 738, 739, 740, 741, 746, 747, 748
        1120 CLEAR about 750 attackers sent about 900 requests from 2026-01-31 11:56:40 to 11:59:56 UTC, reported 20m late; no client stands out; paths: /pay (100 %)
    "#]].assert_eq(&String::from_iter(states.iter().map(line)));
}

#[test]
fn a_day_of_scanners_that_arrives_at_once_is_no_attack() {
    let mut site = Site::new("");
    for edge in 0..3 {
        site.ship(
            80_000,
            edge,
            (0..200)
                .map(|n| (n * 400, n))
                .chain((0..99).map(|n| (n * 16, -n))),
        );
    }
    assert_eq!(site.alarms(), (vec![], 0));
}

#[test]
fn a_delay_postpones_an_alarm_and_does_not_shorten_its_window() {
    for delay in [0, 100, 300] {
        let mut site = Site::new("");
        for n in 0..12 {
            site.ship(
                n * 10 + delay,
                usize::try_from(n % 3).unwrap(),
                [(n * 10, n)],
            );
        }
        assert_eq!(site.alarms(), (vec![90 + delay, 140 + delay], 1));
    }
}

#[test]
fn an_attack_in_a_log_that_comes_every_five_minutes_is_one_incident() {
    let mut site = Site::new("interval = '5m'");
    for part in 0..4 {
        site.ship(
            300 * part + 310,
            1,
            (0..60).map(|n| (300 * part + 5 * n, n)),
        );
    }
    assert_eq!(site.alarms(), (vec![310, 1_630], 1));
}

#[test]
fn an_attack_that_goes_on_after_an_outage_has_no_pause() {
    let mut site = Site::new("");
    site.ship(0, 1, crowd(0, 0..6));
    site.ship(0, 2, crowd(0, 6..12));
    site.driver.outage_until(NOW_MS + 300_000);
    site.ship(305, 1, crowd(305, 0..6));
    site.ship(310, 2, crowd(310, 6..12));
    assert_eq!(site.alarms(), (vec![0, 425], 1));
}

#[test]
fn an_attack_that_no_edge_sees_alone_is_found_in_their_backlogs() {
    let mut site = Site::new("");
    let scanners = || (0..40).map(|n| (200 + 60 * n, 100 + n));
    site.ship(3_000, 1, crowd(0, 0..7).chain(scanners()));
    site.ship(3_005, 2, crowd(5, 7..14).chain(scanners()));
    assert!(
        site.driver
            .state("shop")
            .unwrap()
            .why
            .unwrap()
            .starts_with("14 attackers")
    );
    assert_eq!(site.alarms().1, 1);
}

#[test]
fn the_lowest_threshold_of_the_edges_counts() {
    let mut site = Site::new("");
    site.ship(0, 1, crowd(0, 0..9));
    site.mapping = site.all.parse(&MAPPING.replace("10", "25")).unwrap();
    site.ship(1, 2, crowd(1, 9..10));
    assert_eq!(site.alarms(), (vec![1, 120], 1));
}

#[test]
fn half_as_many_requests_again_raise_the_alarm_and_half_as_many_do_not() {
    for (seed, (threshold, edges)) in
        (0..).zip([(40, 1), (100, 3), (130, 2), (600, 1), (1_500, 16)])
    {
        for (per_minute, incidents) in [(threshold * 3 / 2, 1), (threshold / 2, 0)] {
            let mut site = Site::new("");
            site.flood(&mut Random::new(seed), edges, threshold, per_minute, 75);
            assert_eq!(
                site.alarms().1,
                incidents,
                "{per_minute} of {threshold} at {edges} edges"
            );
        }
    }
}

#[test]
fn a_flood_from_one_client_is_found_whatever_the_size_of_the_batches() {
    let query = json!({"agent": "edge", "object": "shop", "requests": 300});
    for (lines, per_second, incidents) in [(1, 8, 1), (4, 2, 1), (31, 2, 1), (1, 2, 0)] {
        let mut site = Site::new("");
        for number in 0..60 * per_second {
            let at_ms = number * 1_000 / per_second;
            let body = access_line(at_ms / 1_000, 1, 200).repeat(lines);
            site.post_at_ms(at_ms, Some("access-log"), &query, &body);
        }
        assert_eq!(site.alarms().1, incidents, "{per_second} of {lines}");
    }
}

#[test]
fn a_large_batch_that_comes_again_later_counts_once() {
    let query = json!({"agent": "edge", "object": "shop", "requests": 300});
    let mut site = Site::new("");
    for second in 0..30 {
        let body = access_line(0, 1, 200).repeat(31);
        site.post(second, Some("access-log"), &query, &body);
    }
    assert_eq!(site.alarms().1, 0);
}

#[test]
fn a_threshold_of_a_million_is_as_exact_as_a_small_one() {
    let threshold = RequestThreshold(1_000_000.try_into().unwrap());
    let sampled = |ids: std::ops::Range<u64>| ids.filter(|id| threshold.samples(*id)).count();
    let thirds = [0, 1, 2].map(|third| sampled(third * 500_000..(third + 1) * 500_000));
    assert!(
        thirds.iter().sum::<usize>() >= 100 && thirds.iter().all(|count| *count < 100),
        "{thirds:?}"
    );
}

#[test]
fn a_flood_is_described_by_all_its_requests_although_most_batches_send_nothing() {
    let mut site = Site::new("");
    site.flood(&mut Random::new(1), 16, 2_000, 6_000, 50);
    let states = site.published();
    let why = states
        .iter()
        .rev()
        .find_map(|state| state.why.clone())
        .unwrap();
    let requests = why.strip_prefix("5 clients sent about ").expect(&why);
    let requests: i64 = requests.split(' ').next().unwrap().parse().unwrap();
    assert!(
        (3_750..=6_250).contains(&requests) && why.contains("paths: /login (100 %)"),
        "{why}"
    );
    let incident = states
        .iter()
        .find_map(|state| state.incident.as_ref())
        .unwrap();
    assert_eq!(
        incident.peak.as_ref().unwrap().kind.as_deref(),
        Some("flood of requests")
    );
}

#[test]
fn a_short_scan_raises_an_alarm_only_with_a_threshold_for_requests() {
    for (requests, incidents) in [(json!(null), 0), (json!(300), 1)] {
        let mut site = Site::new("");
        let query = json!({"agent": "edge", "object": "shop", "requests": requests});
        for second in 0..10 {
            site.post(
                second,
                Some("access-log"),
                &query,
                &access_line(second, 7, 403).repeat(60),
            );
        }
        assert_eq!(site.alarms().1, incidents);
    }
}

#[test]
fn the_attackers_in_different_logs_add_up() {
    let mut site = Site::new("");
    let query = |agent: &str| json!({"agent": agent, "object": "shop"});
    let of_aws = |client| json!({"timestamp": NOW_MS, "action": "BLOCK", "httpRequest": {"clientIp": format!("192.0.2.{client}")}});
    site.post(
        0,
        Some("aws-waf"),
        &query("aws"),
        &Value::from_iter((0..5).map(of_aws)).to_string(),
    );
    site.post(
        1,
        Some("access-log"),
        &query("edge"),
        &String::from_iter((5..10).map(|client| access_line(1, client, 403))),
    );
    assert_eq!(site.alarms().1, 1);
}

#[test]
fn the_reports_for_requests_do_not_move_the_index_of_a_refusal() {
    let all = site_down();
    let body = access_line(0, 1, 403) + &access_line(0, 2, 200) + "damaged\n";
    let query = json!({"agent": "edge", "object": "shop", "requests": 5});
    let found = lines(map(
        &all,
        all.get("access-log").unwrap(),
        query,
        &body,
        NOW_MS,
    ));
    let parts = ["[attackers]", "[requests]", "not understood", "[requests]"];
    assert!(
        found.len() == 4
            && found
                .iter()
                .zip(parts)
                .all(|(line, part)| line.contains(part)),
        "{found:?}"
    );
}

/// The number of incidents if the shop gets this many requests for `path` a minute, for ten minutes, and the hook has this `pages=`.
fn incidents_of_a_crowd(pages: &str, per_minute: i64, path: &str) -> usize {
    let mut site = Site::new("");
    let query = json!({"agent": "edge", "object": "shop", "pages": pages});
    for second in (0..600).step_by(10) {
        let lines = (0..per_minute / 6).map(|client| access_line(second, client, 200));
        let body = String::from_iter(lines).replace("/login", path);
        site.post(second, Some("access-log"), &query, &body);
    }
    site.alarms().1
}

#[test]
fn with_pages_attacks_and_floods_are_prolonged_alike_and_no_request_counts_twice() {
    let mut site = Site::new("");
    let query = json!({"agent": "edge", "object": "shop", "pages": "100"});
    let attack = |at| String::from_iter((0..20).map(|client| access_line(at, client, 403)));
    site.post(0, Some("access-log"), &query, &attack(0));
    let flood = attack(2_400) + &access_line(2_400, 77, 200).repeat(80);
    site.post(2_400, Some("access-log"), &query, &flood);
    let why = site.driver.state("shop").unwrap().why.unwrap();
    assert!(why.contains("from: 192.0.2.77 (80 %)"), "{why}");
    site.driver.advance_to(NOW_MS + 5_000_000);
    assert_eq!(site.alarms(), (vec![0, 5_400], 1));
}

#[test]
fn served_pictures_are_no_flood_and_a_site_has_its_own_level() {
    assert_eq!(incidents_of_a_crowd("100", 240, "/logo.png"), 0);
    assert_eq!(incidents_of_a_crowd("100,shop:900", 240, "/"), 0);
    assert_eq!(incidents_of_a_crowd("900,shop:100", 240, "/"), 1);
}

/// The site, after two edges have each sent the `lines` of each second for two minutes, to a hook without thresholds.
fn site_after(lines: impl Fn(i64) -> String) -> Site {
    let mut site = Site::new("");
    for second in 0..120 {
        for edge in ["edge-1", "edge-2"] {
            let query = json!({"agent": edge, "object": "shop"});
            site.post(second, Some("access-log"), &query, &lines(second));
        }
    }
    site
}

/// The lines of 30 visitors who each come only once.
fn visitors(second: i64) -> String {
    let line = |visitor| {
        access_line(second, visitor, 200).replace("192.0.2.", &format!("198.18.{second}."))
    };
    String::from_iter((0..30).map(line))
}

#[test]
fn by_default_a_few_busy_clients_are_a_flood_and_many_visitors_are_none() {
    let mut busy_site = site_after(visitors);
    assert!(busy_site.published().is_empty());

    let three = |second| String::from_iter((1..=3).map(|client| access_line(second, client, 200)));
    let mut flooded = site_after(|second| visitors(second) + &three(second).repeat(6));
    let why = flooded.driver.state("shop").unwrap().why.unwrap();
    assert!(
        why.starts_with("3 clients sent") && why.contains("192.0.2.3 (33 %)"),
        "{why}"
    );
    assert_eq!(flooded.alarms().1, 1);

    let pictures = |second| three(second).repeat(6).replace("/login", "/logo.png");
    assert!(site_after(pictures).published().is_empty());
}

#[test]
fn by_default_a_load_balancer_is_no_flood() {
    for balancer in ["10.0.0.1", "192.0.2.1"] {
        let line = |second| {
            let line = access_line(second, 1, 200).replace("192.0.2.1", balancer);
            line.replace(
                '\n',
                if balancer == "10.0.0.1" {
                    "\n"
                } else {
                    " \"-\" \"-\" \"203.0.113.9\"\n"
                },
            )
        };
        let mut site = site_after(|second| line(second).repeat(30));
        assert!(site.published().is_empty(), "{balancer}");
    }
}
