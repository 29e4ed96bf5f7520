//! Reconnects clients that have lost all brokers.
//!
//! librdkafka forgets brokers that are missing in a metadata response. A broker that has just restarted can return
//! metadata with topics but without brokers. The client then forgets all brokers, and may never connect again
//! (librdkafka issue 5301, open as of 2.16). So each client requests metadata every 5 s. If it has no connection to send
//! the request on, it gets the addresses in `bootstrap.servers` again.

#![allow(unsafe_code)]

use std::{
    ffi::CString,
    ptr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rdkafka::{
    ClientConfig, ClientContext,
    bindings::{
        self,
        rd_kafka_resp_err_t::{RD_KAFKA_RESP_ERR__TIMED_OUT, RD_KAFKA_RESP_ERR_NO_ERROR},
    },
    client::Client,
};

/// Time between two checks whether a client still reaches a broker.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a check blocks the thread that polls the client. librdkafka also uses an answer that arrives later.
const CHECK_TIMEOUT: Duration = Duration::from_millis(5);

/// When the connection of a client was last checked. Before the first check, the time of the first poll.
#[derive(Debug, Default)]
pub(super) struct ConnectionCheck(Mutex<Option<Instant>>);

impl ConnectionCheck {
    /// Returns `true` if [`CHECK_INTERVAL`] has passed since the last check. The caller must then check, because the timer
    /// starts again.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let mut last = self.0.lock();
        let passed = now.saturating_duration_since(*last.get_or_insert(now));
        let due = passed >= CHECK_INTERVAL;
        if due {
            *last = Some(now);
        }
        due
    }

    #[cfg(test)]
    pub(super) fn due_in(time: Duration) -> Self {
        Self(Mutex::new(Some(Instant::now() + time - CHECK_INTERVAL)))
    }
}

/// The settings for a client that is checked with [`KafkaContext::reconnect`](super::KafkaContext::reconnect). They turn
/// off librdkafka's own recovery, unless the user has chosen one.
///
/// After each failed connection, that recovery forgets the broker and its backoff, so a client connects up to 75 times per
/// second. Each time, it starts a thread, reports an error, and parses the addresses that all earlier checks have added.
#[must_use]
pub fn without_rebootstrap(config: &ClientConfig) -> ClientConfig {
    const STRATEGY: &str = "metadata.recovery.strategy";
    let mut changed = config.clone();
    changed.set(STRATEGY, config.get(STRATEGY).unwrap_or("none"));
    changed
}

/// Checks whether the client reaches a broker. If not, gives it the addresses in `bootstrap.servers` again.
pub(super) fn check_connection<C: ClientContext>(client: &Client<C>, servers: &str) {
    if reaches_a_broker(client, CHECK_TIMEOUT) {
        return;
    }
    let Ok(servers) = CString::new(servers) else {
        return;
    };
    // This adds only brokers that the client does not know. Existing connections are kept.
    // SAFETY: the client is alive, and the text ends with a zero; librdkafka copies it.
    let known = unsafe { bindings::rd_kafka_brokers_add(client.native_ptr(), servers.as_ptr()) };
    tracing::debug!(known, "client has no broker: bootstrap servers added again");
}

/// Requests metadata. Returns `false` if the client has no connection within this time. The request also updates which
/// brokers lead the partitions that the client uses.
fn reaches_a_broker<C: ClientContext>(client: &Client<C>, within: Duration) -> bool {
    let within_ms = i32::try_from(within.as_millis()).unwrap_or(i32::MAX);
    let mut metadata = ptr::null();
    // SAFETY: the client is alive. Without a topic, librdkafka requests the topics that the client uses. The metadata
    // is destroyed once, after its last use.
    unsafe {
        let answer = bindings::rd_kafka_metadata(
            client.native_ptr(),
            0,
            ptr::null_mut(),
            &raw mut metadata,
            within_ms,
        );
        if answer != RD_KAFKA_RESP_ERR_NO_ERROR {
            // A timeout means that the request was sent. The broker may just be distant.
            return answer == RD_KAFKA_RESP_ERR__TIMED_OUT;
        }
        let brokers = (*metadata).broker_cnt;
        bindings::rd_kafka_metadata_destroy(metadata);
        brokers > 0
    }
}

/// Waits until a new client has a permanent connection. Call this before the first request: librdkafka closes its first
/// connection as soon as it knows the brokers, and repeats the requests of that connection only half a second later.
pub fn await_connection<C: ClientContext>(client: &Client<C>) {
    for _ in 0..2 {
        reaches_a_broker(client, Duration::from_millis(500));
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::{mocking::MockCluster, producer::Producer as _};

    use super::*;
    use crate::kafka::{Producer, create};

    #[test]
    fn a_client_without_a_broker_is_told_of_them_again() {
        // The client knows only an address at which no broker answers.
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", "127.0.0.1:1");
        let producer: Producer = create(&config).unwrap();
        let client = producer.client();
        assert!(!reaches_a_broker(client, Duration::from_millis(50)));
        let brokers = MockCluster::new(1).unwrap();
        check_connection(client, &brokers.bootstrap_servers());
        assert!(reaches_a_broker(client, Duration::from_secs(30)));
    }

    #[test]
    fn a_client_is_looked_at_every_five_seconds() {
        let check = ConnectionCheck::default();
        let begin = Instant::now();
        let due = |ms| check.is_due(begin + Duration::from_millis(ms));
        let looks = [0, 4_999, 5_000, 5_001, 9_999, 17_000, 21_999, 22_000];
        let done = looks.map(due);
        assert_eq!(
            done,
            [false, false, true, false, false, true, false, true],
            "at {looks:?} ms"
        );
    }
}
