//! Suggests thresholds for each site: three times its usual peak, or more if that would mail often.

use std::{cmp::Reverse, num::NonZeroU32};

use anyhow::Result;
use common::schema::CheckFields;
use engine::scenario::Scenario;
use mappings::{MAX_OWN_LEVELS, PerSite, RequestRule};
use serde::Serialize;

use super::{
    levels::{DAY_MS, Levels, MINUTE_MS, Peak, Usual, median},
    player::{FoundIncident, Player, Trial},
    thresholds::Thresholds,
};

const FACTOR: u64 = 3;
/// Short scans, crawlers and the users of web applications reach lower numbers of requests within a minute.
const MIN_REQUESTS: u64 = 300;
/// The same for a log of less than three hours, which may have only the night.
const MIN_REQUESTS_OF_SHORT_LOG: u64 = 600;
/// The same for a burst that is only counted.
const MIN_REQUESTS_OF_BURST: u64 = 100;
/// An incident is large with this multiple of the threshold for requests, or with [`FACTOR`] times both that and the median incident.
const LARGE_FACTOR: u64 = 10;
/// So many small incidents are not too many, even in a short log.
const FEW_INCIDENTS: i64 = 2;
const MAX_DOUBLINGS: usize = 6;

#[derive(Debug, Serialize)]
pub(super) struct Advice {
    /// The usual peaks are those of a minute, an hour or a day, and of the site with the highest ones.
    pub(super) period_ms: i64,
    usual_attackers: u64,
    usual_requests: u64,
    /// For `threshold=` and `requests=`, if one number must fit all sites.
    threshold: u8,
    requests: NonZeroU32,
    /// The path and the query of the hook for each kind of log.
    pub(super) hooks: Vec<String>,
    /// What these hooks would have raised.
    pub(super) trial: Trial,
    /// Set if that is too much, but higher thresholds would miss a large incident.
    pub(super) quieter: Option<Quieter>,
    /// The number of further incidents that low thresholds would raise, and the flags for those.
    pub(super) smaller_bursts: usize,
    #[serde(skip)]
    pub(super) flags_for_bursts: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Quieter {
    pub(super) hooks: Vec<String>,
    pub(super) incidents: usize,
}

impl Advice {
    /// `None` if no line has counted. `hooks_of` writes thresholds as URLs.
    pub(super) fn find<S: Scenario>(
        player: &mut Player<'_, S>,
        levels: &Levels,
        hooks_of: impl Fn(&Thresholds) -> Vec<String>,
    ) -> Result<Option<Self>> {
        let Some(thresholds) = suggested(levels, min_requests(levels)) else {
            return Ok(None);
        };
        let (trial, quieter) = quietest(player.play(thresholds, &[])?, levels, player)?;
        let low = suggested(levels, MIN_REQUESTS_OF_BURST).filter(|low| *low != trial.thresholds);
        let low = low.map(|low| player.play(low, &trial.incidents));
        let low = low.transpose()?;
        let bursts = low.iter().flat_map(|low| &low.incidents);
        let smaller = bursts.filter(|burst| !burst.is_among(&trial.incidents));
        let highest = |measure: fn(Usual) -> u64| {
            let usual = levels.peaks.iter().filter_map(|site| site.usual);
            usual.map(measure).max().unwrap_or(0)
        };
        let usual_attackers = highest(|usual| usual.attackers);
        let usual_requests = highest(|usual| usual.requests);
        Ok(Some(Self {
            period_ms: levels.period_ms,
            usual_attackers,
            usual_requests,
            threshold: threshold_of_attackers(usual_attackers, levels).max(trial.threshold),
            requests: threshold_of_requests(usual_requests, min_requests(levels)),
            hooks: hooks_of(&trial.thresholds),
            quieter: quieter.map(|quieter| Quieter {
                hooks: hooks_of(&quieter.thresholds),
                incidents: quieter.incidents.len(),
            }),
            smaller_bursts: smaller.count(),
            flags_for_bursts: low.as_ref().map(Trial::flags).unwrap_or_default(),
            trial,
        }))
    }

    /// Is the highest possible threshold for attackers lower than it should be?
    pub(super) fn is_capped(&self) -> bool {
        FACTOR * self.usual_attackers > self.threshold.into()
    }
}

/// `None` if no line has counted.
fn suggested(levels: &Levels, min_requests: u64) -> Option<Thresholds> {
    levels.needed?;
    let attackers = for_each_site(levels, |usual| {
        threshold_of_attackers(usual.attackers, levels)
    });
    let pages = for_each_site(levels, |usual| {
        threshold_of_requests(usual.pages, min_requests)
    });
    Some(Thresholds {
        attackers: Some(attackers),
        requests: Some(RequestRule::of_pages(pages)),
    })
}

/// The sites with the highest thresholds get their own, and the others share the next one.
fn for_each_site<T: Copy + Ord>(levels: &Levels, threshold: impl Fn(Usual) -> T) -> PerSite<T> {
    let of_site = |site: &Peak| threshold(site.usual.unwrap_or_default());
    let mut sites = Vec::from_iter(&levels.peaks);
    sites.sort_by_key(|site| Reverse(of_site(site)));
    let first_of_others = sites.get(MAX_OWN_LEVELS).or(sites.last());
    let others = first_of_others.map_or_else(|| threshold(Usual::default()), |site| of_site(site));
    let higher = sites.into_iter().take_while(|site| of_site(site) > others);
    PerSite {
        others,
        sites: higher
            .map(|site| (site.object_id.clone(), of_site(site)))
            .collect(),
    }
}

fn threshold_of_attackers(usual: u64, levels: &Levels) -> u8 {
    let (_, of_mapping) = levels.needed.unwrap_or_default();
    let threshold = u8::try_from(round_up(FACTOR * usual)).unwrap_or(u8::MAX);
    threshold.clamp(of_mapping, CheckFields::MAX_EVENTS)
}

fn min_requests(levels: &Levels) -> u64 {
    let has_usual_level = levels.peaks.iter().all(|site| site.usual.is_some());
    if has_usual_level && levels.period_ms > MINUTE_MS {
        MIN_REQUESTS
    } else {
        MIN_REQUESTS_OF_SHORT_LOG
    }
}

fn threshold_of_requests(usual: u64, min_requests: u64) -> NonZeroU32 {
    let threshold = u32::try_from(round_up(FACTOR * usual).max(min_requests));
    NonZeroU32::new(threshold.unwrap_or(u32::MAX)).unwrap_or(NonZeroU32::MIN)
}

/// Rounds to two digits. More would pretend precision.
fn round_up(number: u64) -> u64 {
    let step = 10_u64.pow(number.max(10).ilog10() - 1);
    number.next_multiple_of(step)
}

/// Doubles the thresholds of `first` until they raise at most about one small incident a week. Returns the last trial that finds all large
/// incidents, and the last trial of all if that is another one.
fn quietest<S: Scenario>(
    first: Trial,
    levels: &Levels,
    player: &mut Player<'_, S>,
) -> Result<(Trial, Option<Trial>)> {
    let (first_ms, last_ms) = levels.time.unwrap_or_default();
    let weeks = (last_ms - first_ms + DAY_MS) / (7 * DAY_MS);
    let allowed = usize::try_from(weeks.max(FEW_INCIDENTS))?;
    let large = large_incidents(&first);
    let mut higher: Vec<Trial> = Vec::new();
    while higher.len() < MAX_DOUBLINGS {
        let last = higher.last().unwrap_or(&first);
        let is_small = |found: &&FoundIncident| !found.is_among(&large);
        let small = last.incidents.iter().filter(is_small);
        let (floods, attacks): (Vec<_>, Vec<_>) =
            small.partition(|found| found.traffic.clients.is_some());
        let thresholds = last.thresholds.doubled(floods.len() >= attacks.len());
        if floods.len() + attacks.len() <= allowed || thresholds == last.thresholds {
            break;
        }
        higher.push(player.play(thresholds, &[])?);
    }
    let finds_large = |trial: &Trial| large.iter().all(|found| found.is_among(&trial.incidents));
    let mut too_high = higher.split_off(higher.partition_point(finds_large));
    Ok((higher.pop().unwrap_or(first), too_high.pop()))
}

fn large_incidents(trial: &Trial) -> Vec<&FoundIncident> {
    let traffic = trial.incidents.iter().map(|found| &found.traffic);
    let sizes: Vec<_> = traffic.map(|traffic| traffic.requests).collect();
    let typical = if sizes.is_empty() { 0 } else { median(&sizes) };
    let is_large = |found: &&FoundIncident| {
        let rule = trial.thresholds.requests.as_ref();
        let threshold = rule.map_or(u32::MAX, |rule| rule.thresholds.of(&found.object_id).get());
        let threshold = u64::from(threshold);
        found.traffic.requests >= (FACTOR * typical.max(threshold)).min(LARGE_FACTOR * threshold)
    };
    trial.incidents.iter().filter(is_large).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values of `threshold=` and `pages=` for sites with these usual numbers of attackers and pages.
    fn values(period_ms: i64, sites: &[(u64, u64)]) -> String {
        let peak = |(number, (attackers, pages)): (usize, &(u64, u64))| Peak {
            object_id: format!("s{number}"),
            usual: Some(Usual {
                attackers: *attackers,
                requests: 0,
                pages: *pages,
            }),
            ..Peak::default()
        };
        let levels = Levels {
            period_ms,
            needed: Some((10, 10)),
            peaks: sites.iter().enumerate().map(peak).collect(),
            ..Levels::default()
        };
        let Thresholds {
            attackers,
            requests,
        } = suggested(&levels, min_requests(&levels)).unwrap();
        format!("{} {}", attackers.unwrap(), requests.unwrap().thresholds)
    }

    #[test]
    fn a_threshold_is_three_times_the_usual_peak_of_its_site_within_its_limits() {
        assert_eq!(values(DAY_MS, &[(7, 411)]), "21 1300");
        assert_eq!(values(DAY_MS, &[(0, 1)]), "10 300");
        assert_eq!(values(MINUTE_MS, &[(0, 1)]), "10 600");
        assert_eq!(values(DAY_MS, &[(90, 2_000_000)]), "100 6000000");
        assert_eq!(
            values(DAY_MS, &[(0, 600), (5, 20), (0, 1)]),
            "10,s1:15 300,s0:1800"
        );
    }

    #[test]
    fn no_site_gets_less_than_its_level_if_there_are_too_many_to_list() {
        let sites = Vec::from_iter((1..=60).map(|number| (0, 100 * number)));
        let found = values(DAY_MS, &sites);
        assert!(found.starts_with("10 3000,s56:18000,"), "{found}");
        assert_eq!(found.matches(':').count(), MAX_OWN_LEVELS);
    }
}
