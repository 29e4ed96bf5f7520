//! Passes the votes to the scenario as if each had reached its hook at once, and collects the incidents.

use std::{borrow::Borrow, num::NonZeroU32, ops::Range};

use anyhow::{Context as _, Result};
use common::schema::Incident;
use engine::scenario::Scenario;
use foldhash::HashMap;
use mappings::{
    CHUNK_ITEMS, CountedRequests, Hooks, LoggedVote, REQUEST_WINDOW_MS, RequestRule, Vote,
    reduce_by_time,
};
use serde::Serialize;
use streams::kafka::fetch::InputRecord;
use voting::audit::replay::Replay;

use super::{
    bursts::SiteBursts,
    files::LogFiles,
    levels::Levels,
    request_filter::RequestFilter,
    thresholds::Thresholds,
    traffic::{self, Traffic},
    votes::{SortedVote, SortedVotes, Wanted},
};
use crate::{
    intake::{
        admission::{Admission, IncomingReport},
        origin::ReportOrigin,
    },
    objects::ObjectError,
    tools::backtest::{ReplayFactory, inputs::BlockingLookup},
};

/// If edges count together, the further ones share the name of the last. A folder can have thousands of files, which an
/// object has no room for.
const MAX_EDGES: usize = 20;

/// The incidents with one pair of thresholds, in the order of their beginning.
#[derive(Debug, Serialize)]
pub(super) struct Trial {
    /// These two are for the sites that have none of their own.
    pub(super) threshold: u8,
    requests: Option<NonZeroU32>,
    /// The value of `pages=`, if only pages have counted.
    pages: Option<String>,
    #[serde(skip)]
    pub(super) thresholds: Thresholds,
    pub(super) incidents: Vec<FoundIncident>,
    /// One that has reached a threshold at all its edges together.
    #[serde(skip)]
    pub(super) site_without_incident: Option<String>,
}

impl Trial {
    /// The flags of `backtest` for this trial.
    pub(super) fn flags(&self) -> String {
        let requests = match (&self.pages, self.requests) {
            (Some(pages), _) => format!(" --pages {pages}"),
            (None, Some(requests)) => format!(" --requests {requests}"),
            (None, None) => String::new(),
        };
        format!("--threshold {}{requests}", self.threshold)
    }
}

#[derive(Debug, Serialize)]
pub(super) struct FoundIncident {
    pub(super) object_id: String,
    pub(super) incident: Incident,
    pub(super) traffic: Traffic,
}

impl FoundIncident {
    /// Is one of `others` at the same site and time?
    pub(super) fn is_among(&self, others: &[impl Borrow<Self>]) -> bool {
        let overlaps = |other: &Self| self.overlaps(&other.object_id, &other.time());
        others.iter().map(Borrow::borrow).any(overlaps)
    }

    pub(super) fn overlaps(&self, site: &str, time: &Range<i64>) -> bool {
        time.start < self.time().end && self.time().start < time.end && self.object_id == site
    }

    fn time(&self) -> Range<i64> {
        self.incident.began_ms..self.incident.ended_ms.unwrap_or(i64::MAX)
    }
}

pub(super) struct Player<'p, S: Scenario> {
    factory: &'p ReplayFactory<'p, S>,
    mappings: &'p Hooks,
    files: &'p LogFiles,
    votes: &'p SortedVotes,
    levels: &'p Levels,
    admission: Admission,
    counts_together: bool,
    /// The most reports that one trial has lost: refused by the scenario, with the last reason, and as dead letters.
    refused: (u64, String),
    rejected: u64,
}

/// One trial while it runs.
struct Run<S: Scenario> {
    replay: Replay<S>,
    /// The votes of the current second.
    batch: Vec<Vote>,
    offset: i64,
    refused: (u64, String),
}

impl<'p, S: Scenario> Player<'p, S> {
    pub(super) fn new(
        factory: &'p ReplayFactory<'p, S>,
        mappings: &'p Hooks,
        files: &'p LogFiles,
        votes: &'p SortedVotes,
        levels: &'p Levels,
    ) -> Result<Self> {
        Ok(Self {
            factory,
            mappings,
            files,
            votes,
            levels,
            admission: factory.admission(1)?,
            counts_together: factory.scenario(1).vote_of_combined_events().is_some(),
            refused: (0, String::new()),
            rejected: 0,
        })
    }

    pub(super) fn counts_together(&self) -> bool {
        self.counts_together
    }

    /// Leaves out the lines of the `known` incidents, which saves most of the work.
    pub(super) fn play(
        &mut self,
        thresholds: Thresholds,
        known: &[FoundIncident],
    ) -> Result<Trial> {
        let levels = self.levels;
        let given = thresholds.requests.as_ref();
        let rule = thresholds.request_rule(levels);
        let mut bursts = HashMap::default();
        for site in &levels.peaks {
            if thresholds.may_be_reached_by(site, levels) {
                bursts.insert(site.object_id.as_str(), SiteBursts::default());
            }
        }
        let mut found = self.replay(&mut bursts, &thresholds, known)?;
        found.sort_by(|(a, of_a), (b, of_b)| (of_a.began_ms, a).cmp(&(of_b.began_ms, b)));
        let traffic = traffic::of_incidents(&found, &bursts, self.votes, levels, rule.as_ref())?;
        for (site, _) in &found {
            bursts.remove(site.as_str());
        }
        bursts.retain(|_, of_site| of_site.has_any());
        let incidents = found.into_iter().zip(traffic);
        let incidents = incidents.map(|((object_id, incident), traffic)| FoundIncident {
            object_id,
            incident,
            traffic,
        });
        Ok(Trial {
            threshold: thresholds.attackers_of("", self.levels),
            requests: given.map(|rule| rule.thresholds.others),
            pages: given
                .filter(|rule| rule.counted == CountedRequests::Pages)
                .map(|rule| rule.thresholds.to_string()),
            incidents: incidents.collect(),
            site_without_incident: bursts.into_keys().min().map(str::to_owned),
            thresholds,
        })
    }

    /// Returns the incidents of these `sites`, each with its site. Notes the bursts of each site.
    fn replay(
        &mut self,
        sites: &mut HashMap<&str, SiteBursts>,
        thresholds: &Thresholds,
        known: &[FoundIncident],
    ) -> Result<Vec<(String, Incident)>> {
        if sites.is_empty() {
            return Ok(Vec::new());
        }
        let mut run = Run {
            replay: self.factory.replay(1, 0, 1)?,
            batch: Vec::new(),
            offset: 0,
            refused: (0, String::new()),
        };
        let rule = thresholds.request_rule(self.levels);
        let rule = rule.as_ref();
        let wanted = match rule {
            None => Wanted::Attacks,
            Some(rule) if rule.counted == CountedRequests::OfBusyClients => Wanted::All,
            Some(rule) => Wanted::AttacksAndSample(rule.lowest_threshold()),
        };
        let mut requests = RequestFilter::new(rule, self.levels);
        self.votes.for_each(wanted, |vote| {
            let site = vote.logged.site;
            let time = vote.logged.observed_ms..vote.logged.observed_ms + 1;
            let is_known = known.iter().any(|found| found.overlaps(site, &time));
            let bursts = sites.get_mut(site).filter(|_| !is_known);
            bursts.map_or(Ok(()), |bursts| {
                let rule = requests.rule_for(&vote.logged);
                let sampled = rule.filter(|rule| rule.threshold_of(site).samples(vote.id));
                self.add(&mut run, bursts, vote, sampled, thresholds)
            })
        })?;
        self.flush(&mut run)?;
        let until_ms = self.levels.end_ms + rule.map_or(0, RequestRule::prolonged_ms);
        let found = run.replay.finish(until_ms)?;
        self.rejected = self.rejected.max(found.rejected);
        if run.refused.0 > self.refused.0 {
            self.refused = run.refused;
        }
        Ok(found.incidents)
    }

    /// `sampled` is the rule in whose sample of requests the vote is.
    fn add(
        &self,
        run: &mut Run<S>,
        bursts: &mut SiteBursts,
        sorted: &SortedVote<'_>,
        sampled: Option<&RequestRule>,
        thresholds: &Thresholds,
    ) -> Result<()> {
        let LoggedVote { site, event, .. } = &sorted.logged;
        let is_attack = event.as_ref().is_none_or(|event| event.is_attack);
        if !is_attack && sampled.is_none() {
            return Ok(());
        }
        let mut edge = self.files.files[sorted.file].edge as usize;
        if self.counts_together() {
            edge = edge.min(MAX_EDGES - 1);
        }
        let edge = &self.files.edges[edge];
        let vote = self.mappings.restore(&sorted.logged, edge, sorted.id);
        let mut vote = vote.context("the temporary file is damaged")?;
        if run.batch.len() >= CHUNK_ITEMS
            || run
                .batch
                .first()
                .is_some_and(|first| first.second() < vote.second())
        {
            self.flush(run)?;
        }
        let at_ms = vote.observed_ms;
        if let Some(rule) = sampled {
            bursts.floods.add(
                sorted.id,
                at_ms,
                REQUEST_WINDOW_MS,
                rule.threshold_of(site).needed(),
            );
            run.batch.extend(rule.vote_for(&vote));
        }
        if let Some(attack) = vote.event.as_mut().filter(|_| is_attack) {
            attack.needed = thresholds
                .attackers
                .as_ref()
                .map_or(attack.needed, |given| given.of(site));
            bursts
                .attacks
                .add(sorted.sender(), at_ms, attack.within_ms, attack.needed);
        }
        // Only the URL of the log whose requests count has `pages=`.
        if let Some((rule, event)) = thresholds.requests.as_ref().zip(event.as_ref())
            && self.levels.is_request(event)
        {
            rule.prolong_attack(&mut vote);
        }
        run.batch.extend(is_attack.then_some(vote));
        Ok(())
    }

    fn flush(&self, run: &mut Run<S>) -> Result<()> {
        for vote in reduce_by_time(std::mem::take(&mut run.batch), self.counts_together()) {
            let at_ms = vote.observed_ms;
            run.offset += 1;
            let mut fields = self.mappings.report_of(vote);
            fields.add_missing("sequence", run.offset);
            let origin = ReportOrigin::unknown(at_ms);
            let report = match self
                .admission
                .admit(IncomingReport::Fields(fields), &origin)
            {
                Ok(report) => report,
                Err(why) => {
                    run.refused = (run.refused.0 + 1, ObjectError::from(why).to_string());
                    continue;
                }
            };
            let record = InputRecord {
                offset: run.offset,
                timestamp_ms: Some(at_ms),
                key: Some(report.object_as_sent().as_bytes()),
                value: Some(&report.value),
            };
            let mut schemas = BlockingLookup(&self.factory.application.registry);
            run.replay.feed(&record, at_ms, &mut schemas)?;
        }
        Ok(())
    }

    /// Says which events have not counted.
    pub(super) fn losses(self) -> Vec<String> {
        let (refused, why) = self.refused;
        let losses = [
            (refused, format!("were refused by the rules: {why}")),
            (self.rejected, "would have become dead letters".to_owned()),
        ];
        let losses = losses.into_iter().filter(|(count, _)| *count > 0);
        losses
            .map(|(count, what)| format!("{count} events {what}"))
            .collect()
    }
}
