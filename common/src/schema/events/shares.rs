//! The share of each client, path and status in a summary, so that a mail can say who has sent most of the requests.
//!
//! Reports and stored rows have no field for shares. They follow the rules in their list, each with a label and a tab, which no rule has.

use serde::{Deserialize, Serialize, Serializer, ser::SerializeStruct as _};

use super::{
    COUNTED, DistinctCount, EventDetails, EventSummary, MostFrequent, SHOWN, SKETCH_SIZE, shortened,
};

/// How a list of clients begins the name of those that a proxy hides.
pub const BEHIND_PROXY: &str = "unknown clients behind";
/// With this many counters, the share of a client is too low by less than two percentage points.
const COUNTED_CLIENTS: usize = 50;
/// A client stands out with this many requests, if they are at least this part of all.
const MIN_REQUESTS: u64 = 10;
const MIN_PERCENT: u64 = 10;

const CLIENT: &str = "client";
const STATUS: &str = "status";
const TOTAL: &str = "all";
const REQUESTS: &str = "requests";
const ANSWERS: &str = "answers";

/// Counts the requests of each client. Hooks and `backtest` both use it, so that they name the same clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientCounts(MostFrequent<COUNTED_CLIENTS>);

impl ClientCounts {
    /// Counts one request; the arguments are fields of [`EventDetails`]. A sender that `forwards` may be the site's own load balancer,
    /// so it is not named as a client.
    pub fn add(&mut self, key: &str, is_proxy: bool, forwards: bool) {
        let key = shortened(key);
        if is_proxy {
            self.0.add(&format!("{BEHIND_PROXY} proxies"));
        } else if forwards {
            self.0.add(&format!("{BEHIND_PROXY} {key}"));
        } else {
            self.0.add(key);
        }
    }

    /// The clients that stand out among `total` requests, the busiest first. Ordinary visitors are among the senders of each flood.
    #[must_use]
    pub fn standing_out(&self, total: u64) -> Vec<(&str, u32)> {
        let needed = MIN_REQUESTS.max((MIN_PERCENT * total).div_ceil(100));
        let mut clients = self.0.sorted();
        clients.retain(|(_, count)| u64::from(*count) >= needed);
        clients
    }
}

/// Such as `/login (98 %)`; `None` for less than one percent.
#[must_use]
pub fn with_share(text: &str, count: u64, total: u64) -> Option<String> {
    let percent = (100 * count + total / 2).checked_div(total)?.min(100);
    (100 * count >= total).then(|| format!("{text} ({percent} %)"))
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Shares {
    /// The total of the counts of clients; 0 if the summary has no shares.
    requests: u32,
    /// The total of the counts of paths, rules and statuses.
    answers: u32,
    clients: ClientCounts,
    statuses: MostFrequent<COUNTED>,
}

impl Shares {
    pub(super) fn is_known(&self) -> bool {
        self.requests > 0
    }

    pub(super) fn add_sender(&mut self, event: &EventDetails) {
        self.requests = self.requests.saturating_add(1);
        if let Some(key) = &event.key {
            self.clients.add(key, event.is_proxy, event.forwards);
        }
    }

    pub(super) fn add_answer(&mut self, event: &EventDetails) {
        self.answers = self.answers.saturating_add(1);
        if let Some(status) = event.status {
            self.statuses.add(&status.to_string());
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.answers = self.answers.saturating_add(other.answers);
        self.clients.0.merge(&other.clients.0);
        self.statuses.merge(&other.statuses);
    }

    pub(super) fn bytes(&self) -> usize {
        self.clients.0.bytes() + self.statuses.bytes()
    }

    /// The entries that follow the rules.
    fn entries(&self) -> Vec<(String, u32)> {
        if !self.is_known() {
            return Vec::new();
        }
        let totals = [(REQUESTS, self.requests), (ANSWERS, self.answers)];
        let mut entries =
            Vec::from(totals.map(|(name, total)| (format!("{TOTAL}\t{name}"), total)));
        for (label, list) in [
            (CLIENT, self.clients.0.sorted()),
            (STATUS, self.statuses.sorted()),
        ] {
            let labelled = list
                .into_iter()
                .map(|(text, count)| (format!("{label}\t{text}"), count));
            entries.extend(labelled);
        }
        entries
    }

    /// Returns `false` if the entry is a rule.
    fn read_entry(&mut self, text: &str, count: u32) -> bool {
        match text.split_once('\t') {
            Some((TOTAL, REQUESTS)) => self.requests = count,
            Some((TOTAL, ANSWERS)) => self.answers = count,
            Some((CLIENT, client)) => self.clients.0.insert(client, count),
            Some((STATUS, status)) => self.statuses.insert(status, count),
            _ => return false,
        }
        true
    }
}

impl EventSummary {
    pub(super) fn describe_shares(&self) -> String {
        let statuses = &self.shares.statuses;
        let mut rules = self.rules.sorted();
        // In an access log, the rule of an attack only repeats its status.
        rules.retain(|(rule, _)| statuses.is_empty() || !rule.starts_with("status "));
        let lists = [
            ("paths", self.paths.sorted()),
            ("statuses", statuses.sorted()),
            ("rules", rules),
        ];
        let mut text = self.describe_clients();
        for (title, mut list) in lists {
            list.truncate(SHOWN);
            text.extend(listed(title, &list, self.shares.answers));
        }
        text
    }

    fn describe_clients(&self) -> String {
        if !self.has_keys() || !self.has_client {
            return String::new();
        }
        let requests = self.shares.requests;
        let busiest = self.shares.clients.standing_out(requests.into());
        listed("from", &busiest, requests).unwrap_or_else(|| "; no client stands out".to_owned())
    }
}

fn listed(title: &str, entries: &[(&str, u32)], total: u32) -> Option<String> {
    let shares = entries
        .iter()
        .filter_map(|(text, count)| with_share(text, (*count).into(), total.into()));
    let shares: Vec<_> = shares.collect();
    (!shares.is_empty()).then(|| format!("; {title}: {}", shares.join(", ")))
}

/// The fields that reports and stored rows have.
#[derive(Deserialize)]
pub(super) struct WrittenSummary {
    events: DistinctCount<SKETCH_SIZE>,
    keys: DistinctCount<SKETCH_SIZE>,
    paths: MostFrequent<COUNTED>,
    rules: Vec<(String, u32)>,
    has_client: bool,
}

impl From<WrittenSummary> for EventSummary {
    fn from(written: WrittenSummary) -> Self {
        let mut shares = Shares::default();
        let mut rules = MostFrequent::default();
        for (text, count) in &written.rules {
            if !shares.read_entry(text, *count) {
                rules.insert(text, *count);
            }
        }
        // A stored list can lack some entries.
        if shares.requests == 0 || shares.answers == 0 {
            shares = Shares::default();
        }
        Self {
            events: written.events,
            keys: written.keys,
            paths: written.paths,
            rules,
            has_client: written.has_client,
            shares,
        }
    }
}

impl Serialize for EventSummary {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let shares = self.shares.entries();
        let mut rules = self.rules.sorted();
        rules.extend(shares.iter().map(|(text, count)| (text.as_str(), *count)));
        let mut fields = to.serialize_struct("EventSummary", 5)?;
        fields.serialize_field("events", &self.events)?;
        fields.serialize_field("keys", &self.keys)?;
        fields.serialize_field("paths", &self.paths)?;
        fields.serialize_field("rules", &rules)?;
        fields.serialize_field("has_client", &self.has_client)?;
        fields.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(id: u64, client: &str, path: &str, status: u16) -> EventDetails {
        EventDetails {
            id,
            key: Some(client.to_owned()),
            is_proxy: client == "proxies",
            forwards: client == "203.0.113.80",
            path: Some(path.to_owned()),
            rule: (status == 403).then(|| "status 403".to_owned()),
            status: Some(status),
        }
    }

    /// 90 requests of `sender`, and 10 of visitors.
    fn flood(sender: impl Fn(u64) -> String) -> Vec<EventDetails> {
        let one = |id| match id % 10 {
            0 => request(id, &format!("visitor-{id}"), "/", 200),
            _ => request(id, &sender(id), "/login", 403),
        };
        (0..100).map(one).collect()
    }

    fn shares_of(summary: &EventSummary) -> String {
        let text = summary.describe(0..=0, 0);
        text.split_once("; ").unwrap().1.to_owned()
    }

    #[test]
    fn only_clients_that_stand_out_are_named_however_the_requests_are_batched() {
        let cases = [
            (flood(|_| "192.0.2.7".to_owned()), "from: 192.0.2.7 (90 %)"),
            (
                flood(|_| "proxies".to_owned()),
                "from: unknown clients behind proxies (90 %)",
            ),
            (
                flood(|_| "203.0.113.80".to_owned()),
                "from: unknown clients behind 203.0.113.80 (90 %)",
            ),
            (flood(|id| format!("bot-{id}")), "no client stands out"),
        ];
        for (requests, clients) in cases {
            for size in [1, 7, 100] {
                let mut all = EventSummary::default();
                for batch in requests.chunks(size) {
                    let sent = EventSummary::of_requests(batch).encode();
                    all.merge(&EventSummary::decode(&sent).unwrap());
                }
                let rest = "paths: /login (90 %), / (10 %); statuses: 403 (90 %), 200 (10 %)";
                assert_eq!(shares_of(&all), format!("{clients}; {rest}"));
            }
        }
    }

    #[test]
    fn a_client_that_begins_after_eight_others_has_its_whole_share() {
        let client = |id: u64| match id {
            ..1_200 => format!("192.0.2.{}", id % 8),
            _ if id.is_multiple_of(50) => format!("visitor-{id}"),
            _ => "198.51.100.7".to_owned(),
        };
        let requests: Vec<_> = (0..10_000)
            .map(|id| request(id, &client(id), "/", 200))
            .collect();
        for size in [5, 1_000] {
            let mut all = EventSummary::default();
            for batch in requests.chunks(size) {
                all.merge(&EventSummary::of_requests(batch));
            }
            let shares = shares_of(&all);
            assert!(shares.starts_with("from: 198.51.100.7 (86 %);"), "{shares}");
        }
    }

    #[test]
    fn a_summary_of_an_earlier_release_stays_as_it_is_and_has_no_shares() {
        let written = r#"{"events":[7],"keys":[9],"paths":[["/a",1]],"rules":[["status 403",1]],"has_client":true}"#;
        let mut earlier = EventSummary::decode(written).unwrap();
        assert_eq!(earlier.encode(), written);
        assert_eq!(shares_of(&earlier), "paths: /a; rules: status 403");
        earlier.merge(&EventSummary::of_requests(&flood(|_| {
            "192.0.2.7".to_owned()
        })));
        assert_eq!(
            shares_of(&earlier),
            "paths: /login, /, /a; rules: status 403"
        );
    }
}
