//! Tests the incident of an object, and its records in the incidents topic.

use common::schema::{Event, Incident, Pause, Phase, SetAcknowledgement};

use super::*;

/// A site whose agents `a`, `b` and `c` report when the test says so.
struct Site(TestDriver<Sites>);

impl Site {
    fn new() -> Self {
        let mut site = Self(driver(majority::Rules::default()));
        site.at(0, "abc", None);
        site
    }

    /// At this second, these agents report an attack with a rate, or that the site is clear.
    fn at(&mut self, second: i64, agents: &str, rate: Option<u16>) -> &mut Self {
        self.0.advance_to(ms(second));
        for agent in agents.chars() {
            let verdict = rate.map_or(Clear, |_| UnderAttack);
            let report = SiteAttackReport {
                attack_kind: rate.map(|rate| format!("flood-{rate}")),
                requests_per_second: rate.map(f64::from),
                ..report(&agent.to_string(), verdict, ms(second), second)
            };
            self.0.report(SITE, &report);
        }
        self
    }

    fn acknowledge(&mut self, operator: &str) -> &mut Self {
        self.0.set_acknowledgement(&SetAcknowledgement {
            operator: Some(operator.into()),
            ..SetAcknowledgement::new(SITE, self.0.now_ms())
        });
        self
    }

    fn incident(&mut self) -> Option<Incident> {
        self.0.state(SITE)?.incident
    }

    fn phase(&mut self) -> Option<Phase> {
        self.incident().map(|incident| incident.phase)
    }

    /// The new records of the incidents topic, each with its second.
    fn events(&mut self) -> Vec<(Event, i64)> {
        let events = self.0.incident_events().into_iter();
        events.map(|e| (e.event, (e.at_ms - T0) / 1_000)).collect()
    }
}

fn ms(second: i64) -> i64 {
    T0 + second * 1_000
}

#[test]
fn an_incident_has_the_whole_story_although_the_task_crashes() {
    let mut site = Site::new();
    let steps = [
        (10, "c", Some(50)),
        (15, "c", Some(70)),
        (20, "b", Some(60)),
        (25, "a", Some(900)),
        (30, "b", Some(80)),
        (40, "abc", None),
        (50, "ab", Some(100)),
        (55, "abc", None),
    ];
    for (second, agents, rate) in steps {
        site.at(second, agents, rate);
        if second == 40 {
            site.acknowledge("ann");
        }
        site.0.commit();
        site.0.crash();
    }
    site.acknowledge("bob").at(114, "", None);
    assert_eq!(site.phase(), Some(Phase::Calm));
    site.at(115, "", None);
    assert_eq!(site.incident(), None);
    assert_eq!(site.0.state(SITE).unwrap().acknowledgement, None);

    let events = site.0.incident_events();
    let told: Vec<_> = events
        .iter()
        .map(|e| (e.event, e.at_ms, e.operator.as_deref()))
        .collect();
    let expected = [
        (Event::Began, ms(20), None),
        (Event::Taken, ms(40), Some("ann")),
        (Event::Taken, ms(55), Some("bob")),
        (Event::Over, ms(115), None),
    ];
    assert_eq!(told, expected);
    assert!(
        events
            .iter()
            .all(|e| e.object_id == SITE && e.incident.id == events[0].incident.id)
    );
    let story = events[3].incident.clone();
    let (first, peak, taken) = (
        story.first_report.unwrap(),
        story.peak.unwrap(),
        story.taken.unwrap(),
    );
    assert_eq!((&*first.agent_id, first.at_ms), ("c", ms(10)));
    assert_eq!((story.began_ms, story.ended_ms), (ms(20), Some(ms(55))));
    assert_eq!(
        (peak.kind.as_deref(), peak.rate, peak.at_ms),
        (Some("flood-900"), Some(900), ms(25))
    );
    assert_eq!(
        story.pauses,
        [Pause {
            from_ms: ms(40),
            until_ms: ms(50),
            agents_silent: false
        }]
    );
    assert_eq!(story.agents, ["b", "c", "a"]);
    assert_eq!(
        (taken.operator.as_deref(), taken.at_ms),
        (Some("bob"), ms(55))
    );
}

#[test]
fn the_first_report_is_that_of_the_present_trouble() {
    type Steps<'a> = &'a [(i64, &'a str, Option<u16>)];
    let attack = Some(1);
    let cases: [(&str, Steps<'_>, (&str, i64)); 4] = [
        (
            "a false report is forgotten",
            &[
                (1, "a", attack),
                (2, "a", None),
                (3, "b", attack),
                (4, "c", attack),
            ],
            ("b", 3),
        ),
        (
            "so is an expired one",
            &[
                (1, "a", attack),
                (50, "bc", None),
                (70, "b", attack),
                (71, "c", attack),
            ],
            ("b", 70),
        ),
        (
            "new agents move the votes",
            &[
                (1, "b", attack),
                (2, "b", attack),
                (3, "0", attack),
                (4, "1", attack),
            ],
            ("b", 1),
        ),
        (
            "trouble from the incident before does not count",
            &[
                (1, "abc", attack),
                (2, "bc", None),
                (40, "a", attack),
                (40, "bc", None),
                (70, "a", attack),
                (71, "b", attack),
            ],
            ("a", 70),
        ),
    ];
    for (rule, steps, (agent, second)) in cases {
        let mut site = Site::new();
        for (second, agents, rate) in steps {
            site.at(*second, agents, *rate);
        }
        let first = site.incident().and_then(|incident| incident.first_report);
        let first = first.map(|first| (first.agent_id, first.at_ms));
        assert_eq!(first, Some((agent.to_owned(), ms(second))), "{rule}");
    }
}

#[test]
fn agents_that_have_said_clear_may_fall_silent() {
    let mut site = Site::new();
    site.at(1, "abc", Some(1))
        .at(10, "abc", None)
        .at(1_000, "", None);
    assert_eq!(site.events(), [(Event::Began, 1), (Event::Over, 70)]);
    // The end of an incident is not a transition.
    let states = site
        .0
        .transitions()
        .into_iter()
        .flat_map(|(_, state)| state);
    let verdicts: Vec<_> = states.skip(2).map(|state| state.verdict).collect();
    assert_eq!(verdicts, ["UNDER_ATTACK", "CLEAR", UNDETERMINED]);
}

#[test]
fn agents_that_die_during_an_attack_do_not_end_it() {
    let mut site = Site::new();
    // The votes for the attack expire first. For a moment, the others decide.
    site.at(1, "abc", Some(1))
        .at(5, "de", None)
        .at(62, "", None);
    assert_eq!(site.phase(), Some(Phase::Fading));
    site.at(10_000, "", None);
    assert_eq!(site.phase(), Some(Phase::AgentsSilent));
    site.at(10_001, "ab", None).at(10_100, "", None);
    assert_eq!(site.events(), [(Event::Began, 1), (Event::Over, 10_061)]);
}

#[test]
fn an_incident_that_is_set_to_normal_is_open_while_its_agents_say_alarm() {
    let mut site = Site::new();
    site.at(1, "abc", Some(1));
    site.0.set_state(&SetState::new(SITE, "CLEAR", ms(1)));
    site.at(50, "abc", Some(1)).at(100, "abc", Some(1));
    assert_eq!(site.phase(), Some(Phase::SetToNormal));
    site.at(110, "abc", None).at(200, "abc", Some(1));
    assert_eq!(site.incident(), None, "an override prevents a new incident");
    assert_eq!(site.events(), [(Event::Began, 1), (Event::Over, 170)]);
}

#[test]
fn an_operator_ends_an_incident_whose_agents_never_come_back() {
    let mut site = Site::new();
    site.at(1, "abc", Some(1)).at(500, "", None);
    site.0.set_state(&SetState::new(SITE, "CLEAR", ms(500)));
    site.at(600, "", None);
    site.0.clear_override(SITE);
    site.at(700, "ab", Some(1)).at(710, "", None).0.delete(SITE);
    let expected = [
        (Event::Began, 1),
        (Event::Over, 560),
        (Event::Began, 700),
        (Event::Deleted, 710),
    ];
    assert_eq!(site.events(), expected);
    site.0.assert_derived();
}
