//! Lets the leader loops of one process share the rate limit of each recipient.

use tokio::sync::broadcast::{self, error::TryRecvError};

use crate::{policy::NotificationPolicy, routing::Address};

/// A loop that is further behind loses the oldest events, and may then send a message early.
const MAX_QUEUED: usize = 1_024;

/// Times are in ms since 1970.
#[derive(Debug, Clone, Copy)]
pub(super) enum RateEvent {
    Sent {
        at_ms: i64,
    },
    /// The recipient's server has asked for a pause.
    Paused {
        until_ms: i64,
    },
}

/// An event with its application and its recipient.
type Announcement = (String, Address, RateEvent);

/// The channel between the loops. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct SharedRateLimits(broadcast::Sender<Announcement>);

impl SharedRateLimits {
    pub(crate) fn new() -> Self {
        Self(broadcast::Sender::new(MAX_QUEUED))
    }

    pub(super) fn join<'a>(&'a self, application_id: &'a str) -> RateLimitMember<'a> {
        RateLimitMember {
            application_id,
            sender: &self.0,
            receiver: self.0.subscribe(),
        }
    }
}

/// One loop's end of the channel.
pub(super) struct RateLimitMember<'a> {
    application_id: &'a str,
    sender: &'a broadcast::Sender<Announcement>,
    receiver: broadcast::Receiver<Announcement>,
}

impl RateLimitMember<'_> {
    pub(super) fn announce(&self, to: &Address, event: RateEvent) {
        // This cannot fail, because `self` is a receiver.
        drop(
            self.sender
                .send((self.application_id.to_owned(), to.clone(), event)),
        );
    }

    /// Passes the events of the other loops to `policy`.
    pub(super) fn update(&mut self, policy: &mut NotificationPolicy) {
        loop {
            match self.receiver.try_recv() {
                Ok((from, ..)) if from == self.application_id => {}
                Ok((_, to, RateEvent::Sent { at_ms })) => policy.sent_elsewhere(&to, at_ms),
                Ok((_, to, RateEvent::Paused { until_ms })) => policy.pause(&to, until_ms),
                Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        delivery::mail::tests::{config, state},
        policy::Timing,
    };

    #[test]
    fn a_pause_reaches_the_other_applications_even_after_an_overflow() {
        let limits = SharedRateLimits::new();
        let to = "on-call@example.com".into();
        let one = limits.join("a");
        let mut other = limits.join("b");
        let at_ms = state().since_ms;
        let mut policy = NotificationPolicy::new(Timing::default(), config().routes().unwrap(), []);
        policy.due(at_ms, |_, _| ());
        for _ in 0..2 * MAX_QUEUED {
            one.announce(&to, RateEvent::Sent { at_ms });
        }
        let until_ms = at_ms + 9_000;
        one.announce(&to, RateEvent::Paused { until_ms });
        other.update(&mut policy);
        policy.state(state(), at_ms);
        assert_eq!(
            [until_ms - 1_000, until_ms].map(|ms| policy.due(ms, |_, _| ()).len()),
            [0, 1]
        );
    }
}
