//! Histories of one site, with a limit of three minutes.

use super::{Breach::*, Channel::*, Observation::*, OutageSign::*, *};

fn fault(harm: Harm, told_by: &'static [Cause]) -> Observation {
    FaultBegan(FaultRules {
        harm,
        told_by,
        hides_alarms: !told_by.is_empty(),
    })
}

/// Runs words such as `5:attack`, each with its time in seconds. Heartbeats come each second, except from `mute` to `beat`.
fn breaches(history: &str) -> Vec<Breach> {
    let (mut checker, site) = (ChainChecker::new(180_000), || "s".to_owned());
    checker.add_site("s", &[Mail, Pager, Page]);
    let (mut now_ms, mut beats) = (0, true);
    for (seconds, word) in history.split(' ').map(|one| one.split_once(':').unwrap()) {
        while now_ms < seconds.parse::<i64>().unwrap() * 1_000 {
            now_ms += 1_000;
            checker.advance(now_ms);
            let repeated = checker.to_repeat().into_iter().map(Repeated);
            for observation in repeated.chain(beats.then_some(Heartbeat)) {
                checker.observe(observation, now_ms);
            }
        }
        let shown = |channel, has_alarm| Shown(channel, site(), Some(has_alarm));
        beats = word == "beat" || beats && word != "mute";
        let observations = match word {
            "attack" => vec![Said(site(), true), shown(Page, true), shown(Pager, true)],
            "mail" | "mail-clear" => vec![shown(Mail, word == "mail")],
            "trigger" | "resolve" => vec![shown(Pager, word == "trigger")],
            "no-page" => vec![Shown(Page, site(), None)],
            "fault" => vec![fault(Harm::Outage, &[])],
            "token" => vec![fault(Harm::None, &[Cause::LoginRefused])],
            "noise" => vec![fault(Harm::None, &[])],
            "reboot" => vec![fault(Harm::PlannedStop, &[])],
            "cut" => vec![fault(Harm::LostRecords, &[])],
            "routine" => vec![fault(Harm::Routine, &[])],
            "work" | "work-ends" => vec![PlannedWork(word == "work")],
            "too-few" | "enough" => vec![AlarmsBlocked(word == "too-few")],
            "login-due" => vec![WarningDue(&[Cause::LoginRefused])],
            "no-state" => vec![NoLastKnownState(site())],
            "settled" => vec![Settled],
            "missed" => vec![Missed(site())],
            "late-mail" => vec![Mailed(site())],
            "login" => vec![Warned(Cause::LoginRefused)],
            "records" => vec![Warned(Cause::RecordsLost)],
            "mended" => vec![FaultEnded],
            "dead" => vec![ServiceRuns(false)],
            "lost" => vec![Lost(site(), now_ms)],
            "blocked" => vec![Signalled(PageBlocked, true)],
            "unblocked" => vec![Signalled(PageBlocked, false)],
            "outage" => vec![Signalled(OutageMail, true)],
            "restored" => vec![
                Signalled(OutageMail, false),
                Restored,
                Gap(100_000..=now_ms),
            ],
            "no-notifier" => vec![NotifierStopped],
            "gap" => vec![Warned(Cause::Stops), Gap(100_000..=200_000)],
            "mute" | "beat" | "end" => vec![],
            other => panic!("unknown word {other}"),
        };
        for observation in observations {
            checker.observe(observation, now_ms);
        }
    }
    checker.breaches.into_iter().collect()
}

#[test]
fn right_or_told_is_no_breach() {
    for history in [
        "0:attack 180:mail 900:end",
        "0:fault 0:attack 170:outage 900:mended 950:restored 960:mail 2000:end",
        "0:fault 0:attack 1:mute 900:end",
        "0:token 0:attack 9:login 900:end",
        "900:blocked 930:end",
        "0:noise 9:login 20:mended 900:end",
        "0:reboot 1:mute 100:mended 110:beat 900:end",
        "0:cut 9:mended 30:records 900:end",
        "0:routine 0:work 9:blocked 9:attack 890:unblocked 900:work-ends 900:mail 990:end",
        "0:reboot 0:work 150:attack 150:lost 900:work-ends 910:gap 990:mail",
        "0:reboot 0:work 30:mute 30:no-notifier 200:beat 900:end",
        "0:fault 0:work 15:outage 15:login 900:end",
        "0:fault 0:work 300:work-ends 300:too-few 301:mute 400:outage 900:enough 901:beat",
        "0:noise 0:login-due 170:login 900:end",
        "0:fault 0:login-due 1:mute 900:end",
        "0:missed 170:late-mail 900:end",
        "0:attack 1:mail-clear 2:mail 9:resolve 11:trigger 900:end",
        "0:fault 90:attack 90:lost 91:mail 99:mail-clear 160:outage 400:restored 550:mail",
    ] {
        assert_eq!(breaches(history), [], "{history}");
    }
}

#[test]
fn each_breach_is_found() {
    let unmailed = || Disagrees(Mail, "s".to_owned());
    let false_clear = |channel| FalseAllClear(channel, "s".to_owned());
    for (history, breach) in [
        ("0:attack 181:mail", unmailed()),
        ("0:mail 181:end", unmailed()),
        ("0:no-page 181:end", Disagrees(Page, "s".to_owned())),
        ("0:fault 0:attack 181:outage", unmailed()),
        ("0:fault 0:attack 9:login 9:blocked 181:end", unmailed()),
        ("0:token 0:attack 9:login 20:mended 181:end", unmailed()),
        ("0:token 0:attack 181:end", unmailed()),
        ("0:fault 1:outage 2:mended 200:attack 400:end", unmailed()),
        ("0:token 9:mended 200:end", Untold),
        ("0:noise 0:login-due 181:end", Untold),
        ("0:routine 9:login", FalseWarning(Cause::LoginRefused)),
        ("0:noise 0:work 30:login", FalseWarning(Cause::LoginRefused)),
        ("0:fault 0:work 30:outage", FalseOutage(OutageMail)),
        ("0:fault 0:work 1:mute 70:end", FalseOutage(NoHeartbeat)),
        ("0:work 0:attack 900:work-ends 970:end", unmailed()),
        (
            "0:reboot 0:work 150:attack 150:lost 900:work-ends 990:mail",
            unmailed(),
        ),
        (
            "0:reboot 0:work 50:attack 50:lost 900:work-ends 910:gap 990:mail",
            unmailed(),
        ),
        ("0:reboot 0:work 300:gap", FalseWarning(Cause::Stops)),
        ("0:fault 0:too-few 9:outage 181:end", OutageUntold),
        ("0:fault 0:too-few 1:mute 181:end", OutageUntold),
        (
            "0:fault 0:too-few 1:mute 90:outage 200:restored",
            OutageEndedEarly,
        ),
        (
            "0:fault 0:too-few 1:mute 90:outage 200:beat 202:end",
            OutageEndedEarly,
        ),
        ("9:no-state", LastKnownStateMissing("s".to_owned())),
        ("0:missed 181:end", Unmailed("s".to_owned())),
        ("9:login", FalseWarning(Cause::LoginRefused)),
        ("0:reboot 9:records", FalseWarning(Cause::RecordsLost)),
        ("0:reboot 90:outage", FalseOutage(OutageMail)),
        ("0:noise 90:outage", FalseOutage(OutageMail)),
        ("0:noise 1:mute 70:end", FalseOutage(NoHeartbeat)),
        (
            "0:fault 1:mended 30:settled 40:outage",
            FalseOutage(OutageMail),
        ),
        (
            "0:fault 0:attack 160:outage 400:restored 470:end",
            unmailed(),
        ),
        ("0:fault 0:attack 1:mute 400:beat 470:end", unmailed()),
        (
            "0:fault 0:attack 0:lost 160:outage 400:restored 550:mail",
            unmailed(),
        ),
        (
            "0:fault 0:attack 1:mail 2:outage 3:mail-clear",
            false_clear(Mail),
        ),
        ("0:attack 1:mail 9:resolve 40:end", false_clear(Pager)),
        ("0:fault 0:dead 30:end", HeartbeatWithoutService),
        ("0:fault 0:dead 1:mute 200:restored", RestoredWithoutService),
        ("9:outage", FalseOutage(OutageMail)),
        ("200:restored", FalseGap),
        ("0:fault 1:mended 190:outage", FalseOutage(OutageMail)),
        (
            "0:fault 1:outage 2:mended 1200:end",
            FalseOutage(OutageMail),
        ),
        ("0:fault 1:mute 2:mended 400:end", FalseOutage(NoHeartbeat)),
        ("1:mute 70:end", FalseOutage(NoHeartbeat)),
        ("0:blocked 70:end", FalseOutage(PageBlocked)),
    ] {
        assert_eq!(breaches(history), [breach], "{history}");
    }
}
