//! Recognises the client in a line of a log.

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::LazyLock,
};

use ipnet::IpNet;

/// Loopback and private networks, and those of Cloudflare.
const PROXY_NETWORKS: &str = "127.0.0.0/8 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 ::1/128 fc00::/7 fe80::/10 \
    103.21.244.0/22 103.22.200.0/22 103.31.4.0/22 104.16.0.0/13 104.24.0.0/14 108.162.192.0/18 131.0.72.0/22 141.101.64.0/18 \
    162.158.0.0/15 172.64.0.0/13 173.245.48.0/20 188.114.96.0/20 190.93.240.0/20 197.234.240.0/22 198.41.128.0/17 \
    2400:cb00::/32 2405:8100::/32 2405:b500::/32 2606:4700::/32 2803:f800::/32 2a06:98c0::/29 2c0f:f248::/32";

#[derive(Debug, Clone, Copy)]
pub(super) struct Client(IpAddr);

impl Client {
    /// Reads an address, with or without a port. In a list such as `X-Forwarded-For`, takes the last address before the proxies,
    /// because the client can invent those before it.
    pub(super) fn parse(text: &str) -> Option<Self> {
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

    pub(super) fn is_proxy(self) -> bool {
        static NETWORKS: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
            PROXY_NETWORKS
                .split(' ')
                .map(|text| text.parse().expect("a network"))
                .collect()
        });
        NETWORKS.iter().any(|network| network.contains(&self.0))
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
    let key = |text| Client::parse(text).map(Client::key);
    for text in [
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
    assert_eq!([key("ann"), key("192.0.2.1:ann")], [None, None]);
}
