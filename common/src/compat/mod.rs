//! What only programs of earlier releases use: old paths and names, and a few old types. All of it stays valid, which
//! `tests/releases` checks. New code does not use it.
#![allow(missing_docs, reason = "documented at their present paths")]

mod any_command;

// Old paths.
pub use crate::{
    kafka::{partitioner, permissions},
    process::{output, panics, pem, text, time},
};

pub mod config {
    pub use crate::process::config::{ConfigError as Error, *};

    pub mod secret {
        pub use crate::process::config::secret::{Secret as Text, *};
    }
}

pub mod incident {
    pub use crate::schema::incident::{IncidentInput as Sight, MAX_LISTED as MOST_LISTED, *};
}

pub mod metrics {
    pub use crate::process::metrics::{MetricKind as Kind, *};
}

pub mod past {
    pub use crate::{
        avro::registry::resolve_blocking as schema,
        compat::PastTopic as Topic,
        kafka::reader::{READ_TIMEOUT as PATIENCE, offline_settings as consumer},
    };
}

pub mod record {
    pub use crate::kafka::record::{
        DecodeError as Error, TopicRecord as Record, ValueDecoder as Reader, *,
    };
}

pub mod registry {
    pub use crate::avro::registry::{
        PROPAGATION_DELAY as LEARNS_WITHIN, RegistryArgs as Args, RegistryError as Error, *,
    };
}

pub mod shutdown {
    pub use crate::{
        kafka::certificates::restart_on_renewal as restart_for_certificates, process::shutdown::*,
    };
}

pub mod states {
    pub use crate::kafka::reader::{ReadEvent as Next, TopicReader as States, *};
}

pub mod telemetry {
    pub use crate::process::logging::{LogArgs as Args, LogFormat as Format, *};
}

pub mod topics {
    pub use crate::kafka::topics::{
        ExistingTopic as Found, TopicAdmin as Topics, TopicNames as Names,
        TopicSettings as Settings, TopicSpec as Spec, *,
    };
}

pub mod wire {
    pub use crate::avro::wire::{WireError as Error, *};
}

/// Re-exported by `avro`.
pub(crate) mod in_avro {
    pub use crate::avro::AvroError as Error;
}

/// Re-exported by `http::access`.
pub(crate) mod in_http_access {
    pub use crate::http::access::{AccessArgs as Args, AuthError as Stranger};
}

/// Re-exported by `kafka`.
pub(crate) mod in_kafka {
    pub use crate::kafka::{
        KafkaArgs as Args, KafkaContext as Context, RecordWriter as Writer,
        last_connection_error as trouble,
    };
}

/// Re-exported by `kafka::permissions`.
pub(crate) mod in_kafka_permissions {
    pub use crate::kafka::permissions::{AclCheck as Answer, MissingAcls as Missing};
}

/// Re-exported by `schema`.
pub(crate) mod in_schema {
    pub use super::any_command::*;
}

// Items that only earlier releases use.

use std::ops::Range;

use crate::kafka::{reader::TopicReader, record::TopicRecord};

/// A [`TopicReader`] with the signatures of `past::Topic`.
pub struct PastTopic(TopicReader);

impl PastTopic {
    pub fn open(settings: &rdkafka::ClientConfig, name: &str) -> anyhow::Result<Self> {
        TopicReader::connect(settings, name).map(Self)
    }

    pub fn name(&self) -> &str {
        self.0.name()
    }

    pub fn partitions(&self) -> usize {
        self.0.partitions().len()
    }

    pub fn offsets(&self, since_ms: i64) -> anyhow::Result<Vec<Range<i64>>> {
        self.0.offsets(since_ms)
    }

    pub fn start(
        &mut self,
        offsets: impl IntoIterator<Item = (i32, Range<i64>)>,
    ) -> anyhow::Result<()> {
        self.0.start(offsets)
    }

    pub fn next_record(&mut self) -> anyhow::Result<Option<TopicRecord>> {
        self.0.next_record()
    }

    pub fn read(
        &mut self,
        since_ms: i64,
        found: impl FnMut(TopicRecord) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.0.read(since_ms, found)
    }
}
