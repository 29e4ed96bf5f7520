//! Reads log files for `backtest`, which keeps their votes on the disk until it has sorted them by time.

use common::schema::events::EventDetails;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    fields::Fields,
    hooks::Hooks,
    mapping::{Mapping, selectors::BodyItem},
    read::{
        NamedObject, Reading,
        busy_clients::PageRequest,
        objects_of,
        pages::is_page,
        request::HookRequest,
        vote::{Event, NoVote, Slot, Vote},
        warning::MonitorWarning,
    },
    recognise::{Unpacked, unpack},
};

/// What has become of a line of a log.
pub struct LogLine<'m> {
    /// Where its value begins in the text, in bytes.
    pub position: usize,
    /// The mapping that has understood it.
    pub mapping: Option<&'m Mapping>,
    /// Its vote, or why it has none.
    pub vote: Result<Vote, NoVote>,
    /// What is wrong with the sender's set-up.
    pub warning: Option<MonitorWarning>,
}

/// A vote without its agent, in a form that can be read back without copies.
#[derive(Serialize, Deserialize)]
pub struct LoggedVote<'v> {
    /// The id of the object.
    pub site: &'v str,
    check: Option<&'v str>,
    verdict: &'v str,
    /// In ms since 1970.
    pub observed_ms: i64,
    /// When the vote ends, in ms since 1970, if the line says so.
    pub valid_until_ms: Option<i64>,
    /// `None` if the line is a vote by itself.
    #[serde(borrow)]
    pub event: Option<LoggedEvent<'v>>,
    /// As JSON; empty if there are none.
    more_fields: &'v str,
}

/// The fields are those of `Event` in `read/vote.rs`.
#[derive(Serialize, Deserialize)]
#[expect(missing_docs, reason = "they are explained at `Event`")]
pub struct LoggedEvent<'v> {
    pub needed: u8,
    pub within_ms: i64,
    has_window: bool,
    pub is_attack: bool,
    pub is_proxy: bool,
    pub forwards: bool,
    pub status: Option<u16>,
    pub is_of_access_log: bool,
    pub client: Option<&'v str>,
    pub path: Option<&'v str>,
    pub rule: Option<&'v str>,
}

impl Vote {
    /// Appends the vote as a [`LoggedVote`] about `site`, and returns its hash, which chooses the sample of requests.
    pub fn write_logged(&self, site: &str, to: &mut Vec<u8>) -> u64 {
        let more_fields = self.more_fields.to_pairs();
        let logged = LoggedVote {
            site,
            check: self.slot.check.as_deref(),
            verdict: self.verdict.name,
            observed_ms: self.observed_ms,
            valid_until_ms: self.valid_until_ms,
            event: self.event.as_ref().map(|event| LoggedEvent {
                needed: event.needed,
                within_ms: event.within_ms,
                has_window: event.has_window,
                is_attack: event.is_attack,
                is_proxy: event.details.is_proxy,
                forwards: event.details.forwards,
                status: event.details.status,
                is_of_access_log: event.is_of_access_log,
                client: event.details.key.as_deref(),
                path: event.details.path.as_deref(),
                rule: event.details.rule.as_deref(),
            }),
            more_fields: &more_fields,
        };
        let start = to.len();
        postcard::to_extend(&logged, to).expect("a vector has room");
        xxh3_64(&to[start..])
    }
}

impl LoggedVote<'_> {
    /// See `Vote::page_request`.
    pub fn page_request(&self) -> Option<PageRequest<'_>> {
        let event = self.event.as_ref();
        let event = event.filter(|event| event.has_window && event.is_page())?;
        Some(PageRequest {
            client: event.client?,
            is_proxy: event.is_proxy,
            forwards: event.forwards,
            path: event.path,
            status: event.status,
            at_ms: self.observed_ms,
        })
    }
}

impl LoggedEvent<'_> {
    /// Is it a request that makes the server work, and not a file that a page loads?
    pub fn is_page(&self) -> bool {
        is_page(self.path, self.status, self.is_attack)
    }

    /// `id` tells it from other events.
    fn restore(&self, id: u64) -> Event {
        let mut details = EventDetails::default();
        details.id = id;
        details.key = self.client.map(str::to_owned);
        details.rule = self.rule.map(str::to_owned);
        Event {
            needed: self.needed,
            within_ms: self.within_ms,
            has_window: self.has_window,
            is_attack: self.is_attack,
            doubt: None,
            has_unique_id: true,
            is_of_access_log: self.is_of_access_log,
            is_of_busy_client: false,
            details,
        }
    }
}

impl LogLine<'_> {
    fn without_item(position: usize, why: NoVote) -> Self {
        Self {
            position,
            mapping: None,
            vote: Err(why),
            warning: None,
        }
    }
}

impl Hooks {
    /// Passes each line of a part of a log to `on_line`. Without a `chosen` mapping, each line gets one that understands it.
    pub fn read_log<'m>(
        &'m self,
        chosen: Option<&'m Mapping>,
        text: &str,
        request: &HookRequest<'_>,
        on_line: &mut dyn FnMut(LogLine<'m>),
    ) {
        let mut on_unpacked = |position, unpacked: Unpacked<'m, '_>| match unpacked {
            Unpacked::Item { mapping, item, .. } => match objects_of(mapping, item, request) {
                Ok(objects) => {
                    for object in &objects.all {
                        on_line(self.read_line(position, mapping, item, object, request));
                    }
                }
                Err(why) => on_line(LogLine {
                    mapping: Some(mapping),
                    ..LogLine::without_item(position, why)
                }),
            },
            Unpacked::Message => on_line(LogLine::without_item(position, NoVote::Message)),
            Unpacked::Refused(why) => on_line(LogLine::without_item(position, why.into())),
            Unpacked::Truncated(count) => {
                let why = format!("the sender has left out lines: {count}");
                on_line(LogLine::without_item(position, why.into()));
            }
        };
        unpack(
            &self.mappings,
            chosen,
            text,
            request.context(),
            &mut on_unpacked,
        );
    }

    fn read_line<'m>(
        &self,
        position: usize,
        mapping: &'m Mapping,
        item: &BodyItem<'_>,
        object: &NamedObject<'_>,
        request: &HookRequest<'_>,
    ) -> LogLine<'m> {
        let mut doubt = None;
        let reading = Reading {
            terms: &self.mappings.terms,
            settings: &self.settings,
            alerts: &self.alerts,
            repeats: &self.repeats,
            senders: &self.senders,
            request,
            mapping,
            item,
            object,
            // The caller knows which edge a file belongs to.
            agent: &Ok(String::new()),
            warn: &mut |cause| doubt = Some(cause),
        };
        let vote = reading.vote();
        LogLine {
            position,
            mapping: Some(mapping),
            vote,
            warning: doubt.map(|cause| MonitorWarning {
                agent: mapping.name.clone(),
                cause,
            }),
        }
    }

    /// The vote of `agent` that was logged. `id` tells its event from others.
    pub fn restore(&self, logged: &LoggedVote<'_>, agent: &str, id: u64) -> Option<Vote> {
        Some(Vote {
            slot: Slot {
                object: logged.site.to_owned(),
                agent: agent.to_owned(),
                check: logged.check.map(str::to_owned),
            },
            verdict: self.mappings.terms.named(logged.verdict)?,
            observed_ms: logged.observed_ms,
            has_time: true,
            began_ms: None,
            valid_until_ms: logged.valid_until_ms,
            event: logged.event.as_ref().map(|event| event.restore(id)),
            more_fields: Fields::from_pairs(logged.more_fields)?,
        })
    }
}
