//! Time comes from the log, and an outage of ours is not the agents' absence.

use crate::{
    scenario::{Case, Decision, Histogram, Opinion, Scenario, majority},
    testing::{TestDriver, twin::Twins},
};
use common::schema::{
    Cause, CheckFields, Event, MuteAgent, ObjectState, Phase, SetAcknowledgement, SiteAttackReport,
    SiteAttackVerdict::{self, Clear, UnderAttack},
};

use super::Sites;

const SITE: &str = "shop.example.com";
const T0: i64 = 1_700_000_000_000;
const MINUTE: i64 = 60_000;
/// When the outage of most tests ends.
const BACK: i64 = T0 + 5 * MINUTE;

pub(super) fn report(
    site: &str,
    agent: &str,
    verdict: SiteAttackVerdict,
    at_ms: i64,
) -> SiteAttackReport {
    SiteAttackReport {
        object_id: site.to_owned(),
        agent_id: agent.to_owned(),
        verdict,
        observed_at_ms: at_ms,
        sequence: 0,
        attack_kind: None,
        requests_per_second: None,
        detail: None,
    }
}

/// Looks at the time and at its previous verdict. With `PANICS`, it panics if an object has no votes.
struct Fading<const PANICS: bool>;

impl<const PANICS: bool> Scenario for Fading<PANICS> {
    const NAME: &'static str = "fading";
    const REPORT_SCHEMA: &'static str = Sites::REPORT_SCHEMA;
    type Report = SiteAttackReport;
    type Read<'r> = SiteAttackReport;
    type Verdict = SiteAttackVerdict;
    type Tally = Histogram;
    type Rules = majority::Rules;

    fn new(_: Self::Rules) -> Self {
        Self
    }

    fn opinion<'r>(&self, report: &'r SiteAttackReport) -> Opinion<'r, f64> {
        let vote = f64::from(report.verdict == UnderAttack) * 10.0;
        Opinion::new(
            &report.object_id,
            &report.agent_id,
            vote,
            report.observed_at_ms,
        )
    }

    fn freshness_ms(&self) -> i64 {
        MINUTE
    }

    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<SiteAttackVerdict> {
        assert!(!PANICS || case.votes().count() > 0, "no votes");
        let limit = if case.was(UnderAttack) { 2.0 } else { 5.0 };
        Decision::Verdict([Clear, UnderAttack][usize::from(case.fading_mean() >= limit)])
    }

    fn decides_every_ms(&self) -> Option<i64> {
        Some(7_000)
    }
}

trait SiteScenario: Scenario<Report = SiteAttackReport, Rules: Default> {
    fn twins() -> Twins<Self> {
        let sites = ["a.example", "b.example", "c.example"];
        Twins::new(Self::new(Self::Rules::default()), sites, |random, seen| {
            let verdict = if seen.is_trouble { UnderAttack } else { Clear };
            SiteAttackReport {
                requests_per_second: Some(random.pick(&[10.0, 500.0, 9_000.0])),
                ..report(seen.object_id, seen.agent_id, verdict, seen.at_ms)
            }
        })
    }

    fn site() -> Site<Self> {
        Site(TestDriver::new(Self::new(Self::Rules::default()), T0))
    }
}

impl<S: Scenario<Report = SiteAttackReport, Rules: Default>> SiteScenario for S {}

struct Site<S: Scenario>(TestDriver<S>);

impl<S: SiteScenario> Site<S> {
    /// Each letter is an agent.
    fn send(&mut self, agents: &str, verdict: SiteAttackVerdict, at_ms: i64) {
        self.send_check(agents, verdict, at_ms, &CheckFields::default());
    }

    fn send_check(
        &mut self,
        agents: &str,
        verdict: SiteAttackVerdict,
        at_ms: i64,
        check: &CheckFields,
    ) {
        for agent in agents.chars() {
            (self.0).report_check(
                SITE,
                &report(SITE, &agent.to_string(), verdict, at_ms),
                check,
            );
            self.0.commit();
            self.0.crash();
        }
    }

    /// Forgets what was published before the outage.
    fn outage_until(&mut self, at_ms: i64) {
        self.0.transitions();
        self.0.outage_until(at_ms);
    }

    fn mute(&mut self, agent: &str) {
        self.0.command(&MuteAgent {
            key: "agents-0".to_owned(),
            agent_id: agent.to_owned(),
            operator: None,
            note: None,
            expires_at_ms: None,
            issued_at_ms: self.0.now_ms(),
        });
    }

    fn state(&mut self) -> ObjectState {
        self.0.state(SITE).unwrap()
    }

    #[track_caller]
    fn assert_published(&mut self, expected: &[(&str, i64)]) {
        let states = Vec::from_iter(self.0.transitions().into_iter().filter_map(|one| one.1));
        let found = states.iter().map(|state| (&*state.verdict, state.since_ms));
        assert_eq!(Vec::from_iter(found), expected);
    }
}

fn valid_until(at_ms: i64) -> CheckFields {
    let mut check = CheckFields::named("probe");
    check.valid_until_ms = Some(at_ms);
    check
}

#[test]
fn twins_agree() {
    Sites::twins().assert_equal();
}

#[test]
fn twins_agree_if_the_decision_depends_on_the_time() {
    Fading::<false>::twins().assert_equal();
}

#[test]
fn verify_does_not_begin_where_compaction_has_removed_the_mutes() {
    Sites::twins().check(2_250).unwrap();
}

#[test]
fn verify_finds_no_difference_if_compaction_has_left_the_last_of_two_equal_states() {
    Fading::<false>::twins().check(1_977).unwrap();
}

#[test]
fn twins_differ_by_the_wall_clock() {
    let error = Sites::twins().with_wall_clock().check(1).unwrap_err();
    assert!(error.to_string().contains("publish different"), "{error}");
}

#[test]
fn a_late_timer_takes_effect_at_its_due_time_and_before_the_next_report() {
    let mut site = Sites::site();
    site.send("ab", Clear, T0);
    site.0.transitions();
    site.0.hold_timers(true);
    site.0.advance_to(BACK);
    site.send("ab", Clear, BACK);
    site.assert_published(&[("UNDETERMINED", T0 + MINUTE), ("CLEAR", BACK)]);
}

#[test]
fn no_verdict_changes_if_the_agents_report_again_after_an_outage() {
    // The second outage ends just before the votes expire.
    for back_ms in [BACK, T0 + MINUTE - 1] {
        for (most, few) in [(Clear, UnderAttack), (UnderAttack, Clear)] {
            let mut site = Sites::site();
            site.send("abc", most, T0);
            site.send("de", few, T0);
            site.outage_until(back_ms);
            // The minority is back first.
            site.0.advance_to(back_ms + 2);
            site.send("de", few, back_ms + 2);
            assert!(site.state().why.unwrap().contains("after an outage"));
            site.0.advance_to(back_ms + MINUTE - 1);
            site.send("abcde", most, back_ms + MINUTE - 1);
            site.0.advance_to(back_ms + MINUTE + 9);
            site.assert_published(&[]);
        }
    }
}

#[test]
fn a_fading_alarm_outlasts_an_outage() {
    let mut site = Fading::<false>::site();
    site.send("ab", UnderAttack, T0);
    site.outage_until(BACK);
    site.send("ab", UnderAttack, BACK);
    site.assert_published(&[]);
}

#[test]
fn agents_that_stay_away_are_silent_one_freshness_after_the_last_outage() {
    let mut site = Sites::site();
    site.send("ab", UnderAttack, T0);
    site.outage_until(BACK);
    site.0.advance_to(BACK + 1_000);
    site.0.outage_until(BACK + 9 * MINUTE);
    site.0.advance_to(BACK + 20 * MINUTE);
    site.assert_published(&[("UNDETERMINED", BACK + 10 * MINUTE)]);
    assert_eq!(site.state().incident.unwrap().phase, Phase::AgentsSilent);
}

#[test]
fn a_change_is_published_at_once_if_the_awaited_votes_make_no_difference() {
    let mut site = Sites::site();
    site.send("abc", Clear, T0);
    site.outage_until(BACK);
    site.send("ab", UnderAttack, BACK);
    site.assert_published(&[("UNDER_ATTACK", BACK)]);
}

#[test]
fn an_expired_vote_never_helps_to_raise_an_alarm() {
    let mut site = Sites::site();
    site.send("a", UnderAttack, T0);
    site.outage_until(BACK);
    site.send("b", UnderAttack, BACK);
    // These have waited at their agents.
    site.send("c", UnderAttack, T0 + MINUTE);
    site.send_check(
        "de",
        UnderAttack,
        T0 + MINUTE,
        &valid_until(T0 + 2 * MINUTE),
    );
    site.0.advance_to(BACK + 9 * MINUTE);
    site.assert_published(&[]);
}

#[test]
fn reports_that_have_waited_at_their_agents_change_nothing() {
    let mut site = Sites::site();
    site.send("ab", UnderAttack, T0);
    site.outage_until(BACK);
    for (agent, number) in ["a", "b"]
        .into_iter()
        .flat_map(|agent| (1..30).map(move |n| (agent, n)))
    {
        site.send(agent, UnderAttack, T0 + number * 10_010);
        site.0.advance_to(site.0.now_ms() + 10);
    }
    site.assert_published(&[]);
}

#[test]
fn an_announced_end_in_an_outage_waits_for_the_repeat() {
    // When the repeated trouble began, and the events of the incidents.
    let cases: [(_, &[Event]); 3] = [
        (None, &[Event::Over]),
        (Some(T0), &[]),
        (Some(BACK), &[Event::Over, Event::Began]),
    ];
    for (began_ms, expected) in cases {
        let mut site = Sites::site();
        site.send_check(
            "ab",
            UnderAttack,
            T0,
            &valid_until(T0 + 2 * MINUTE).began_at(T0),
        );
        site.0.set_acknowledgement(&SetAcknowledgement {
            object_id: SITE.to_owned(),
            operator: None,
            note: None,
            expires_at_ms: None,
            issued_at_ms: T0,
        });
        site.0.incident_events();
        site.outage_until(BACK);
        site.0.advance_to(BACK + 2 * MINUTE - 1);
        site.assert_published(&[]);
        if let Some(began_ms) = began_ms {
            let check = valid_until(BACK + 9 * MINUTE).began_at(began_ms);
            site.send_check("ab", UnderAttack, site.0.now_ms(), &check);
        }
        site.0.advance_to(BACK + 4 * MINUTE);
        let events = site.0.incident_events().into_iter().map(|one| one.event);
        assert_eq!(Vec::from_iter(events), expected);
        assert_eq!(site.state().acknowledgement.is_some(), expected.is_empty());
    }
}

#[test]
fn a_mute_ends_an_alarm_that_is_kept_after_an_outage() {
    let mut site = Sites::site();
    site.send("ab", UnderAttack, T0);
    site.outage_until(BACK);
    site.mute("a");
    site.assert_published(&[("UNDETERMINED", BACK)]);
    let state = site.state();
    assert_eq!(
        (state.cause, state.incident.unwrap().phase),
        (Cause::Override, Phase::Calm)
    );
}

#[test]
fn a_muted_agent_ends_no_incident() {
    for valid_ms in [-1, 3_000] {
        let mut site = Sites::site();
        site.mute("m");
        site.send("ab", UnderAttack, T0);
        site.0.advance_to(BACK);
        site.send_check("m", UnderAttack, BACK - 9, &valid_until(BACK + valid_ms));
        site.0.advance_to(BACK + 9 * MINUTE);
        assert_eq!(site.state().incident.unwrap().phase, Phase::AgentsSilent);
    }
}

#[test]
fn a_scenario_that_panics_at_a_timer_goes_on_with_the_next_report() {
    for is_timer_late in [false, true] {
        let mut site = Fading::<true>::site();
        site.send("a", Clear, T0);
        site.0.hold_timers(is_timer_late);
        site.0.advance_to(BACK);
        site.send("b", UnderAttack, BACK);
        site.assert_published(&[("CLEAR", T0), ("UNDER_ATTACK", BACK)]);
    }
}

#[test]
fn a_tick_that_has_lost_its_header_is_no_dead_letter() {
    let mut site = Sites::site();
    site.0.raw(Some(b"."), None);
    assert_eq!(site.0.dead_letters(), []);
}

#[test]
fn a_state_says_until_when_its_verdict_is_kept() {
    let mut site = Sites::site();
    site.send("ab", UnderAttack, T0);
    site.outage_until(BACK);
    for expected in [Some(BACK + MINUTE), None] {
        site.0.command(&SetAcknowledgement::new(SITE, BACK));
        let published: Option<ObjectState> = site.0.outputs().remove(0).1;
        assert_eq!(published.unwrap().kept_until_ms, expected);
        site.send("ab", UnderAttack, BACK);
    }
}
