//! Where the committers have written to the output topic. If the brokers assign an offset a second time, the topic has
//! lost its last records.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The writes to one partition since it was [reset](OutputOffsets::reset).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WrittenOffsets {
    pub(crate) first: Option<i64>,
    /// The partition is known to have reached this offset.
    pub(crate) end: i64,
    pub(crate) has_gone_back: bool,
}

#[derive(Debug, Default)]
pub(crate) struct OutputOffsets(Mutex<BTreeMap<u32, WrittenOffsets>>);

impl OutputOffsets {
    pub(crate) fn of(&self, partition: u32) -> WrittenOffsets {
        self.0.lock().get(&partition).copied().unwrap_or_default()
    }

    pub(crate) fn reset(&self, partition: u32) {
        self.0.lock().remove(&partition);
    }

    /// Notes an end that a reader has seen.
    pub(crate) fn reached(&self, partition: u32, end: i64) {
        let mut all = self.0.lock();
        let written = all.entry(partition).or_default();
        written.end = written.end.max(end);
    }

    /// Notes that `count` records were delivered, the last one just before `end`. Call this before their commit.
    pub(super) fn delivered(&self, partition: u32, count: usize, end: i64) {
        let mut all = self.0.lock();
        let written = all.entry(partition).or_default();
        let first = end - i64::try_from(count).unwrap_or(end);
        written.first.get_or_insert(first);
        written.has_gone_back |= first < std::mem::replace(&mut written.end, end);
    }
}

#[test]
fn an_offset_that_is_used_twice_shows_a_loss() {
    let offsets = OutputOffsets::default();
    offsets.reached(0, 10);
    for (count, end, has_gone_back) in [
        (2, 12, false),
        (1, 14, false),
        (50, 63, true),
        (1, 65, true),
    ] {
        offsets.delivered(0, count, end);
        let first = Some(10);
        assert_eq!(
            offsets.of(0),
            WrittenOffsets {
                first,
                end,
                has_gone_back
            }
        );
    }
}
