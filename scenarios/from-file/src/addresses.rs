//! Objects that are IP addresses or networks: their one spelling, and which of them may get a verdict.

use std::{
    borrow::Cow,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use ipnet::IpNet;

/// The network that a text names; a single address is a network, too. A port and host bits are dropped, and an IPv4 address
/// that is mapped into IPv6 becomes IPv4 again.
pub(crate) fn parse(text: &str) -> Option<IpNet> {
    let text = text.trim();
    let network = match text.split_once('/') {
        Some((address, bits)) => IpNet::new(address.parse().ok()?, bits.parse().ok()?).ok()?,
        None => IpNet::from(host(text)?),
    };
    let network = match (network.addr().to_canonical(), network) {
        (IpAddr::V4(address), IpNet::V6(mapped)) if mapped.prefix_len() >= 96 => {
            IpNet::new(address.into(), mapped.prefix_len() - 96).ok()?
        }
        _ => network,
    };
    Some(network.trunc())
}

/// An address, perhaps with a port or in brackets.
fn host(text: &str) -> Option<IpAddr> {
    let in_brackets = || {
        text.strip_prefix('[')?
            .strip_suffix(']')?
            .parse::<Ipv6Addr>()
            .ok()
    };
    let with_port = || text.parse::<SocketAddr>().ok().map(|socket| socket.ip());
    (text.parse().ok())
        .or_else(with_port)
        .or_else(|| in_brackets().map(IpAddr::V6))
}

/// The network of an object. An IPv6 network has at most `ipv6_prefix` bits.
fn network_of(object_id: &str, ipv6_prefix: u8) -> Option<IpNet> {
    Some(match parse(object_id)? {
        IpNet::V6(narrow) if narrow.prefix_len() > ipv6_prefix => {
            IpNet::new(narrow.addr().into(), ipv6_prefix).ok()?.trunc()
        }
        network => network,
    })
}

/// Writes a single address without a prefix length.
fn spelled(network: IpNet) -> String {
    if network.prefix_len() == network.max_prefix_len() {
        network.addr().to_string()
    } else {
        network.to_string()
    }
}

/// The one spelling of an object. A text that is not an address stays as it is.
pub(crate) fn canonical(object_id: &str, ipv6_prefix: u8) -> Cow<'_, str> {
    // The parser accepts only one spelling of a plain IPv4 address.
    if object_id.parse::<Ipv4Addr>().is_ok() {
        return object_id.into();
    }
    match network_of(object_id, ipv6_prefix).map(spelled) {
        Some(spelled) if spelled != object_id => spelled.into(),
        _ => object_id.into(),
    }
}

/// Which addresses and networks may get a verdict.
#[derive(Debug, Clone)]
pub(crate) struct AddressRules {
    pub(crate) ipv6_prefix: u8,
    /// The shortest prefix of a network.
    pub(crate) widest_ipv4: u8,
    pub(crate) widest_ipv6: u8,
    /// Sorted, and without overlaps.
    never: Vec<IpNet>,
    /// The known proxies, in the same form. Empty unless the scenario bans addresses.
    proxies: Vec<IpNet>,
}

impl AddressRules {
    pub(crate) fn new(
        ipv6_prefix: u8,
        widest_ipv4: u8,
        widest_ipv6: u8,
        never: &Vec<IpNet>,
    ) -> Self {
        Self {
            ipv6_prefix,
            widest_ipv4,
            widest_ipv6,
            never: IpNet::aggregate(never),
            proxies: Vec::new(),
        }
    }

    /// Also protects the known proxies. Banning one of them would block all visitors behind it.
    pub(crate) fn protect_proxies(&mut self) {
        self.proxies = IpNet::aggregate(&common::http::proxies::all().collect());
    }

    /// The protected networks, as people write them.
    pub(crate) fn never(&self) -> Vec<String> {
        self.never.iter().copied().map(spelled).collect()
    }

    /// Refuses a text that is not an address, a network that is too wide, and one that has a protected address.
    pub(crate) fn check(&self, object_id: &str) -> Result<(), String> {
        let Some(network) = network_of(object_id, self.ipv6_prefix) else {
            return Err(format!("{object_id:?} is not an IP address or a network"));
        };
        let (key, widest) = match network {
            IpNet::V4(_) => ("widest_ipv4", self.widest_ipv4),
            IpNet::V6(_) => ("widest_ipv6", self.widest_ipv6),
        };
        if network.prefix_len() < widest {
            return Err(format!(
                "{network} is too wide: {key} of the rule file allows /{widest}"
            ));
        }
        if let Some(never) = first_overlap(&self.never, network) {
            return Err(format!(
                "{} is protected: the rule file has {} in never",
                spelled(network),
                spelled(never)
            ));
        }
        if let Some(proxies) = first_overlap(&self.proxies, network) {
            return Err(format!(
                "{} is protected: {proxies} is a network of proxies, so let the edge log the client's address instead",
                spelled(network)
            ));
        }
        // A server with a socket for both families sees each IPv4 client in this network.
        if network.contains(&IpAddr::V6(Ipv4Addr::UNSPECIFIED.to_ipv6_mapped())) {
            return Err(format!(
                "{network} is too wide: it contains all IPv4 addresses"
            ));
        }
        Ok(())
    }
}

/// The first of the `sorted` networks that shares an address with `network`.
fn first_overlap(sorted: &[IpNet], network: IpNet) -> Option<IpNet> {
    let lower = sorted.partition_point(|one| one.broadcast() < network.network());
    let next = sorted.get(lower).copied();
    next.filter(|next| next.network() <= network.broadcast())
}

#[cfg(test)]
mod tests {
    use engine::testing::Random;

    use super::*;

    #[test]
    fn an_address_has_one_spelling() {
        for (id, whole, by_64) in [
            ("192.0.2.1", "192.0.2.1", None),
            (" 192.0.2.1\n", "192.0.2.1", None),
            ("192.0.2.1/32", "192.0.2.1", None),
            ("192.0.2.1:51234", "192.0.2.1", None),
            ("::ffff:192.0.2.1", "192.0.2.1", None),
            ("[::FFFF:c000:201]:443", "192.0.2.1", None),
            ("::ffff:192.0.2.7/120", "192.0.2.0/24", None),
            ("192.0.2.7/024", "192.0.2.0/24", None),
            ("2001:DB8:0:0::/32", "2001:db8::/32", None),
            ("2001:db8::0001/128", "2001:db8::1", Some("2001:db8::/64")),
            (
                "[2001:db8:0:7::1]",
                "2001:db8:0:7::1",
                Some("2001:db8:0:7::/64"),
            ),
            ("[2001:db8::1]:443", "2001:db8::1", Some("2001:db8::/64")),
            ("192.0.2.0/", "192.0.2.0/", None),
            ("shop/EU", "shop/EU", None),
        ] {
            for (prefix, expected) in [(128, whole), (64, by_64.unwrap_or(whole))] {
                assert_eq!(canonical(id, prefix), expected, "{id}");
                assert_eq!(canonical(expected, prefix), expected);
            }
        }
    }

    fn rules(never: &[&str]) -> AddressRules {
        AddressRules::new(
            64,
            16,
            32,
            &never.iter().map(|text| parse(text).unwrap()).collect(),
        )
    }

    #[test]
    fn only_a_narrow_network_without_a_protected_address_is_accepted() {
        let rules = rules(&["10.0.0.0/8", "198.51.100.7", "2001:db8:1::5"]);
        for (id, expected) in [
            ("198.51.100.8", ""),
            ("198.51.100.0/30", ""),
            ("192.0.0.0/16", ""),
            ("2001:db8:2::/48", ""),
            ("-", "not an IP address"),
            ("203.0.113.5, 10.0.0.1", "not an IP address"),
            ("010.0.0.1", "not an IP address"),
            ("fe80::1%eth0", "not an IP address"),
            ("192.0.2.1/33", "not an IP address"),
            ("0.0.0.0/0", "widest_ipv4"),
            ("::ffff:0:0/96", "widest_ipv4"),
            ("2001::/31", "widest_ipv6"),
            ("::1", "all IPv4 addresses"),
            (
                "::ffff:10.1.2.3",
                "10.1.2.3 is protected: the rule file has 10.0.0.0/8",
            ),
            ("198.51.100.0/24", "has 198.51.100.7 in never"),
            ("2001:db8:1::6", "2001:db8:1::/64 is protected"),
        ] {
            let why = rules.check(id).err().unwrap_or_default();
            assert!(
                why.contains(expected) && why.is_empty() == expected.is_empty(),
                "{id}: {why}"
            );
        }
    }

    #[test]
    fn a_network_is_refused_exactly_if_it_covers_a_protected_address() {
        for seed in 0..300 {
            let mut random = Random::new(seed);
            let mut network = || format!("192.0.2.{}/{}", random.below(256), 26 + random.below(7));
            let never: Vec<String> = (0..seed % 9).map(|_| network()).collect();
            let rules = rules(&Vec::from_iter(never.iter().map(String::as_str)));
            let covers = |text: &str, host| {
                parse(text)
                    .unwrap()
                    .contains(&IpAddr::from([192, 0, 2, host]))
            };
            for id in (0..10).map(|_| network()) {
                let is_hit = (0..=255)
                    .any(|host| covers(&id, host) && never.iter().any(|one| covers(one, host)));
                assert_eq!(
                    rules.check(&id).is_err(),
                    is_hit,
                    "seed {seed}: {id}, {never:?}"
                );
            }
        }
    }
}
