//! What `backtest` says about a log that may not mean what it seems to.

use super::logs::backtest;

/// A line for each number below `count`. `parts` gives what comes before the time, the status, and what comes at the end.
fn log(count: u32, parts: impl Fn(u32) -> (String, u16, &'static str)) -> String {
    let line = |number: u32| {
        let (start, status, end) = parts(number);
        let time = format!("31/Jan/2026:12:{:02}:{:02} +0000", number / 60, number % 60);
        format!("{start} - - [{time}] \"GET / HTTP/1.1\" {status} 0 \"-\" \"-\"{end}\n")
    };
    (0..count).map(line).collect()
}

fn visitors(count: u32, status: u16) -> String {
    log(count, |number| {
        (format!("203.0.113.{}", number % 200), status, "")
    })
}

fn scanner_behind_a_cloud() -> String {
    log(60, |number| {
        (format!("192.0.2.{number}"), 403, " \"203.0.113.9\"")
    })
}

fn printed(flags: &str, files: &[String]) -> String {
    backtest(&format!("--count-together {flags}"), files).1
}

#[test]
fn each_doubt_is_said_with_its_remedy() {
    let client_first = log(60, |number| {
        (format!("203.0.113.{number} 192.0.2.1"), 403, "")
    });
    let errors = "2026/01/31 12:00:00 [error] 7#7: *1 open() failed\n".repeat(20);
    let cases = [
        (
            vec![scanner_behind_a_cloud()],
            "name them in --trusted-proxy",
        ),
        (
            vec![visitors(60, 200), visitors(60, 200)],
            "have counted twice",
        ),
        (vec![client_first], "sites are addresses"),
        (vec![visitors(600, 503)], "limit_req_status 429"),
        (vec![visitors(600, 401)], "got status 401"),
        (vec![errors], "take the access log"),
    ];
    let calm = printed("", &[visitors(600, 200)]);
    for (files, expected) in cases {
        let said = printed("", &files);
        assert!(said.contains(expected), "{expected}: {said}");
        assert!(!calm.contains(expected), "{expected}: {calm}");
    }
}

#[test]
fn a_scanner_behind_trusted_proxies_is_no_incident() {
    let files = [scanner_behind_a_cloud()];
    assert!(printed("", &files).contains("had 1 incident"));
    let said = printed("--trusted-proxy 192.0.2.0/24", &files);
    assert!(
        !said.contains("had 1 incident") && !said.contains("Warning"),
        "{said}"
    );
}

/// Three visitors, and then 150 requests of one client. Each comes from `peer`, which appends `own` to the client's address.
fn flood_behind(peer: &str, own: &str) -> [String; 1] {
    let line = |number: u32| {
        let client = if number < 3 {
            format!("192.0.2.{number}")
        } else {
            "198.51.100.7".to_owned()
        };
        format!(
            "{peer} - - [31/Jan/2026:12:00:{:02} +0000] \"GET / HTTP/1.1\" 200 0 \"-\" \"-\" \"{client}{own}\"\n",
            number / 30
        )
    };
    [(0..153).map(line).collect()]
}

#[test]
fn a_load_balancer_is_never_named_as_the_client() {
    let client = "from    198.51.100.7 (98 %)";
    let hidden = "from    unknown clients behind 203.0.113.80 (100 %)";
    let cases = [
        ("", "35.191.0.9", ",203.0.113.80", client),
        (
            "--trusted-proxy 35.191.0.0/16",
            "35.191.0.9",
            ",203.0.113.80",
            client,
        ),
        (
            "--trusted-proxy 203.0.113.80",
            "35.191.0.9",
            ",203.0.113.80",
            client,
        ),
        ("--trusted-proxy 203.0.113.80", "203.0.113.80", "", client),
        ("", "203.0.113.80", "", hidden),
        ("", "10.0.0.1", ",203.0.113.80", hidden),
    ];
    for (flags, peer, own, expected) in cases {
        let said = printed(&format!("--pages 100 {flags}"), &flood_behind(peer, own));
        assert!(said.contains(expected), "{flags} {peer}: {said}");
        assert_eq!(
            said.contains("--trusted-proxy"),
            expected == hidden,
            "{said}"
        );
    }
}
