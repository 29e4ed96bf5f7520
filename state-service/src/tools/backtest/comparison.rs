//! Compares the incidents of today's rules with those of the new ones.

use std::{collections::BTreeMap, fmt, ops::Range, time::Duration};

use common::{
    process::text::printable,
    schema::{Incident, Severity},
};
use serde::Serialize;

use super::{foreign::RecordCounts, inputs::ReplayResult, rules::UsedRules};
use crate::tools::offline::time;

/// The text lists at most this number of incidents of each kind.
pub(super) const MAX_LISTED: usize = 20;

/// The result of a backtest.
#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    pub(super) since_ms: i64,
    pub(super) until_ms: i64,
    pub(super) records: u64,
    /// Number of records that today's rules and the new ones have refused.
    pub(super) rejected: [u64; 2],
    /// See [`ReplayResult::misdated`].
    pub(super) misdated: u64,
    /// Empty unless source topics were read. `records` is then the number of their reports in the period and its warm-up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) topics: Vec<RecordCounts>,
    pub(super) rules: UsedRules,
    /// In the order of their beginning.
    pub(super) troubles: Vec<AlarmTotals>,
}

/// The incidents of one object that overlap in time. One list is empty if only the other rules have an incident.
#[derive(Debug, Default, Serialize)]
pub(super) struct AlarmTotals {
    pub(super) object_id: String,
    pub(super) today: Vec<Incident>,
    pub(super) new: Vec<Incident>,
    /// How much later the new rules notice the trouble, in ms; negative if they do so earlier.
    later_ms: Option<i64>,
}

/// When an incident began and ended. An open one ends at `until_ms`.
pub(super) fn span(incident: &Incident, until_ms: i64) -> Range<i64> {
    incident.began_ms..incident.ended_ms.unwrap_or(until_ms)
}

/// The verdict, if this is a period with a routine verdict and not an alarm.
fn routine(incident: &Incident) -> Option<&str> {
    (incident.severity == Severity::Normal).then_some(&incident.verdict)
}

impl Comparison {
    pub(super) fn of(read: ReplayResult) -> Self {
        let (since_ms, until_ms) = (read.time.start, read.time.end);
        let rejected = read.found.each_ref().map(|found| found.rejected);
        let mut objects: BTreeMap<_, Vec<(bool, Incident)>> = BTreeMap::new();
        for (found, is_new) in read.found.into_iter().zip([false, true]) {
            for (object_id, incident) in found.incidents {
                objects
                    .entry((object_id, routine(&incident).map(str::to_owned)))
                    .or_default()
                    .push((is_new, incident));
            }
        }
        let mut troubles: Vec<(Range<i64>, AlarmTotals)> = Vec::new();
        for ((object_id, _), mut incidents) in objects {
            let mut own: Vec<(Range<i64>, AlarmTotals)> = Vec::new();
            incidents.sort_by_key(|(_, incident)| incident.began_ms);
            for (is_new, incident) in incidents {
                let time = span(&incident, until_ms);
                let goes_on = |(known, _): &mut (Range<i64>, AlarmTotals)| {
                    // The incident of a new outage begins in the moment in which the one before ends.
                    time.start < known.end || time.start == known.start
                };
                let first = || {
                    (
                        time.clone(),
                        AlarmTotals {
                            object_id: object_id.clone(),
                            ..AlarmTotals::default()
                        },
                    )
                };
                let (known, mut trouble) = own.pop_if(goes_on).unwrap_or_else(first);
                if is_new {
                    &mut trouble.new
                } else {
                    &mut trouble.today
                }
                .push(incident);
                trouble.later_ms = trouble
                    .today
                    .first()
                    .zip(trouble.new.first())
                    .map(|(today, new)| new.began_ms - today.began_ms);
                own.push((known.start..known.end.max(time.end), trouble));
            }
            troubles.append(&mut own);
        }
        troubles.retain(|(time, _)| time.end >= since_ms);
        troubles.sort_by_key(|(time, _)| time.start);
        let troubles = troubles.into_iter().map(|(_, trouble)| trouble).collect();
        Self {
            since_ms,
            until_ms,
            records: read.records,
            rejected,
            misdated: read.misdated,
            topics: read.topics,
            rules: UsedRules::default(),
            troubles,
        }
    }

    /// Says what was read.
    fn head(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = time(self.since_ms);
        let until = time(self.until_ms);
        let unit = match self.topics.is_empty() {
            true => "records",
            false => "reports from the source topics",
        };
        write!(f, "{since} to {until} UTC, {} {unit}", self.records)?;
        for topic in &self.topics {
            write!(f, "\n  {topic}")?;
            if let Some(why) = &topic.first_error {
                write!(f, "\n    the first rejected record: {}", printable(why))?;
            }
        }
        Ok(())
    }

    /// Lists the incidents that only one of the rules has, or else those that both have; the longest first.
    fn list(
        &self,
        f: &mut fmt::Formatter<'_>,
        title: &str,
        is_in_both: bool,
        side: fn(&AlarmTotals) -> &[Incident],
    ) -> fmt::Result {
        let listed = self
            .troubles
            .iter()
            .filter(|trouble| trouble.later_ms.is_some() == is_in_both);
        let mut rows: Vec<_> = listed
            .flat_map(|trouble| side(trouble).iter().map(move |one| (trouble, one)))
            .collect();
        let length = |incident: &Incident| span(incident, self.until_ms).end - incident.began_ms;
        rows.sort_by_key(|(_, incident)| -length(incident));
        write!(f, "\n\n{title}: {}", rows.len())?;
        for (trouble, incident) in rows.iter().take(MAX_LISTED) {
            let (agents, open) = (
                incident.agents.len(),
                if incident.ended_ms.is_none() {
                    ", open"
                } else {
                    ""
                },
            );
            let (began, object) = (time(incident.began_ms), trouble.object_id.escape_debug());
            let agents = format!("{agents} agent{}", if agents == 1 { "" } else { "s" });
            write!(
                f,
                "\n  {began}  {object}  {} for {}{open}, seen by {agents}",
                incident.verdict,
                shown(length(incident))
            )?;
        }
        more(f, rows.len())
    }
}

pub(super) fn more(f: &mut fmt::Formatter<'_>, rows: usize) -> fmt::Result {
    match rows.saturating_sub(MAX_LISTED) {
        0 => Ok(()),
        more => write!(f, "\n  and {more} more; --json lists all"),
    }
}

/// A length of time without its sign: in tenths of a second below ten seconds.
pub(super) fn shown(ms: i64) -> String {
    match ms.unsigned_abs() {
        ms @ ..10_000 => format!("{:.1}s", ms as f64 / 1_000.0),
        ms => humantime::format_duration(Duration::from_secs(ms / 1_000)).to_string(),
    }
}

fn delay(later_ms: i64) -> String {
    match later_ms {
        0 => "at the same time".to_owned(),
        1.. => format!("{} later", shown(later_ms)),
        _ => format!("{} earlier", shown(later_ms)),
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.head(f)?;
        let mut counts = BTreeMap::from([(None, [0, 0])]);
        for trouble in &self.troubles {
            for (side, incidents) in [&trouble.today, &trouble.new].into_iter().enumerate() {
                for incident in incidents {
                    counts.entry(routine(incident)).or_default()[side] += 1;
                }
            }
        }
        for (verdict, [today, new]) in counts {
            let what = verdict.unwrap_or("Incidents");
            write!(
                f,
                "\n{what}: {today} with today's rules, {new} with the new ones"
            )?;
        }
        if let [today, new] = self.rejected
            && today + new > 0
        {
            write!(
                f,
                "\nRefused records: {today} with today's rules, {new} with the new ones"
            )?;
        }
        if self.misdated > 0 {
            write!(
                f,
                "\nWarning: {} records have timestamps out of order or in the future, so incidents can be missing; a \
                 recording does not depend on timestamps",
                self.misdated
            )?;
        }
        write!(f, "\n\n{}", self.rules)?;
        // A rule that is tried before its first start has nothing to be compared with.
        if !self.topics.is_empty() && self.rules.today == self.rules.new {
            return self.list(f, "Incidents", true, |trouble| &trouble.new);
        }
        self.list(f, "Vanish", false, |trouble| &trouble.today)?;
        self.list(f, "New", false, |trouble| &trouble.new)?;
        let mut both: Vec<_> = self
            .troubles
            .iter()
            .filter_map(|trouble| Some((trouble.later_ms?, trouble)))
            .collect();
        both.sort_by_key(|(later_ms, _)| -later_ms);
        write!(f, "\n\nStay: {}", both.len())?;
        if let Some((median_ms, _)) = both.get(both.len() / 2) {
            write!(f, ", noticed {} (median)", delay(*median_ms))?;
        }
        both.retain(|(later_ms, _)| *later_ms != 0);
        for (later_ms, trouble) in both.iter().take(MAX_LISTED) {
            let (began, object) = (
                time(trouble.today[0].began_ms),
                trouble.object_id.escape_debug(),
            );
            write!(f, "\n  {began}  {object}  {}", delay(*later_ms))?;
        }
        more(f, both.len())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use expect_test::expect;
    use voting::audit::replay::ReplayEvent;

    use super::*;

    pub(in crate::tools::backtest) fn example() -> Comparison {
        let found = |incidents: &[(&str, i64, Option<i64>)]| {
            let incident = |(object, began, ended): &(&str, i64, Option<i64>)| {
                let mut incident =
                    Incident::begin(object.as_bytes(), "DOWN", Severity::Critical, began * 1_000);
                incident.ended_ms = ended.map(|ended| ended * 1_000);
                incident.agree("probe");
                ((*object).to_owned(), incident)
            };
            ReplayEvent {
                incidents: incidents.iter().map(incident).collect(),
                rejected: 0,
            }
        };
        let today = [
            ("early", 10, Some(20)),
            ("a", 100, Some(400)),
            ("a", 900, Some(914)),
            ("<b>", 200, Some(210)),
        ];
        let new = [
            ("a", 103, Some(200)),
            ("a", 300, Some(390)),
            ("<b>", 150, Some(205)),
            ("c", 940, None),
        ];
        let mut comparison = Comparison::of(ReplayResult {
            time: 60_000..1_000_000,
            records: 7,
            misdated: 0,
            topics: Vec::new(),
            found: [found(&today), found(&new)],
        });
        comparison.rules = UsedRules {
            source: "the settings".to_owned(),
            today: crate::objects::incidents::rule_set::RuleSet {
                flags: vec!["quorum=2".to_owned()],
                file: None,
            },
            new: crate::objects::incidents::rule_set::RuleSet {
                flags: vec!["quorum=3".to_owned()],
                file: None,
            },
        };
        comparison
    }

    #[test]
    fn an_outage_that_began_again_is_compared_on_its_own() {
        let found = || {
            let incident = |(began_ms, ended_ms)| {
                let mut incident = Incident::begin(b"a", "DOWN", Severity::Critical, began_ms);
                incident.ended_ms = Some(ended_ms);
                ("a".to_owned(), incident)
            };
            ReplayEvent {
                incidents: [(1, 5), (5, 9), (20, 20)].map(incident).into(),
                rejected: 0,
            }
        };
        let read = ReplayResult {
            time: 0..100,
            records: 0,
            misdated: 0,
            topics: Vec::new(),
            found: [found(), found()],
        };
        assert!(Comparison::of(read).to_string().contains("Stay: 3"));
    }

    #[test]
    fn incidents_that_overlap_belong_together() {
        expect![[r#"
            1970-01-01 00:01:00 to 1970-01-01 00:16:40 UTC, 7 records
            Incidents: 3 with today's rules, 4 with the new ones

            Today's rules: --quorum=2
              from the settings
            New rules: --quorum=3

            Vanish: 1
              1970-01-01 00:15:00  a  DOWN for 14s, seen by 1 agent

            New: 1
              1970-01-01 00:15:40  c  DOWN for 1m, open, seen by 1 agent

            Stay: 2, noticed 50s earlier (median)
              1970-01-01 00:01:40  a  3.0s later
              1970-01-01 00:03:20  <b>  50s earlier"#]]
        .assert_eq(&example().to_string());
    }
}
