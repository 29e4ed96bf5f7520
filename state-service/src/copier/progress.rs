//! Finds out up to which time the source topic was copied.
//!
//! Each instance compares the offsets of the copier's consumer group with the ends of the topic. It needs no word from the
//! copier, so it also notices if no instance copies at all.

use std::{collections::VecDeque, convert::Infallible, sync::Arc, time::Duration};

use common::{kafka, process::time::now_ms};

use super::{
    TopicCopier,
    topic::{Offsets, SourceTopic, has_reached},
};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of samples that wait for the copier.
const MAX_SAMPLES: usize = 60;

/// The ends that the topic had at some times, as far as the copier has not reached them. The oldest comes first.
#[derive(Default)]
struct Samples(VecDeque<(i64, Offsets)>);

impl Samples {
    fn add(&mut self, at_ms: i64, ends: Offsets) {
        if self.0.len() >= MAX_SAMPLES {
            self.0.pop_back();
        }
        self.0.push_back((at_ms, ends));
    }

    /// Removes the samples that were copied, and returns the time of the latest one.
    fn remove_copied(&mut self, copied: &Offsets) -> Option<i64> {
        // The ends of a topic that was cut or created again are never reached, so a later sample overrules them.
        let last = self
            .0
            .iter()
            .rposition(|(_, ends)| has_reached(copied, ends))?;
        let (at_ms, _) = self.0.drain(..=last).next_back()?;
        Some(at_ms)
    }
}

impl TopicCopier {
    /// Keeps the engine informed of the copier's progress.
    pub(super) async fn watch_progress(&self) -> Infallible {
        let mut samples = Samples::default();
        let mut client = None;
        let mut is_failing = false;
        loop {
            match self.sample(&mut client, &mut samples).await {
                Ok(()) => is_failing = false,
                Err(_) if is_failing => {}
                Err(error) => {
                    is_failing = true;
                    let error = kafka::explain(&error);
                    tracing::warn!(
                        error,
                        topic = self.from,
                        "cannot find out how far the source topic was copied, retrying"
                    );
                }
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    async fn sample(
        &self,
        client: &mut Option<Arc<kafka::Consumer>>,
        samples: &mut Samples,
    ) -> anyhow::Result<()> {
        let consumer = match client {
            Some(consumer) => Arc::clone(consumer),
            None => Arc::clone(client.insert(Arc::new(kafka::create(&self.consumer_config())?))),
        };
        let name = self.from.clone();
        let at_ms = now_ms();
        let ask = move || {
            // Takes the errors and logs of the client, which would pile up otherwise.
            while consumer.poll(Duration::ZERO).is_some() {}
            let topic = SourceTopic::describe(&consumer, &name)?;
            anyhow::Ok((topic.ends(&consumer)?, topic.committed(&consumer)?))
        };
        let (ends, copied) = tokio::task::spawn_blocking(ask).await??;
        samples.add(at_ms, ends);
        if let Some(until_ms) = samples.remove_copied(&copied) {
            self.cluster.query.set_copied_until(until_ms);
        }
        Ok(())
    }
}

#[test]
fn the_topic_is_copied_until_the_last_sample_whose_ends_were_reached() {
    let offsets = |all: [i64; 2]| (0..).zip(all).collect::<Offsets>();
    let mut samples = Samples::default();
    for (at_ms, ends) in [(1, [5, 0]), (2, [9, 0]), (3, [9, 4])] {
        samples.add(at_ms, offsets(ends));
    }
    assert_eq!(samples.remove_copied(&Offsets::new()), None);
    assert_eq!(samples.remove_copied(&offsets([9, 3])), Some(2));
    assert_eq!(samples.remove_copied(&offsets([9, 3])), None);
    for at_ms in 4..1_000 {
        samples.add(at_ms, offsets([at_ms * 10, 4]));
    }
    assert_eq!(samples.0.len(), MAX_SAMPLES);
    // The topic was created again.
    samples.add(1_000, offsets([0, 0]));
    assert_eq!(samples.remove_copied(&Offsets::new()), Some(1_000));
}
