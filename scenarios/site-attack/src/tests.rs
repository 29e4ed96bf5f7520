//! Tests the rules of the scenario. The engine tests what all scenarios have, such as expiry, overrides and incidents.

use common::schema::{
    CheckFields, SITE_ATTACK_REPORT, SiteAttackReport,
    SiteAttackVerdict::{Clear, UnderAttack},
    UNDETERMINED,
};
use engine::testing::{TestDriver, assert_agents_for_alarm};

use super::*;

const T0: i64 = 1_700_000_000_000;
const SITE: &str = "shop.example.com";

fn driver(rules: majority::EdgeRules) -> TestDriver<SiteAttackScenario> {
    TestDriver::new(SiteAttackScenario::new(rules), T0)
}

fn report(agent: &str, verdict: SiteAttackVerdict) -> SiteAttackReport {
    SiteAttackReport {
        object_id: SITE.into(),
        agent_id: agent.into(),
        verdict,
        observed_at_ms: T0,
        sequence: 1,
        attack_kind: None,
        requests_per_second: None,
        detail: None,
    }
}

#[test]
fn the_majority_decides_unless_edges_count_together() {
    let cases: [(&[SiteAttackVerdict], &str, &str); 4] = [
        (&[Clear], UNDETERMINED, "CLEAR"),
        (&[UnderAttack], UNDETERMINED, "UNDER_ATTACK"),
        (&[UnderAttack, Clear, Clear], "CLEAR", "UNDER_ATTACK"),
        (
            &[UnderAttack, UnderAttack, Clear],
            "UNDER_ATTACK",
            "UNDER_ATTACK",
        ),
    ];
    for (votes, by_majority, together) in cases {
        for (count_together, expected) in [(false, by_majority), (true, together)] {
            let mut rules = majority::EdgeRules::default();
            rules.count_together = count_together;
            let mut driver = driver(rules);
            for (agent, verdict) in ["a", "b", "c"].iter().zip(votes) {
                driver.report(SITE, &report(agent, *verdict));
            }
            assert_eq!(driver.state(SITE).unwrap().verdict, expected, "{votes:?}");
        }
    }
}

/// Plays the steps of `story`, and returns the verdict. `a!` and `a.` are ordinary votes of the agent `a`, for an attack and for none.
/// `a2` is an event about the attacker 2, of which three are needed. `~` lets all votes and events expire.
fn verdict_after(flags: &[&str], story: &str) -> String {
    let mut driver = TestDriver::<SiteAttackScenario>::with_flags(flags, T0);
    for step in story.split(' ') {
        let now_ms = driver.now_ms() + if step == "~" { 600_000 } else { 1_000 };
        driver.advance_to(now_ms);
        let (agent, what) = step.split_at(1);
        let report = SiteAttackReport {
            observed_at_ms: now_ms,
            ..report(agent, if what == "." { Clear } else { UnderAttack })
        };
        match what {
            "" => {}
            "!" | "." => driver.report(SITE, &report),
            attacker => {
                let event = CheckFields::named("log").event(3, Some(attacker));
                driver.report_check(SITE, &report, &event.valid_until(now_ms + 120_000));
            }
        }
    }
    driver.state(SITE).unwrap().verdict
}

#[test]
fn events_count_together_and_other_votes_need_their_quorum() {
    for (story, expected) in [
        ("a1 a2", "CLEAR"),
        ("a1 a2 a3", "UNDER_ATTACK"),
        ("a1 b2 c3", "UNDER_ATTACK"),
        ("a1 b1 c1", "CLEAR"),
        // A quiet log is no missing vote.
        ("a1 ~", "CLEAR"),
        ("a1 a2 a3 ~", "CLEAR"),
        ("m! ~ a1 a2 a3 ~", "CLEAR"),
        // Monitors and logs do not outvote each other.
        ("m. n. a1 a2 a3", "UNDER_ATTACK"),
        ("a1 b1 c1 m! n!", "UNDER_ATTACK"),
        ("a1 a! m!", "UNDER_ATTACK"),
        // One bad monitor wakes nobody.
        ("m!", UNDETERMINED),
        ("a1 m!", "CLEAR"),
        ("a1 a!", "CLEAR"),
        ("a1 m! n.", UNDETERMINED),
        // Silence does not end an alarm of monitors.
        ("m. n. ~", UNDETERMINED),
        ("a1 m! n! ~ a2", UNDETERMINED),
        ("a1 m! n! ~ m. n.", "CLEAR"),
    ] {
        assert_eq!(verdict_after(&[], story), expected, "{story}");
    }
}

#[test]
fn edges_vote_if_the_user_has_asked_for_a_vote() {
    for flag in ["--quorum=2", "--votes-for=UNDER_ATTACK=2", "--weight=a=1"] {
        for (story, expected) in [
            ("a1 a2 a3", UNDETERMINED),
            ("a1 b2 c3", "CLEAR"),
            ("a1 a2 a3 b1 b2 b3", "UNDER_ATTACK"),
        ] {
            assert_eq!(verdict_after(&[flag], story), expected, "{flag} {story}");
        }
    }
}

#[test]
fn a_vote_has_the_weight_of_its_agent_and_its_measurement_is_evidence() {
    let mut rules = majority::EdgeRules::default();
    rules.vote.rules.weight = vec![("waf".into(), 2)];
    let mut driver = driver(rules);
    let mut attack = report("waf", UnderAttack);
    attack.attack_kind = Some("http-flood".into());
    driver.report(SITE, &report("a", Clear));
    driver.report(SITE, &attack);
    let state = driver.state(SITE).unwrap();
    assert_eq!(state.verdict, "UNDER_ATTACK");
    assert_eq!(state.evidence.unwrap().kind, attack.attack_kind);
}

#[test]
fn simulated_agents_need_no_profile() {
    for (in_wave, expected) in [(false, "CLEAR"), (true, "UNDER_ATTACK")] {
        let mut driver = driver(majority::EdgeRules::default());
        let reports = agent_sim::profile::sample(SITE_ATTACK_REPORT, SITE, in_wave, T0);
        for report in reports.unwrap() {
            driver.report(SITE, &report);
        }
        assert!(driver.dead_letters().is_empty());
        assert_eq!(driver.state(SITE).unwrap().verdict, expected);
    }
}

#[test]
fn all_spellings_of_a_host_name_are_one_site() {
    let cases = [
        ("shop.example.com", "shop.example.com"),
        ("Shop.Example.COM", "shop.example.com"),
        ("shop.example.com.", "shop.example.com"),
        ("münchen.example", "xn--mnchen-3ya.example"),
        ("MÜNCHEN.example.", "xn--mnchen-3ya.example"),
        ("xn--mnchen-3ya.example", "xn--mnchen-3ya.example"),
        ("_dmarc.example.com", "_dmarc.example.com"),
        ("10.0.0.7", "10.0.0.7"),
        // Ids that are not host names stay as they are.
        ("Shop/Checkout", "Shop/Checkout"),
        ("Example.com:8443", "example.com:8443"),
        ("shop.example.com:443", SITE),
        ("Shop.example.com.:80", SITE),
        ("HTTPS://shop.example.com/", SITE),
        ("http://shop.example.com:443", SITE),
        (
            "https://münchen.example:8443/",
            "xn--mnchen-3ya.example:8443",
        ),
        ("https://intranet", "intranet"),
        (
            "https://shop.example.com/Login",
            "https://shop.example.com/Login",
        ),
        (
            "HTTPS://Shop.example.com.:443/Login?A",
            "https://shop.example.com/Login?A",
        ),
        ("München.example:8443/A", "xn--mnchen-3ya.example:8443/A"),
        ("https://me@shop.example.com", SITE),
        (
            "https://me:p@ss@shop.example.com/a@b",
            "https://shop.example.com/a@b",
        ),
        ("postgres://me:secret@DB:443/shop", "postgres://db:443/shop"),
        ("redis://me:secret@a:1,b:2", "redis://a:1,b:2"),
        ("Me@example.com", "Me@example.com"),
        ("2001:DB8:0::1", "2001:db8::1"),
        ("https://[2001:DB8:0::1]:443/", "2001:db8::1"),
        ("[2001:DB8:0::1]:5432", "[2001:db8::1]:5432"),
        ("http://[2001:DB8:0::1]/A", "[2001:db8::1]/A"),
        ("2001:DB8::/32", "2001:db8::/32"),
        ("example.com..", "example.com.."),
        ("ftp://shop.example.com", "ftp://shop.example.com"),
        ("queue:80", "queue:80"),
        ("2001:db8::80", "2001:db8::80"),
        ("192.0.2.0/24", "192.0.2.0/24"),
        ("a b", "a b"),
        (".", "."),
    ];
    for (id, canonical) in cases {
        assert_eq!(SiteAttackScenario::canonical(id), canonical, "{id}");
        assert_eq!(SiteAttackScenario::canonical(canonical), canonical, "{id}");
    }
    let mut driver = driver(majority::EdgeRules::default());
    for (agent, id) in [
        ("a", "Shop.Example.com"),
        ("b", "https://shop.example.com.:443/"),
        ("c", SITE),
    ] {
        let report = SiteAttackReport {
            object_id: id.into(),
            ..report(agent, UnderAttack)
        };
        driver.report(id, &report);
    }
    let state = driver.state("SHOP.example.com").unwrap();
    assert_eq!((state.object_id.as_str(), state.votes.len()), (SITE, 3));
    assert!(driver.dead_letters().is_empty());
}

#[test]
fn the_watchdog_knows_how_many_agents_an_alarm_needs() {
    for (flags, expected) in [
        (&[][..], 2),
        (&["--quorum=12"], 12),
        (&["--weight=a=5"], 2),
        (&["--votes-for=UNDER_ATTACK=3"], 3),
        (&["--votes-for=UNDER_ATTACK=3", "--weight=a=2"], 2),
        (&["--votes-for=UNDER_ATTACK=3", "--weight=a=0"], 4),
        (&["--count-together"], 1),
    ] {
        assert_agents_for_alarm::<SiteAttackScenario>(
            flags,
            SITE,
            |agent, _| report(agent, UnderAttack),
            &["UNDER_ATTACK"],
            expected,
        );
    }
}
