//! Counts visits, and tells when a visitor has not come for a while: a processor that does not vote.

use engine::processor::{Context, Event, Failure, Processor, Reason, Rejected, Value};

/// After this time without a visit, a visitor is gone.
pub const GONE_AFTER_MS: i64 = 1_000;

/// What is known of a visitor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Visits {
    /// How often it came.
    pub count: u64,
    /// When it is taken to be gone, in ms since 1970.
    pub gone_at_ms: i64,
}

impl Value for Visits {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.count.to_be_bytes());
        out.extend_from_slice(&self.gone_at_ms.to_be_bytes());
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (count, gone) = bytes.split_first_chunk().ok_or("too short")?;
        let gone = gone.first_chunk().ok_or("too short")?;
        Ok(Self {
            count: u64::from_be_bytes(*count),
            gone_at_ms: i64::from_be_bytes(*gone),
        })
    }

    fn timer_ms(row: &[u8]) -> Option<i64> {
        Self::decode(row).ok().map(|visits| visits.gone_at_ms)
    }

    fn heap_bytes(&self) -> usize {
        0
    }

    fn stored_bytes(&self) -> usize {
        16
    }

    fn glance(&self) -> usize {
        0
    }
}

/// The processor.
pub struct Counter;

impl Processor for Counter {
    type Value = Visits;

    fn process(
        &mut self,
        event: Event<'_>,
        context: &mut Context<'_, Visits>,
    ) -> Result<(), Failure> {
        match event {
            Event::Record(record) => {
                if record.datum.is_empty() {
                    return Err(Rejected::new(Reason::Malformed, "an empty visit").into());
                }
                let now_ms = context.now_ms;
                let visits = context.objects.entry(record.key)?;
                let before = visits.get().copied();
                let visits = visits.get_mut_or(Visits::default);
                visits.count += 1;
                visits.gone_at_ms = now_ms + GONE_AFTER_MS;
                let due_ms = visits.gone_at_ms;
                if let Some(before) = before {
                    context.timers.cancel(record.key, before.gone_at_ms);
                }
                context.timers.set(record.key, due_ms);
            }
            Event::Timer { key, due_ms } => {
                let visits = context.objects.entry(key)?;
                if visits.get().is_some_and(|v| v.gone_at_ms == due_ms) {
                    visits.remove();
                    context.outputs.emit(key, None);
                    context.outputs.emit_with(b"gone", |out| out.extend(key));
                }
            }
            other => return Err(Failure::Broken(format!("{other:?}"))),
        }
        Ok(())
    }
}
