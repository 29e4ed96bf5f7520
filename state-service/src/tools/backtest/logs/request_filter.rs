//! Decides which requests count towards the threshold of a trial, as a hook would.

use foldhash::HashMap;
use mappings::{BusyClients, CountedRequests, LoggedVote, RequestRule, SenderLoad};

use super::levels::Levels;

/// It must see all requests of a site, the oldest first.
pub(super) struct RequestFilter<'f> {
    rule: Option<&'f RequestRule>,
    levels: &'f Levels,
    busy_clients: HashMap<String, BusyClients>,
}

impl<'f> RequestFilter<'f> {
    pub(super) fn new(rule: Option<&'f RequestRule>, levels: &'f Levels) -> Self {
        Self {
            rule,
            levels,
            busy_clients: HashMap::default(),
        }
    }

    /// The rule for which this line counts, if any.
    pub(super) fn rule_for(&mut self, vote: &LoggedVote<'_>) -> Option<&'f RequestRule> {
        let event = vote.event.as_ref();
        let event = event.filter(|event| self.levels.is_request(event))?;
        self.rule.filter(|rule| match rule.counted {
            CountedRequests::All => true,
            CountedRequests::Pages => event.is_page(),
            CountedRequests::OfBusyClients => self.is_of_busy_client(vote),
        })
    }

    fn is_of_busy_client(&mut self, vote: &LoggedVote<'_>) -> bool {
        vote.page_request().is_some_and(|request| {
            let site = self.busy_clients.entry(vote.site.to_owned()).or_default();
            site.add(request) == SenderLoad::BusyClient
        })
    }
}
