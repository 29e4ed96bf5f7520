//! Measures how many attackers and requests each site has had within one window, at all edges together, and which rules the attacks
//! have matched. Times are in ms since 1970.

use std::cmp::Reverse;

use anyhow::{Result, ensure};
use foldhash::HashMap;
use mappings::LoggedEvent;
use serde::Serialize;

use super::{
    counters::Distinct,
    doubts::Doubts,
    files::LogFiles,
    votes::{SortedVote, SortedVotes, Wanted},
    whole_log::WholeLog,
    windows::{AttackerWindow, RequestWindow},
};

pub(super) const MINUTE_MS: i64 = 60_000;
pub(super) const HOUR_MS: i64 = 3_600_000;
pub(super) const DAY_MS: i64 = 24 * HOUR_MS;
/// A median needs this many days or hours with a line, or else this many minutes.
const MIN_PERIODS: u8 = 3;
const MIN_MINUTES: u8 = 10;
/// Steady traffic has peaks of about this multiple of its average.
const PEAK_TO_AVERAGE: u64 = 3;
/// Attackers choose the `Host` header, and the ids of rules can be dynamic, so both need a limit.
const MAX_SITES: usize = 1_000_000;
const MAX_RULES: usize = 1_000;

/// The highest numbers of attackers and of requests within their windows, in one minute, hour or day.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub(super) struct PeriodPeak {
    pub(super) since_ms: i64,
    pub(super) attackers: u64,
    pub(super) requests: u64,
    /// The requests without served or missing static files.
    pub(super) pages: u64,
    /// The same without errors, and the number of all errors in the period.
    #[serde(skip)]
    answered: u64,
    #[serde(skip)]
    errors: u64,
    /// The number of all pages in the period.
    #[serde(skip)]
    pub(super) total: u64,
}

impl PeriodPeak {
    /// Some sites are scanned each day, which must not become their usual level. So errors count only by their average.
    fn pages_without_scans(&self, period_ms: i64) -> u64 {
        let minutes = (period_ms / MINUTE_MS).unsigned_abs();
        self.pages
            .min(self.answered + PEAK_TO_AVERAGE * self.errors / minutes)
    }
}

/// The medians of a site's peaks. Attacks do not raise them.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub(super) struct Usual {
    pub(super) attackers: u64,
    pub(super) requests: u64,
    pub(super) pages: u64,
}

/// The peaks of one site.
#[derive(Debug, Default, Serialize)]
pub(super) struct Peak {
    pub(super) object_id: String,
    /// Distinct events.
    pub(super) attackers: u64,
    pub(super) within_ms: i64,
    /// When the peak of attackers was first reached, or else that of requests.
    pub(super) at_ms: i64,
    /// All attacks on the site.
    pub(super) events: u64,
    /// Within a minute.
    pub(super) requests: u64,
    pub(super) requests_at_ms: i64,
    /// The days with a line, in UTC.
    pub(super) days: Vec<PeriodPeak>,
    pub(super) pages: u64,
    /// `None` if the logs are too short.
    pub(super) usual: Option<Usual>,
    /// Like `days`, if [`Levels::period_ms`] is shorter.
    #[serde(skip)]
    pub(super) periods: Vec<PeriodPeak>,
}

/// The attacks that have matched one rule.
#[derive(Debug, Serialize)]
pub(super) struct RuleShare {
    pub(super) rule: String,
    pub(super) attackers: u64,
    pub(super) requests: u64,
}

#[derive(Default)]
pub(super) struct Levels {
    /// The times of the first line and of the last.
    pub(super) time: Option<(i64, i64)>,
    /// When all events have ended.
    pub(super) end_ms: i64,
    /// A minute, an hour or a day, and the number of these periods that have a line.
    pub(super) period_ms: i64,
    pub(super) periods: usize,
    /// The lowest and the highest threshold of the mappings.
    pub(super) needed: Option<(u8, u8)>,
    /// The site with the most attackers comes first.
    pub(super) peaks: Vec<Peak>,
    /// The rule with the most attackers comes first.
    pub(super) rules: Vec<RuleShare>,
    pub(super) doubts: Doubts,
    pub(super) whole_log: WholeLog,
    pub(super) has_access_log: bool,
}

impl Levels {
    pub(super) fn measure(
        votes: &SortedVotes,
        files: &LogFiles,
        has_access_log: bool,
    ) -> Result<Self> {
        let length_ms = votes
            .time
            .map_or(0, |(first_ms, last_ms)| last_ms - first_ms);
        let is_covered = |period_ms: &i64| length_ms >= i64::from(MIN_PERIODS) * period_ms;
        let levels = Self {
            time: votes.time,
            period_ms: [DAY_MS, HOUR_MS]
                .into_iter()
                .find(is_covered)
                .unwrap_or(MINUTE_MS),
            doubts: Doubts::new(files.files.len()),
            has_access_log,
            ..Self::default()
        };
        let mut meter = Meter {
            levels,
            ..Meter::default()
        };
        votes.for_each(Wanted::All, |vote| meter.add(vote))?;
        Ok(meter.finish())
    }

    /// An access log has the requests that a firewall has logged, too.
    pub(super) fn is_request(&self, event: &LoggedEvent<'_>) -> bool {
        event.is_of_access_log || !self.has_access_log
    }

    /// A period in which only other sites have lines counts as 0. One without any line may be a gap in the log.
    fn usual_of(&self, site: &Peak) -> Option<Usual> {
        let needed = if self.period_ms == MINUTE_MS {
            MIN_MINUTES
        } else {
            MIN_PERIODS
        };
        let periods = if self.period_ms == DAY_MS {
            &site.days
        } else {
            &site.periods
        };
        let median_of = |measure: &dyn Fn(&PeriodPeak) -> u64| {
            let mut peaks: Vec<_> = periods.iter().map(measure).collect();
            peaks.resize(self.periods, 0);
            median(&peaks)
        };
        (self.periods >= needed.into()).then(|| Usual {
            attackers: median_of(&|period| period.attackers),
            requests: median_of(&|period| period.requests),
            pages: median_of(&|period| period.pages_without_scans(self.period_ms)),
        })
    }
}

/// `numbers` must not be empty.
pub(super) fn median(numbers: &[u64]) -> u64 {
    let mut sorted = numbers.to_vec();
    sorted.sort_unstable();
    (sorted[(sorted.len() - 1) / 2] + sorted[sorted.len() / 2]).div_ceil(2)
}

#[derive(Default)]
struct Meter {
    levels: Levels,
    sites: HashMap<String, Site>,
    /// The attackers and the number of requests of each rule.
    rules: HashMap<String, (Distinct, u64)>,
    last_period: Option<i64>,
}

impl Meter {
    fn add(&mut self, vote: &SortedVote<'_>) -> Result<()> {
        let at_ms = vote.logged.observed_ms;
        let levels = &mut self.levels;
        levels.end_ms = levels
            .end_ms
            .max(vote.logged.valid_until_ms.unwrap_or(at_ms));
        let Some(event) = vote.new_event() else {
            return Ok(());
        };
        let period = at_ms / levels.period_ms;
        levels.periods += usize::from(self.last_period.replace(period) != Some(period));
        let (lowest, highest) = levels.needed.unwrap_or((event.needed, event.needed));
        levels.needed = Some((lowest.min(event.needed), highest.max(event.needed)));

        let attacker = event.is_attack.then(|| vote.sender());
        let period_ms = levels.period_ms;
        let is_request = levels.is_request(event);
        let line = Line {
            at_ms,
            attacker,
            within_ms: event.within_ms,
            is_request,
            is_page: is_request && event.is_page(),
            is_error: event
                .status
                .is_some_and(|status| (400..500).contains(&status)),
        };
        if line.is_page {
            levels.whole_log.add(event);
        }
        levels.doubts.add(vote, event);
        let site = match self.sites.get_mut(vote.logged.site) {
            Some(site) => site,
            None => self.new_site(vote.logged.site)?,
        };
        site.add(line, period_ms);
        if let Some(attacker) = attacker {
            self.add_attack(event, attacker);
        }
        Ok(())
    }

    fn new_site(&mut self, name: &str) -> Result<&mut Site> {
        ensure!(
            self.sites.len() < MAX_SITES,
            "the logs have more than {MAX_SITES} sites: name yours with --sites"
        );
        Ok(self.sites.entry(name.to_owned()).or_default())
    }

    fn add_attack(&mut self, event: &LoggedEvent<'_>, attacker: u64) {
        let rule = event
            .rule
            .filter(|rule| !rule.is_empty())
            .unwrap_or("no rule");
        let has_room = self.rules.len() < MAX_RULES || self.rules.contains_key(rule);
        let rule = if has_room { rule } else { "other rules" };
        let (attackers, requests) = self.rules.entry(rule.to_owned()).or_default();
        attackers.add(&attacker.to_le_bytes());
        *requests += 1;
    }

    fn finish(self) -> Levels {
        let peaks = self.sites.into_iter().map(|(object_id, site)| Peak {
            object_id,
            usual: self.levels.usual_of(&site.peak),
            ..site.peak
        });
        let mut peaks = Vec::from_iter(peaks);
        peaks.sort_unstable_by(|a, b| {
            (b.attackers, b.requests, &a.object_id).cmp(&(a.attackers, a.requests, &b.object_id))
        });
        let rules = self
            .rules
            .into_iter()
            .map(|(rule, (attackers, requests))| RuleShare {
                rule,
                attackers: attackers.estimate(),
                requests,
            });
        let mut rules = Vec::from_iter(rules);
        rules.sort_by_cached_key(|share| {
            (
                Reverse((share.attackers, share.requests)),
                share.rule.clone(),
            )
        });
        Levels {
            peaks,
            rules,
            ..self.levels
        }
    }
}

/// What a line adds to its site.
#[derive(Clone, Copy)]
struct Line {
    at_ms: i64,
    attacker: Option<u64>,
    within_ms: i64,
    is_request: bool,
    is_page: bool,
    is_error: bool,
}

#[derive(Default)]
struct Site {
    peak: Peak,
    attackers: AttackerWindow,
    requests: RequestWindow,
    pages: RequestWindow,
    answered: RequestWindow,
}

impl Site {
    /// Lines must come in the order of their times.
    fn add(&mut self, line: Line, period_ms: i64) {
        let at_ms = line.at_ms;
        let add_attacker = |attacker| self.attackers.add(attacker, at_ms, line.within_ms);
        let now = PeriodPeak {
            since_ms: at_ms,
            attackers: line.attacker.map_or(0, add_attacker),
            requests: self.requests.add_if(line.is_request, at_ms),
            pages: self.pages.add_if(line.is_page, at_ms),
            answered: self.answered.add_if(line.is_page && !line.is_error, at_ms),
            errors: u64::from(line.is_page && line.is_error),
            total: u64::from(line.is_page),
        };
        let peak = &mut self.peak;
        peak.events += u64::from(line.attacker.is_some());
        peak.pages = peak.pages.max(now.pages);
        if now.requests > peak.requests {
            peak.requests = now.requests;
            peak.requests_at_ms = at_ms;
        }
        if now.attackers > peak.attackers || peak.attackers == 0 {
            peak.attackers = now.attackers;
            peak.within_ms = line.within_ms;
            peak.at_ms = if now.attackers > 0 {
                at_ms
            } else {
                peak.requests_at_ms
            };
        }
        raise(&mut peak.days, DAY_MS, now);
        if period_ms < DAY_MS {
            raise(&mut peak.periods, period_ms, now);
        }
    }
}

/// Raises the peaks of the last period to the numbers of `now`, or begins a new period.
fn raise(periods: &mut Vec<PeriodPeak>, period_ms: i64, now: PeriodPeak) {
    match periods
        .last_mut()
        .filter(|last| now.since_ms - last.since_ms < period_ms)
    {
        Some(last) => {
            last.attackers = last.attackers.max(now.attackers);
            last.requests = last.requests.max(now.requests);
            last.pages = last.pages.max(now.pages);
            last.answered = last.answered.max(now.answered);
            last.errors += now.errors;
            last.total += now.total;
        }
        None => periods.push(PeriodPeak {
            since_ms: now.since_ms - now.since_ms % period_ms,
            ..now
        }),
    }
}

#[cfg(test)]
fn line(at_ms: i64, attacker: Option<u64>) -> Line {
    Line {
        at_ms,
        attacker,
        within_ms: 10,
        is_request: true,
        is_page: true,
        is_error: false,
    }
}

#[test]
fn an_attacker_counts_once_and_from_its_last_event() {
    let mut site = Site::default();
    for (attacker, at_ms) in [(1, 0), (2, 1), (1, 9), (3, 11), (4, 12), (5, 19)] {
        site.add(line(at_ms, Some(attacker)), DAY_MS);
    }
    assert_eq!(
        (site.peak.attackers, site.peak.at_ms, site.peak.events),
        (3, 12, 6)
    );
}

#[test]
fn requests_count_for_a_minute_also_across_midnight() {
    let mut site = Site::default();
    for at_ms in [-60_000, -1, -1, 0, 59_998, 59_999] {
        site.add(line(DAY_MS + at_ms, None), DAY_MS);
    }
    let days = Vec::from_iter(
        site.peak
            .days
            .iter()
            .map(|day| (day.attackers, day.requests)),
    );
    assert_eq!(
        (days, site.peak.at_ms),
        (vec![(0, 3), (0, 4)], DAY_MS + 59_998)
    );
}
