//! An alarm with `hold` stays until an operator releases it.

use engine::{
    scenario::Scenario as _,
    schema::{CheckFields, Event, MuteAgent, Phase, UnmuteAgent},
    testing::twin::Twins,
};
use serde_json::json;
use streams::store::{OBJECT, row_key};

use super::hosts::{HOST, HOUR_MS, Host, MINUTE_MS, RULES, report, scenario};
use crate::{File, FromFile};

fn without_hold() -> String {
    RULES.replace(", hold = true", "")
}

fn mute(host: &mut Host, agent_id: &str) {
    host.0.command(&MuteAgent {
        key: HOST.to_owned(),
        agent_id: agent_id.to_owned(),
        issued_at_ms: host.0.now_ms(),
        ..MuteAgent::default()
    });
}

#[test]
fn neither_time_nor_votes_nor_mutes_end_the_alarm() {
    let changes: [fn(&mut Host); 4] = [
        |host| host.wait(100 * HOUR_MS),
        |host| host.both_say("CLEAN"),
        |host| host.both_say("SUSPECT"),
        |host| mute(host, "falco"),
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut host = Host::compromised(RULES);
        host.0.transitions();
        change(&mut host);
        assert_eq!(host.0.transitions(), [], "{case}");
        let state = host.state();
        assert_eq!(
            state.why.as_deref(),
            Some(
                "COMPROMISED is held until an operator releases it; raised by findings of 2 sensors, COMPROMISED from 2"
            )
        );
        assert!(state.is_held());
        assert_eq!(state.incident.unwrap().phase, Phase::Alarm, "{case}");
    }
}

#[test]
fn a_more_serious_verdict_replaces_the_held_one() {
    let critical_is_free = RULES.replace(
        "\"critical\", votes = 2, hold = true",
        "\"critical\", votes = 2",
    );
    for (rules, afterwards) in [(RULES, "COMPROMISED"), (&critical_is_free, "SUSPECT")] {
        let mut host = Host::new(rules);
        host.both_say("SUSPECT");
        host.both_say("COMPROMISED");
        assert_eq!(host.verdict(), "COMPROMISED");
        host.wait(2 * HOUR_MS);
        assert_eq!(host.verdict(), afterwards);
    }
}

#[test]
fn a_release_ends_the_incident_at_once_and_names_the_operator() {
    // With a quorum, an object without votes would be undetermined.
    for rules in [RULES, &RULES.replace("quorum = 0", "quorum = 2")] {
        let mut host = Host::compromised(rules);
        host.release();
        let published = host.published();
        assert_eq!(
            (&*published.verdict, &published.override_),
            ("CLEAN", &None)
        );
        assert_eq!(published.why.as_deref(), Some("released by ann"));
        assert_eq!(published.incident.unwrap().phase, Phase::Over);
        let end = host.0.incident_events().pop().unwrap();
        assert_eq!(
            (end.event, end.operator.as_deref()),
            (Event::Over, Some("ann"))
        );
        let last = host.0.stored(HOST).unwrap().transitions.remove(0);
        assert_eq!(last.command.unwrap().operator.as_deref(), Some("ann"));

        host.wait(HOUR_MS - 1);
        let state = host.state();
        assert_eq!((&*state.verdict, state.incident), ("CLEAN", None));
        // Findings from before the release can arrive for a day.
        host.wait(23 * HOUR_MS + 2 * MINUTE_MS);
        assert_eq!(host.0.state(HOST), None, "forgotten");
    }
}

#[test]
fn only_new_findings_raise_the_alarm_again() {
    let mut host = Host::compromised(RULES);
    let first = host.state().incident.unwrap().id;
    host.wait(1_000);
    let released_ms = host.0.now_ms();
    host.release();
    host.wait(1_000);
    for agent_id in ["falco", "wazuh", "late"] {
        let old = report(agent_id, "COMPROMISED", released_ms, json!({}));
        host.0.report(HOST, &old);
        host.0
            .report_check(HOST, &old, &CheckFields::named("shell"));
    }
    assert_eq!(host.state().votes, []);

    host.say("falco", "COMPROMISED", json!({}));
    assert_eq!(host.verdict(), "CLEAN");
    host.say("wazuh", "COMPROMISED", json!({}));
    let state = host.state();
    assert!(state.is_held());
    assert_ne!(state.incident.unwrap().id, first);
}

#[test]
fn a_release_discards_checks_and_muted_findings() {
    let mut host = Host::compromised(RULES);
    let finding = report("suricata", "COMPROMISED", host.0.now_ms(), json!({}));
    host.0
        .report_check(HOST, &finding, &CheckFields::named("beacon"));
    mute(&mut host, "falco");
    host.wait(1_000);
    host.release();
    host.0.command(&UnmuteAgent {
        key: HOST.to_owned(),
        agent_id: "falco".to_owned(),
        issued_at_ms: host.0.now_ms(),
        ..UnmuteAgent::default()
    });
    host.wait(1_000);
    assert_eq!(host.state().votes, []);
}

#[test]
fn a_repeated_release_hides_no_alarm() {
    let mut host = Host::compromised(RULES);
    host.release();
    host.wait(1_000);
    host.release();
    host.both_say("COMPROMISED");
    assert_eq!(host.verdict(), "COMPROMISED");
}

#[test]
fn a_temporary_override_only_hides_the_alarm() {
    for is_compromised_first in [true, false] {
        let mut host = Host::new(RULES);
        if is_compromised_first {
            host.both_say("COMPROMISED");
        }
        host.set("CLEAN", Some(2 * HOUR_MS));
        if !is_compromised_first {
            host.both_say("COMPROMISED");
        }
        assert_eq!(host.verdict(), "CLEAN");
        host.wait(3 * HOUR_MS);
        assert_eq!(host.verdict(), "COMPROMISED", "{is_compromised_first}");
    }
}

#[test]
fn an_alarm_that_only_an_operator_has_set_is_not_held() {
    let mut host = Host::new(RULES);
    host.set("COMPROMISED", Some(MINUTE_MS));
    host.wait(MINUTE_MS);
    assert_eq!(host.verdict(), "CLEAN");

    // Nor does its dismissal hide an alarm that is held.
    host.set("COMPROMISED", None);
    host.release();
    host.both_say("COMPROMISED");
    assert_eq!(host.verdict(), "COMPROMISED");
}

#[test]
fn a_deleted_object_is_not_held() {
    let mut host = Host::compromised(RULES);
    host.0.delete(HOST);
    host.say("falco", "COMPROMISED", json!({}));
    assert_eq!(host.verdict(), "CLEAN");
}

#[test]
fn the_rules_of_today_say_what_is_held() {
    let free = without_hold();
    for (before, after, expected) in [(&*free, RULES, "COMPROMISED"), (RULES, &free, "CLEAN")] {
        let rows = [(
            row_key(OBJECT, HOST.as_bytes()),
            Host::compromised(before).row(),
        )]
        .into();
        let mut new = Host::new(after);
        new.wait(2_000);
        new.0.restore(&rows);
        new.wait(HOUR_MS);
        assert_eq!(new.verdict(), expected);
    }
}

#[test]
fn check_describes_a_hold_and_rejects_one_of_a_normal_verdict() {
    let described = File::parse(RULES).unwrap().describe();
    let line = "COMPROMISED needs 2 or more votes, and is held until an operator releases it";
    assert!(described.contains(line), "{described}");
    let wrong = RULES.replace("\"normal\" }", "\"normal\", hold = true }");
    assert_eq!(
        File::parse(&wrong).unwrap_err(),
        ["line 7: hold: only a verdict with the severity warning or critical can be held"]
    );
}

#[test]
fn only_a_hold_changes_the_meaning() {
    let meaning = |rules: &str| FromFile::meaning(&File::parse(rules).unwrap().into()).unwrap();
    let free = meaning(&without_hold());
    assert!(free.ends_with("false, Some(60s))"), "{free}");
    assert_eq!(meaning(&RULES.replace("hold = true", "hold = false")), free);
    assert_ne!(meaning(RULES), free);
}

fn twins(rules: &str) -> Twins<FromFile> {
    Twins::new(scenario(rules), ["a", "b", "c"], |random, seen| {
        let alarm = random.pick(&["SUSPECT", "COMPROMISED"]);
        let report = json!({
            "object_id": seen.object_id, "agent_id": seen.agent_id, "observed_at_ms": seen.at_ms,
            "verdict": if seen.is_trouble { alarm } else { "CLEAN" },
            "team": random.pick(&[None, None, Some("shop"), Some("data")]),
            "port": random.pick(&[None, Some(443.0), Some(0.1)]),
        });
        serde_json::from_value(report).unwrap()
    })
}

#[test]
fn twins_agree() {
    let free = without_hold();
    twins(RULES).assert_equal();
    twins(&RULES.replace("quorum = 0", "quorum = 2")).assert_equal();
    twins(RULES).with_new_rules(scenario(&free)).assert_equal();
    twins(&free).with_new_rules(scenario(RULES)).assert_equal();
}
