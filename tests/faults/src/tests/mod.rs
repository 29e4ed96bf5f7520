//! Tests the faults on real brokers.

mod clients;
mod one_broker;
mod three_brokers;
