//! Finds the rows with a key. An address finds the smallest network that contains it.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Subnets, Ipv6Subnets};
use itertools::Itertools as _;

/// The key of each row.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// Sorted. An address is a network of its own.
    networks: Vec<(IpNet, u32)>,
    /// The prefix lengths of those networks, the longest first.
    lengths: Vec<u8>,
    /// The rows with any other key, sorted by that.
    texts: Vec<u32>,
}

impl Index {
    pub(super) fn new<'k>(rows: u32, key_of: impl Fn(u32) -> &'k str) -> Self {
        let mut index = Self::default();
        for row in (0..rows).filter(|row| !key_of(*row).is_empty()) {
            match network_of(key_of(row)) {
                Some(network) => index.networks.push((network, row)),
                None => {
                    index.texts.push(row);
                    let networks = networks_in(key_of(row)).into_iter().flatten();
                    index
                        .networks
                        .extend(networks.map(|network| (network, row)));
                }
            }
        }
        index.networks.sort_unstable();
        index.networks.shrink_to_fit();
        index.texts.sort_by_key(|row| key_of(*row));
        let lengths = index
            .networks
            .iter()
            .map(|(network, _)| network.prefix_len());
        index.lengths = lengths.dedup().sorted().rev().dedup().collect();
        index
    }

    /// The rows for this key, in the order of the file.
    pub(super) fn rows<'k>(&self, key: &str, key_of: impl Fn(u32) -> &'k str) -> Vec<u32> {
        let Some(wanted) = network_of(key) else {
            let start = self.texts.partition_point(|row| key_of(*row) < key);
            let rest = self.texts[start..].iter().copied();
            return rest.take_while(|row| key_of(*row) == key).collect();
        };
        let lengths = self
            .lengths
            .iter()
            .filter(|length| **length <= wanted.prefix_len());
        let around = lengths.filter_map(|length| IpNet::new(wanted.addr(), *length).ok());
        let mut found = around.map(|network| self.rows_of(network.trunc()));
        found.find(|rows| !rows.is_empty()).unwrap_or_default()
    }

    fn rows_of(&self, network: IpNet) -> Vec<u32> {
        let start = self.networks.partition_point(|(own, _)| *own < network);
        let rest = self.networks[start..].iter();
        rest.map_while(|(own, row)| (*own == network).then_some(*row))
            .collect()
    }
}

/// Inventories write the address of a host with the length of its network, so `10.0.0.5/24` is only that address.
fn network_of(key: &str) -> Option<IpNet> {
    let address = match key.contains('/') {
        false => key.parse::<IpAddr>().ok()?,
        true => match key.parse().ok().or_else(|| with_netmask(key))? {
            network if network == network.trunc() => return Some(network),
            host => host.addr(),
        },
    };
    Some(address.to_canonical().into())
}

/// Reads `10.0.1.0/255.255.255.0`.
fn with_netmask(key: &str) -> Option<IpNet> {
    let (address, mask) = key.split_once('/')?;
    IpNet::with_netmask(address.parse().ok()?, mask.parse().ok()?).ok()
}

/// Reads a range such as `10.0.2.1-10.0.2.9`, or a list of addresses and networks.
fn networks_in(key: &str) -> Option<Vec<IpNet>> {
    let Some((first, last)) = key.split_once('-') else {
        let parts = key
            .split([',', ';', ' ', '\r', '\n'])
            .filter(|part| !part.is_empty());
        return parts.map(network_of).collect();
    };
    match (first.trim().parse().ok()?, last.trim().parse().ok()?) {
        (IpAddr::V4(first), IpAddr::V4(last)) => {
            Some(Ipv4Subnets::new(first, last, 0).map(IpNet::from).collect())
        }
        (IpAddr::V6(first), IpAddr::V6(last)) => {
            Some(Ipv6Subnets::new(first, last, 0).map(IpNet::from).collect())
        }
        _ => None,
    }
}
