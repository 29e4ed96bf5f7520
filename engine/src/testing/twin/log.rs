//! Random logs with all features together.

use std::num::NonZeroI64;

use common::{
    kafka::record::TopicRecord,
    schema::{
        CheckFields, ClearAcknowledgement, ClearOverride, ClearSilence, DeleteObject, MuteAgent,
        SetAcknowledgement, SetPatternSilence, SetSilence, SetState, UnmuteAgent, Verdict as _,
        WithdrawVote,
        events::{EventDetails, EventSummary},
    },
};
use streams::task::{Original, clock::Tick, source_position::SourcePosition};
use voting::scenario::Scenario;
use xxhash_rust::xxh3::xxh3_64;

use super::{Observation, Twins};
use crate::testing::{REPORT, Random};

const RECORDS: i64 = 200;
/// With probers, each period of this many records begins with enough probes to make two votes steady.
const PROBING_PERIOD: i64 = 50;
const PROBES: i64 = 16;
const AGENTS: [&str; 4] = ["a", "b", "c", "d"];

/// In half of the logs, every second record is a copy. Some have waited for a long time.
pub(super) fn original(log: &[TopicRecord], index: usize) -> Option<Original> {
    let last = log.last().and_then(|last| last.value.as_deref());
    let hash = xxh3_64(last.unwrap_or_default());
    let mut random = Random::new(hash.wrapping_add(index as u64));
    let earlier = &log[index.saturating_sub(random.pick(&[0, 0, 1, 2, 9]))];
    let is_copy = index.is_multiple_of(2) && hash.is_multiple_of(2);
    is_copy.then(|| Original {
        at_ms: earlier.timestamp_ms.unwrap_or_default(),
        partition: random.pick(&[None, None, None, Some(1)]),
        missing_since_ms: earlier
            .timestamp_ms
            .filter(|_| random.below(20) == 0)
            .and_then(NonZeroI64::new),
        is_estimated: false,
    })
}

/// The value with which the copier of a source topic ends a transaction.
fn source_position(next_offset: i64) -> Vec<u8> {
    let position = SourcePosition {
        topic: "probes".to_owned(),
        next_offsets: [("0".to_owned(), next_offset)].into(),
        ..SourcePosition::default()
    };
    let schema =
        common::avro::Schema::parse(0, common::schema::SOURCE_POSITION).expect("a record schema");
    let encoder = common::avro::Encoder::new(schema.into());
    encoder.encode(&position).expect("it fits its schema")
}

impl<S: Scenario> Twins<S> {
    pub(super) fn random_log(&self, random: &mut Random) -> Vec<TopicRecord> {
        // Most times are multiples of one step, so that records and timers often fall on the same ms.
        let step_ms = self.driver.processor().scenario.freshness_ms() / 60;
        let (mut now_ms, mut trouble_since) = (1_800_000_000_000, [None; 3]);
        let (checks, commands) = (random.pick(&[0, 3, 10]), random.pick(&[1, 4, 8]));
        let record = |offset| {
            if self.has_probers && offset % PROBING_PERIOD < PROBES {
                now_ms += 5_000;
                return self.probe(random, offset, now_ms);
            }
            now_ms += match random.below(25) {
                0 => step_ms * random.pick(&[30, 60, 100, 400]),
                1 => 1,
                _ => step_ms * random.pick(&[0, 0, 1, 1, 2, 5]),
            };
            let index = random.pick(&[0, 0, 0, 1, 1, 2]);
            let object_id = self.objects[index];
            if random.below(8) == 0 {
                trouble_since[index] = random.pick(&[None, Some(now_ms)]);
            }
            let end_ms = now_ms + step_ms * random.pick(&[-1, 0, 1, 5, 20, 60, 200]);
            let (key, value) = match random.below(30) {
                0 if random.below(4) == 0 => (SourcePosition::KEY, source_position(offset)),
                0..4 => {
                    let repeats = random.below(8) > 0;
                    (
                        Tick::KEY,
                        Tick {
                            partition: 0,
                            issued_at_ms: now_ms,
                            repeats,
                            copied_until_ms: Some(now_ms - offset % 4 * offset % 5 * 20 * step_ms),
                            missing_since_ms: (offset % 7 == 0).then_some(now_ms - 30 * step_ms),
                        }
                        .to_json()
                        .into_bytes(),
                    )
                }
                kind if kind < 4 + commands => (
                    object_id.as_bytes(),
                    self.command(random, object_id, now_ms, end_ms),
                ),
                _ => {
                    let seen = Observation {
                        object_id,
                        agent_id: random.pick(&AGENTS),
                        at_ms: now_ms
                            - match random.below(8) {
                                0 => random.pick(&[
                                    -3_600_000,
                                    -4_000,
                                    70_000,
                                    30 * step_ms,
                                    60 * step_ms,
                                ]),
                                _ => 0,
                            },
                        is_trouble: trouble_since[index].is_some() != (random.below(8) == 0),
                    };
                    let mut value = self.driver.encode(REPORT, &(self.report)(random, seen));
                    if random.below(10) < checks {
                        let mut check =
                            CheckFields::named(random.pick(&["", "probe", "certificate"]));
                        check.began_at_ms = random.pick(&[None, trouble_since[index]]);
                        check.valid_until_ms = random.pick(&[None, Some(end_ms)]);
                        if check.valid_until_ms.is_some() && random.below(3) > 0 {
                            check = CheckFields::named(random.pick(&["", "waf", "waf"]))
                                .valid_until(end_ms);
                            check = check.event(
                                random.pick(&[1, 2, 2, 2, 3]),
                                random.pick(&[None, Some("x"), Some("y"), Some("z")]),
                            );
                            if check.check_id.as_deref() == Some("waf")
                                && (index == 0 || offset % 2 == 0)
                            {
                                let mut event = EventDetails::default();
                                (event.id, event.key) =
                                    (i64::unsigned_abs(offset), check.event_key.clone());
                                check.event_window_ms = Some(20 * step_ms);
                                check.event_summary = Some(EventSummary::of([&event]).encode());
                            }
                        }
                        value = self.driver.with_check(&value, &check);
                    }
                    (object_id.as_bytes(), value)
                }
            };
            TopicRecord {
                topic: "reports".to_owned(),
                partition: 0,
                offset,
                // Another broker has become the leader, or has lost its time.
                timestamp_ms: Some(match random.below(50) {
                    0 => random.pick(&[0, now_ms - 700]),
                    _ => now_ms,
                }),
                key: Some(key.to_vec()),
                value: Some(value),
            }
        };
        (0..RECORDS).map(record).collect()
    }

    /// A normal report about the first object. Two agents take turns. In each second period, one of them has a slow clock, and names its check.
    fn probe(&self, random: &mut Random, offset: i64, at_ms: i64) -> TopicRecord {
        let is_special = offset % 2 == 0 && offset / PROBING_PERIOD % 2 == 1;
        let seen = Observation {
            object_id: self.objects[0],
            agent_id: AGENTS[usize::from(offset % 2 == 0)],
            at_ms: at_ms - i64::from(is_special) * 2_500,
            is_trouble: false,
        };
        let mut value = self.driver.encode(REPORT, &(self.report)(random, seen));
        if is_special {
            value = self.driver.with_check(&value, &CheckFields::named("probe"));
        }
        TopicRecord {
            topic: "reports".to_owned(),
            partition: 0,
            offset,
            timestamp_ms: Some(at_ms),
            key: Some(seen.object_id.into()),
            value: Some(value),
        }
    }

    fn command(
        &self,
        random: &mut Random,
        object_id: &str,
        issued_at_ms: i64,
        end_ms: i64,
    ) -> Vec<u8> {
        let (object_id, agent_id) = (object_id.to_owned(), random.pick(&AGENTS).to_owned());
        let (note, expires_at_ms) = (None, random.pick(&[None, Some(end_ms), Some(end_ms)]));
        let verdict = random.pick(S::Verdict::all()).name().to_owned();
        macro_rules! encode {
            ($command:ident: $($field:ident $(: $value:expr)?),*) => {{
                let mut command = $command::default();
                command.issued_at_ms = issued_at_ms;
                $($(let $field = $value;)? command.$field = $field;)*
                self.driver.encode_command(&command)
            }};
        }
        let has_holds = !self.driver.processor().scenario.held_verdicts().is_empty();
        match random.below(20) {
            // Without frequent releases, an object would be held for most of the log.
            13..16 if has_holds => {
                let verdict = S::Verdict::all()[0].name().to_owned();
                encode!(SetState: object_id, verdict, note, ends_with_incident: true)
            }
            0 => {
                encode!(SetState: object_id, verdict, note, expires_at_ms, ends_with_incident: expires_at_ms.is_none())
            }
            1 | 2 => encode!(ClearOverride: object_id),
            3 | 4 => encode!(SetAcknowledgement: object_id, note, expires_at_ms),
            5 => encode!(ClearAcknowledgement: object_id),
            6 => encode!(SetSilence: object_id, note, expires_at_ms: end_ms),
            7 => encode!(ClearSilence: object_id),
            8 => encode!(DeleteObject: object_id),
            9 => encode!(WithdrawVote: object_id, agent_id, note, expires_at_ms),
            10..13 => encode!(MuteAgent: key: object_id, agent_id, note, expires_at_ms),
            13..17 => {
                let objects = random.pick(&[None, Some("*"), Some(&*object_id), Some(&*object_id)]);
                let objects = Vec::from_iter(objects.map(str::to_owned));
                let delay_ms = random.pick(&[0, end_ms - issued_at_ms]);
                let (starts_at_ms, expires_at_ms) = (issued_at_ms + delay_ms, end_ms + delay_ms);
                encode!(SetPatternSilence: key: object_id, id: agent_id, objects, note, starts_at_ms, expires_at_ms)
            }
            _ => encode!(UnmuteAgent: key: object_id, agent_id),
        }
    }
}
