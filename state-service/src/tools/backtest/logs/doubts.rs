//! Finds signs that a log does not mean what it seems to, and says what to do about each.

use mappings::LoggedEvent;

use super::{
    files::LogFiles,
    levels::{DAY_MS, Peak, median},
    player::FoundIncident,
    votes::SortedVote,
};

/// Fewer lines than this show nothing.
const MIN_LINES: u64 = 10;
/// From this number on, answers with 401 or 503 are pointed out.
const MANY_ANSWERS: u64 = 500;
/// A level has changed greatly if it has this multiple of another one, and at least this many requests a day.
const CHANGE_FACTOR: u64 = 10;
const MIN_CHANGED_REQUESTS: u64 = 5_000;
/// The shipper of the guide asks its own server for this path each minute.
const HEARTBEAT: &str = "/heartbeat";

/// What is known about the lines of one file. Equal lines count once.
#[derive(Default, Clone, Copy)]
struct FileLines {
    all: u64,
    /// Those that another file has too, and the last such file.
    shared: u64,
    other: usize,
}

/// A number of requests, and of the attacks among them.
#[derive(Default)]
struct Share {
    requests: u64,
    attacks: u64,
}

impl Share {
    fn add_if(&mut self, counts: bool, event: &LoggedEvent<'_>) {
        self.requests += u64::from(counts);
        self.attacks += u64::from(counts && event.is_attack);
    }

    /// `None` for a small share: a server's own network sends a few attacks, and health checks.
    fn of(&self, all: &Self) -> Option<String> {
        if self.attacks >= MIN_LINES && 10 * self.attacks >= all.attacks {
            return Some(format!("{} of {} attacks", self.attacks, all.attacks));
        }
        let is_large = self.requests >= MIN_LINES && 2 * self.requests >= all.requests;
        is_large.then(|| format!("{} of {} requests", self.requests, all.requests))
    }
}

#[derive(Default)]
pub(super) struct Doubts {
    all: Share,
    /// Those of which only a proxy is known.
    from_proxies: Share,
    /// Those whose sender asks for another client, and the first such sender.
    forwarded: Share,
    forwarder: Option<String>,
    unauthorised: u64,
    unavailable: u64,
    files: Vec<FileLines>,
}

impl Doubts {
    pub(super) fn new(files: usize) -> Self {
        Self {
            files: vec![FileLines::default(); files],
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, vote: &SortedVote<'_>, event: &LoggedEvent<'_>) {
        if event.path == Some(HEARTBEAT) {
            return;
        }
        self.all.add_if(true, event);
        self.from_proxies.add_if(event.is_proxy, event);
        self.forwarded.add_if(event.forwards, event);
        self.unauthorised += u64::from(event.status == Some(401));
        self.unavailable += u64::from(event.status == Some(503));
        if event.forwards && self.forwarder.is_none() {
            self.forwarder = event.client.map(str::to_owned);
        }
        match vote.equal_in {
            None => self.files[vote.file].all += 1,
            Some(other) if other != vote.file => self.add_shared_line(vote.file, other),
            Some(_) => {}
        }
    }

    fn add_shared_line(&mut self, later: usize, earlier: usize) {
        self.files[later].all += 1;
        for (file, other) in [(later, earlier), (earlier, later)] {
            self.files[file].shared += 1;
            self.files[file].other = other;
        }
    }

    pub(super) fn notes(&self, files: &LogFiles) -> Vec<String> {
        let notes = [
            self.about_proxies(),
            self.about_forwarders(),
            self.about_copies(files),
            self.about_unavailable(),
            self.about_unauthorised(),
        ];
        notes.into_iter().flatten().collect()
    }

    fn about_proxies(&self) -> Option<String> {
        let share = self.from_proxies.of(&self.all)?;
        Some(format!(
            "Warning: the senders of {share} look like proxies, so they cannot be counted: let the edge log the client's address"
        ))
    }

    fn about_forwarders(&self) -> Option<String> {
        let share = self.forwarded.of(&self.all)?;
        let example = self.forwarder.as_ref()?;
        Some(format!(
            "Warning: the senders of {share}, such as {example}, forward for other clients: if they are your proxies, name them in \
             --trusted-proxy"
        ))
    }

    fn about_copies(&self, files: &LogFiles) -> Option<String> {
        let is_copy = |lines: &FileLines| lines.shared >= MIN_LINES && 2 * lines.shared > lines.all;
        let copy = self.files.iter().position(is_copy)?;
        let [one, other] =
            [copy, self.files[copy].other].map(|file| files.files[file].path.display());
        Some(format!(
            "Warning: most lines of {one} are in {other} too, and have counted twice: unless two edges have each got them, pass only one"
        ))
    }

    fn about_unavailable(&self) -> Option<String> {
        (self.unavailable >= MANY_ANSWERS).then(|| format!(
            "{} requests got status 503, which is no attack. If a rate limit of nginx has refused them, set `limit_req_status 429` \
             and `limit_conn_status 429`.",
            self.unavailable
        ))
    }

    fn about_unauthorised(&self) -> Option<String> {
        (self.unauthorised >= MANY_ANSWERS).then(|| format!(
            "{} requests got status 401, which is no attack, because browsers get it before each login. They count only as requests.",
            self.unauthorised
        ))
    }
}

/// Compares the first days of a site, its last days and all of them. A lasting attack becomes the usual level, and so raises no incident.
pub(super) fn about_changed_level(site: &Peak, incidents: &[FoundIncident]) -> Option<String> {
    let name = &site.object_id;
    let has_incident = |time| incidents.iter().any(|found| found.overlaps(name, &time));
    let mut days: Vec<_> = site.days.iter().collect();
    days.retain(|day| !has_incident(day.since_ms..day.since_ms + DAY_MS));
    let totals: Vec<_> = days.iter().map(|day| day.total).collect();
    let medians = [
        totals.first_chunk::<3>()?,
        &totals[..],
        totals.last_chunk::<3>()?,
    ]
    .map(median);
    let lowest = medians.into_iter().min()?;
    let highest = medians.into_iter().max()?;
    let [first, usual, last] = medians;
    (highest >= MIN_CHANGED_REQUESTS.max(CHANGE_FACTOR * lowest)).then(|| format!(
        "The usual level of {name} has changed greatly: a day had {first} requests at the start of the log and {last} at its end, with a \
         median of {usual}. Find out why before you use the thresholds below."
    ))
}
