//! Says who has sent what during each incident, as its mail would.

use std::{collections::VecDeque, ops::Range};

use anyhow::Result;
use common::schema::{
    Incident,
    events::{BEHIND_PROXY, ClientCounts},
};
use foldhash::HashMap;
use mappings::{LoggedEvent, RequestRule};
use serde::Serialize;

use super::{
    bursts::SiteBursts,
    counters::{Counted, Distinct, Frequent},
    levels::Levels,
    request_filter::RequestFilter,
    votes::{SortedVote, SortedVotes, Wanted},
    windows::RequestWindow,
};

/// The number of paths, statuses and rules that are named, and of clients that can stand out.
const NAMED: usize = 3;
const NAMED_CLIENTS: usize = 10;

/// The requests of the bursts of an incident.
#[derive(Debug, Default, Serialize)]
pub(super) struct Traffic {
    /// Those who have sent attacks. This number and that of clients are estimates from 1,000 on.
    pub(super) attackers: u64,
    /// Set if the number of requests has reached its threshold. Then the other fields are about all requests, and not only about attacks.
    pub(super) clients: Option<u64>,
    pub(super) requests: u64,
    /// The most frequent ones come first.
    pub(super) paths: Vec<String>,
    pub(super) rules: Vec<String>,
    pub(super) most_active: Vec<String>,
    /// The most requests within a minute.
    pub(super) peak: u64,
    /// How long the incident was, without the time for which its alarm was prolonged.
    pub(super) length_ms: Option<i64>,
    pub(super) shares: Shares,
}

/// The most frequent ones come first.
#[derive(Debug, Default, Serialize)]
pub(super) struct Shares {
    /// Only those that stand out among all requests.
    pub(super) clients: Vec<Counted>,
    /// The total of the further lists: all requests of a flood, or else one request of each attacker.
    pub(super) total: u64,
    pub(super) paths: Vec<Counted>,
    pub(super) statuses: Vec<Counted>,
    pub(super) rules: Vec<Counted>,
}

#[derive(Default)]
struct Tally {
    senders: Distinct,
    requests: u64,
    paths: Frequent,
    rules: Frequent,
    clients: ClientCounts,
    statuses: Frequent,
    /// The number of requests whose path, rule and status have counted.
    counted: u64,
    window: RequestWindow,
    peak: u64,
}

impl Tally {
    /// Without `counts_each`, only one path and one rule of each sender count, so that a fast scanner does not hide what the others do.
    fn add(&mut self, vote: &SortedVote<'_>, event: &LoggedEvent<'_>, counts_each: bool) {
        self.requests += 1;
        let in_window = self.window.add_if(true, vote.logged.observed_ms);
        self.peak = self.peak.max(in_window);
        if let Some(client) = event.client {
            self.clients.add(client, event.is_proxy, event.forwards);
        }
        if !self.senders.add(&vote.sender().to_le_bytes()) && !counts_each {
            return;
        }
        self.counted += 1;
        if let Some(path) = event.path {
            self.paths.add(path);
        }
        if let Some(rule) = event.rule.filter(|rule| !rule.is_empty()) {
            self.rules.add(rule);
        }
        if let Some(status) = event.status {
            self.statuses.add(&status.to_string());
        }
    }

    fn shares(&self) -> Shares {
        Shares {
            clients: Counted::first(NAMED_CLIENTS, self.clients.standing_out(self.requests)),
            total: self.counted,
            paths: Counted::first(NAMED, self.paths.sorted()),
            statuses: Counted::first(NAMED, self.statuses.sorted()),
            rules: Counted::first(NAMED, self.rules.sorted()),
        }
    }
}

fn texts(list: &[Counted]) -> Vec<String> {
    list.iter().map(|one| one.text.clone()).collect()
}

/// An incident whose requests are being counted. Times are in ms since 1970.
struct Watched<'b> {
    /// Its index in the list of incidents.
    index: usize,
    attack_times: &'b [Range<i64>],
    flood_times: &'b [Range<i64>],
    /// From the beginning of its first burst to the end of its last.
    time: Range<i64>,
    length_ms: Option<i64>,
    attacks: Tally,
    flood: Tally,
}

impl<'b> Watched<'b> {
    fn new(index: usize, incident: &Incident, bursts: &'b SiteBursts) -> Self {
        let alarm = incident.began_ms..incident.ended_ms.unwrap_or(i64::MAX);
        let attack_times = bursts.attacks.during(&alarm);
        let flood_times = bursts.floods.during(&alarm);
        let times = || attack_times.iter().chain(flood_times);
        let since_ms = times().map(|time| time.start).min().unwrap_or(alarm.start);
        let until_ms = times().map(|time| time.end).max().unwrap_or(alarm.start);
        Self {
            index,
            attack_times,
            flood_times,
            time: since_ms..until_ms,
            length_ms: incident.ended_ms.map(|ms| ms.min(until_ms) - alarm.start),
            attacks: Tally::default(),
            flood: Tally::default(),
        }
    }

    fn add(&mut self, vote: &SortedVote<'_>, event: &LoggedEvent<'_>, is_request: bool) {
        let at_ms = vote.logged.observed_ms;
        let is_in = |times: &[Range<i64>]| {
            let next = times.get(times.partition_point(|time| time.end <= at_ms));
            next.is_some_and(|time| time.contains(&at_ms))
        };
        if event.is_attack && (is_in(self.attack_times) || is_in(self.flood_times)) {
            self.attacks.add(vote, event, false);
        }
        if is_request && is_in(self.flood_times) {
            self.flood.add(vote, event, true);
        }
    }

    /// The requests of a flood include the refused ones, so they describe the whole incident.
    fn into_traffic(self) -> Traffic {
        let is_flood = !self.flood_times.is_empty();
        let tally = if is_flood { &self.flood } else { &self.attacks };
        let shares = tally.shares();
        let mut most_active = texts(&shares.clients);
        most_active.retain(|client| !client.starts_with(BEHIND_PROXY));
        Traffic {
            attackers: self.attacks.senders.estimate(),
            clients: is_flood.then(|| self.flood.senders.estimate()),
            requests: tally.requests,
            paths: texts(&shares.paths),
            rules: texts(&shares.rules),
            most_active,
            peak: tally.peak,
            length_ms: self.length_ms,
            shares,
        }
    }
}

/// The traffic of each incident. They must be in the order of their beginning, and their sites must have `bursts`.
pub(super) fn of_incidents(
    incidents: &[(String, Incident)],
    bursts: &HashMap<&str, SiteBursts>,
    votes: &SortedVotes,
    levels: &Levels,
    rule: Option<&RequestRule>,
) -> Result<Vec<Traffic>> {
    let mut all: Vec<_> = incidents.iter().map(|_| Traffic::default()).collect();
    if incidents.is_empty() {
        return Ok(all);
    }
    let mut watched = HashMap::<&str, VecDeque<Watched<'_>>>::default();
    for (index, (site, incident)) in incidents.iter().enumerate() {
        let of_site = watched.entry(site).or_default();
        of_site.push_back(Watched::new(index, incident, &bursts[site.as_str()]));
    }
    let mut finish = |ended: Watched<'_>| {
        let index = ended.index;
        all[index] = ended.into_traffic();
    };
    let mut requests = RequestFilter::new(rule, levels);
    votes.for_each(rule.map_or(Wanted::Attacks, |_| Wanted::All), |vote| {
        let Some((event, of_site)) = vote.new_event().zip(watched.get_mut(vote.logged.site)) else {
            return Ok(());
        };
        let at_ms = vote.logged.observed_ms;
        while let Some(ended) = of_site.pop_front_if(|first| first.time.end <= at_ms) {
            finish(ended);
        }
        let is_request = requests.rule_for(&vote.logged).is_some();
        for one in of_site.iter_mut().take_while(|one| one.time.start <= at_ms) {
            one.add(vote, event, is_request);
        }
        Ok(())
    })?;
    watched.into_values().flatten().for_each(finish);
    Ok(all)
}
