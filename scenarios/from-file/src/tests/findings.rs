//! A rule file counts findings, and their incident keeps the worst ones.

use engine::{
    scenario::Scenario as _,
    schema::{Capability, CheckFields, IncidentDetails, MuteAgent, UnmuteAgent},
    testing::twin::Twins,
};
use itertools::Itertools as _;
use serde_json::json;

use super::hosts::{self, HOST, HOUR_MS, Host, report, scenario};
use crate::{File, FromFile};

const RISK: &str = include_str!("../../../../examples/findings/risk.toml");
const TACTICS: &str = include_str!("../../../../examples/findings/tactics.toml");
pub(super) const RULES: &str = r#"
name = "hosts"
freshness = "1h"
finding = "reason"
fields = { reason = "text", tactic = "text", score = "number", team = "text" }

[[verdicts]]
name = "CLEAN"
severity = "normal"

[[verdicts]]
name = "AT_RISK"
severity = "warning"
when = [{ sum = { score = 100 } }]

[[verdicts]]
name = "COMPROMISED"
severity = "critical"
hold = true
when = [{ votes = 2 }, { distinct = { tactic = 3, reason = 4 } }]
"#;

impl Host {
    fn find(&mut self, agent_id: &str, verdict: &str, reason: &str, score: u32) {
        self.say(agent_id, verdict, json!({"reason": reason, "score": score}));
    }

    pub(super) fn details(&mut self) -> IncidentDetails {
        self.state().incident.unwrap().details.unwrap()
    }

    pub(super) fn kinds(&mut self) -> Vec<String> {
        let findings = self.details().findings.into_iter();
        findings.filter_map(|finding| finding.kind).collect()
    }

    fn why(&mut self) -> String {
        self.state().why.unwrap_or_default()
    }
}

#[test]
fn the_scores_of_a_day_add_up_and_a_repeat_counts_once() {
    let mut host = Host::new(RISK);
    for (hours, detection, risk, verdict, why) in [
        (
            0,
            "adware",
            50,
            "LOW",
            "risk 50 from 1 finding, AT_RISK from 101",
        ),
        (
            1,
            "adware",
            50,
            "LOW",
            "risk 50 from 1 finding, AT_RISK from 101",
        ),
        (
            1,
            "macro",
            50,
            "LOW",
            "risk 100 from 2 findings, AT_RISK from 101",
        ),
        (
            20,
            "beacon",
            70,
            "AT_RISK",
            "risk 170 from 3 findings, AT_RISK from 101",
        ),
        (
            5,
            "scan",
            10,
            "LOW",
            "risk 80 from 2 findings, AT_RISK from 101",
        ),
    ] {
        host.wait(hours * HOUR_MS);
        host.say(
            "edr",
            "AT_RISK",
            json!({"detection": detection, "risk": risk}),
        );
        assert_eq!((&*host.verdict(), &*host.why()), (verdict, why));
    }
}

#[test]
fn three_tactics_from_four_detections_of_a_week_are_an_intrusion() {
    // The tactic of each detection, the hours between them, and the result.
    for (tactics, hours, verdict) in [
        ("abca", 50, "INTRUSION"),
        ("abca", 60, "QUIET"),
        ("abc", 1, "QUIET"),
        ("ababab", 1, "QUIET"),
    ] {
        let mut host = Host::new(TACTICS);
        for (number, tactic) in tactics.chars().enumerate() {
            host.wait(hours * HOUR_MS);
            let fields = json!({"detection": number.to_string(), "tactic": tactic});
            host.say("edr", "INTRUSION", fields);
        }
        assert_eq!(host.verdict(), verdict, "{tactics} {hours}");
    }
}

#[test]
fn only_sensors_with_such_a_serious_finding_count_as_its_votes() {
    let mut host = Host::new(RULES);
    host.find("edr", "COMPROMISED", "shell", 10);
    host.find("ids", "AT_RISK", "scan", 10);
    assert_eq!(host.verdict(), "CLEAN");
    host.find("ids", "COMPROMISED", "beacon", 10);
    assert_eq!(
        host.why(),
        "COMPROMISED is held until an operator releases it; findings of 2 sensors, COMPROMISED from 2"
    );
}

#[test]
fn a_normal_report_ends_the_finding_that_it_names_or_all() {
    let mut host = Host::new(RULES);
    for reason in ["a", "b", "c"] {
        host.find("edr", "AT_RISK", reason, 50);
    }
    host.say("edr", "CLEAN", json!({"reason": "a"}));
    assert_eq!(host.why(), "score 100 from 2 findings, AT_RISK from 100");
    host.say("edr", "CLEAN", json!({}));
    assert_eq!((&*host.verdict(), &*host.why()), ("CLEAN", ""));
}

#[test]
fn a_negative_summand_is_a_dead_letter() {
    let mut host = Host::new(RULES);
    host.say("edr", "AT_RISK", json!({"reason": "a", "score": -1}));
    let letters = host.0.dead_letters();
    assert!(
        letters[0]
            .detail
            .contains("score must be a number from 0 on"),
        "{letters:?}"
    );
}

#[test]
fn at_the_limit_the_mildest_and_oldest_finding_gives_way() {
    let mut host = Host::new(RULES);
    host.find("edr", "AT_RISK", "oldest", 2);
    for number in 0..99 {
        host.find("edr", "AT_RISK", &format!("noise {number}"), 1);
    }
    host.find("edr", "COMPROMISED", "ransomware", 0);
    host.find("edr", "AT_RISK", "mildest", 0);
    assert_eq!(
        host.why(),
        "score 100 from 100 findings, AT_RISK from 100; milder or older findings left out: 2"
    );
    let details = host.details();
    assert_eq!(
        (details.findings.len(), details.findings_left_out),
        (100, 2)
    );
    let kinds = host.kinds();
    assert_eq!(
        [&kinds[0], &kinds[1], &kinds[99]],
        ["ransomware", "oldest", "noise 1"]
    );
    assert_eq!(host.0.dead_letters(), []);
    host.wait(2 * HOUR_MS);
    assert_eq!(host.why(), "");
}

#[test]
fn noise_displaces_no_finding_that_alone_has_its_tactic() {
    let mut host = Host::new(RULES);
    host.say(
        "edr",
        "AT_RISK",
        json!({"reason": "scan", "tactic": "discovery", "score": 1}),
    );
    for number in 0..100 {
        host.say(
            "edr",
            "AT_RISK",
            json!({"reason": number.to_string(), "tactic": "execution", "score": 2}),
        );
    }
    host.say(
        "edr",
        "AT_RISK",
        json!({"reason": "upload", "tactic": "exfiltration", "score": 1}),
    );
    let why = host.why();
    let expected = "3 values of tactic (discovery, execution, exfiltration) and 100 values of reason, COMPROMISED from 3 and 4";
    assert!(why.contains(expected), "{why}");
}

#[test]
fn a_milder_repeat_counts_only_after_the_worse_one_has_expired() {
    let mut host = Host::new(RULES);
    host.find("edr", "AT_RISK", "model", 100);
    host.wait(HOUR_MS / 2);
    host.find("edr", "AT_RISK", "model", 20);
    for why in [
        "score 100 from 1 finding, AT_RISK from 100",
        "score 20 from 1 finding, AT_RISK from 100",
        "",
    ] {
        assert_eq!(host.why(), why);
        host.wait(HOUR_MS / 2);
    }
}

#[test]
fn an_outage_prolongs_no_finding() {
    let mut host = Host::new(RULES);
    host.0.tick(false);
    host.find("edr", "AT_RISK", "model", 100);
    host.0.outage_until(host.0.now_ms() + 2 * HOUR_MS);
    host.wait(1_000);
    assert_eq!(host.verdict(), "CLEAN");
}

#[test]
fn a_critical_check_replaces_one_of_a_hundred_warnings() {
    let mut host = Host::new(&hosts::RULES.replace("votes = 2", "votes = 1"));
    for number in 0..=100 {
        let verdict = if number < 100 {
            "SUSPECT"
        } else {
            "COMPROMISED"
        };
        let finding = report("edr", verdict, host.0.now_ms() + number, json!({}));
        host.0
            .report_check(HOST, &finding, &CheckFields::named(&number.to_string()));
    }
    assert_eq!(host.verdict(), "COMPROMISED");
}

#[test]
fn an_incident_has_the_findings_from_before_the_alarm_and_publishes_each_new_kind() {
    let mut host = Host::new(hosts::RULES);
    let mut find = |agent_id, verdict, reason| {
        host.say(agent_id, verdict, json!({"reason": reason}));
        let published = host.0.transitions().pop().and_then(|(_, state)| state);
        published.and_then(|state| state.incident?.details?.cause)
    };
    for (agent_id, verdict, reason, published_cause) in [
        ("edr", "SUSPECT", "adware", None),
        ("edr", "SUSPECT", "toolbar", None),
        ("ids", "SUSPECT", "scan", Some("scan")),
        ("edr", "SUSPECT", "macro", Some("macro")),
        ("edr", "COMPROMISED", "ransomware", Some("ransomware")),
        ("edr", "SUSPECT", "adware", None),
        ("ids", "SUSPECT", "probe", Some("ransomware")),
    ] {
        assert_eq!(
            find(agent_id, verdict, reason).as_deref(),
            published_cause,
            "{reason}"
        );
    }
    assert_eq!(
        host.kinds(),
        ["ransomware", "probe", "macro", "scan", "toolbar", "adware"]
    );
}

#[test]
fn findings_from_the_time_of_a_mute_join_the_incident_after_it() {
    let mut host = Host::new(RULES);
    host.find("edr", "AT_RISK", "adware", 100);
    host.0.command(&MuteAgent {
        key: HOST.to_owned(),
        agent_id: "ids".to_owned(),
        issued_at_ms: host.0.now_ms(),
        ..MuteAgent::default()
    });
    host.find("ids", "AT_RISK", "scan", 5);
    assert_eq!(host.kinds(), ["adware"]);
    host.0.command(&UnmuteAgent {
        key: HOST.to_owned(),
        agent_id: "ids".to_owned(),
        issued_at_ms: host.0.now_ms(),
        ..UnmuteAgent::default()
    });
    host.wait(1_000);
    assert_eq!(host.kinds(), ["adware", "scan"]);
}

#[test]
fn an_incident_shows_each_verdict_with_its_reason_and_its_last_fields() {
    let mut host = Host::new(RULES);
    let start_ms = host.0.now_ms();
    host.say(
        "edr",
        "COMPROMISED",
        json!({"reason": "shell", "score": 100, "team": "shop"}),
    );
    host.find("ids", "COMPROMISED", "beacon", 10);
    host.say(
        "edr",
        "COMPROMISED",
        json!({"reason": "shell", "score": 120, "team": "data"}),
    );
    host.release();
    let details = host
        .0
        .incident_events()
        .pop()
        .unwrap()
        .incident
        .details
        .unwrap();
    let changes = details.changes.iter();
    let changes = changes.map(|one| {
        (
            one.at_ms - start_ms,
            &*one.verdict,
            one.why.as_deref().unwrap(),
        )
    });
    assert_eq!(
        changes.collect_vec(),
        [
            (
                1_000,
                "AT_RISK",
                "score 100 from 1 finding, AT_RISK from 100"
            ),
            (
                2_000,
                "COMPROMISED",
                "findings of 2 sensors, COMPROMISED from 2"
            ),
            (3_000, "CLEAN", "released by ann"),
        ]
    );
    assert_eq!(
        details.fields.unwrap().get("team").unwrap().to_string(),
        "data"
    );
    let shell = &details.findings[0];
    assert_eq!(
        (shell.first_rate, shell.at_ms),
        (Some(100.0), start_ms + 1_000)
    );
    assert_eq!(
        (shell.rate, shell.peak_ms),
        (Some(120.0), Some(start_ms + 3_000))
    );
}

#[test]
fn beside_the_previous_release_a_row_has_neither_past_findings_nor_changes() {
    let mut host = Host::new(RULES);
    host.0.run_release_with(Capability::PREVIOUS_LAYOUT);
    for score in [100, 120] {
        let finding = json!({"reason": "shell", "score": score});
        host.0.report(
            HOST,
            &report("edr", "AT_RISK", host.0.now_ms() + score, finding),
        );
    }
    let object = host.0.value(HOST).unwrap();
    let details = object.incident.unwrap().details.unwrap();
    assert_eq!(
        (details.changes.len(), details.findings[0].peak_ms),
        (0, None)
    );
    // The report of the first finding would make the row longer than that of a single one.
    let mut single = Host::new(RULES);
    single.0.run_release_with(Capability::PREVIOUS_LAYOUT);
    let finding = json!({"reason": "shell", "score": 120});
    single.0.report(
        HOST,
        &report("edr", "AT_RISK", single.0.now_ms() + 120, finding),
    );
    assert_eq!(host.row().len(), single.row().len());
}

#[test]
fn check_describes_the_conditions() {
    let expected = "  CLEAN needs no findings
  AT_RISK needs score 100
  COMPROMISED needs findings of 2 sensors, or 3 values of tactic and 4 values of reason, and is held until an operator releases it
a finding counts for 1h, and once for each reason of a sensor
a state has these fields: team";
    let described = File::parse(RULES).unwrap().describe();
    assert!(described.ends_with(expected), "{described}");
}

#[test]
fn a_mistake_in_a_condition_is_named_with_its_line() {
    for (right, wrong, mistake) in [
        (
            "finding = \"reason\"",
            "",
            "line 14: when: name the field that identifies a finding",
        ),
        (
            "finding = \"reason\"",
            "finding = \"score\"",
            "line 4: add score = \"text\" to [fields]",
        ),
        (
            "freshness = \"1h\"",
            "quorum = 2",
            "line 3: quorum does not apply to findings",
        ),
        (
            "score = 100",
            "tactic = 100",
            "line 14: add tactic = \"number\" to [fields]",
        ),
        (
            "tactic = 3",
            "tatic = 3",
            "line 20: add tatic = \"text\" to [fields]",
        ),
        (
            "score = 100",
            "score = 0",
            "line 14: when: write numbers above 0",
        ),
        (
            "{ votes = 2 }",
            "{}",
            "line 20: when: an entry needs votes, distinct or sum",
        ),
        (
            "{ votes = 2 }",
            "{ count = 2 }",
            "line 20: unknown field `count`",
        ),
        (
            "hold = true",
            "votes = 1",
            "line 20: when: write votes in one of its entries",
        ),
        (
            "\"warning\"",
            "\"normal\"",
            "line 14: when: only an alarm can have conditions",
        ),
    ] {
        let mistakes = File::parse(&RULES.replace(right, wrong)).unwrap_err();
        assert!(mistakes[0].starts_with(mistake), "{mistakes:?}");
    }
    let mut rules = crate::Rules::from(File::parse(RULES).unwrap());
    rules.quorum = Some(2);
    assert!(FromFile::check(&rules)[0].starts_with("quorum: this scenario counts findings"));
}

#[test]
fn twins_agree() {
    let twins = Twins::new(scenario(RULES), ["a", "b", "c"], |random, seen| {
        let alarm = random.pick(&["AT_RISK", "AT_RISK", "COMPROMISED"]);
        let report = json!({
            "object_id": seen.object_id, "agent_id": seen.agent_id, "observed_at_ms": seen.at_ms,
            "verdict": if seen.is_trouble { alarm } else { "CLEAN" },
            "reason": random.pick(&[None, Some("a"), Some("b"), Some("c"), Some("d")]),
            "tactic": random.pick(&["x", "y", "z"]),
            "score": random.pick(&[None, Some(10.0), Some(60.0)]),
        });
        serde_json::from_value(report).unwrap()
    });
    twins.assert_equal();
}

#[test]
fn no_alarm_expires_while_the_repeats_of_its_findings_may_be_missing() {
    for (is_missing, expected) in [(false, "CLEAN"), (true, "AT_RISK")] {
        let mut host = Host::new(RULES);
        let began_ms = host.0.now_ms();
        host.0.written_at(began_ms);
        host.find("edr", "AT_RISK", "model", 100);
        for _ in 0..2 * HOUR_MS / 5_000 {
            host.wait(5_000);
            host.0.tick_without(is_missing.then_some(began_ms + 1));
        }
        assert_eq!(host.verdict(), expected);
        host.wait(HOUR_MS);
        host.0.tick(true);
        host.wait(1);
        assert_eq!(host.verdict(), "CLEAN");
    }
}
