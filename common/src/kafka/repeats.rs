//! Keeps repeated warnings of librdkafka out of the log. While no broker can be reached, it has hundreds in a second.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// A warning is logged again after this time.
const INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of warnings that are remembered.
const MAX_REMEMBERED: usize = 64;

/// The warnings that were logged, the oldest first.
struct LoggedWarnings(VecDeque<(Instant, String)>);

impl LoggedWarnings {
    fn admit(&mut self, message: &str, now: Instant) -> bool {
        self.0.retain(|(at, _)| now.duration_since(*at) < INTERVAL);
        if self.0.iter().any(|(_, logged)| logged == message) {
            return false;
        }
        if self.0.len() == MAX_REMEMBERED {
            self.0.pop_front();
        }
        self.0.push_back((now, message.to_owned()));
        true
    }
}

/// Must this warning be logged? All clients of the process count together.
pub(super) fn is_new(message: &str) -> bool {
    static LOGGED: Mutex<LoggedWarnings> = Mutex::new(LoggedWarnings(VecDeque::new()));
    LOGGED.lock().admit(message, Instant::now())
}

#[test]
fn a_warning_is_logged_once_in_ten_seconds() {
    let (mut logged, start) = (LoggedWarnings(VecDeque::new()), Instant::now());
    for (second, message, is_new) in [
        (0, "refused", true),
        (1, "down", true),
        (9, "refused", false),
        (10, "refused", true),
        (10, "down", false),
    ] {
        let now = start + Duration::from_secs(second);
        assert_eq!(logged.admit(message, now), is_new, "{second} {message}");
    }
}
