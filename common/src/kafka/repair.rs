//! How `import`, `reset` and `repartition` tell the notifiers that the service is stopped on purpose.
//!
//! While such a command runs, it writes a tombstone to the plans topic every few seconds. Only its timestamp counts, and
//! compaction removes it.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList, consumer::Consumer as _,
    error::KafkaError,
};

use super::{Consumer, create, without_rebootstrap};

pub const KEY: &str = "repair";
/// Time between two announcements of a command.
pub const INTERVAL: Duration = Duration::from_secs(5);

/// When a repair was last announced in the topic `plans`, in ms since 1970. `config` has the settings of a consumer. Blocks for
/// about `within` at most.
///
/// # Errors
/// The brokers do not answer in time, or this user may not read the topic.
pub fn last_announced_ms(
    config: &ClientConfig,
    plans: &str,
    within: Duration,
) -> Result<Option<i64>> {
    let deadline = Instant::now() + within;
    let mut config = without_rebootstrap(config);
    // The open transaction of a killed instance would hide later records for a minute.
    config
        .set("isolation.level", "read_uncommitted")
        .set("enable.partition.eof", "true")
        .set("fetch.wait.max.ms", "10");
    let consumer: Consumer = create(&config)?;
    consumer.fetch_metadata(Some(plans), within)?;
    let mut partition = TopicPartitionList::new();
    partition.add_partition_offset(plans, 0, Offset::Beginning)?;
    consumer.assign(&partition)?;
    let mut last_ms = None;
    loop {
        match consumer.poll(deadline.saturating_duration_since(Instant::now())) {
            Some(Ok(record)) if record.key() == Some(KEY.as_bytes()) => {
                last_ms = record.timestamp().to_millis();
            }
            Some(Ok(_)) => {}
            Some(Err(KafkaError::PartitionEOF(_))) => return Ok(last_ms),
            Some(Err(error)) => return Err(error.into()),
            None => bail!("the brokers return no records"),
        }
    }
}
