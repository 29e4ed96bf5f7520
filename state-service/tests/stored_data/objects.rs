//! Restores a partition from the changelog of each release, and continues it.

use std::fs;

use common::schema::{
    CheckFields, SiteAttackReport,
    SiteAttackVerdict::{self, Clear, UnderAttack},
};
use engine::{
    scenario::Scenario,
    testing::{TestDriver, rules},
};
use serde_json::{Value, json};
use site_attack::SiteAttackScenario;
use streams::{
    store::{Store, StoreResources},
    task::source_position::SourcePosition,
};
use voting::object::{ExcludedVote, StoredCheck};

use crate::{Release, assert_contains, from_hex, records, schemas, to_json};

type Driver = TestDriver<SiteAttackScenario>;

const MINUTE_MS: i64 = 60_000;

/// The restored partition, at the time when the release was stopped.
fn restore(release: Release) -> Driver {
    let stopped_ms = release.json("objects.json")["stopped_ms"].as_i64().unwrap();
    let mut driver = empty_partition("--quorum=2", stopped_ms);
    driver.restore(&release.rows("changelog.txt"));
    driver
}

fn empty_partition(quorum: &str, now_ms: i64) -> Driver {
    let rules = rules::<SiteAttackScenario>(&[quorum, "--freshness=1h"]);
    let driver = TestDriver::new(SiteAttackScenario::new(rules), now_ms);
    for (id, schema) in schemas() {
        driver.register(id, &schema.to_string());
    }
    driver
}

fn report(
    driver: &Driver,
    site: &str,
    agent: &str,
    verdict: SiteAttackVerdict,
) -> SiteAttackReport {
    SiteAttackReport {
        object_id: site.to_owned(),
        agent_id: agent.to_owned(),
        verdict,
        observed_at_ms: driver.now_ms(),
        sequence: 1,
        attack_kind: None,
        requests_per_second: None,
        detail: None,
    }
}

fn vote(driver: &mut Driver, site: &str, agent: &str, verdict: SiteAttackVerdict) {
    driver.report(site, &report(driver, site, agent, verdict));
}

fn state(driver: &mut Driver, site: &str) -> Value {
    to_json(driver.state(site))
}

/// Lets time pass, while the source topic has no new records.
pub(crate) fn wait<S: Scenario>(driver: &mut TestDriver<S>, minutes: i64) {
    driver.advance_to(driver.now_ms() + minutes * MINUTE_MS);
    // Timers that wait for copies fire only after a tick.
    driver.tick(false);
    driver.advance_to(driver.now_ms());
}

/// The reports of an object, in the form of `objects.json`.
fn reports(driver: &Driver, site: &str) -> Value {
    let key = format!("o{site}");
    let row = driver.store().get(key.as_bytes()).unwrap().unwrap();
    let checks = StoredCheck::decode_all(&row).unwrap();
    let mut exclusions = ExcludedVote::decode_all(&row).unwrap();
    let mut reports = Vec::new();
    for vote in driver.stored(site).unwrap().slots {
        let exclusion = exclusions.remove(&vote.agent_id).unwrap_or_default();
        let checks = checks.iter().filter(|one| one.agent_id == vote.agent_id);
        reports.push(json!({
            "agent_id": vote.agent_id,
            "counted": vote.counted,
            "muted": exclusion.is_muted,
            "withdrawal": exclusion.withdrawal,
            "report": records::read(&vote.report),
            "checks": Vec::from_iter(checks.map(check)),
        }));
    }
    reports.into()
}

fn check(check: &StoredCheck) -> Value {
    let mut keys = Vec::from_iter(check.events.iter().map(|event| &event.key));
    keys.sort();
    json!({"open": check.is_open, "events": keys})
}

/// The transitions of an object, in the form of `objects.json`.
fn history(driver: &Driver, site: &str) -> Value {
    let mut history = Vec::new();
    for transition in driver.stored(site).unwrap().transitions {
        let mut entry = to_json(&transition);
        entry["verdict"] = match transition.verdict {
            None => "UNDETERMINED".into(),
            Some(index) => to_json([Clear, UnderAttack][usize::from(index)]),
        };
        for field in ["action", "operator", "note"] {
            entry[field] = entry["command"][field].clone();
        }
        history.push(entry);
    }
    history.into()
}

#[test]
fn each_object_has_the_state_the_reports_and_the_history_that_its_release_showed() {
    for release in Release(1).and_later() {
        let mut driver = restore(release);
        let responses = release.json("objects.json");
        for shown in responses["objects"].as_array().unwrap() {
            let site = shown["state"]["object_id"].as_str().unwrap();
            let found = json!({
                "state": state(&mut driver, site),
                "reports": reports(&driver, site),
                "history": history(&driver, site),
            });
            assert_contains(&found, shown, site);
        }
        assert!(driver.state("deleted.example").is_none());
    }
}

#[test]
fn an_upgrade_publishes_nothing() {
    for release in Release(1).and_later() {
        let mut driver = restore(release);
        wait(&mut driver, 1);
        assert_eq!(driver.transitions(), []);
    }
}

#[test]
fn the_restored_rows_have_the_digest_that_the_release_computed() {
    for release in Release(1).and_later() {
        let digest = restore(release).store().digest().unwrap();
        assert_eq!(
            release.rows("changelog.txt")[&b"z"[..]][..8],
            digest.to_be_bytes()
        );
    }
}

#[test]
fn stored_votes_count_together_with_new_ones() {
    for release in Release(1).and_later() {
        let mut driver = restore(release);
        vote(&mut driver, "lonely.example", "paris", UnderAttack);
        assert_eq!(
            state(&mut driver, "lonely.example")["verdict"],
            "UNDER_ATTACK"
        );

        let before = state(&mut driver, "attacked.example");
        vote(&mut driver, "attacked.example", "paris", Clear);
        let after = state(&mut driver, "attacked.example");
        assert_eq!(after["verdict"], "CLEAR");
        assert_eq!(after["version"], before["version"].as_i64().unwrap() + 1);
        if release >= Release(3) {
            assert_eq!(after["incident"]["id"], before["incident"]["id"]);
        }
    }
}

#[test]
fn overrides_and_votes_expire_at_their_time() {
    for release in Release(1).and_later() {
        let mut driver = restore(release);
        for (minutes, verdict) in [(25, "CLEAR"), (5, "UNDER_ATTACK"), (30, "UNDETERMINED")] {
            wait(&mut driver, minutes);
            assert_eq!(state(&mut driver, "overridden.example")["verdict"], verdict);
        }
        driver.assert_derived();
    }
}

#[test]
fn acknowledgements_and_silences_expire_at_their_time() {
    for release in Release(2).and_later() {
        let mut driver = restore(release);
        for (minutes, operator) in [(25, json!("ann")), (5, Value::Null)] {
            wait(&mut driver, minutes);
            let acknowledged = state(&mut driver, "acknowledged.example");
            assert_eq!(acknowledged["acknowledgement"]["operator"], operator);
            let silenced = state(&mut driver, "silenced.example");
            assert_eq!(silenced["silence"]["operator"], operator);
        }
    }
}

#[test]
fn mutes_and_withdrawals_apply_to_new_reports_until_they_expire() {
    for release in Release(4).and_later() {
        let mut driver = restore(release);
        vote(&mut driver, "new.example", "berlin", Clear);
        vote(&mut driver, "new.example", "oslo", Clear);
        vote(&mut driver, "withdrawn.example", "paris", Clear);
        for (minutes, verdict) in [(25, "UNDETERMINED"), (5, "CLEAR")] {
            wait(&mut driver, minutes);
            for site in ["new.example", "muted.example", "withdrawn.example"] {
                assert_eq!(state(&mut driver, site)["verdict"], verdict, "{site}");
            }
        }
    }
}

#[test]
fn a_check_counts_for_as_long_as_it_is_valid() {
    for release in Release(4).and_later() {
        let mut driver = restore(release);
        for (minutes, verdict) in [(115, "UNDER_ATTACK"), (5, "UNDETERMINED")] {
            wait(&mut driver, minutes);
            assert_eq!(state(&mut driver, "checked.example")["verdict"], verdict);
        }
    }
}

#[test]
fn a_pattern_silence_covers_new_objects_until_it_expires() {
    for release in Release(5).and_later() {
        let mut driver = restore(release);
        vote(&mut driver, "www.acme.example", "berlin", Clear);
        for (minutes, operator) in [(25, json!("ann")), (5, Value::Null)] {
            wait(&mut driver, minutes);
            for site in ["db.acme.example", "www.acme.example"] {
                let silence = &state(&mut driver, site)["silence"];
                assert_eq!(silence["operator"], operator, "{site}");
            }
        }
    }
}

#[test]
fn a_grace_period_continues_and_ends() {
    for release in Release(5).and_later() {
        let mut driver = restore(release);
        for (minutes, verdict) in [(1, "UNDER_ATTACK"), (5, "UNDETERMINED")] {
            wait(&mut driver, minutes);
            assert_eq!(state(&mut driver, "kept.example")["verdict"], verdict);
        }
    }
}

/// Both agents have repeated their vote every five minutes.
#[test]
fn a_steady_vote_expires_after_three_missed_repeats() {
    for release in Release(10).and_later() {
        let mut driver = restore(release);
        for (minutes, verdict) in [(13, "CLEAR"), (7, "UNDETERMINED")] {
            wait(&mut driver, minutes);
            assert_eq!(state(&mut driver, "steady.example")["verdict"], verdict);
        }
        assert_eq!(state(&mut driver, "calm.example")["verdict"], "CLEAR");
    }
}

#[test]
fn a_dismissal_ends_with_its_incident() {
    for release in Release(10).and_later() {
        let mut driver = restore(release);
        for site in ["dismissed.example", "overridden.example"] {
            vote(&mut driver, site, "berlin", Clear);
            vote(&mut driver, site, "paris", Clear);
        }
        wait(&mut driver, 20);
        assert!(state(&mut driver, "dismissed.example")["override"].is_null());
        assert!(state(&mut driver, "overridden.example")["override"].is_object());
    }
}

#[test]
fn an_incident_keeps_its_details_when_it_gets_new_ones() {
    for release in Release(10).and_later() {
        let mut driver = restore(release);
        let before = state(&mut driver, "undone.example");
        let mut expected = before["incident"]["details"].clone();
        assert_eq!(expected["action_count"], 2);
        vote(&mut driver, "undone.example", "rome", UnderAttack);
        let findings = expected["findings"].as_array_mut().unwrap();
        findings.push(json!({"agent_id": "rome"}));
        let after = state(&mut driver, "undone.example");
        assert_contains(&after["incident"]["details"], &expected, "details");
    }
}

#[test]
fn copied_votes_expire_only_when_all_copies_have_arrived() {
    for release in Release(10).and_later() {
        let mut driver = restore(release);
        let verdict = |driver: &mut Driver| {
            let mut published = driver.transitions().into_iter();
            let (_, state) = published.rfind(|(site, _)| site == "copied.example")?;
            Some(state?.verdict)
        };
        driver.advance_to(driver.now_ms() + 61 * MINUTE_MS);
        assert_eq!(verdict(&mut driver), None);
        wait(&mut driver, 0);
        assert_eq!(verdict(&mut driver).as_deref(), Some("UNDETERMINED"));
    }
}

/// The agent `berlin` has reported three events, and `paris` two. Each agent needs three.
#[test]
fn stored_events_count_together_with_new_ones() {
    for (first, site, event_window_ms) in [
        (Release(5), "events.example", None),
        (Release(6), "windows.example", Some(30 * MINUTE_MS)),
    ] {
        for release in first.and_later() {
            let mut driver = restore(release);
            for (attacker, verdict) in
                [("192.0.2.2", "UNDETERMINED"), ("192.0.2.3", "UNDER_ATTACK")]
            {
                let mut event = CheckFields::default();
                event.check_id = Some("attackers".into());
                event.valid_until_ms = Some(driver.now_ms() + MINUTE_MS);
                event.events_needed = Some(3);
                event.event_key = Some(attacker.into());
                event.event_window_ms = event_window_ms;
                driver.report_check(site, &report(&driver, site, "paris", UnderAttack), &event);
                assert_eq!(state(&mut driver, site)["verdict"], verdict, "{site}");
            }
        }
    }
}

#[test]
fn the_summary_of_a_flood_keeps_its_shares() {
    let mut driver = empty_partition("--quorum=1", 1_799_175_178_000);
    driver.restore(&Release(8).rows("flood-changelog.txt"));
    let state = state(&mut driver, "shop.example");
    let why = state["why"].as_str().unwrap();
    for part in [
        "100 requests",
        "192.0.2.7 (90 %)",
        "/login (90 %)",
        "200 (10 %)",
    ] {
        assert!(why.contains(part), "{why}");
    }
}

/// A reports topic can still have such ticks, which a reset or `verify` reads.
#[test]
fn a_tick_with_an_avro_value_is_still_a_tick() {
    let mut driver = restore(Release(5));
    let tick = from_hex(Release(5).text("tick.txt").trim());
    driver.raw(Some(b"."), Some(&tick));
    assert_eq!(driver.dead_letters(), []);
    assert_eq!(driver.transitions(), []);
}

#[test]
fn the_position_in_a_source_topic_is_kept() {
    for (release, topic) in [
        (Release(9), "sites-9b.source"),
        (Release(10), "sites-10.source"),
    ] {
        let position = SourcePosition::stored(restore(release).store(), topic).unwrap();
        assert_eq!(position.unwrap().next_offsets["0"], 2);
    }
}

#[test]
fn a_store_on_disk_has_the_rows_of_its_changelog() {
    for (release, application_id) in [
        (Release(1), "sites-1a"),
        (Release(9), "sites-9b"),
        (Release(10), "sites-10"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let partition = folder.path().join("0");
        fs::create_dir(&partition).unwrap();
        for file in fs::read_dir(release.path("store")).unwrap() {
            let file = file.unwrap();
            fs::copy(file.path(), partition.join(file.file_name())).unwrap();
        }
        let resources = StoreResources::on_disk(64 << 20);
        let store = Store::open(&resources, folder.path(), application_id, 0).unwrap();

        let mut rows = release.rows("changelog.txt");
        let digest = rows.remove(&b"z"[..]).unwrap();
        assert_eq!(digest[..8], store.digest().unwrap().to_be_bytes());
        for (key, row) in rows {
            assert_eq!(
                store.get(&key).unwrap(),
                Some(row),
                "{}",
                key.escape_ascii()
            );
        }
    }
}
