//! Runs `backtest` on recordings, with each shipped rule file. No test here needs a server.

use std::{fs, process::Command};

use serde_json::{Value, json};

const ADDRESS_BAN: &str = include_str!("../../../scenarios/from-file/address-ban.toml");
const SITE_DOWN: &str = include_str!("../../../scenarios/from-file/site-down.toml");
const SITE_FLOOD: &str = include_str!("../../../scenarios/from-file/site-flood.toml");
const SITE_SLOW: &str = include_str!("../../../scenarios/from-file/site-slow.toml");
const NOON_MS: i64 = 1_769_860_800_000;

/// Three agents report these values of `field` in turn, one each second.
fn recording(object: &str, field: &str, values: &Value) -> String {
    let agents = ["a", "b", "c"].into_iter().cycle();
    let report = |((value, agent), second): ((&Value, &str), i64)| {
        let at_ms = NOON_MS + second * 1_000;
        json!({"object_id": object, "agent_id": agent, field: value, "observed_at_ms": at_ms})
            .to_string()
            + "\n"
    };
    values
        .as_array()
        .unwrap()
        .iter()
        .zip(agents)
        .zip(0..)
        .map(report)
        .collect()
}

fn backtest(today: &str, new: &str, reports: &str, flags: &[&str]) -> String {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [("today", today), ("new", new), ("reports", reports)] {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_state-service"));
    command.args([
        "backtest",
        "--recording=reports",
        "--today=scenario=today",
        "--scenario=new",
    ]);
    let output = command
        .args(flags)
        .env_clear()
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn bans_are_compared() {
    let reports = recording(
        "203.0.113.2",
        "verdict",
        &json!(["BANNED", "BANNED", "ALLOWED"]),
    ) + &recording(
        "203.0.113.3",
        "verdict",
        &json!(["BANNED", "BANNED", "BANNED"]),
    );
    let stricter = ADDRESS_BAN.replace("votes = 2", "votes = 3");
    let said = backtest(
        ADDRESS_BAN,
        &stricter,
        &reports,
        &["--until=2026-02-01T00:00:00Z"],
    );
    for line in [
        "Incidents: 0 with today's rules, 0 with the new ones",
        "BANNED: 2 with today's rules, 1 with the new ones",
        "Vanish: 1\n  2026-01-31 12:00:01  203.0.113.2  BANNED for 59m 59s, seen by 2 agents",
        "Stay: 1, noticed 1.0s later",
    ] {
        assert!(said.contains(line), "{said}");
    }
}

#[test]
fn the_result_of_a_rule_file_does_not_depend_on_the_other_one() {
    let (ip, site) = ("203.0.113.3", "shop.example");
    let bans = recording(ip, "verdict", &json!(["BANNED", "BANNED", "BANNED"]));
    let outage = recording(site, "verdict", &json!(["DOWN", "DOWN", "DOWN", "UP"]));
    let flood = recording(
        site,
        "requests_per_second",
        &json!([150, 200, 250, 400, 400, 400]),
    );
    let slow = recording(site, "latency_ms", &json!([50, 300, 300, 700, 700, 50]));
    for (one, from, to, reports) in [
        (ADDRESS_BAN, "votes = 2", "votes = 3", &bans),
        (ADDRESS_BAN, "10.0.0.0/8", "203.0.113.0/24", &bans),
        (SITE_DOWN, "votes = 2", "votes = 3", &outage),
        (SITE_FLOOD, "from = 1000", "from = 600", &flood),
        (SITE_SLOW, "from = 200", "from = 600", &slow),
    ] {
        let other = one.replace(from, to);
        let sides = |today, new| {
            let result: Value =
                serde_json::from_str(&backtest(today, new, reports, &["--json"])).unwrap();
            let troubles = result["troubles"].as_array().unwrap();
            ["today", "new"]
                .map(|side| Vec::from_iter(troubles.iter().map(|both| both[side].clone())))
        };
        let [of_one, of_other] = sides(one, &other);
        assert_ne!(of_one, of_other, "{to}");
        assert_eq!(sides(&other, one), [of_other, of_one], "{to}");
    }
}
