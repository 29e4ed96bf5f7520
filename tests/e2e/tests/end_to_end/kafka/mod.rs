//! The service waits, says why and recovers when Kafka or the schema registry fails or is misconfigured.

pub(crate) mod brokers;
mod fetching;
mod group_lag;
pub(crate) mod misconfiguration;
mod outages;
mod registry;
mod registry_ids;
