//! Remembers why the clients of this process cannot connect or log in.
//!
//! A call of a client without a connection fails only with "timed out" or "transport failure". librdkafka reports the
//! reason separately, as an event.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// librdkafka repeats a lasting error every 30 s. An error that is older than this time has therefore passed.
const MAX_AGE: Duration = Duration::from_secs(40);

static LAST_ERRORS: Mutex<LastErrors> = Mutex::new(LastErrors([None, None]));

/// The step at which a client fails.
#[derive(Debug, Clone, Copy)]
pub(super) enum ConnectStep {
    /// A certificate, a password or a token is missing or refused.
    Login,
    /// A broker cannot be reached, or closes the connection.
    Connection,
}

/// The last error of each [`ConnectStep`]. They are kept apart, because a closed connection often follows a refused login and
/// would hide it.
struct LastErrors([Option<(String, Instant)>; 2]);

impl LastErrors {
    fn recent(&self, now: Instant) -> Option<String> {
        let mut errors = self.0.iter().flatten();
        let (words, _) = errors.find(|(_, at)| now.saturating_duration_since(*at) < MAX_AGE)?;
        Some(words.clone())
    }
}

/// Why a Kafka client of this process could not connect or log in during the last 40 s, in the words of the broker or
/// of librdkafka. The error may have passed, so use it only to explain a failure.
#[must_use]
pub fn last_connection_error() -> Option<String> {
    LAST_ERRORS.lock().recent(Instant::now())
}

/// Records that a client has failed at `step`.
pub(super) fn note(step: ConnectStep, words: &str) {
    LAST_ERRORS.lock().0[step as usize] = Some((words.to_owned(), Instant::now()));
}

/// Records a message of librdkafka about a failed connection.
pub(super) fn record_message(message: &str) {
    let words = essence(message);
    let has_any = |signs: [&str; 2]| signs.iter().any(|sign| words.contains(sign));
    if has_any(["certificate", "SSL alert"]) {
        let advice = super::certificates::failed(Instant::now() + MAX_AGE);
        note(ConnectStep::Login, &format!("{advice}: {words}"));
    } else if has_any(["SASL", "token"]) {
        note(ConnectStep::Login, words);
    } else {
        note(ConnectStep::Connection, words);
    }
}

/// Removes the thread's name and the duration from a message, so that a repeated error has the same text.
fn essence(message: &str) -> &str {
    let words = match message.split_once("]: ") {
        Some((thread, words)) if thread.starts_with("[thrd:") => words,
        _ => message,
    };
    words
        .rsplit_once(" (after ")
        .map_or(words, |(words, _)| words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_login_comes_first_until_it_is_outdated() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let heard = LastErrors([
            Some(("refused".into(), at(0))),
            Some(("closed".into(), at(5))),
        ]);
        for (seconds, expected) in [(6, Some("refused")), (41, Some("closed")), (46, None)] {
            assert_eq!(heard.recent(at(seconds)).as_deref(), expected);
        }
    }

    #[test]
    fn a_repeated_error_has_the_same_text() {
        let logged = "[thrd:b:1/1]: b:1/1: Connection refused (after 2ms in state CONNECT)";
        assert_eq!(essence(logged), "b:1/1: Connection refused");
        assert_eq!(essence("a [0]: b"), "a [0]: b");
    }
}
