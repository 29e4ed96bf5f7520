//! A service that is stopped for `import`, `reset` or `repartition` has no outage. Such a command
//! [announces itself](common::kafka::repair) while it runs. Times are in ms since 1970.

use super::{ApplicationProbe, OutageDetector, OutageScope, ProbeFailure, ProbeRound};

/// After the last announcement, the service has this multiple of `--outage-after` to work again.
const RESTART_FACTOR: i64 = 5;
/// It has at least this time, which is longer than that between two announcements.
const MIN_RESTART_MS: i64 = 15_000;

#[derive(Debug, Default)]
pub(super) struct Repair {
    announced_ms: Option<i64>,
    /// When the application last worked, and had made up for its downtime. An earlier repair is over.
    recovered_ms: Option<i64>,
}

impl Repair {
    pub(super) fn note_recovered(&mut self, now_ms: i64) {
        self.recovered_ms = Some(now_ms);
    }

    /// Is `failure` to be expected, because of a repair?
    pub(super) fn explains(&self, failure: &ProbeFailure, after_ms: i64, now_ms: i64) -> bool {
        let restart_ms = after_ms.saturating_mul(RESTART_FACTOR).max(MIN_RESTART_MS);
        let is_recent = self
            .announced_ms
            .is_some_and(|at_ms| (now_ms - at_ms).abs() < restart_ms);
        is_recent && self.announced_ms > self.recovered_ms && !failure.is_undelivered
    }
}

impl OutageDetector {
    /// Would a repair keep the result of `probe` from becoming an outage?
    pub(crate) fn looks_for_repair(&self, probe: &ApplicationProbe) -> bool {
        let history = self.scopes.get(&OutageScope::Application(probe.id.clone()));
        let latest = history.and_then(|history| history.latest.as_ref());
        probe.result.is_err() && latest.is_none_or(|outage| !outage.is_open())
    }

    /// Takes when a command last said that it repairs the application `id`. Returns `true` for the beginning of a repair.
    pub(crate) fn add_repair(&mut self, id: &str, announced_ms: i64) -> bool {
        let scope = OutageScope::Application(id.to_owned());
        let repair = &mut self.scopes.entry(scope).or_default().repair;
        let was_known = repair.announced_ms > repair.recovered_ms;
        repair.announced_ms = Some(announced_ms);
        !was_known && repair.announced_ms > repair.recovered_ms
    }

    /// Like [`ProbeRound::allows_heartbeat`], but a repair does not stop the heartbeat.
    pub(crate) fn allows_heartbeat(&self, round: &ProbeRound, now_ms: i64) -> bool {
        let mut round = round.clone();
        for probe in &mut round.applications {
            if self.is_being_repaired(probe, now_ms) {
                probe.result = Ok(());
            }
        }
        round.allows_heartbeat()
    }

    fn is_being_repaired(&self, probe: &ApplicationProbe, now_ms: i64) -> bool {
        let history = self.scopes.get(&OutageScope::Application(probe.id.clone()));
        let Some((history, failure)) = history.zip(probe.result.as_ref().err()) else {
            return false;
        };
        self.looks_for_repair(probe) && history.repair.explains(failure, self.after_ms, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::{super::OutageCause, *};

    fn round(is_down: bool) -> ProbeRound {
        let failure = ProbeFailure::new(OutageCause::ServiceUnavailable, String::new());
        let probe = ApplicationProbe {
            id: "a".to_owned(),
            result: if is_down { Err(failure) } else { Ok(()) },
            disk: None,
            is_standby: false,
            is_active: true,
            findings: Vec::new(),
        };
        ProbeRound {
            kafka: Ok(()),
            applications: vec![probe],
        }
    }

    /// The second in which an outage is declared, and the first one after the repair's beginning without a heartbeat.
    fn run(down: &[Range<i64>], repair: &Range<i64>) -> (Option<i64>, Option<i64>) {
        let mut detector = OutageDetector::new(60_000);
        let mut declared = None;
        let mut no_heartbeat = None;
        for second in 1..3_000 {
            let round = round(down.iter().any(|one| one.contains(&second)));
            if second >= repair.start && detector.looks_for_repair(&round.applications[0]) {
                detector.add_repair("a", second.min(repair.end) * 1_000);
            }
            if !detector.observe(&round, second * 1_000).is_empty() {
                declared.get_or_insert(second);
            }
            if second >= repair.start && !detector.allows_heartbeat(&round, second * 1_000) {
                no_heartbeat.get_or_insert(second);
            }
        }
        (declared, no_heartbeat)
    }

    #[test]
    fn an_outage_after_several_repairs_begins_with_the_last_stop() {
        let mut detector = OutageDetector::new(60_000);
        for second in 1..900 {
            let round = round((100..200).contains(&second) || second >= 220);
            if detector.looks_for_repair(&round.applications[0]) {
                detector.add_repair("a", second.min(300) * 1_000);
            }
            detector.observe(&round, second * 1_000);
        }
        assert_eq!(detector.outages()[0].began_ms, 220_000);
    }

    #[test]
    fn a_repair_rings_only_if_the_service_does_not_come_back() {
        for (down, repair, expected) in [
            // A long repair, and a slow start.
            ([100..1_250, 0..0], 130..1_000, (None, None)),
            // The command is killed, or nobody starts the instances.
            ([100..3_000, 0..0], 130..200, (Some(500), Some(500))),
            // The service crashes soon after it has recovered.
            ([100..210, 300..3_000], 130..200, (Some(360), Some(300))),
            // The command was refused, because the instances were running.
            ([100..3_000, 0..0], 50..51, (Some(160), Some(100))),
            // The repair answers an outage.
            ([100..900, 0..0], 400..800, (Some(160), Some(400))),
        ] {
            assert_eq!(run(&down, &repair), expected, "{down:?} {repair:?}");
        }
    }
}
