//! An incident keeps what its agents found and what operators did, and an undo reverts only its own action.

use common::schema::{
    ActionKind, CheckFields, ClearAcknowledgement, ClearOverride, ClearSilence, Command, Incident,
    IncidentDetails, MuteAgent, SetAcknowledgement, SetPatternSilence, SetSilence, Undo, Undoing,
    UnmuteAgent, WithdrawVote,
};

use super::*;

const HOUR_MS: i64 = 3_600_000;

/// A site whose time passes a second before each record. After each record, it is read from its row.
struct Site(TestDriver<Sites>);

impl Site {
    fn new() -> Self {
        Self(driver(majority::Rules::default()))
    }

    fn attacked() -> Self {
        let mut site = Self::new();
        for agent in ["a", "b", "c"] {
            site.finds(agent, Some("flood"));
        }
        site
    }

    fn next_ms(&mut self) -> i64 {
        self.0.commit();
        self.0.crash();
        self.0.advance_to(self.0.now_ms() + 1_000);
        self.0.now_ms()
    }

    fn finds(&mut self, agent: &str, kind: Option<&str>) {
        self.checks(agent, kind, &CheckFields::default());
    }

    /// Without a kind, the agent says that the site is clear.
    fn checks(&mut self, agent: &str, kind: Option<&str>, check: &CheckFields) {
        let verdict = kind.map_or(Clear, |_| UnderAttack);
        let report = SiteAttackReport {
            attack_kind: kind.map(str::to_owned),
            ..report(agent, verdict, self.next_ms(), 1)
        };
        self.0.report_check(SITE, &report, check);
    }

    fn acknowledgement(&mut self, operator: &str) -> SetAcknowledgement {
        SetAcknowledgement {
            operator: Some(operator.into()),
            ..SetAcknowledgement::new(SITE, self.next_ms())
        }
    }

    /// Returns the time of the acknowledgement.
    fn acknowledge(&mut self, operator: &str) -> i64 {
        let command = self.acknowledgement(operator);
        self.0.command(&command);
        command.issued_at_ms
    }

    fn end_of_acknowledgement(&mut self) -> ClearAcknowledgement {
        ClearAcknowledgement {
            object_id: SITE.into(),
            operator: None,
            issued_at_ms: self.next_ms(),
        }
    }

    fn silence(&mut self, operator: &str) -> SetSilence {
        SetSilence {
            object_id: SITE.into(),
            operator: Some(operator.into()),
            note: None,
            expires_at_ms: T0 + HOUR_MS,
            issued_at_ms: self.next_ms(),
        }
    }

    /// Without patterns, the maintenance ends.
    fn maintenance(&mut self, operator: &str, patterns: &[&str]) -> SetPatternSilence {
        SetPatternSilence {
            key: "k".into(),
            id: "move".into(),
            objects: patterns.iter().map(|&pattern| pattern.into()).collect(),
            operator: Some(operator.into()),
            starts_at_ms: T0,
            expires_at_ms: T0 + 2 * HOUR_MS,
            issued_at_ms: self.next_ms(),
            ..SetPatternSilence::default()
        }
    }

    /// Returns why the undo was rejected.
    fn undo(&mut self, command: impl Command, by: &str, set_at_ms: Option<i64>) -> Option<String> {
        let operator = by.to_owned();
        let undo = Undo {
            operator,
            set_at_ms,
        };
        self.0.command(&Undoing { command, undo });
        self.0.dead_letters().pop().map(|letter| letter.detail)
    }

    fn incident(&mut self) -> Incident {
        self.0.state(SITE).unwrap().incident.unwrap()
    }

    fn details(&mut self) -> IncidentDetails {
        self.incident().details.unwrap()
    }

    /// Who has the object, and whom its incident names.
    fn holders(&mut self) -> [Option<String>; 2] {
        let acknowledgement = self.0.state(SITE).unwrap().acknowledgement;
        [
            acknowledgement.and_then(|one| one.operator),
            self.incident().taken.and_then(|one| one.operator),
        ]
    }

    fn actions(&mut self) -> Vec<String> {
        let actions = self.details().actions.into_iter();
        let lines = actions.map(|done| {
            let operator = done.operator.unwrap_or_default();
            let undo = if done.is_undo { "undo " } else { "" };
            let target = done.target.unwrap_or_default();
            format!("{operator} {undo}{:?} {target}", done.action)
        });
        lines.map(|line| line.trim_end().to_owned()).collect()
    }
}

fn both(operator: &str) -> [Option<String>; 2] {
    [Some(operator.into()), Some(operator.into())]
}

#[test]
fn the_archive_has_each_finding_and_the_cause_after_the_recovery() {
    let mut site = Site::new();
    site.finds("slow", Some("no such host"));
    site.finds("a", Some("expired"));
    assert_eq!(site.details().cause, None);
    site.finds("b", Some("expired"));
    site.finds("a", Some("expired"));
    for agent in ["a", "b", "slow"] {
        site.finds(agent, None);
    }
    site.0.advance_to(T0 + HOUR_MS);

    let over = site.0.incident_events().pop().unwrap().incident;
    let details = over.details.unwrap();
    let found = details.findings.iter();
    let found = found.map(|one| (&*one.agent_id, one.kind.as_deref().unwrap(), one.at_ms - T0));
    let expected = [
        ("a", "expired", 2_000),
        ("slow", "no such host", 1_000),
        ("b", "expired", 3_000),
    ];
    assert_eq!(Vec::from_iter(found), expected);
    assert_eq!(details.cause.as_deref(), Some("expired"));
}

#[test]
fn each_open_check_from_before_the_alarm_is_a_finding() {
    let mut site = Site::new();
    site.checks("a", Some("shell"), &CheckFields::named("z"));
    site.checks("a", Some("miner"), &CheckFields::named("y"));
    site.checks("a", None, &CheckFields::named("x"));
    site.finds("b", Some("rootkit"));
    let kinds = site
        .details()
        .findings
        .into_iter()
        .filter_map(|one| one.kind);
    assert_eq!(Vec::from_iter(kinds), ["shell", "miner", "rootkit"]);
}

#[test]
fn an_undo_does_not_take_the_incident_from_a_colleague() {
    let mut site = Site::attacked();
    let by_ann = site.acknowledge("ann");
    site.acknowledge("bob");
    let end = site.end_of_acknowledgement();
    let why = site.undo(end, "ann", Some(by_ann));
    assert_eq!(why.as_deref(), Some("bob has acknowledged it since"));
    assert_eq!(site.holders(), both("bob"));
    assert_eq!(site.actions(), ["ann Acknowledge", "bob Acknowledge"]);
}

#[test]
fn after_an_undo_the_incident_names_who_really_has_it() {
    let mut site = Site::attacked();
    let by_ann = site.acknowledge("ann");
    let end = site.end_of_acknowledgement();
    assert_eq!(site.undo(end, "ann", Some(by_ann)), None);
    assert_eq!(site.holders(), [None, None]);
    let again = site.end_of_acknowledgement();
    let why = site.undo(again, "ann", Some(by_ann));
    assert_eq!(why.as_deref(), Some("the acknowledgement has ended since"));

    site.acknowledge("bob");
    let by_eve = site.acknowledge("eve");
    let back = site.acknowledgement("bob");
    assert_eq!(site.undo(back, "eve", Some(by_eve)), None);
    assert_eq!(site.holders(), both("bob"));
    let expected = [
        "ann Acknowledge",
        "ann undo ClearAcknowledgement",
        "bob Acknowledge",
        "eve Acknowledge",
        "eve undo Acknowledge bob",
    ];
    assert_eq!(site.actions(), expected);
}

#[test]
fn an_undo_cannot_give_the_incident_to_somebody_who_never_had_it() {
    let mut site = Site::attacked();
    let forged = site.acknowledgement("bob");
    assert_eq!(site.undo(forged, "eve", None), None);
    assert_eq!(site.holders(), both("eve"));
}

#[test]
fn an_undo_of_a_silence_or_an_override_respects_a_later_one() {
    let mut site = Site::attacked();
    let silence = site.silence("bob");
    site.0.command(&silence);
    site.0.command(&SetState {
        operator: Some("bob".into()),
        ..SetState::new(SITE, "CLEAR", silence.issued_at_ms)
    });
    let own = site.silence("ann");
    let why = site.undo(own, "ann", None);
    assert_eq!(why.as_deref(), Some("bob has silenced it since"));
    let end = ClearOverride {
        object_id: SITE.into(),
        operator: None,
        issued_at_ms: site.next_ms(),
    };
    let why = site.undo(end, "ann", Some(T0));
    assert_eq!(why.as_deref(), Some("bob has overridden it since"));
}

#[test]
fn an_undo_does_not_turn_maintenance_into_a_silence_of_the_object() {
    let mut site = Site::attacked();
    let maintenance = site.maintenance("ann", &["*"]);
    site.0.command(&maintenance);
    let own = site.silence("bob");
    site.0.command(&own);
    let back = site.silence("ann");
    assert_eq!(site.undo(back, "bob", Some(own.issued_at_ms)), None);
    let end = site.maintenance("ann", &[]);
    site.0.command(&end);
    assert_eq!(site.0.state(SITE).unwrap().silence, None);
}

#[test]
fn each_action_is_in_the_incident_with_its_operator() {
    let mut site = Site::attacked();
    let operator = |name: &str| Some(name.to_owned());
    let silence = site.silence("ann");
    site.0.command(&silence);
    let issued_at_ms = site.next_ms();
    site.0.command(&ClearSilence {
        object_id: SITE.into(),
        operator: operator("bob"),
        issued_at_ms,
    });
    site.0.command(&WithdrawVote {
        object_id: SITE.into(),
        agent_id: "c".into(),
        operator: operator("cat"),
        issued_at_ms,
        ..WithdrawVote::default()
    });
    site.0.command(&MuteAgent {
        key: "k".into(),
        agent_id: "b".into(),
        operator: operator("dan"),
        issued_at_ms,
        ..MuteAgent::default()
    });
    let issued_at_ms = site.next_ms();
    site.0.command(&UnmuteAgent {
        key: "k".into(),
        agent_id: "b".into(),
        operator: operator("eve"),
        issued_at_ms,
    });
    site.0.command(&SetState {
        operator: operator("fay"),
        ..SetState::new(SITE, "CLEAR", issued_at_ms)
    });
    site.0.command(&ClearOverride {
        object_id: SITE.into(),
        operator: operator("gus"),
        issued_at_ms,
    });
    let expected = [
        "ann Silence",
        "bob ClearSilence",
        "cat WithdrawVote c",
        "dan MuteAgent b",
        "eve UnmuteAgent b",
        "fay SetState CLEAR",
        "gus ClearOverride",
    ];
    assert_eq!(site.actions(), expected);
}

#[test]
fn the_end_of_maintenance_has_its_name_even_if_the_task_crashes_before_the_sweep() {
    let mut site = Site::new();
    let maintenance = site.maintenance("ann", &["*"]);
    site.0.command(&maintenance);
    site.finds("a", Some("flood"));
    site.finds("b", Some("flood"));
    let end = site.maintenance("bob", &[]);
    let value = site.0.encode_command(&end);
    site.0.hold_timers(true);
    site.0.raw(Some(b"k"), Some(&value));
    site.finds("a", Some("flood"));
    assert_eq!(site.actions(), ["ann Silence", "bob ClearSilence"]);
    let last = site.0.stored(SITE).unwrap().transitions.remove(0).command;
    assert_eq!(last.unwrap().operator.as_deref(), Some("bob"));
}

#[test]
fn an_override_that_raises_the_alarm_is_its_first_action() {
    let mut site = Site::new();
    site.0.command(&SetState {
        operator: Some("ann".into()),
        ..SetState::new(SITE, "UNDER_ATTACK", T0)
    });
    let first = site.details().actions.remove(0);
    assert_eq!(first.action, ActionKind::SetState);
    assert_eq!(site.actions(), ["ann SetState UNDER_ATTACK"]);
}
