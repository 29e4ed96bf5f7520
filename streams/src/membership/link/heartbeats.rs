//! Writes this instance's row at regular intervals.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use common::kafka::{self, KafkaArgs, topics::TopicNames};
use parking_lot::Mutex;
use rdkafka::producer::{BaseRecord, Producer as _};

use crate::{
    membership::{InstanceId, InstanceRow, PlanNumber, TaskRow, heartbeat::OwnRow, lease},
    threads::spawn_thread,
};

/// The heartbeats of this instance. Until this value is dropped, a separate thread writes the instance's row at regular
/// intervals.
pub struct Heartbeats {
    row: Arc<Mutex<OwnRow>>,
    wake: Option<mpsc::Sender<Wake>>,
    thread: Option<thread::JoinHandle<()>>,
}

/// Why the writing thread is woken.
enum Wake {
    /// The row has changed.
    Changed,
    /// The row of the given instance must be removed.
    Forget(InstanceId),
}

impl Heartbeats {
    /// Starts the thread, which writes `row` at once.
    ///
    /// # Errors
    /// Fails if librdkafka rejects the configuration.
    pub fn start(
        kafka: &KafkaArgs,
        names: &TopicNames,
        id: &str,
        row: InstanceRow,
    ) -> anyhow::Result<Self> {
        let mut config = kafka.producer(&format!("{id}-beats"));
        config
            .set("linger.ms", "0")
            // Rows are written one at a time, and a repeated row does no harm. An idempotent producer would need a
            // producer id before the first row, which can take half a second.
            .set("enable.idempotence", "false");
        // After an outage of Kafka, heartbeats must be back before another instance takes this one for dead.
        if !kafka
            .kafka
            .iter()
            .any(|own| own.key.starts_with("reconnect.backoff"))
        {
            config.set("reconnect.backoff.max.ms", "1000");
        }
        let producer: kafka::Producer = kafka::create(&kafka::without_rebootstrap(&config))?;
        let row = Arc::new(Mutex::new(OwnRow::new(row)));
        let (wake, woken) = mpsc::channel();
        let writer = RowWriter {
            producer,
            topic: names.instances.clone(),
            id: id.to_owned(),
            row: Arc::clone(&row),
        };
        let thread = spawn_thread("beats", move || writer.run(&woken))?;
        Ok(Self {
            row,
            wake: Some(wake),
            thread: Some(thread),
        })
    }

    /// Changes the row, and writes it immediately if it is different.
    pub fn announce(&self, tasks: BTreeMap<u32, TaskRow>, closed_for: Option<PlanNumber>) {
        if self.row.lock().announce(tasks, closed_for)
            && let Some(wake) = &self.wake
        {
            // Sending cannot fail: the thread runs until this sender is dropped.
            let _ = wake.send(Wake::Changed);
        }
    }

    /// Removes the row of an instance that will not return.
    pub fn forget(&self, instance: InstanceId) {
        if let Some(wake) = &self.wake {
            // Sending cannot fail: the thread runs until this sender is dropped.
            let _ = wake.send(Wake::Forget(instance));
        }
    }

    /// Changes the row without writing it before the next heartbeat.
    pub(crate) fn tell(&self, change: impl FnOnce(&mut OwnRow)) {
        change(&mut self.row.lock());
    }

    /// Tells the other instances that this one has closed all tasks and ends.
    pub fn leave(self) {
        self.row.lock().leave();
    }
}

impl Drop for Heartbeats {
    /// Writes the row once more and waits up to 3 s for the broker's answer.
    fn drop(&mut self) {
        self.wake = None;
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

struct RowWriter {
    producer: kafka::Producer,
    topic: String,
    id: String,
    row: Arc<Mutex<OwnRow>>,
}

impl RowWriter {
    fn run(self, woken: &mpsc::Receiver<Wake>) {
        loop {
            self.producer.poll(Duration::ZERO);
            self.producer.context().reconnect(self.producer.client());
            let mut own = self.row.lock();
            if self.producer.in_flight_count() == 0
                && let Some(row) = own.take_due(lease::now())
            {
                self.write(row);
            }
            // While a row is due and another one is in flight, look again every 5 ms.
            let wait = own.due_in(lease::now()).max(Duration::from_millis(5));
            drop(own);
            match woken.recv_timeout(wait) {
                Ok(Wake::Changed) | Err(mpsc::RecvTimeoutError::Timeout) => {}
                Ok(Wake::Forget(instance)) => self.forget(&instance),
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    self.write(&self.row.lock().row);
                    if let Err(error) = self.producer.flush(Duration::from_secs(3)) {
                        tracing::warn!(%error, "cannot write the last row of this instance");
                    }
                    return;
                }
            }
        }
    }

    fn forget(&self, instance: &str) {
        let record: BaseRecord<'_, str, [u8]> =
            BaseRecord::to(&self.topic).partition(0).key(instance);
        if let Err((error, _)) = self.producer.send(record) {
            // The row stays in the topic until another instance becomes the leader and removes it.
            tracing::warn!(%error, instance, "cannot remove the row of an absent instance");
        }
    }

    fn write(&self, row: &InstanceRow) {
        let Ok(row) = serde_json::to_vec(row) else {
            return;
        };
        let record = BaseRecord::to(&self.topic)
            .partition(0)
            .key(self.id.as_bytes())
            .payload(&row);
        if let Err((error, _)) = self.producer.send(record) {
            tracing::warn!(%error, "cannot write a heartbeat");
        }
    }
}
