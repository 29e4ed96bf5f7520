//! A steady status counts until it is overdue, with or without a check.

use common::schema::{Capability, CheckFields, MuteAgent, UnmuteAgent};
use streams::store::{OBJECT, row_key};

use super::*;

const SECOND: i64 = 1_000;

struct Probes {
    driver: TestDriver<Sites>,
    check: CheckFields,
    /// How old a report is when it arrives.
    delay_ms: i64,
}

impl Probes {
    /// Probes with plain votes, and probes that name their check.
    fn both(flags: &[&str], delay_ms: i64) -> [Self; 2] {
        [CheckFields::default(), CheckFields::named("http")].map(|check| Self {
            driver: TestDriver::with_flags(flags, T0),
            check,
            delay_ms,
        })
    }

    /// The agents take turns, with this pause before each report. The object is read from its row each time.
    fn send(&mut self, agents: &str, verdict: SiteAttackVerdict, pause_s: i64) {
        for agent in agents.chars() {
            self.wait(pause_s * SECOND);
            let report = report(
                &agent.to_string(),
                verdict,
                self.driver.now_ms() - self.delay_ms,
                1,
            );
            self.driver.report_check(SITE, &report, &self.check);
        }
    }

    fn wait(&mut self, ms: i64) {
        self.driver.commit();
        self.driver.crash();
        self.driver.advance_to(self.driver.now_ms() + ms);
    }

    fn voters(&mut self) -> String {
        let state = self.driver.state(SITE).unwrap();
        state.votes.iter().map(|vote| &*vote.agent_id).collect()
    }

    fn row(&mut self) -> Vec<u8> {
        self.driver.commit();
        let row = self.driver.store().get(&row_key(OBJECT, SITE.as_bytes()));
        row.unwrap().unwrap().to_vec()
    }
}

#[test]
fn a_late_status_is_overdue_three_intervals_after_its_arrival() {
    for flags in [&[][..], &["--freshness=24h"]] {
        for mut probes in Probes::both(flags, 90 * SECOND) {
            probes.send(&"a".repeat(8), Clear, 10);
            probes.send("a", UnderAttack, 10);
            probes.wait(60 * SECOND - 1);
            assert_eq!(probes.voters(), "a", "{flags:?} {:?}", probes.check);
            probes.wait(1);
            assert_eq!(probes.voters(), "", "{flags:?} {:?}", probes.check);
        }
    }
}

#[test]
fn slow_probes_agree_unless_the_user_has_set_the_freshness() {
    for (flags, expected) in [(&[][..], "ab"), (&["--freshness=60s"], "b")] {
        for mut probes in Probes::both(flags, 0) {
            probes.send(&"ab".repeat(4), Clear, 150);
            probes.send("ab", UnderAttack, 150);
            assert_eq!(probes.voters(), expected, "{flags:?} {:?}", probes.check);
        }
    }
}

#[test]
fn a_copy_of_an_expired_status_does_not_count_again() {
    for mut probes in Probes::both(&[], 0) {
        probes.send(&"a".repeat(8), Clear, 10);
        probes.delay_ms = 100 * SECOND;
        probes.send("a", Clear, 100);
        assert_eq!(probes.voters(), "", "{:?}", probes.check);
    }
}

#[test]
fn the_end_of_a_mute_revives_only_what_was_reported_during_it() {
    for mut probes in Probes::both(&["--freshness=24h"], 0) {
        probes.send("ab", UnderAttack, 1);
        for agent in ["a", "b"] {
            let mut mute = MuteAgent::default();
            (mute.key, mute.agent_id, mute.issued_at_ms) =
                (SITE.into(), agent.into(), probes.driver.now_ms());
            probes.driver.command(&mute);
        }
        probes.send("b", UnderAttack, 1);
        probes.wait(SECOND);
        for agent in ["a", "b"] {
            let mut unmute = UnmuteAgent::default();
            (unmute.key, unmute.agent_id, unmute.issued_at_ms) =
                (SITE.into(), agent.into(), probes.driver.now_ms());
            probes.driver.command(&unmute);
        }
        probes.wait(SECOND);
        assert_eq!(probes.voters(), "b", "{:?}", probes.check);
    }
}

#[test]
fn beside_the_previous_release_a_row_has_nothing_that_it_cannot_read() {
    for layout in [Capability::PREVIOUS_LAYOUT, Capability::NEWEST_LAYOUT] {
        let [mut plain, mut named] = Probes::both(&["--freshness=24h"], 90 * SECOND);
        for probes in [&mut plain, &mut named] {
            probes.driver.run_release_with(layout);
            probes.send(&"a".repeat(8), Clear, 10);
        }
        let is_new = layout == Capability::NEWEST_LAYOUT;
        let exported = |row: &[u8]| {
            let names = voting::snapshot::Vocabulary::of::<Sites>();
            serde_json::to_value(voting::snapshot::export_object(SITE, row, &names).unwrap())
                .unwrap()
        };
        let pace = exported(&plain.row())["votes"][0]["pace"].as_u64().unwrap();
        assert_eq!(pace > u16::MAX.into(), is_new);
        assert_eq!(
            exported(&named.row())["votes"][0]["checks"][0]
                .get("pace")
                .is_some(),
            is_new
        );
    }
}

#[test]
fn a_commit_in_which_the_upgrade_ends_is_marked_as_that_of_an_earlier_release() {
    use streams::{
        store::{OBJECT_LAYOUT, keys::CLOCK},
        task::clock_row::{ClockRow, Discontinuity},
    };

    let mut driver = driver(majority::Rules::default());
    for (agent, layout) in [("a", Capability::PREVIOUS_LAYOUT), ("b", OBJECT_LAYOUT)] {
        driver.run_release_with(layout);
        let report = report(agent, UnderAttack, driver.now_ms(), 1);
        driver.report(&report.object_id, &report);
        driver.run_release_with(OBJECT_LAYOUT);
        driver.commit();
        let row = driver.store().get(&[CLOCK]).unwrap().unwrap();
        let noted = ClockRow::decode(&row).unwrap().discontinuities;
        assert_eq!(noted, Some((1, Discontinuity::EarlierRelease)));
    }
}
