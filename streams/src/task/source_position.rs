//! How far another topic was copied to the input topic.
//!
//! The copier writes its position to partition 0, in the transaction of the copies, and the task stores it. So the position
//! lasts as long as the state that it belongs to, whatever happens to the copier's consumer group.

use std::{collections::BTreeMap, sync::LazyLock};

use common::{
    avro::{Schema, wire},
    schema::SOURCE_POSITION,
};
use serde::{Deserialize, Serialize};

use super::{intake::InputRecord, stores::NamedKey};
use crate::store::Store;

/// The name of the store with a row for each copied topic and partition.
pub const STORE: &str = "source";

/// The record with the schema [`SOURCE_POSITION`], and the stored row as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourcePosition {
    /// The name of the input topic, or of one of its partitions, as in `topic/3`.
    pub topic: String,
    /// Kafka's id of the topic, which changes if the topic is created again.
    pub topic_id: Option<String>,
    /// Kafka's id of the cluster.
    pub cluster_id: Option<String>,
    /// By the number of the partition. A record without offsets changes nothing.
    ///
    /// The copier keeps its bookmarks here too, under keys that are not numbers. An instance of the previous release would
    /// reject a record with another field.
    pub next_offsets: BTreeMap<String, i64>,
}

impl SourcePosition {
    /// No object can have this id.
    pub const KEY: &[u8] = b"..";

    /// The position in a record. Like a tick, it is read without the registry.
    #[must_use]
    pub fn of(record: &InputRecord<'_>) -> Option<Self> {
        static SCHEMA: LazyLock<Option<Schema>> =
            LazyLock::new(|| Schema::parse(0, SOURCE_POSITION).ok());
        let value = record.value.filter(|_| record.key == Some(Self::KEY))?;
        SCHEMA.as_ref()?.read(wire::split(value).ok()?.1).ok()
    }

    /// The committed position with the name `topic`. `store` is that of partition 0.
    ///
    /// # Errors
    /// The store fails, or the row is damaged.
    pub fn stored(store: &Store, topic: &str) -> anyhow::Result<Option<Self>> {
        let row = store.get(&row_key(topic))?;
        Ok(row.map(|row| serde_json::from_slice(&row)).transpose()?)
    }

    /// The key and the value of its row, unless it has no offsets.
    #[must_use]
    pub fn row(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let json = serde_json::to_vec(self).ok()?;
        (!self.next_offsets.is_empty()).then(|| (row_key(&self.topic), json))
    }
}

fn row_key(topic: &str) -> Vec<u8> {
    let object = "";
    let store = STORE;
    let key = topic.as_bytes();
    NamedKey { object, store, key }.row_key()
}
