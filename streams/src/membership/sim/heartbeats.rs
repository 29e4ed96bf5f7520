//! The thread that writes the instance's row.

use super::{
    kafka::Request,
    process::Process,
    world::{Caller, Event, Step, World},
};
use crate::membership::{InstanceRow, InstanceStatus, heartbeat::OwnRow};

/// Timeout for writing the last row, in ms.
const FLUSH_TIMEOUT: u64 = 3_000;

pub(super) struct Heartbeats {
    pub(super) own: OwnRow,
    /// The status in the row that is in flight.
    in_flight: Option<InstanceStatus>,
}

impl Heartbeats {
    pub(super) fn new(row: InstanceRow) -> Self {
        Self {
            own: OwnRow::new(row),
            in_flight: None,
        }
    }
}

impl World {
    pub(super) fn row_done(&mut self, p: &mut Process) {
        match p.heartbeats.in_flight.take() {
            Some(InstanceStatus::Left) => p.ended = true,
            _ => self.write_if_due(p),
        }
    }

    pub(super) fn write_if_due(&mut self, p: &mut Process) {
        if p.heartbeats.in_flight.is_none()
            && let Some(row) = p.heartbeats.own.take_due(self.clock()).cloned()
        {
            p.heartbeats.in_flight = Some(row.status);
            self.send(p, Caller::Heartbeats, Request::Row(Box::new(row)));
            let next = p.heartbeats.own.due_in(self.clock()).as_millis();
            self.schedule(
                next.try_into().unwrap(),
                Event::Step(p.machine, p.number, Step::Beat),
            );
        }
    }

    pub(super) fn last_row(&mut self, p: &mut Process) {
        p.heartbeats.own.leave();
        self.write_if_due(p);
        self.schedule(
            FLUSH_TIMEOUT,
            Event::Step(p.machine, p.number, Step::Deadline),
        );
    }
}
