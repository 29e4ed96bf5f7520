//! The public networks that are known to be proxies. They carry ordinary visitors, so logs never blame them, and they are never banned.

use ipnet::IpNet;

const CLOUDFLARE: &str = "103.21.244.0/22 103.22.200.0/22 103.31.4.0/22 104.16.0.0/13 104.24.0.0/14 108.162.192.0/18 131.0.72.0/22 \
    141.101.64.0/18 162.158.0.0/15 172.64.0.0/13 173.245.48.0/20 188.114.96.0/20 190.93.240.0/20 197.234.240.0/22 198.41.128.0/17 \
    2400:cb00::/32 2405:8100::/32 2405:b500::/32 2606:4700::/32 2803:f800::/32 2a06:98c0::/29 2c0f:f248::/32";
const GOOGLE_BALANCERS: &str = "35.191.0.0/16 130.211.0.0/22";

/// The networks from which Cloudflare connects to a site.
pub fn cloudflare() -> impl Iterator<Item = IpNet> {
    networks(CLOUDFLARE)
}

/// The networks from which Google's load balancers connect to a site.
pub fn google_balancers() -> impl Iterator<Item = IpNet> {
    networks(GOOGLE_BALANCERS)
}

/// The networks of all providers above.
pub fn all() -> impl Iterator<Item = IpNet> {
    cloudflare().chain(google_balancers())
}

fn networks(list: &'static str) -> impl Iterator<Item = IpNet> {
    list.split(' ').map(|text| text.parse().expect("a network"))
}
