//! What is known about an item besides its content: from the request, and from the settings of the service.

use std::num::NonZeroU32;

use common::schema::pattern::ObjectPatterns;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, de::Error as _};

use super::{clients::Proxies, per_site::PerSite};
use crate::{
    login::Login,
    mapping::{Mapping, duration_ms, selectors::ItemContext},
};

/// What a request says about all items of its body.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HookOptions {
    /// Id of the object, instead of what the body says.
    pub object: Option<String>,
    /// Id of the agent, instead of what the body says.
    pub agent: Option<String>,
    /// The number of events that make a vote, instead of what the mapping says.
    #[schemars(with = "Option<String>")]
    pub threshold: Option<PerSite<u8>>,
    /// The number of requests within a minute that make a vote. By default, only very busy clients count.
    pub requests: Option<NonZeroU32>,
    /// Like `requests`, but served or missing static files do not count.
    #[schemars(with = "Option<String>")]
    pub pages: Option<PerSite<NonZeroU32>>,
    /// The interval at which the tool repeats its alerts, instead of what the mapping says; in ms.
    #[serde(default, rename = "repeat", deserialize_with = "interval_ms")]
    #[schemars(with = "Option<String>")]
    pub repeat_ms: Option<i64>,
    /// The object of items that name none. Only a backtest has one.
    #[serde(skip)]
    pub unnamed_object: Option<String>,
    /// Is the body a record of a source topic? It then has neither a URL nor a login.
    #[serde(skip)]
    pub is_of_topic: bool,
}

fn interval_ms<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
    match duration_ms(from)? {
        0 => Err(D::Error::custom("the interval must be more than 0")),
        ms => Ok(Some(ms)),
    }
}

/// How events count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventTiming {
    /// Each is valid from its own time, and has no window. This applies while the registry lacks the schema with windows.
    Plain,
    /// Each is valid from its arrival, and has a window.
    Live,
    /// As if each had arrived at once.
    Recorded,
}

/// The circumstances of a request.
#[derive(Debug)]
pub struct HookRequest<'r> {
    /// Its query parameters.
    pub given: &'r HookOptions,
    /// `None` if the client has not logged in.
    pub login: Option<&'r Login>,
    /// The name of the service's scenario.
    pub scenario: &'r str,
    /// In ms since 1970.
    pub arrived_ms: i64,
    /// How events can count at present.
    pub timing: EventTiming,
}

impl<'r> HookRequest<'r> {
    pub(crate) fn context(&self) -> ItemContext<'r> {
        ItemContext {
            scenario: self.scenario,
            arrived_ms: self.arrived_ms,
        }
    }

    /// When an item counts as arrived that was observed at this time, in ms since 1970.
    pub(super) fn arrival_ms(&self, observed_ms: i64) -> i64 {
        match self.timing {
            EventTiming::Recorded => observed_ms,
            EventTiming::Plain | EventTiming::Live => self.arrived_ms,
        }
    }

    /// Does the default for requests apply? Its events need a window.
    pub(crate) fn counts_busy_clients(&self, mapping: &Mapping) -> bool {
        !self.counts_requests()
            && self.timing == EventTiming::Live
            && mapping.is_of_access_log()
            && mapping.tells_clients_apart()
    }

    /// Do the requests of all clients count, even if they are no attacks? A backtest always counts them, so that it can suggest a threshold.
    pub(super) fn counts_requests(&self) -> bool {
        self.given.requests.is_some()
            || self.given.pages.is_some()
            || self.timing == EventTiming::Recorded
    }
}

/// The flags that say how logs are read.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogSettings {
    /// `--sites`
    pub(crate) sites: Option<ObjectPatterns>,
    /// `--ignore-rule`
    pub(crate) ignored_rules: Vec<String>,
    /// With those of `--trusted-proxy`.
    pub(crate) proxies: Proxies,
}

/// Reads the value of `--sites`.
pub fn parse_sites(patterns: &[String]) -> Result<Option<ObjectPatterns>, String> {
    let patterns = Vec::from_iter(
        patterns
            .iter()
            .map(|text| text.trim())
            .filter(|text| !text.is_empty()),
    );
    for text in &patterns {
        let has_space = text
            .contains(char::is_whitespace)
            .then_some("put commas between the sites");
        if let Some(why) = has_space.or(common::schema::pattern::likely_mistake(text)) {
            return Err(format!("sites: {text:?}: {why}"));
        }
    }
    let parsed = (!patterns.is_empty()).then(|| ObjectPatterns::new(patterns));
    parsed
        .transpose()
        .map_err(|error| format!("sites: {error}"))
}
