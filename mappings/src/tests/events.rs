//! Events, and the batches in which log shippers send them.

use super::*;

const IDS: &str =
    "object = '/site'\ntime = '/at'\n[events]\nthreshold = 2\nwithin = '1m'\ndistinct = '/from'";

fn event(from: &str, age_s: i64) -> Value {
    json!({"site": "shop", "at": NOW_MS / 1_000 - age_s, "from": from})
}

/// The items of a body that are not skipped, and the warnings.
fn kept(mapping: &str, query: &Value, body: &str) -> Vec<String> {
    let all = site_down();
    let found = lines(map(
        &all,
        &all.parse(mapping).unwrap(),
        with(json!({"agent": "x"}), query),
        body,
        NOW_MS,
    ));
    let short = |line: String| {
        line.split_once("until ")
            .map_or(line.clone(), |(_, end)| end.to_owned())
    };
    found
        .into_iter()
        .filter(|line| line != "skipped")
        .map(short)
        .collect()
}

#[test]
fn a_second_is_reduced_to_its_newest_attackers() {
    let at_ms = |from, ms: i64| with(event(from, 0), &json!({"at": NOW_MS - 1_000 + ms}));
    let body = json!([
        at_ms("192.0.2.1", 100),
        at_ms("2001:db8::1", 200),
        at_ms("2001:db8::2", 400),
        at_ms("::ffff:192.0.2.2", 300),
        event("192.0.2.3", 172_860),
    ]);
    let late = "4: an event of \"x\" about \"shop\" arrived 2days too late to count";
    let found = kept(IDS, &json!({}), &body.to_string());
    assert_eq!(
        found[..2],
        ["59 needs 2 192.0.2.2 #", "59 needs 2 2001:db8::/56 #"]
    );
    assert!(found.len() == 3 && found[2].starts_with(late), "{found:?}");
    assert_eq!(
        kept(IDS, &json!({"threshold": "9"}), &body.to_string())[0],
        "59 needs 9 192.0.2.1 #"
    );
}

#[test]
fn without_distinct_equal_lines_each_count() {
    let body = json!([event("a", 1), event("a", 1), event("b", 1)]).to_string();
    let found = kept(
        &IDS.replace("distinct", "#"),
        &json!({"threshold": "3"}),
        &body,
    );
    assert_eq!(found, ["59 needs 3 #"; 3]);
}

#[test]
fn a_bad_event_costs_no_other() {
    let [a, b] = ["a", "b"].map(|from| event(from, 0).to_string());
    for bad in [
        &a[..20],
        r#"{"from": "\ud800"}"#,
        r#"{"at": NaN}"#,
        "{}",
        "text",
    ] {
        for body in [format!("{a}\n{bad}\r\n{b}"), format!("[{a},\n{bad}\n,{b}]")] {
            let found = kept(IDS, &json!({}), &body);
            let mut good = [&*found[0], &*found[2]];
            good.sort_unstable();
            assert_eq!(good, ["60 needs 2 a #", "60 needs 2 b #"], "{body}");
        }
    }
}

#[test]
fn the_most_serious_vote_counts_across_chunks() {
    let mapping = "object = '/site'\nverdict = '/is'\nverdicts = { up = 'normal', slow = 'SLOW', down = 'alarm' }";
    let chunk = |is: &str| format!("{}\n", json!({"site": "shop", "is": is})).repeat(CHUNK_ITEMS);
    let found = kept(
        mapping,
        &json!({}),
        &["slow", "down", "up"].map(chunk).concat(),
    );
    assert_eq!(found, ["shop x SLOW", "shop x DOWN"]);
}

#[test]
fn an_alarm_counts_from_its_own_time() {
    let body = event("a", 172_800).to_string();
    let with_key = |key| {
        kept(
            &format!("object = '/site'\nvalid_for = '{{{{ 3600 }}}}'\n{key} = '/at'"),
            &json!({}),
            &body,
        )
    };
    assert_eq!(with_key("time"), ["-169200"]);
    assert!(with_key("valid_from")[0].contains("too late to count"));
}

#[test]
fn an_edge_sends_its_bans_and_releases() {
    let ban = |seconds| json!({"address": "192.0.2.1", "reason": "sshd", "seconds": seconds});
    let found =
        [60, 0].map(|seconds| votes("bans", json!({"agent": "edge"}), &ban(seconds)).remove(0));
    assert_eq!(
        found,
        [
            "192.0.2.1 edge DOWN [192.0.2.1] until 60 sshd",
            "192.0.2.1 edge UP [192.0.2.1] sshd"
        ]
    );
}

#[test]
fn mistakes_in_the_rule_are_named() {
    for (right, wrong, expected) in [
        ("= 2", "= 101", "threshold must be from 1 to 100"),
        ("'1m'", "'0s'", "within must be more than 0"),
        ("'1m'", "'soon'", "line 5"),
        ("distinct", "forwarded", "forwarded needs the key distinct"),
        ("time =", "agent =", "[events] needs the key time"),
        ("[events]", "began = '/at'\n[events]", "[events] replaces"),
    ] {
        let why = site_down().parse(&IDS.replace(right, wrong)).unwrap_err();
        assert!(why.starts_with(expected), "{why}");
    }
}

#[test]
fn a_damaged_value_costs_no_later_list_of_events() {
    let body = format!("{{\"all\":\n{}", json!({"all": [event("a", 0)]}));
    let found = kept(&format!("items = '/all'\n{IDS}"), &json!({}), &body);
    assert!(
        found[0].starts_with("not JSON") && found[1] == "60 needs 2 a #",
        "{found:?}"
    );
}
