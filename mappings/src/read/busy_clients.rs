//! Tells the few clients that flood a site from its ordinary visitors, for hooks without a threshold for requests. This code is pure.

use std::collections::HashMap;

use common::schema::events::MostFrequent;

use super::harm::ClientConduct;

/// A client is busy with this many pages in a minute, and stays so for the next minute. People and search engines ask for fewer.
const BUSY_PAGES: u32 = 200;
/// The counter of a minute takes one off a client's count for each this many pages of others. So the busier a site is, the more a client
/// must send to stand out.
const COUNTED_CLIENTS: usize = 50;
/// Edges are not at the same point of their logs, so several minutes are counted at a time.
const KEPT_MINUTES: usize = 4;
/// A site that moves behind a proxy is known to be there after at most this many minutes.
const MAX_DIRECT_MINUTES: u8 = 30;

/// A request for a page.
#[derive(Clone, Copy)]
pub struct PageRequest<'r> {
    pub(crate) client: &'r str,
    /// Is the client a private or trusted address, or a known proxy?
    pub(crate) is_proxy: bool,
    /// Does it say that it asks for others?
    pub(crate) forwards: bool,
    pub(crate) path: Option<&'r str>,
    pub(crate) status: Option<u16>,
    /// In ms since 1970.
    pub(crate) at_ms: i64,
}

/// What is known about the sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SenderLoad {
    /// It is not busy, does no harm, or is the site's own.
    Ordinary,
    /// It sends many of the site's requests, and they do harm.
    BusyClient,
    /// It is busy, but most of the site's visitors come through proxies, so it probably stands for many of them.
    BusyProxy,
}

#[derive(Debug, Default)]
struct Minute {
    /// Since 1970.
    number: i64,
    clients: MostFrequent<COUNTED_CLIENTS>,
    /// Of the clients that are busy.
    conducts: HashMap<String, ClientConduct>,
    /// How many more pages have come from clients themselves than from proxies.
    direct_lead: i64,
}

/// The busiest clients of one site.
#[derive(Debug, Default)]
pub struct BusyClients {
    /// The one that was used last comes last.
    minutes: Vec<Minute>,
    /// Rises with each minute in which most visitors came directly, and falls with each other one. Any client can claim to be a proxy,
    /// so that is only believed while this is 0.
    direct_minutes: u8,
}

impl BusyClients {
    /// Counts a request, and judges its sender by the requests so far.
    pub fn add(&mut self, request: PageRequest<'_>) -> SenderLoad {
        let number = request.at_ms.div_euclid(60_000);
        let mut minute = self.take_minute(number);
        minute.clients.add(request.client);
        let may_be_proxy = request.is_proxy || request.forwards;
        minute.direct_lead += if may_be_proxy { -1 } else { 1 };
        self.minutes.push(minute);

        let is_busy = self.minutes.iter().any(|minute| {
            (number - 1..=number).contains(&minute.number)
                && minute.clients.count_of(request.client) >= BUSY_PAGES
        });
        if !is_busy {
            SenderLoad::Ordinary
        } else if may_be_proxy && self.direct_minutes == 0 {
            SenderLoad::BusyProxy
        } else if !request.is_proxy && self.does_harm(request) {
            SenderLoad::BusyClient
        } else {
            SenderLoad::Ordinary
        }
    }

    /// Counts the page of a busy client in the minute that was used last.
    fn does_harm(&mut self, request: PageRequest<'_>) -> bool {
        self.minutes.last_mut().is_some_and(|minute| {
            let conduct = minute
                .conducts
                .entry(request.client.to_owned())
                .or_default();
            conduct.add(request.path, request.status);
            conduct.is_harmful()
        })
    }

    /// Removes a minute from the list, or begins it.
    fn take_minute(&mut self, number: i64) -> Minute {
        if let Some(index) = self.minutes.iter().rposition(|one| one.number == number) {
            return self.minutes.remove(index);
        }
        if let Some(last) = self.minutes.last() {
            let step = if last.direct_lead > 0 { 1 } else { -1 };
            let direct_minutes = self.direct_minutes.saturating_add_signed(step);
            self.direct_minutes = direct_minutes.min(MAX_DIRECT_MINUTES);
        }
        if self.minutes.len() == KEPT_MINUTES {
            self.minutes.remove(0);
        }
        Minute {
            number,
            ..Minute::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{SenderLoad::*, *};

    /// Plays `steps`, each a minute, a sender and a number of pages, and judges the last request. The sender `visitors` is another
    /// client each time, and `proxy` forwards.
    fn load_after(steps: &[(i64, &str, u32)]) -> SenderLoad {
        let mut site = BusyClients::default();
        let mut load = Ordinary;
        for &(minute, sender, pages) in steps {
            for page in 0..pages {
                let visitor = page.to_string();
                load = site.add(PageRequest {
                    client: if sender == "visitors" {
                        &visitor
                    } else {
                        sender
                    },
                    is_proxy: sender == "localhost",
                    forwards: sender == "proxy",
                    path: Some("/login"),
                    status: Some(401),
                    at_ms: minute * 60_000,
                });
                assert!(site.minutes.len() <= KEPT_MINUTES);
            }
        }
        load
    }

    #[test]
    fn a_client_is_busy_if_it_sends_many_pages_and_stands_out() {
        #[rustfmt::skip]
        let cases: [(&[_], _); 9] = [
            (&[(0, "visitors", 9), (1, "localhost", 5_000)], Ordinary),
            (&[(0, "a", 199)], Ordinary),
            (&[(0, "a", 200)], BusyClient),
            (&[(0, "a", 150), (1, "a", 150)], Ordinary),
            (&[(0, "a", 200), (1, "a", 1)], BusyClient),
            (&[(0, "a", 200), (2, "a", 1)], Ordinary),
            (&[(0, "a", 300), (0, "visitors", 20_000), (0, "a", 1)], Ordinary),
            (&[(0, "a", 900), (0, "visitors", 20_000), (0, "a", 1)], BusyClient),
            // Another edge sends a backlog meanwhile.
            (&[(9, "a", 150), (1, "b", 1), (2, "b", 1), (9, "a", 1), (3, "b", 1), (4, "b", 1), (9, "a", 49)], BusyClient),
        ];
        for (steps, expected) in cases {
            assert_eq!(load_after(steps), expected, "{steps:?}");
        }
    }

    #[test]
    fn a_sender_passes_for_a_proxy_only_if_the_visitors_of_the_site_come_through_proxies() {
        let direct = (0..60).map(|minute| (minute, "visitors", 3));
        let moved = (60..100).map(|minute| (minute, "proxy", 3));
        let flood = [(100, "proxy", 500)];
        assert_eq!(load_after(&flood), BusyProxy);
        assert_eq!(
            load_after(&Vec::from_iter(direct.clone().chain(flood))),
            BusyClient
        );
        assert_eq!(
            load_after(&Vec::from_iter(direct.chain(moved).chain(flood))),
            BusyProxy
        );
    }
}
