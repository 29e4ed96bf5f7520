//! Works around a bug of Kafka 4.3.1. After a kill, a broker loads `__consumer_offsets` twice. If the loads overlap, its group
//! coordinator can fail until the next restart, and then no client can commit.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};

use anyhow::Result;
use test_servers::Kafka;

/// The logs of the brokers, each positioned at the end that it had before a fault.
pub(super) struct BrokerLogs(Vec<File>);

impl BrokerLogs {
    pub(super) fn follow(kafka: &Kafka) -> Result<Self> {
        let open = |id| {
            let mut log = File::open(kafka.folder().join(format!("broker-{id}/server.log")))?;
            log.seek(SeekFrom::End(0))?;
            Ok(log)
        };
        let logs: Result<_> = (1..=kafka.brokers()).map(open).collect();
        logs.map(Self)
    }

    /// Restarts each broker whose loads have overlapped. Returns whether there was one.
    pub(super) async fn restart_affected(self, kafka: &Kafka) -> Result<bool> {
        let mut has_restarted = false;
        for (broker, mut log) in self.0.into_iter().enumerate() {
            let mut new = Vec::new();
            log.read_to_end(&mut new)?;
            if loads_overlap(&String::from_utf8_lossy(&new)) {
                kafka.stop_broker(broker).await?;
                kafka.start_broker(broker).await?;
                has_restarted = true;
            }
        }
        Ok(has_restarted)
    }
}

fn loads_overlap(log: &str) -> bool {
    let mut loading = BTreeSet::new();
    log.lines()
        .filter_map(|line| line.split_once(" loading of metadata from __consumer_offsets-"))
        .any(|(event, rest)| {
            let partition = rest.split(' ').next();
            if event.ends_with("Finished") {
                loading.remove(&partition);
            }
            event.ends_with("Scheduling") && !loading.insert(partition)
        })
}

#[test]
fn loads_overlap_if_a_partition_is_scheduled_before_it_has_finished() {
    let (begin, end) = ("Scheduling", "Finished");
    for (events, expected) in [
        (vec![], false),
        (vec![(begin, 0), (end, 0), (begin, 0)], false),
        (vec![(begin, 0), (begin, 1)], false),
        (vec![(begin, 0), (begin, 1), (end, 1), (begin, 0)], true),
    ] {
        let lines = Vec::from_iter(events.iter().map(|(event, partition)| {
            format!(
                "INFO {event} loading of metadata from __consumer_offsets-{partition} with epoch 4"
            )
        }));
        assert_eq!(loads_overlap(&lines.join("\n")), expected, "{events:?}");
    }
}
