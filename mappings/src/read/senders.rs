//! Who has sent an item, and what its latest items say about its set-up.

use std::{collections::BTreeSet, net::IpAddr};

use common::{process::recent::RecentNames, schema::urls::without_logins};
use parking_lot::Mutex;

use super::{
    busy_clients::{BusyClients, SenderLoad},
    events::is_long_connection,
    hidden_clients::ProxiedRequests,
    request::HookRequest,
    texts::{MAX_TEXT_BYTES, shortened},
    vote::{Event, NoVote, Vote},
    warning::{USUAL_DELAY_MS, WarningCause},
};
use crate::mapping::{Mapping, selectors::BodyItem};

/// So many lines of a kind in a row are no accident.
const ATTACKS_IN_A_ROW: u8 = 10;
const DELAYS_IN_A_ROW: u8 = 20;
const OTHER_SITES_IN_A_ROW: u8 = 50;
const MESSAGES_IN_A_ROW: u8 = 200;
/// A server has fewer addresses than this. They are counted for each hour.
const MANY_SITE_ADDRESSES: usize = 10;

/// The agent of an item whose body names `sender`. A login that may not report as that sender votes under its own name.
pub(crate) fn agent_of(
    mapping: &Mapping,
    sender: &Result<Option<String>, String>,
    request: &HookRequest<'_>,
) -> Result<String, String> {
    match (&request.given.agent, sender, request.login) {
        (Some(agent), ..) | (_, Ok(Some(agent)), None) => Ok(agent.clone()),
        (_, Ok(Some(agent)), Some(login)) if login.may_report_as(agent) => Ok(agent.clone()),
        (.., Some(login)) => Ok(login.name.clone()),
        (_, Err(why), _) => Err(why.clone()),
        _ if request.given.is_of_topic => Err(format!("no agent at {}", mapping.slot.agent)),
        _ if mapping.slot.agent.is_empty() => {
            Err("no agent: log in, or add ?agent=NAME to the URL".to_owned())
        }
        _ => Err(format!(
            "no agent: log in, add ?agent=NAME to the URL, or send it at {}",
            mapping.slot.agent
        )),
    }
}

/// The server that has made an item; of a URL, only the host and the port.
pub(crate) fn server_of(mapping: &Mapping, item: &BodyItem<'_>) -> Option<String> {
    let text = mapping.slot.server.text(item).ok()??;
    let text = without_logins(&text);
    let server = match text.split_once("://") {
        Some((_, rest)) => rest.split(['/', '?', '#']).next()?,
        None => &*text,
    };
    Some(shortened(server, MAX_TEXT_BYTES).to_owned())
}

#[derive(Debug, Default)]
pub(crate) struct SenderMemory {
    /// The server that each agent's last item came from, for mappings with `server`.
    servers: Mutex<RecentNames<String>>,
    /// For each agent that has sent a log.
    logs: Mutex<RecentNames<LogDoubts>>,
    /// For each site whose hook has no threshold for requests.
    busy_clients: Mutex<RecentNames<BusyClients>>,
}

impl SenderMemory {
    /// Notes which `server` an item comes from. Warns if the agent's previous item came from another one.
    pub(crate) fn note_server(
        &self,
        agent: &str,
        server: String,
        request: &HookRequest<'_>,
    ) -> Option<WarningCause> {
        if request
            .login
            .is_some_and(|login| !login.may_report_as(agent))
        {
            return None;
        }
        let mut servers = self.servers.lock();
        let previous = std::mem::replace(servers.entry(agent, request.arrived_ms)?, server.clone());
        let has_changed = !previous.is_empty() && previous != server;
        has_changed.then_some(WarningCause::SharedName([previous, server]))
    }

    /// Notes what has become of a line of the agent's log.
    pub(crate) fn note_line(
        &self,
        agent: &str,
        line: &Result<Vote, NoVote>,
        arrived_ms: i64,
    ) -> Option<WarningCause> {
        let mut logs = self.logs.lock();
        logs.entry(agent, arrived_ms)?.note(line, arrived_ms)
    }

    /// Notes that a line of the agent's log has an address in the place of the site.
    pub(super) fn note_site_address(
        &self,
        agent: &str,
        address: IpAddr,
        arrived_ms: i64,
    ) -> Option<WarningCause> {
        let mut logs = self.logs.lock();
        logs.entry(agent, arrived_ms)?
            .note_site_address(address, arrived_ms)
    }

    /// Counts a request, and marks it if its client is busy. Warns if a busy proxy hides who is.
    pub(crate) fn mark_if_busy(&self, vote: &mut Vote, arrived_ms: i64) -> Option<WarningCause> {
        let request = vote.page_request()?;
        let load = self
            .busy_clients
            .lock()
            .entry(vote.object(), arrived_ms)?
            .add(request);
        let event = vote.event.as_mut()?;
        event.is_of_busy_client = load == SenderLoad::BusyClient;
        match load {
            SenderLoad::BusyProxy if event.details.is_proxy => Some(WarningCause::OnlyProxies),
            SenderLoad::BusyProxy => event.details.key.clone().map(WarningCause::Forwarding),
            SenderLoad::Ordinary | SenderLoad::BusyClient => None,
        }
    }
}

/// Counts the lines in a row that have some property.
#[derive(Debug, Default)]
struct Streak(u8);

impl Streak {
    /// Returns the number of lines.
    fn add(&mut self, has_property: bool) -> u8 {
        self.0 = if has_property {
            self.0.saturating_add(1)
        } else {
            0
        };
        self.0
    }
}

/// What an agent's log has been like since the start.
#[derive(Debug, Default)]
struct LogDoubts {
    /// Of attacks. A scanner that finds the server itself must not end these warnings for good.
    from_proxies: Streak,
    forwarding: Streak,
    /// Of all requests.
    proxied: ProxiedRequests,
    /// Of ordinary requests.
    delayed: Streak,
    messages: Streak,
    /// It counts only until the first event about one of our sites.
    other_sites: Streak,
    has_our_site: bool,
    /// The addresses that lines have had in the place of the site, during this hour since 1970.
    site_addresses: BTreeSet<IpAddr>,
    hour: i64,
}

impl LogDoubts {
    fn note(&mut self, line: &Result<Vote, NoVote>, arrived_ms: i64) -> Option<WarningCause> {
        if self.messages.add(matches!(line, Err(NoVote::Message))) >= MESSAGES_IN_A_ROW {
            return Some(WarningCause::OnlyMessages);
        }
        match line {
            Ok(vote) => {
                let event = vote.event.as_ref()?;
                self.has_our_site = true;
                let hidden = self.proxied.add(&event.details, vote.observed_ms);
                hidden.or(match event.is_attack {
                    true => self.note_attack(event),
                    false => self.note_request(event, arrived_ms.saturating_sub(vote.observed_ms)),
                })
            }
            // Scanners ask for bare addresses all day.
            Err(NoVote::OtherSite(site)) if site.contains(char::is_alphabetic) => {
                let count = self.other_sites.add(!self.has_our_site);
                (count >= OTHER_SITES_IN_A_ROW).then(|| WarningCause::OnlyOtherSites(site.clone()))
            }
            Err(_) => None,
        }
    }

    fn note_site_address(&mut self, address: IpAddr, arrived_ms: i64) -> Option<WarningCause> {
        let hour = arrived_ms.div_euclid(3_600_000);
        if std::mem::replace(&mut self.hour, hour) != hour {
            self.site_addresses.clear();
        }
        if self.site_addresses.len() == MANY_SITE_ADDRESSES {
            return Some(WarningCause::AddressesAsSites);
        }
        self.site_addresses.insert(address);
        None
    }

    fn note_attack(&mut self, event: &Event) -> Option<WarningCause> {
        let from_proxies = self.from_proxies.add(event.details.is_proxy);
        if self.forwarding.add(event.details.forwards) >= ATTACKS_IN_A_ROW {
            return event.details.key.clone().map(WarningCause::Forwarding);
        }
        (from_proxies >= ATTACKS_IN_A_ROW).then_some(WarningCause::OnlyProxies)
    }

    fn note_request(&mut self, event: &Event, delay_ms: i64) -> Option<WarningCause> {
        if is_long_connection(event.details.status) || !event.has_window {
            return None;
        }
        let count = self.delayed.add(delay_ms > USUAL_DELAY_MS);
        (count >= DELAYS_IN_A_ROW).then_some(WarningCause::Delayed(delay_ms))
    }
}
