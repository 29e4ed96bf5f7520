//! Expected agents that are silent or disagree.

use serde_json::{Value, json};

use super::*;
use crate::policy::agents::AgentList;

impl World {
    /// The service lists the expected agent `edge`, with these further fields.
    fn agent(&mut self, mut fields: Value) -> Vec<String> {
        fields["agent_id"] = "edge".into();
        fields["max_silence_ms"] = 1_000.into();
        self.list(json!({"agents": [fields], "truncated": false, "partial": false}))
    }

    fn list(&mut self, list: Value) -> Vec<String> {
        let list = serde_json::from_value(list).unwrap();
        self.policy.agents(list, self.now_ms)
    }

    /// The verdicts that were told, without `AGENT_`.
    fn verdicts(&self) -> String {
        let covers = self
            .accepted
            .iter()
            .flat_map(|(_, notice, _)| &notice.covers);
        covers.map(|c| c.verdict.replace("AGENT_", "")).join(" ")
    }
}

#[test]
fn each_change_is_told_once_also_after_restarts() {
    let status = |word: &str| match word {
        "ok" => json!({"silent": false, "disagrees": false}),
        "silent" => json!({"silent": true, "disagrees": false}),
        "disagrees" => json!({"silent": false, "disagrees": true}),
        "both" => json!({"silent": true, "disagrees": true}),
        "uncounted" => json!({"silent": false, "disagrees": null}),
        "muted" => json!({"silent": false, "disagrees": false, "mute": {"operator": null}}),
        _ => json!({"silent": null, "disagrees": null}),
    };
    for (history, told) in [
        ("ok unknown muted gone ok", ""),
        ("silent silent ok ok", "SILENT OK"),
        ("silent unknown partial truncated silent", "SILENT"),
        ("disagrees unknown uncounted disagrees", "DISAGREES"),
        ("silent uncounted", "SILENT OK"),
        ("disagrees both disagrees", "DISAGREES SILENT DISAGREES"),
        ("disagrees muted disagrees", "DISAGREES MUTED DISAGREES"),
        ("silent gone gone", "SILENT NOT_EXPECTED"),
    ] {
        let mut world = World::new(OPS);
        // Each step is longer than the time between reminders.
        for (word, step) in history.split(' ').zip(1..) {
            match word {
                "gone" | "partial" | "truncated" => world.list(
                    json!({"agents": [], "truncated": word == "truncated", "partial": word == "partial"}),
                ),
                _ => world.agent(status(word)),
            };
            world.until(step * 4_000);
            world.restart();
        }
        assert_eq!(world.verdicts(), told, "{history}");
        let is_open = told.ends_with("SILENT") || told.ends_with("DISAGREES");
        assert_eq!(world.policy.objects(), usize::from(is_open), "{history}");
        let mut covers = world.accepted.iter().flat_map(|(_, n, _)| &n.covers);
        assert!(covers.all(|cover| cover.story.is_none()));
    }
}

#[test]
fn a_silent_agent_is_told_only_after_planned_work() {
    let mut world = World::new(OPS);
    let alerting = json!({"problems": [], "planned_work": {"from_ms": 0, "until_ms": 500_000}});
    let agent = json!({"agent_id": "edge", "max_silence_ms": 1_000, "silent": true});
    let list =
        json!({"agents": [agent], "truncated": false, "partial": false, "alerting": alerting});
    for (second, told) in [(500, ""), (1_000, "SILENT")] {
        world.list(list.clone());
        world.until(second);
        assert_eq!(world.verdicts(), told);
    }
}

#[test]
fn people_who_get_the_outage_get_no_second_message_about_its_agent() {
    let list = |word: &str| {
        let outage = json!({"reason": "too_few_agents", "blocks_alarms": true, "detail": ""});
        let problems = Vec::from_iter((word == "too-few").then_some(outage));
        let agent = json!({"agent_id": "edge", "max_silence_ms": 1_000, "silent": word != "ok"});
        json!({"agents": [agent], "truncated": false, "partial": false, "alerting": {"problems": problems}})
    };
    for case @ (keys, is_watched, history, told) in [
        ("", true, "too-few ok", ""),
        ("", true, "spare ok", "SILENT OK"),
        ("", true, "too-few spare ok", "SILENT OK"),
        ("", true, "spare too-few ok", "SILENT OK"),
        ("", false, "too-few ok", "SILENT OK"),
        ("outages = false", true, "too-few ok", "SILENT OK"),
    ] {
        let mut world = World::new(&format!("{OPS}\n{keys}"));
        for (word, step) in history.split(' ').zip(1..) {
            let mut list: AgentList = serde_json::from_value(list(word)).unwrap();
            list.is_watched = is_watched;
            assert!(world.policy.agents(list, world.now_ms).is_empty());
            world.until(step * 200);
            world.restart();
        }
        assert_eq!(world.verdicts(), told, "{case:?}");
    }
}

#[test]
fn an_agent_that_flaps_is_one_warning() {
    let mut world = World::new(OPS);
    for step in 1..=20 {
        world.agent(json!({"silent": step % 2 == 1, "disagrees": false}));
        world.until(step * 20);
    }
    world.until(1_000);
    assert_eq!(world.verdicts(), "SILENT OK");
}

#[test]
fn routes_of_all_objects_report_agents_unless_they_say_otherwise() {
    for (keys, is_told) in [
        ("", true),
        ("transitions = ['* -> UNDER_ATTACK']", true),
        ("transitions = ['UNDER_ATTACK -> *']", true),
        ("agents = false", false),
        ("objects = ['*edge']", false),
        ("after = '1m'", false),
        ("objects = []\nagents = true", true),
        ("after = '1m'\nagents = true", true),
    ] {
        let mut world = World::new(&format!("{OPS}\n{keys}"));
        let unrouted = world.agent(json!({"silent": true}));
        assert_eq!(unrouted.is_empty(), is_told, "{keys}");
        assert!(world.agent(json!({"silent": true})).is_empty(), "{keys}");
        world.until(200);
        world.agent(json!({"silent": false}));
        world.until(400);
        let told = if is_told { "SILENT OK" } else { "" };
        assert_eq!(world.verdicts(), told, "{keys}");
    }
}
