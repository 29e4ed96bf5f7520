//! Finds the rows with a key. An address finds the smallest network that contains it.

use std::net::IpAddr;

use ipnet::IpNet;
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
                None => index.texts.push(row),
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
        true => match key.parse::<IpNet>().ok()? {
            network if network == network.trunc() => return Some(network),
            host => host.addr(),
        },
    };
    Some(address.to_canonical().into())
}
