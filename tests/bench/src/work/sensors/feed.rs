//! Decides which sensor reports what about which host, writes these records, and knows what a system must find in them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use e2e::Application;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rdkafka::producer::{BaseRecord, Producer as _};

use super::inventory::{HOSTS, Host};
use super::records::{Event, Sensor, Time};
use crate::input;

const SEED: u64 = 1;
const RECORDS_FOR_FINDING: u64 = 50;
/// One of this many hosts has findings of all sensors. Each other host has those of one sensor, and is not compromised.
const HOSTS_FOR_VICTIM: u32 = 10;

/// What a system must find in the records.
#[derive(Debug, Default)]
pub(super) struct Expected {
    pub(super) records: u64,
    pub(super) findings: u64,
    reporters: BTreeMap<Host, BTreeSet<Sensor>>,
}

impl Expected {
    fn add(&mut self, event: Event) {
        self.records += 1;
        if event.is_finding {
            self.findings += 1;
            let reporters = self.reporters.entry(event.host).or_default();
            reporters.insert(event.sensor);
        }
    }

    fn compromised(&self) -> BTreeSet<String> {
        let hosts = self.reporters.iter();
        let hosts = hosts.filter(|(_, sensors)| sensors.len() >= 2);
        hosts.map(|(host, _)| host.name()).collect()
    }

    /// Fails unless a system has found exactly the generated findings and compromised hosts.
    pub(super) fn check(&self, findings: u64, compromised: &BTreeSet<String>) -> Result<()> {
        ensure!(
            findings == self.findings,
            "{findings} findings instead of {}",
            self.findings
        );
        let expected = self.compromised();
        let wrong = Vec::from_iter(expected.symmetric_difference(compromised));
        ensure!(
            wrong.is_empty(),
            "these hosts have a wrong verdict: {wrong:?}"
        );
        Ok(())
    }
}

/// Writes this many records to the topics of `sensors`. Like a shipper with its defaults, it sets no key, and does not compress.
pub(super) fn write(sensors: &Application, records: u64) -> Result<Expected> {
    let producer = input::producer(sensors)?;
    let topics = Sensor::ALL.map(|sensor| sensor.topic(sensors));
    let mut rng = StdRng::seed_from_u64(SEED);
    let (mut expected, mut time) = (Expected::default(), Time::now());
    for number in 0..records {
        if number.is_multiple_of(100) {
            producer.poll(std::time::Duration::ZERO);
            time = Time::now();
        }
        let event = event(number, &mut rng);
        let json = event.json(&time, &mut rng);
        let record = BaseRecord::<(), _>::to(&topics[event.sensor as usize]).payload(&json);
        input::enqueue(&producer, record)?;
        expected.add(event);
    }
    producer.flush(input::FLUSH)?;
    Ok(expected)
}

fn event(number: u64, rng: &mut StdRng) -> Event {
    let host = Host(rng.random_range(0..HOSTS));
    let is_finding = number.is_multiple_of(RECORDS_FOR_FINDING);
    let is_victim = host.0.is_multiple_of(HOSTS_FOR_VICTIM);
    let lot = match is_finding && !is_victim {
        true => host.0 / HOSTS_FOR_VICTIM % 10,
        false => rng.random_range(0..10),
    };
    let sensor = match lot {
        0..6 => Sensor::Suricata,
        6..8 => Sensor::Falco,
        _ => Sensor::Wazuh,
    };
    Event {
        sensor,
        host,
        is_finding,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_json_of_about_550_bytes() {
        let (mut rng, time, mut bytes) = (StdRng::seed_from_u64(SEED), Time::now(), 0);
        for number in 0..5_000 {
            let json = event(number, &mut rng).json(&time, &mut rng);
            serde_json::from_str::<serde_json::Value>(&json).expect(&json);
            bytes += json.len();
        }
        assert!((535..565).contains(&(bytes / 5_000)), "{}", bytes / 5_000);
    }

    #[test]
    fn a_system_must_find_all_findings_and_only_the_victims() {
        let (mut rng, mut expected) = (StdRng::seed_from_u64(SEED), Expected::default());
        for number in 0..500_000 {
            expected.add(event(number, &mut rng));
        }
        let mut hosts = expected.compromised();
        assert!(hosts.len() > 100 && hosts.iter().all(|host| host.ends_with('0')));
        assert!(expected.check(10_000, &hosts).is_ok());
        assert!(expected.check(10_001, &hosts).is_err());
        hosts.pop_first();
        assert!(expected.check(10_000, &hosts).is_err());
    }
}
