//! Finds today's rules, and says which rules are compared.

use std::fmt;

use common::process::{text::printable, time::now_ms};
use engine::scenario::Scenario;
use serde::Serialize;

use crate::{
    objects::incidents::{
        rule_set::RuleSet,
        rules::{REFRESH_INTERVAL, RuleFlags, as_ms},
    },
    tools::offline::{OfflineApp, archived_rules, time},
};

/// The rules that a backtest has compared, as flags such as `quorum=2`.
#[derive(Debug, Default, Serialize)]
pub(super) struct UsedRules {
    /// Where today's rules come from, apart from `--today`.
    pub(super) source: String,
    pub(super) today: RuleSet,
    pub(super) new: RuleSet,
}

impl fmt::Display for UsedRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [today, new] = [&self.today, &self.new].map(|rules| printable(&rules.to_string()));
        let source = printable(&self.source);
        write!(
            f,
            "Today's rules: {today}\n  from {source}\nNew rules: {new}"
        )
    }
}

/// The flags that an instance has archived last, and a phrase for [`UsedRules::source`]. A recording is replayed without
/// Kafka, so it has no such flags. Fails if the archived rule file cannot be used, unless `--today` is given: the new
/// file would be compared with itself.
pub(super) fn of_today<S: Scenario>(
    application: &OfflineApp,
    is_recording: bool,
    has_today: bool,
) -> anyhow::Result<(RuleSet, String)> {
    let settings = |why: &str| {
        (
            RuleSet::default(),
            format!("the settings and --today, because {why}"),
        )
    };
    if is_recording {
        return Ok(settings("a recording has no rules"));
    }
    let has_never_run = || application.open(&application.names.reports).is_err();
    let last = || {
        // The topic can be long, and a running instance has written its rules recently.
        let recent_ms = now_ms() - 2 * as_ms(REFRESH_INTERVAL);
        let last = match archived_rules::read(application, recent_ms)?.pop() {
            None => archived_rules::read(application, 0)?.pop(),
            recent => recent,
        };
        anyhow::Ok(last)
    };
    Ok(match last() {
        Err(_) if has_never_run() => settings("the service has not run yet"),
        Err(error) => settings(&format!("the archive cannot be read: {error:#}")),
        Ok(None) => settings("no archived rules were found"),
        Ok(Some(last)) => match RuleFlags::<S>::archived(&last.rules) {
            Err(why) if !has_today && last.rules.file.is_some() => anyhow::bail!(
                "today's rule file cannot be compared with the new one: {}. Try the new numbers in a copy of today's file",
                printable(&why)
            ),
            Err(why) => settings(&format!("the archived rules cannot be used: {why}")),
            Ok(_) => {
                let (instance, started) = (last.instance, time(last.started_ms));
                let source = format!("the archive of instance {instance}, which started {started}");
                (last.rules, source)
            }
        },
    })
}
