//! Chooses how long the controller's thread waits between two ticks.
//!
//! A row of the membership topics ends the wait, but a message of another thread does not. So ticks are frequent while the
//! controller expects such messages. Otherwise they are rare, because each one computes a plan and a view.

use std::time::{Duration, Instant};

use crate::membership::controller::Effect;

/// The longest wait while the instance joins or leaves.
const QUICK_TICK: Duration = Duration::from_millis(2);
/// The longest wait while other threads work for the controller, as in a takeover.
const BUSY_TICK: Duration = Duration::from_millis(20);
/// The longest wait at other times.
const QUIET_TICK: Duration = Duration::from_millis(100);
/// How long ticks stay frequent after the controller has asked for work.
const BUSY_FOR: Duration = Duration::from_secs(10);

pub(super) struct TickPace {
    busy_until: Instant,
}

impl TickPace {
    pub(super) fn new(now: Instant) -> Self {
        Self { busy_until: now }
    }

    pub(super) fn note_effect(&mut self, effect: &Effect, now: Instant) {
        let is_routine = matches!(
            effect,
            Effect::Lease(_)
                | Effect::Heard { .. }
                | Effect::KeepSpares(_)
                | Effect::Announce { .. }
        );
        if !is_routine {
            self.busy_until = now + BUSY_FOR;
        }
    }

    pub(super) fn wait(&self, is_running: bool, now: Instant) -> Duration {
        if !is_running {
            QUICK_TICK
        } else if now < self.busy_until {
            BUSY_TICK
        } else {
            QUIET_TICK
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_rare_unless_the_controller_has_asked_for_work() {
        let now = Instant::now();
        let mut pace = TickPace::new(now);
        pace.note_effect(&Effect::Lease(Duration::ZERO), now);
        assert_eq!(pace.wait(true, now), QUIET_TICK);
        assert_eq!(pace.wait(false, now), QUICK_TICK);

        pace.note_effect(&Effect::Open(0), now);
        assert_eq!(pace.wait(true, now + BUSY_FOR / 2), BUSY_TICK);
        assert_eq!(pace.wait(true, now + BUSY_FOR), QUIET_TICK);
    }
}
