//! Routes that select by fields, and the release of a held alarm.

use common::schema::Incident;

use super::*;

const TEAMS: &str = r#"
    [[routes]]
    name = "shop"
    recipients = ["shop@example.com"]
    fields = { team = "shop" }
    [[routes]]
    name = "data"
    recipients = ["data@example.com"]
    fields = { team = ["data", "storage"] }
"#;

impl World {
    fn of_team(&mut self, verdict: &str, team: Option<&str>) {
        let before = self.states.get("web").map(|state| state.verdict.clone());
        let mut state = state("web", before.as_deref(), verdict, self.now_ms);
        state.fields = team.map(|team| Fields::new().with("team", team));
        self.publish(state);
    }

    /// Publishes the end of an incident, as a release does.
    fn release(&mut self) {
        let mut incident = Incident::begin(b"web", "UNDER_ATTACK", Severity::Critical, 0);
        incident.close(self.now_ms);
        let mut state = state("web", Some("UNDER_ATTACK"), "CLEAR", self.now_ms);
        state.incident = Some(incident);
        self.publish(state);
    }

    fn messages(&self) -> Vec<&str> {
        let without_time = self.log.iter().filter_map(|line| line.split_once(' '));
        without_time.map(|(_, message)| message).collect()
    }
}

#[test]
fn a_team_gets_reminders_and_the_end_even_if_the_field_is_gone() {
    let mut world = World::new(TEAMS);
    world.of_team("UNDER_ATTACK", Some("storage"));
    world.until(100);
    world.change("web", |state| state.fields = None);
    world.until(200);
    world.restart();
    world.until(4_000);
    world.of_team("CLEAR", None);
    world.until(4_200);
    assert_eq!(
        world.messages(),
        [
            "data: UNDER_ATTACK web",
            "data: again UNDER_ATTACK web",
            "data: CLEAR web"
        ]
    );
}

#[test]
fn both_teams_get_the_end_if_the_field_changes_but_only_one_the_next_alarm() {
    let mut world = World::new(TEAMS);
    world.of_team("UNDER_ATTACK", Some("shop"));
    world.until(100);
    world.of_team("UNDER_ATTACK", Some("data"));
    world.until(200);
    world.of_team("CLEAR", Some("data"));
    world.until(400);
    world.of_team("UNDER_ATTACK", Some("data"));
    world.until(500);
    assert_eq!(
        world.messages(),
        [
            "shop: UNDER_ATTACK web",
            "data: UNDER_ATTACK web",
            "data: CLEAR web",
            "shop: CLEAR web",
            "data: UNDER_ATTACK web"
        ]
    );
}

#[test]
fn an_alarm_of_another_team_or_of_none_has_no_route() {
    for (team, is_unrouted) in [(Some("shop"), false), (Some("blog"), true), (None, true)] {
        let mut world = World::new(TEAMS);
        world.of_team("UNDER_ATTACK", team);
        assert_eq!(world.policy.is_unrouted("web"), is_unrouted, "{team:?}");
    }
}

#[test]
fn an_alarm_right_after_a_release_is_a_new_message() {
    let mut world = World::new(TEAMS);
    world.of_team("UNDER_ATTACK", Some("shop"));
    world.until(100);
    world.release();
    world.until(101);
    // The first team has not been notified of the release yet, so it must not be dropped.
    world.of_team("UNDER_ATTACK", Some("data"));
    world.until(200);
    world.release();
    world.until(220);
    assert_eq!(
        world.messages(),
        [
            "shop: UNDER_ATTACK web",
            "data: UNDER_ATTACK web",
            "shop: UNDER_ATTACK web",
            "data: CLEAR web",
            "shop: CLEAR web"
        ]
    );
}
