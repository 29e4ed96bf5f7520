//! What `backtest` answers to the owner of a site who has set no flag.

use engine::testing::Random;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::logs::{backtest, run};

const DAY: i64 = 86_400;
/// The middle of the fourth day, in seconds since the log began on 2026-01-27.
const NOON: i64 = 3 * DAY + DAY / 2;
const ATTACKER: &str = "198.51.100.7";

fn line(second: i64, client: &str, path: &str, status: u16) -> String {
    let time = Timestamp::from_second(1_769_472_000 + second).unwrap();
    let time = time.strftime("%d/%b/%Y:%H:%M:%S +0000");
    format!("{client} - - [{time}] \"GET {path} HTTP/1.1\" {status} 0\n")
}

/// `size` visitors in one minute, at intervals of `every` seconds.
fn calm(seconds: i64, every: usize, size: i64) -> String {
    let visit = |start: i64, number: i64| {
        let client = format!("203.0.113.{}", (start / 60 + number) % 250);
        line(
            start + number % 40,
            &client,
            &format!("/page/{number}"),
            200,
        )
    };
    let starts = (0..seconds).step_by(every);
    starts
        .flat_map(|start| (0..size).map(move |number| visit(start, number)))
        .collect()
}

fn week() -> String {
    calm(7 * DAY, 21_600, 20)
}

/// Ten requests a second.
fn burst(start: i64, count: i64, client: &str, path: &str) -> String {
    (0..count)
        .map(|number| line(start + number / 10, client, path, 200))
        .collect()
}

fn of_site(site: &str, log: &str) -> String {
    String::from_iter(log.split_inclusive('\n').flat_map(|line| [site, " ", line]))
}

fn answer(files: &[&str]) -> String {
    let (is_ok, printed) = backtest("", files);
    assert!(is_ok, "{printed}");
    printed
}

fn assert_has(printed: &str, parts: &[&str]) {
    for part in parts {
        assert!(printed.contains(part), "{part}\n{printed}");
    }
}

#[test]
fn a_calm_log_with_many_pictures_says_so_on_one_screen() {
    let printed = answer(&[&(week() + &burst(NOON, 400, "192.0.2.1", "/photo.jpg"))]);
    assert!(
        printed.starts_with(
            "No minute stood out enough for a mail between 2026-01-27 and 2026-02-02.\n"
        ),
        "{printed}"
    );
    assert!(printed.lines().count() <= 24, "{printed}");
}

#[test]
fn a_flood_names_its_sender_and_no_visitor() {
    let visitor = burst(NOON + 20, 40, "192.0.2.1", "/");
    let printed = answer(&[&(week() + &visitor + &burst(NOON, 1_940, ATTACKER, "/login"))]);
    assert_has(
        &printed,
        &[
            "your-site had 1 incident",
            "from    198.51.100.7 (97 %)\n",
            "/login (97 %)",
            "status  200 (100 %)",
            "before you ban it",
            "pages=300&",
        ],
    );
}

/// Four bursts of `count` requests, at intervals of `every` seconds.
fn small_bursts(count: i64, every: i64) -> String {
    let one = |number: i64| burst(DAY + number * every, count, "192.0.2.9", "/search");
    (0..4).map(one).collect()
}

#[test]
fn the_one_setting_mails_rarely_and_smaller_bursts_are_counted() {
    let flood = burst(NOON, 10, ATTACKER, "/login").repeat(200);
    for (count, setting) in [(150, "pages=300&"), (400, "pages=600&")] {
        let printed = answer(&[&(week() + &small_bursts(count, 7_200) + &flood)]);
        assert_has(
            &printed,
            &["had 1 incident", ATTACKER, "\n4 smaller bursts", setting],
        );
        assert!(
            printed.matches("/v1/hooks/").count() == 1 && !printed.contains("from    192."),
            "{printed}"
        );
    }
}

#[test]
fn a_quieter_setting_comes_second_if_it_misses_a_large_incident() {
    let slow = (0..1_500).map(|number| line(NOON + number / 6, ATTACKER, "/login", 200));
    let printed = answer(&[&(week() + &small_bursts(400, 7_200) + &slow.collect::<String>())]);
    assert!(
        printed.lines().nth(3).unwrap().contains(ATTACKER),
        "{printed}"
    );
    assert_has(
        &printed,
        &[
            "pages=300&object=your-site\nThat would mail often: 5",
            "pages=600&",
        ],
    );
}

#[test]
fn the_files_of_a_site_count_together_unless_a_flag_sets_up_a_vote() {
    let files = [
        week(),
        week() + &burst(NOON, 10, ATTACKER, "/login").repeat(90),
    ];
    for flags in ["", "--forget-after 7d", "--freshness 5m"] {
        let (_, printed) = backtest(&format!("--object shop {flags}"), &files);
        assert_has(&printed, &["shop had 1 incident", ATTACKER]);
    }
    for flags in ["--votes-for UNDER_ATTACK=2", "--quorum 2"] {
        let (_, printed) = backtest(flags, &files);
        assert_has(&printed, &["The log cannot tell", "leave out --quorum"]);
    }
}

#[test]
fn a_folder_gives_the_same_answer_as_its_files() {
    let folder = tempfile::tempdir().unwrap();
    let files = [
        ("shop.log", calm(7 * DAY, 86_400, 600)),
        ("blog-2026-01-27.log", week()),
        ("blog-2026-01-30.log", burst(NOON, 900, ATTACKER, "/login")),
    ];
    std::fs::create_dir(folder.path().join("logs")).unwrap();
    for (name, log) in files {
        std::fs::write(folder.path().join("logs").join(name), log).unwrap();
    }
    let (_, of_folder) = run(folder.path(), "state-service backtest logs");
    let (_, of_files) = run(folder.path(), "state-service backtest logs/*");
    assert_eq!(of_folder, of_files);
    assert_has(
        &of_folder,
        &[
            "blog.log had 1 incident",
            "pages=1800&object=shop.log",
            "pages=300&object=blog.log",
        ],
    );
}

#[test]
fn refused_visitors_do_not_hide_a_flood_that_follows() {
    let refused = (0..100).map(|number| {
        line(
            NOON - 300 + 4 * number,
            &format!("192.0.2.{number}"),
            "/private",
            403,
        )
    });
    let log = week()
        + &refused.collect::<String>()
        + &burst(NOON + 1, 10, ATTACKER, "/login").repeat(200);
    assert_has(
        &answer(&[&log]),
        &["had 1 incident", "from    198.51.100.7 (9"],
    );
}

#[test]
fn the_traffic_between_two_floods_does_not_hide_their_senders() {
    let visitor = |number: i64| format!("203.0.113.{}", number % 250);
    let visitors = (0..900).map(|number| line(NOON + number * 3, &visitor(number), "/", 200));
    let floods = burst(NOON, 110, ATTACKER, "/") + &burst(NOON + 2_400, 110, "198.51.100.8", "/");
    let (_, printed) = backtest("--pages 100", [visitors.collect::<String>() + &floods]);
    assert_has(
        &printed,
        &["had 1 incident", "198.51.100.7 (", "198.51.100.8 ("],
    );
}

#[test]
fn a_lasting_state_near_a_threshold_is_at_most_three_incidents() {
    let mut random = Random::new(1);
    let refused = |_| {
        let client = format!("192.0.2.{}", random.below(200));
        line(
            NOON + random.below(21_600).cast_signed(),
            &client,
            "/news",
            403,
        )
    };
    let crawler: String = (0..800).map(refused).collect();
    for state in [crawler, small_bursts(400, 2_400)] {
        let (_, printed) = backtest("--json", [week() + &state]);
        let found: Value = serde_json::from_str(&printed).unwrap();
        let incidents = found["advice"]["trial"]["incidents"].as_array().unwrap();
        assert!(incidents.len() <= 3, "{printed}");
    }
}

#[test]
fn a_long_list_of_incidents_is_cut_off() {
    let refused = |number: i64| {
        line(
            number / 10 * 7_200,
            &format!("192.0.2.{}", number % 10),
            "/",
            403,
        )
    };
    let (_, printed) = backtest(
        "--threshold 10",
        [(0..170).map(refused).collect::<String>()],
    );
    assert_has(&printed, &["had 17 incidents", "and 2 smaller ones"]);
}

#[test]
fn a_changed_level_is_said_first_and_a_flood_is_no_such_change() {
    let lasting = (4 * DAY..7 * DAY)
        .step_by(15)
        .map(|second| line(second, ATTACKER, "/", 200));
    let printed = answer(&[&(week() + &lasting.collect::<String>())]);
    let expected = "The usual level of your-site has changed greatly: a day had 80 requests at the start of the log and 5840 at its end";
    assert!(printed.starts_with(expected), "{printed}");
    let floods = [5, 6].map(|day| burst(day * DAY, 10, ATTACKER, "/").repeat(500));
    let printed = answer(&[&(week() + &floods.concat())]);
    assert!(
        printed.starts_with("your-site had 2 incidents"),
        "{printed}"
    );
}

#[test]
fn a_short_log_is_compared_with_its_calm_part_or_with_a_fixed_level() {
    let flood = burst(3_600, 1_000, ATTACKER, "/").repeat(2);
    assert_has(
        &answer(&[&flood]),
        &["had 1 incident", "a fixed one has counted", "pages=600&"],
    );
    let busy_hour = calm(1_200, 60, 700);
    assert_has(
        &answer(&[&busy_hour]),
        &["The log cannot tell", "pages=2100&"],
    );
}

#[test]
fn each_site_has_its_own_level_whether_the_log_names_it_or_not() {
    let shop = calm(7 * DAY, 86_400, 600);
    let blog = week() + &burst(NOON, 900, ATTACKER, "/login");
    let named =
        answer(&[&(of_site("shop.example.com", &shop) + &of_site("blog.example.com", &blog))]);
    assert_has(
        &named,
        &[
            "blog.example.com had 1 incident",
            "pages=300,shop.example.com:1800\n",
        ],
    );
    assert_has(
        &answer(&[&shop, &blog]),
        &[
            "edge-1 had 1 incident",
            "pages=1800&object=edge-0\n",
            "pages=300&object=edge-1\n",
        ],
    );
}

#[test]
fn a_frequent_path_is_named_without_an_incident_or_an_accusation() {
    let guess = |number: i64| {
        line(
            NOON + 2 * number,
            &format!("198.51.100.{}", number % 250),
            "/login",
            200,
        )
    };
    let printed = answer(&[&(week() + &String::from_iter((0..1_440).map(guess)))]);
    assert_has(
        &printed,
        &["No minute stood out", "1440 requests to /login (72 %)"],
    );
    assert!(!printed.contains("guessing"), "{printed}");
}

#[test]
fn a_firewall_beside_an_access_log_keeps_its_sites_and_adds_no_requests() {
    let block = |number: i64| {
        let block = json!({"Action": "block", "Datetime": 1_769_472_000 + NOON, "ClientIP": ATTACKER, "ClientRequestHost": "shop.example.com", "RayID": number});
        format!("{block}\n")
    };
    let files = [week(), (0..500).map(block).collect()];
    let found: Value = serde_json::from_str(&backtest("--json --count-together", files).1).unwrap();
    let hooks = [
        "/v1/hooks/access-log?threshold=10&pages=300&object=your-site",
        "/v1/hooks/cloudflare?threshold=10",
    ];
    assert_eq!(found["advice"]["hooks"], json!(hooks));
    assert_eq!(found["advice"]["trial"]["incidents"], json!([]));
}

#[test]
fn control_characters_of_a_log_do_not_reach_the_terminal() {
    let printed = answer(&[&(week() + &burst(NOON, 900, ATTACKER, "/\u{1b}[2J\u{9b}"))]);
    assert!(
        printed.contains("had 1 incident") && !printed.contains(['\u{1b}', '\u{9b}']),
        "{printed}"
    );
}

#[test]
fn a_daily_scan_is_not_the_usual_level_but_steady_errors_are() {
    let failed = |log: String| log.replace("\" 200 ", "\" 404 ");
    let scans = (0..7).map(|day| failed(burst(day * DAY + 500, 400, ATTACKER, "/.env")));
    assert_has(
        &answer(&[&(week() + &String::from_iter(scans))]),
        &["has 20 requests", "7 smaller bursts"],
    );
    let steady = failed(calm(4 * 3_600, 60, 120));
    assert_has(&answer(&[&steady]), &["No minute stood out", "pages=360&"]);
}
