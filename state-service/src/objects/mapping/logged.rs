//! Reads log files for `backtest`, which keeps their votes on the disk until it has sorted them by time.

use common::schema::events::EventDetails;
use serde::{Deserialize, Serialize};

use super::{
    HookRequest, Mapping, Mappings, MonitorWarning, NoVote, Vote,
    events::Event,
    report::Slot,
    unpacker::{Unpacked, unpack},
};
use crate::objects::fields::Fields;

/// What has become of a line of a log.
pub(crate) struct LogLine<'m> {
    /// Where its value begins in the text, in bytes.
    pub(crate) position: usize,
    /// The mapping that has understood it.
    pub(crate) mapping: Option<&'m str>,
    pub(crate) vote: Result<Vote, NoVote>,
    pub(crate) warning: Option<MonitorWarning>,
}

/// A vote without its agent, in a form that can be read back without copies.
#[derive(Serialize, Deserialize)]
pub(crate) struct LoggedVote<'v> {
    pub(crate) site: &'v str,
    check: Option<&'v str>,
    verdict: &'v str,
    pub(crate) observed_ms: i64,
    pub(crate) valid_until_ms: Option<i64>,
    #[serde(borrow)]
    pub(crate) event: Option<LoggedEvent<'v>>,
    /// As JSON; empty if there are none.
    more_fields: &'v str,
}

/// The fields are those of [`Event`].
#[derive(Serialize, Deserialize)]
pub(crate) struct LoggedEvent<'v> {
    pub(crate) needed: u8,
    pub(crate) within_ms: i64,
    has_window: bool,
    pub(crate) is_attack: bool,
    pub(crate) is_proxy: bool,
    pub(crate) client: Option<&'v str>,
    pub(crate) path: Option<&'v str>,
    pub(crate) rule: Option<&'v str>,
}

impl Vote {
    /// Appends the vote as a [`LoggedVote`] about `site`.
    pub(crate) fn write_logged(&self, site: &str, to: &mut Vec<u8>) {
        let more_fields = self.more_fields.to_pairs();
        let logged = LoggedVote {
            site,
            check: self.slot.check.as_deref(),
            verdict: self.verdict,
            observed_ms: self.observed_ms,
            valid_until_ms: self.valid_until_ms,
            event: self.event.as_ref().map(|event| LoggedEvent {
                needed: event.needed,
                within_ms: event.within_ms,
                has_window: event.has_window,
                is_attack: event.is_attack,
                is_proxy: event.details.is_proxy,
                client: event.details.key.as_deref(),
                path: event.details.path.as_deref(),
                rule: event.details.rule.as_deref(),
            }),
            more_fields: &more_fields,
        };
        *to = postcard::to_extend(&logged, std::mem::take(to)).expect("a vector has room");
    }
}

impl Mappings {
    /// Passes each line of a part of a log to `on_line`. Without a `chosen` mapping, each line gets one that understands it.
    pub(crate) fn read_log<'m>(
        &'m self,
        chosen: Option<&'m Mapping>,
        text: &str,
        request: &HookRequest<'_>,
        on_line: &mut dyn FnMut(LogLine<'m>),
    ) {
        // The caller knows which edge a file belongs to.
        let agent = Ok(String::new());
        unpack(self, chosen, text, request, &mut |position, unpacked| {
            let mut warning = None;
            let (mapping, vote) = match unpacked {
                Unpacked::Item { mapping, item, .. } => {
                    let mut warn = |_: &str, cause| {
                        let agent = mapping.name.clone();
                        warning = Some(MonitorWarning { agent, cause });
                    };
                    let vote = self.vote(mapping, item, &agent, request, &mut warn);
                    (Some(mapping.name.as_str()), vote)
                }
                Unpacked::Refused(why) => (None, Err(NoVote::Refused(why))),
                Unpacked::Truncated(count) => {
                    let why = format!("the sender has left out lines: {count}");
                    (None, Err(NoVote::Refused(why)))
                }
            };
            on_line(LogLine {
                position,
                mapping,
                vote,
                warning,
            });
        });
    }

    /// The vote of `agent` that was logged. `id` tells its event from others.
    pub(crate) fn restore(&self, logged: &LoggedVote<'_>, agent: &str, id: u64) -> Option<Vote> {
        let (verdict, rank) = *self
            .verdicts
            .iter()
            .find(|(name, _)| *name == logged.verdict)?;
        let event = logged.event.as_ref().map(|event| {
            let mut details = EventDetails::default();
            details.id = id;
            details.key = event.client.map(str::to_owned);
            details.rule = event.rule.map(str::to_owned);
            Event {
                needed: event.needed,
                within_ms: event.within_ms,
                has_window: event.has_window,
                is_attack: event.is_attack,
                has_unique_id: true,
                details,
            }
        });
        Some(Vote {
            slot: Slot {
                object: logged.site.to_owned(),
                agent: agent.to_owned(),
                check: logged.check.map(str::to_owned),
            },
            verdict,
            rank,
            observed_ms: logged.observed_ms,
            has_time: true,
            began_ms: None,
            valid_until_ms: logged.valid_until_ms,
            event,
            more_fields: Fields::from_pairs(logged.more_fields)?,
        })
    }
}
