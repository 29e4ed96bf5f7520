//! Finds the client of a request behind its proxies.

use std::{
    net::{IpAddr, Ipv6Addr},
    ops::RangeInclusive,
};

use common::{http::proxies, schema::events::EventDetails};
use ipnet::IpNet;

use super::texts::check_id;
use crate::mapping::{EventRule, selectors::BodyItem};

const PRIVATE: &str =
    "127.0.0.0/8 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 ::1/128 fc00::/7 fe80::/10";

/// The one attacker that all proxies are, if they do not say for whom they ask.
const ALL_PROXIES: &str = "proxies";

/// Addresses in ascending order. The ranges do not overlap.
#[derive(Debug, Clone)]
struct Networks(Vec<RangeInclusive<IpAddr>>);

impl Networks {
    fn of(networks: impl Iterator<Item = IpNet>) -> Self {
        let merged = IpNet::aggregate(&networks.collect());
        let range_of = |network: &IpNet| network.network()..=network.broadcast();
        let mut ranges: Vec<_> = merged.iter().map(range_of).collect();
        ranges.sort_by_key(|range| *range.start());
        Self(ranges)
    }

    fn contains(&self, address: IpAddr) -> bool {
        let lower_ranges = self.0.partition_point(|range| *range.end() < address);
        let next_range = self.0.get(lower_ranges);
        next_range.is_some_and(|range| range.contains(&address))
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Proxies {
    all: Networks,
    cloudflare: Networks,
    google: Networks,
}

impl Default for Proxies {
    fn default() -> Self {
        Self::with(&[])
    }
}

impl Proxies {
    /// Adds the `trusted` networks to those that we know.
    pub(crate) fn with(trusted: &[IpNet]) -> Self {
        let private = PRIVATE
            .split(' ')
            .map(|text| text.parse().expect("a network"));
        Self {
            all: Networks::of(private.chain(proxies::all()).chain(trusted.iter().copied())),
            cloudflare: Networks::of(proxies::cloudflare()),
            google: Networks::of(proxies::google_balancers()),
        }
    }

    /// Follows a request back from its `peer` through the `forwarded` addresses, as far as proxies have written them. The client can
    /// invent the earlier ones. The peer can be a list, too. If the request has come through Cloudflare, its `own_header` wins.
    fn sender(
        &self,
        peer: &str,
        forwarded: &str,
        own_header: impl Fn() -> Option<IpAddr>,
    ) -> Option<IpAddr> {
        let mut hops = last_first(peer);
        let mut hop = hops.next()?;
        let mut hops = hops.chain(last_first(forwarded));
        while self.all.contains(hop) {
            if self.cloudflare.contains(hop)
                && let Some(client) = own_header()
            {
                return Some(client);
            }
            let Some(mut earlier) = hops.find(|earlier| *earlier != hop) else {
                break;
            };
            // Google appends the client's address, and then the site's own.
            if self.google.contains(hop) {
                earlier = hops.next().unwrap_or(earlier);
            }
            // Anyone can send requests from Cloudflare's network, with a Worker.
            if self.cloudflare.contains(hop) && self.cloudflare.contains(earlier) {
                break;
            }
            hop = earlier;
        }
        Some(hop)
    }

    /// Does this list of addresses say that `client` asks for another one?
    fn is_forwarding(&self, client: IpAddr, list: &str) -> bool {
        let own_place = last_first(list).position(|address| address == client);
        let mut earlier = last_first(list).skip(own_place.map_or(0, |place| place + 1));
        earlier.any(|address| address != client && !self.all.contains(address))
    }
}

/// Reads a value of `--trusted-proxy`.
pub fn parse_proxy(text: &str) -> Result<IpNet, &'static str> {
    let text = text.trim();
    let network = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    match network {
        Ok(network) if network.prefix_len() > 0 => Ok(network),
        Ok(_) => Err("with all addresses as proxies, no attacker would count"),
        Err(_) => Err("write an address or a network, such as 198.51.100.0/24"),
    }
}

/// Notes who has sent a request, if the mapping tells clients apart.
pub(super) fn read(
    rule: &EventRule,
    item: &BodyItem<'_>,
    proxies: &Proxies,
    details: &mut EventDetails,
) -> Result<(), String> {
    let Some(places) = &rule.distinct else {
        return Ok(());
    };
    let text = places.joined_text(item)?;
    let text = text.ok_or_else(|| format!("nothing at {places}"))?;
    let list = rule
        .forwarded
        .as_ref()
        .map(|places| places.joined_text(item));
    let list = list.transpose()?.flatten().unwrap_or_default();
    let is_local = rule.forwarded.is_some() && is_local_socket(&text);
    let of_cloudflare = || parse_client(rule.cloudflare_client.text(item).ok()??.trim());
    let sender = proxies.sender(
        if is_local { "127.0.0.1" } else { &text },
        &list,
        of_cloudflare,
    );
    // A server writes `-` if it does not know the client.
    details.is_proxy = sender.map_or(text == "-", |sender| proxies.all.contains(sender));
    details.key = Some(match sender {
        None => check_id(&text),
        Some(_) if details.is_proxy && rule.forwarded.is_some() => ALL_PROXIES.to_owned(),
        Some(sender) => key_of(sender),
    });
    let is_forwarding = |sender| {
        text.contains(',') && proxies.is_forwarding(sender, &text)
            || proxies.is_forwarding(sender, &list)
    };
    details.forwards = !details.is_proxy && sender.is_some_and(is_forwarding);
    Ok(())
}

/// Does the log name no client for this event, but only proxies?
pub(super) fn is_unknown(details: &EventDetails) -> bool {
    matches!(details.key.as_deref(), Some(ALL_PROXIES | "-"))
}

/// Is this how a server names a peer on its own machine, if not by an address? nginx, HAProxy and Go each have their word for a Unix socket.
fn is_local_socket(peer: &str) -> bool {
    matches!(peer, "localhost" | "unix" | "@") || peer.starts_with("unix:")
}

/// One home line usually has a whole /56 of IPv6, and must not pass for many attackers.
fn key_of(client: IpAddr) -> String {
    match client {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("{}/56", Ipv6Addr::from_bits(address.to_bits() >> 72 << 72)),
    }
}

/// The addresses at the end of a list with commas, the last one first.
fn last_first(list: &str) -> impl Iterator<Item = IpAddr> {
    list.rsplit(',').map_while(|text| parse_client(text.trim()))
}

/// Reads an address with or without a port.
fn parse_client(text: &str) -> Option<IpAddr> {
    let address = parse_address(text).or_else(|| {
        let (host, port) = text.rsplit_once(':')?;
        port.parse::<u16>().ok()?;
        parse_address(host)
    })?;
    Some(address.to_canonical())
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
    let proxies = Proxies::default();
    let key = |text| proxies.sender(text, "", || None).map(key_of);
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
    let networks: Vec<IpNet> = proxies::cloudflare().collect();
    let ends = networks
        .iter()
        .flat_map(|network| [network.network(), network.broadcast()]);
    let neighbours = |end: IpAddr| {
        [-1, 0, 1].map(|step: i8| match end {
            IpAddr::V4(end) => IpAddr::V4(end.to_bits().wrapping_add_signed(step.into()).into()),
            IpAddr::V6(end) => IpAddr::V6(end.to_bits().wrapping_add_signed(step.into()).into()),
        })
    };
    let proxies = Proxies::default();
    for address in ends.flat_map(neighbours) {
        let is_listed = networks.iter().any(|network| network.contains(&address));
        assert_eq!(proxies.cloudflare.contains(address), is_listed, "{address}");
    }
}

#[test]
fn the_header_of_cloudflare_wins_only_behind_cloudflare() {
    let (proxies, cloudflare) = (Proxies::default(), "104.16.0.1");
    for (peer, forwarded, expected) in [
        (cloudflare, "203.0.113.9", "192.0.2.1"),
        // A nearer proxy has replaced the list.
        ("10.0.0.1", cloudflare, "192.0.2.1"),
        ("10.0.0.1", "203.0.113.9", "203.0.113.9"),
        ("203.0.113.9", cloudflare, "203.0.113.9"),
    ] {
        let sender = proxies.sender(peer, forwarded, || parse_client("192.0.2.1"));
        assert_eq!(sender, parse_client(expected), "{peer} {forwarded}");
    }
}
