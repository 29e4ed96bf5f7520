//! Tests acknowledgements and silences.

use common::schema::{IfVersion, SetAcknowledgement, SetSilence, Severity};

use super::*;

fn acknowledge(lasts_ms: Option<i64>, now_ms: i64) -> SetAcknowledgement {
    SetAcknowledgement {
        operator: Some("ann".into()),
        note: Some("on it".into()),
        expires_at_ms: lasts_ms.map(|ms| now_ms + ms),
        ..SetAcknowledgement::new(SITE, now_ms)
    }
}

fn silence(lasts_ms: i64, now_ms: i64) -> SetSilence {
    SetSilence {
        operator: Some("ann".into()),
        note: Some("maintenance".into()),
        ..SetSilence::new(SITE, now_ms + lasts_ms, now_ms)
    }
}

fn set(verdict: SiteAttackVerdict) -> SetState {
    SetState::new(SITE, verdict.name(), T0)
}

/// What happens to an object under attack.
#[derive(Debug)]
enum Event {
    Acknowledge(Option<i64>),
    ClearAcknowledgement,
    Silence(i64),
    ClearSilence,
    Override(SiteAttackVerdict),
    ClearOverride,
    Report(&'static str, SiteAttackVerdict),
    /// This number of ms passes.
    Wait(i64),
    Delete,
}

/// A published state: verdict, cause, and whether it is acknowledged and silenced. `None` is a deletion.
type Published = Option<(&'static str, Cause, bool, bool)>;

#[test]
fn each_change_is_published_with_the_same_verdict() {
    use Event::{
        Acknowledge, ClearAcknowledgement, ClearOverride, ClearSilence, Delete, Override, Report,
        Wait,
    };
    const ATTACK: &str = "UNDER_ATTACK";
    let by = Cause::Override;
    let cases: [(&str, &[Event], &[Published]); 15] = [
        (
            "an acknowledgement lasts until it is cleared",
            &[
                Acknowledge(None),
                Wait(30_000),
                ClearAcknowledgement,
                ClearAcknowledgement,
            ],
            &[
                Some((ATTACK, by, true, false)),
                Some((ATTACK, by, false, false)),
            ],
        ),
        (
            "an acknowledgement expires",
            &[Acknowledge(Some(100)), Wait(99), Wait(1)],
            &[
                Some((ATTACK, by, true, false)),
                Some((ATTACK, Cause::Expiry, false, false)),
            ],
        ),
        (
            "an acknowledgement that has ended before it is processed ends the one before it",
            &[
                Acknowledge(None),
                Acknowledge(Some(-1)),
                Acknowledge(Some(-1)),
            ],
            &[
                Some((ATTACK, by, true, false)),
                Some((ATTACK, by, false, false)),
            ],
        ),
        (
            "an acknowledgement outlives a tie and a pause, and ends with the incident",
            &[
                Acknowledge(None),
                Report("a", Clear),
                Report("b", Clear),
                Wait(30_000),
                Report("a", Clear),
                Report("b", Clear),
                Wait(30_000),
            ],
            &[
                Some((ATTACK, by, true, false)),
                Some((UNDETERMINED, Cause::Vote, true, false)),
                Some(("CLEAR", Cause::Vote, true, false)),
                Some(("CLEAR", Cause::Expiry, false, false)),
            ],
        ),
        (
            "an acknowledgement outlives the absence of the agents",
            &[Acknowledge(None), Wait(100 * FRESHNESS_MS)],
            &[
                Some((ATTACK, by, true, false)),
                Some((UNDETERMINED, Cause::Expiry, true, false)),
            ],
        ),
        (
            "an acknowledgement outlives overrides",
            &[
                Acknowledge(None),
                Override(UnderAttack),
                Override(Clear),
                ClearOverride,
            ],
            &[
                Some((ATTACK, by, true, false)),
                Some((ATTACK, by, true, false)),
                Some(("CLEAR", by, true, false)),
                Some((ATTACK, by, true, false)),
            ],
        ),
        (
            "without an incident, an acknowledgement ends when the verdict changes",
            &[
                Delete,
                Report("a", Clear),
                Acknowledge(None),
                Report("b", Clear),
            ],
            &[
                None,
                Some((UNDETERMINED, Cause::Vote, false, false)),
                Some((UNDETERMINED, by, true, false)),
                Some(("CLEAR", Cause::Vote, false, false)),
            ],
        ),
        (
            "an undetermined object can be acknowledged",
            &[Report("a", Clear), Acknowledge(None)],
            &[
                Some((UNDETERMINED, Cause::Vote, false, false)),
                Some((UNDETERMINED, by, true, false)),
            ],
        ),
        (
            "a silence lasts while the verdict changes",
            &[
                Event::Silence(50_000),
                Report("a", Clear),
                Report("b", Clear),
                Wait(50_000),
            ],
            &[
                Some((ATTACK, by, false, true)),
                Some((UNDETERMINED, Cause::Vote, false, true)),
                Some(("CLEAR", Cause::Vote, false, true)),
                Some(("CLEAR", Cause::Expiry, false, false)),
            ],
        ),
        (
            "a silence is replaced and cleared",
            &[
                Event::Silence(50),
                Event::Silence(500),
                Wait(499),
                ClearSilence,
                ClearSilence,
            ],
            &[
                Some((ATTACK, by, false, true)),
                Some((ATTACK, by, false, true)),
                Some((ATTACK, by, false, false)),
            ],
        ),
        (
            "a silence that has ended before it is processed ends the one before it",
            &[Event::Silence(500), Event::Silence(0), Event::Silence(0)],
            &[
                Some((ATTACK, by, false, true)),
                Some((ATTACK, by, false, false)),
            ],
        ),
        (
            "both can end at once",
            &[Acknowledge(Some(500)), Event::Silence(500), Wait(500)],
            &[
                Some((ATTACK, by, true, false)),
                Some((ATTACK, by, true, true)),
                Some((ATTACK, Cause::Expiry, false, false)),
            ],
        ),
        (
            "a deletion ends both",
            &[
                Acknowledge(None),
                Event::Silence(500),
                Delete,
                Wait(500),
                Report("a", UnderAttack),
            ],
            &[
                Some((ATTACK, by, true, false)),
                Some((ATTACK, by, true, true)),
                None,
                Some((UNDETERMINED, Cause::Vote, false, false)),
            ],
        ),
        (
            "a normal object can be silenced",
            &[Override(Clear), Event::Silence(500)],
            &[
                Some(("CLEAR", by, false, false)),
                Some(("CLEAR", by, false, true)),
            ],
        ),
        (
            "an unknown object gets no state from a silence",
            &[Delete, Event::Silence(500), Report("a", Clear), Wait(500)],
            &[
                None,
                Some((UNDETERMINED, Cause::Vote, false, true)),
                Some((UNDETERMINED, Cause::Expiry, false, false)),
            ],
        ),
    ];
    for (rule, events, expected) in cases {
        let mut driver = driver(majority::Rules::default());
        driver.report(SITE, &report("a", UnderAttack, T0, 1));
        driver.report(SITE, &report("b", UnderAttack, T0, 1));
        let mut version = driver.transitions().len();
        for (sequence, event) in (2..).zip(events) {
            let now_ms = driver.now_ms();
            match event {
                Acknowledge(lasts_ms) => {
                    driver.set_acknowledgement(&acknowledge(*lasts_ms, now_ms));
                }
                ClearAcknowledgement => driver.clear_acknowledgement(SITE),
                Event::Silence(lasts_ms) => driver.set_silence(&silence(*lasts_ms, now_ms)),
                ClearSilence => driver.clear_silence(SITE),
                Override(verdict) => driver.set_state(&set(*verdict)),
                ClearOverride => driver.clear_override(SITE),
                Report(agent, verdict) => {
                    driver.report(SITE, &report(agent, *verdict, now_ms, sequence));
                }
                Wait(ms) => driver.advance_to(now_ms + ms),
                Delete => driver.delete(SITE),
            }
        }
        assert!(driver.dead_letters().is_empty(), "{rule}");
        let published = driver.transitions();
        let found: Vec<_> = published
            .iter()
            .map(|(_, state)| {
                let state = state.as_ref()?;
                let (acknowledged, silenced) = (&state.acknowledgement, &state.silence);
                Some((
                    state.verdict.as_str(),
                    state.cause,
                    acknowledged.is_some(),
                    silenced.is_some(),
                ))
            })
            .collect();
        assert_eq!(found, expected, "{rule}");
        for (_, state) in &published {
            version = state.as_ref().map_or(0, |_| version + 1);
            let found = state.as_ref().map_or(0, |state| state.version);
            assert_eq!(i64::try_from(version), Ok(found), "{rule}");
        }
        assert_eq!(
            published.last().and_then(|(_, s)| s.clone()),
            driver.state(SITE),
            "{rule}"
        );
        driver.assert_derived();
    }
}

#[test]
fn a_silenced_object_without_reports_is_forgotten_with_the_silence() {
    for is_cleared in [false, true] {
        let mut driver = driver(majority::Rules::default());
        driver.set_silence(&silence(500, T0));
        assert_eq!(driver.state(SITE), None);
        assert!(
            driver
                .stored(SITE)
                .is_some_and(|stored| stored.silence.is_some())
        );
        driver.crash();
        if is_cleared {
            driver.clear_silence(SITE);
        } else {
            driver.advance_to(T0 + 500);
        }
        driver.commit();
        assert_eq!(driver.stored(SITE), None);
        driver.assert_derived();
        driver.set_silence(&silence(500, driver.now_ms()));
        driver.delete(SITE);
        assert!(driver.transitions().is_empty());
        assert_eq!(driver.stored(SITE), None);
    }
}

#[test]
fn what_cannot_be_acknowledged_is_dead_lettered_with_the_reason() {
    let mut driver = driver(majority::Rules::default());
    let command = acknowledge(None, T0);
    driver.set_acknowledgement(&command);
    driver.set_silence(&silence(500, T0));
    driver.set_acknowledgement(&command);
    driver.set_state(&set(Clear));
    driver.set_acknowledgement(&command);
    let letters = driver.dead_letters();
    let found: Vec<_> = letters
        .iter()
        .map(|letter| (letter.reason.as_str(), letter.detail.as_str()))
        .collect();
    let unknown = "object \"shop.example.com\" is not known";
    let normal = "the verdict of object \"shop.example.com\" is CLEAR, which needs no attention";
    assert_eq!(
        found,
        [
            ("nothing-to-acknowledge", unknown),
            ("nothing-to-acknowledge", unknown),
            ("nothing-to-acknowledge", normal),
        ]
    );
}

#[test]
fn a_state_says_how_serious_it_is() {
    let mut driver = driver(majority::Rules::default());
    let mut severities = Vec::new();
    for (agent, verdict) in [
        ("a", Clear),
        ("b", Clear),
        ("c", UnderAttack),
        ("d", UnderAttack),
        ("e", UnderAttack),
    ] {
        driver.report(SITE, &report(agent, verdict, T0, 1));
        severities.push(driver.state(SITE).unwrap().severity);
    }
    let (normal, critical) = (Some(Severity::Normal), Some(Severity::Critical));
    assert_eq!(severities, [None, normal, normal, None, critical]);
}

#[test]
fn of_two_commands_for_the_same_version_only_the_first_is_applied() {
    let mut driver = driver(majority::Rules::default());
    // The verdict to set, the expected version, and the version afterwards.
    for (verdict, if_version, after) in [
        (UnderAttack, Some(1), None),
        (UnderAttack, Some(0), Some(1)),
        (UnderAttack, Some(1), Some(2)),
        (Clear, Some(1), Some(2)),
        (Clear, Some(3), Some(2)),
        (Clear, None, Some(3)),
    ] {
        let command = set(verdict);
        driver.command(&IfVersion {
            command,
            if_version,
        });
        assert_eq!(driver.state(SITE).map(|state| state.version), after);
    }
    let letters = driver.dead_letters();
    let reasons = Vec::from_iter(letters.iter().map(|letter| letter.reason.as_str()));
    assert_eq!(reasons, ["version-changed"; 3]);
    assert_eq!(letters[1].detail, "the state has version 2, not 1");
}
