//! Recognises the client in a line of a log.

use std::{
    net::{IpAddr, Ipv6Addr},
    ops::RangeInclusive,
    sync::LazyLock,
};

use ipnet::IpNet;

/// Loopback and private networks, and those of Cloudflare.
const PROXY_NETWORKS: &str = "127.0.0.0/8 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 ::1/128 fc00::/7 fe80::/10 \
    103.21.244.0/22 103.22.200.0/22 103.31.4.0/22 104.16.0.0/13 104.24.0.0/14 108.162.192.0/18 131.0.72.0/22 141.101.64.0/18 \
    162.158.0.0/15 172.64.0.0/13 173.245.48.0/20 188.114.96.0/20 190.93.240.0/20 197.234.240.0/22 198.41.128.0/17 \
    2400:cb00::/32 2405:8100::/32 2405:b500::/32 2606:4700::/32 2803:f800::/32 2a06:98c0::/29 2c0f:f248::/32";

/// The addresses of each of these networks, in ascending order. They do not overlap.
static PROXY_RANGES: LazyLock<Vec<RangeInclusive<IpAddr>>> = LazyLock::new(|| {
    let ranges = proxy_networks().map(|network| network.network()..=network.broadcast());
    let mut ranges = Vec::from_iter(ranges);
    ranges.sort_by_key(|range| *range.start());
    ranges
});

fn proxy_networks() -> impl Iterator<Item = IpNet> {
    let texts = PROXY_NETWORKS.split(' ');
    texts.map(|text| text.parse().expect("a network"))
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Client(IpAddr);

impl Client {
    /// Reads an address, with or without a port. In a list such as `X-Forwarded-For`, takes the last address before the proxies,
    /// because the client can invent those before it.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse() {
            return Some(Self(IpAddr::V4(address)));
        }
        let clients = text.rsplit(',').map_while(|text| parse_client(text.trim()));
        clients.reduce(|later, earlier| if later.is_proxy() { earlier } else { later })
    }

    /// One home line usually has a whole /56 of IPv6, and must not pass for many attackers.
    pub(super) fn key(self) -> String {
        match self.0 {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => {
                format!("{}/56", Ipv6Addr::from_bits(address.to_bits() >> 72 << 72))
            }
        }
    }

    /// Like [`Self::key`], for a client that was read from `text`. A plain IPv4 address is copied, which is faster than formatting it.
    pub(super) fn key_from(self, text: &str) -> String {
        if text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.')) {
            return text.to_owned();
        }
        self.key()
    }

    pub(super) fn is_proxy(self) -> bool {
        let lower_ranges = PROXY_RANGES.partition_point(|range| *range.end() < self.0);
        let next_range = PROXY_RANGES.get(lower_ranges);
        next_range.is_some_and(|range| range.contains(&self.0))
    }
}

/// Reads an address with or without a port.
fn parse_client(text: &str) -> Option<Client> {
    let address = parse_address(text).or_else(|| {
        let (host, port) = text.rsplit_once(':')?;
        port.parse::<u16>().ok()?;
        parse_address(host)
    })?;
    Some(Client(address.to_canonical()))
}

/// Reads an address that may have brackets and a zone, as in `[fe80::1%eth0]`.
fn parse_address(text: &str) -> Option<IpAddr> {
    text.trim_matches(['[', ']'])
        .split('%')
        .next()?
        .parse::<IpAddr>()
        .ok()
}

#[test]
fn a_client_has_one_key_however_it_is_spelt() {
    let key = |text| Client::parse(text).map(|client| client.key_from(text));
    for text in [
        "192.0.2.1",
        " 192.0.2.1",
        "192.0.2.1:51234",
        "::ffff:192.0.2.1",
        "[::FFFF:c000:201]:80",
        "x, 203.0.113.9, 192.0.2.1:7, 10.0.0.1",
    ] {
        assert_eq!(key(text).unwrap(), "192.0.2.1", "{text}");
    }
    for text in [
        "2001:DB8::1",
        "[2001:db8::2]",
        "[2001:db8:0::3]:443",
        "2001:db8:0:ff::1",
        "2001:db8::4%eth0",
        "2001:db8::5:51234",
    ] {
        assert_eq!(key(text).unwrap(), "2001:db8::/56", "{text}");
    }
    assert_eq!(key("2001:db8:0:100::1").unwrap(), "2001:db8:0:100::/56");
    for text in ["ann", "192.0.2.1:ann", "192.0.2.01"] {
        assert_eq!(key(text), None, "{text}");
    }
}

#[test]
fn the_addresses_of_the_listed_networks_are_proxies_and_their_neighbours_are_not() {
    let ends = proxy_networks().flat_map(|network| [network.network(), network.broadcast()]);
    let neighbours = |end: IpAddr| {
        [-1, 0, 1].map(|step: i8| match end {
            IpAddr::V4(end) => IpAddr::V4(end.to_bits().wrapping_add_signed(step.into()).into()),
            IpAddr::V6(end) => IpAddr::V6(end.to_bits().wrapping_add_signed(step.into()).into()),
        })
    };
    for address in ends.flat_map(neighbours) {
        let is_listed = proxy_networks().any(|network| network.contains(&address));
        assert_eq!(Client(address).is_proxy(), is_listed, "{address}");
    }
}
