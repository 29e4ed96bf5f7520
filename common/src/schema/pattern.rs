//! Patterns that name a group of objects. Routes, silences and filters all use them.
//!
//! Silences are part of the state, so a change of what a pattern matches changes the result of a replay.

use std::{borrow::Cow, cell::OnceCell, net::IpAddr};

use globset::{Glob, GlobSet, GlobSetBuilder};
use idna::uts46::{AsciiDenyList, Hyphens, Uts46};
use ipnet::IpNet;

use super::urls::without_secrets;

/// The objects that match any of several patterns. The default matches none.
///
/// ```
/// let group = common::schema::pattern::ObjectPatterns::new(["*.acme.example", "192.0.2.0/24"])?;
/// assert!(group.matches("https://shop.acme.example:8443/health"));
/// assert!(group.matches("192.0.2.7"));
/// assert!(!group.matches("acme.example"));
/// # anyhow::Ok(())
/// ```
#[derive(Debug, Clone, Default)]
pub struct ObjectPatterns {
    /// All patterns as they were written, for the whole id.
    ids: GlobSet,
    /// The patterns without a port or a path.
    hosts: GlobSet,
    /// All patterns for sites, for a host with its port, and with its path.
    sites: GlobSet,
    networks: Vec<IpNet>,
}

/// A pattern has a syntax error, or is too complex.
#[derive(Debug, Clone, thiserror::Error)]
#[error(transparent)]
pub struct InvalidPattern(globset::Error);

impl ObjectPatterns {
    /// # Errors
    /// Names the first invalid pattern.
    pub fn new(patterns: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, InvalidPattern> {
        let [mut ids, mut hosts, mut sites] = [(); 3].map(|()| GlobSetBuilder::new());
        let mut networks = Vec::new();
        for text in patterns
            .into_iter()
            .flat_map(|text| spellings(text.as_ref().trim()))
        {
            let text = text.as_str();
            ids.add(glob(text).map_err(InvalidPattern)?);
            if let Some(network) = network(text) {
                networks.push(network);
                continue;
            }
            // The id of a site loses its scheme if that is one of these.
            let site = Site::parse(text, AsciiDenyList::EMPTY);
            let Some(site) = site.filter(|site| site.is_web) else {
                continue;
            };
            // A set such as `[Z-a]` is invalid in lower case.
            if let Ok(glob) = glob(&(site.authority() + site.path)) {
                if site.port.is_none() && site.path.is_empty() {
                    hosts.add(glob.clone());
                }
                sites.add(glob);
            }
        }
        let build = |globs: GlobSetBuilder| globs.build().map_err(InvalidPattern);
        Ok(Self {
            ids: build(ids)?,
            hosts: build(hosts)?,
            sites: build(sites)?,
            networks,
        })
    }

    /// Does the object belong to the group?
    #[must_use]
    pub fn matches(&self, object_id: &str) -> bool {
        self.contains(&ParsedId::new(object_id))
    }

    /// Like [`Self::matches`], for an id that is compared with several groups.
    #[must_use]
    pub fn contains(&self, id: &ParsedId<'_>) -> bool {
        if self.ids.is_match(id.text) {
            return true;
        }
        let parts = id.parts.get_or_init(|| IdParts::of(id.text));
        let is_inside = |inner: IpNet| self.networks.iter().any(|outer| outer.contains(&inner));
        parts.network.is_some_and(is_inside)
            || parts.host.iter().any(|host| self.hosts.is_match(host))
            || parts
                .sites
                .iter()
                .flatten()
                .any(|one| self.sites.is_match(one))
    }
}

/// An object id that is parsed at most once.
pub struct ParsedId<'t> {
    text: &'t str,
    parts: OnceCell<IdParts>,
}

impl<'t> ParsedId<'t> {
    #[must_use]
    pub fn new(text: &'t str) -> Self {
        let parts = OnceCell::new();
        Self { text, parts }
    }
}

#[derive(Default)]
struct IdParts {
    network: Option<IpNet>,
    /// `None` without a port, because `sites` then has the host.
    host: Option<String>,
    /// The host with its port, and with its path too.
    sites: [Option<String>; 2],
}

impl IdParts {
    fn of(id: &str) -> Self {
        if let network @ Some(_) = id.parse().ok() {
            return Self {
                network,
                ..Self::default()
            };
        }
        let Some(site) = Site::parse(id, AsciiDenyList::URL) else {
            return Self::default();
        };
        let authority = site.authority();
        let with_path = (!site.path.is_empty()).then(|| authority.clone() + site.path);
        Self {
            network: network(&site.host),
            host: Some(site.host).filter(|host| *host != authority),
            sites: [Some(authority), with_path],
        }
    }
}

/// A pattern for a URL with a query also matches the id in which that query is hidden.
fn spellings(pattern: &str) -> Vec<String> {
    let mut all = vec![pattern.to_owned(), without_query(pattern).into_owned()];
    all.dedup();
    all
}

/// [Hides](without_secrets) the query in a pattern. Unless `=` follows, a question mark stands for any character.
#[must_use]
pub fn without_query(pattern: &str) -> Cow<'_, str> {
    match query_of(pattern) {
        Some(query) if !query.contains(['*', '[', ']', '{', '}']) => without_secrets(pattern),
        _ => pattern.into(),
    }
}

fn query_of(pattern: &str) -> Option<&str> {
    let (_, query) = pattern.split_once('?')?;
    query.contains('=').then_some(query)
}

/// Why a valid pattern probably does not match what its author means.
#[must_use]
pub fn likely_mistake(pattern: &str) -> Option<&'static str> {
    // `10.0.0.*` and `shop.*.com` are globs, but `.*` at the beginning or before a letter is a regular expression.
    let has_any = |rest: &str| rest.starts_with(char::is_alphanumeric);
    let is_regex = pattern.contains(['^', '$', '|', '('])
        || pattern.starts_with(".*")
        || pattern.split(".*").skip(1).any(has_any);
    match pattern.chars().next() {
        _ if is_regex => Some("looks like a regular expression: write * for any text"),
        _ if query_of(pattern).is_some() && without_query(pattern) == pattern => Some(
            "cannot match, because ids have only a hash of their query: write the whole URL, or * for its query",
        ),
        None | Some('.') => Some("matches no site: write it as *.example.com"),
        Some('!') => Some("does not exclude objects: name those that are to match"),
        _ if pattern.contains([',', ';']) && !pattern.contains('{') => {
            Some("is one name: put each name into quotes of its own")
        }
        _ => None,
    }
}

/// The host in the id of a site, in lower case and without Punycode.
#[must_use]
pub fn host_of(object_id: &str) -> Option<String> {
    Site::parse(object_id, AsciiDenyList::URL).map(|site| site.host)
}

/// The parts of an id or a pattern.
struct Site<'t> {
    /// Is the scheme HTTP or HTTPS, or missing?
    is_web: bool,
    /// An IPv6 address has brackets.
    host: String,
    port: Option<u16>,
    /// Empty for the root.
    path: &'t str,
}

impl<'t> Site<'t> {
    /// `None` if the host is invalid, or has a character of `refused`.
    fn parse(text: &'t str, refused: AsciiDenyList) -> Option<Self> {
        let scheme = text
            .split_once("://")
            .filter(|(scheme, _)| !scheme.contains(['/', '?']));
        let (scheme, rest) = scheme.unwrap_or(("http", text));
        // In a pattern, `?` is any character.
        let ends_host = |c| c == '/' || refused == AsciiDenyList::URL && matches!(c, '?' | '#');
        let (authority, path) = rest.split_at(rest.find(ends_host).unwrap_or(rest.len()));
        let with_port = authority
            .rsplit_once(':')
            .filter(|_| address(authority).is_none());
        let with_port = with_port.and_then(|(name, port)| Some((name, Some(port.parse().ok()?))));
        let (name, port) = with_port.unwrap_or((authority, None));
        let host = if let Some(IpAddr::V6(address)) = address(name) {
            format!("[{address}]")
        } else {
            let name = name.strip_suffix('.').unwrap_or(name).as_bytes();
            let (name, validity) = Uts46::new().to_unicode(name, refused, Hyphens::Allow);
            validity.ok().map(|()| name.into_owned())?
        };
        Some(Self {
            is_web: ["http", "https"]
                .iter()
                .any(|web| scheme.eq_ignore_ascii_case(web)),
            host,
            port,
            path: if path == "/" { "" } else { path },
        })
    }

    fn authority(&self) -> String {
        match self.port {
            None | Some(80 | 443) => self.host.clone(),
            Some(port) => format!("{}:{port}", self.host),
        }
    }
}

fn address(text: &str) -> Option<IpAddr> {
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    bare.unwrap_or(text).parse().ok()
}

/// An address is the smallest network.
fn network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| address(text).map(IpNet::from))
}

/// Brackets around an IPv6 address belong to the address. Other brackets are a set of characters.
fn glob(text: &str) -> Result<Glob, globset::Error> {
    let bracketed = text.strip_prefix('[').and_then(|text| text.split_once(']'));
    match bracketed.filter(|(address, _)| address.contains(':')) {
        Some((address, rest)) => Glob::new(&format!("\\[{address}\\]{rest}")),
        None => Glob::new(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each pattern, the ids that it matches, and some that it does not match.
    #[rustfmt::skip]
    const CASES: &[(&str, &str, &str)] = &[
        ("*.acme.example", "a.b.acme.example https://shop.acme.example/health api.acme.example:8443 tcp://db.acme.example:5432",
            "acme.example shop.acme.example.org notacme.example"),
        ("Shop.Example.", "shop.example SHOP.example. shop.example:81/a https://shop.example?a=1 shop.example/?to=http://b",
            "shop.example.org www.shop.example other.example/shop.example"),
        (" https://shop.example/ ", "shop.example shop.example/a", ""),
        ("shop.example:443", "shop.example https://shop.example/a", "shop.example:8443"),
        ("https://Shop.example:8443/", "shop.example:8443 https://shop.example:8443/a", "shop.example shop.example:844"),
        ("shop.example/api/*", "https://shop.example/api/a shop.example/api/a/b", "shop.example shop.example/API/a"),
        ("http://shop.example/a", "shop.example/a", "shop.example/ab"),
        ("https://shop.example/up?key=7", "shop.example/up?key=7 https://shop.example/up?~043a28139605", "shop.example/up?~3269255b1c51"),
        ("tcp://db.example", "tcp://db.example", "db.example"),
        ("MÜN*.example", "xn--mnchen-3ya.example https://xn--mnchen-3ya.example/a", ""),
        ("xn--mnchen-3ya.example", "münchen.example", ""),
        ("xn--mnch*", "xn--mnchen-3ya.example", ""),
        ("web?.{a,b}.example", "web1.a.example web2.b.example:81", "web10.a.example"),
        ("[S-T]hop.example", "shop.example", "[S-T]hop.example"),
        ("[Z-a]", "Z", ""),
        ("*:*", "shop.example:81", "shop.example"),
        ("FRA-*", "fra-ams", ""),
        ("shop/checkout", "shop/checkout", "Shop/Checkout"),
        ("192.0.2.0/24", "192.0.2.7 192.0.2.128/25 192.0.2.7:81 https://192.0.2.7/a", "192.0.3.1 192.0.0.0/16 ::1"),
        ("192.0.2.0", "192.0.2.0:81", "192.0.2.0/24 192.0.2.1"),
        ("10.0.0.*", "10.0.0.1 https://10.0.0.1/a", "10.0.1.1"),
        ("2001:DB8::/32", "2001:db8::/32 2001:db8:1::/64 2001:db8::80 [2001:db8::1]:81", "2001:db9::1"),
        ("[2001:db8::1]", "[2001:db8::1] 2001:db8::1", "[2001:db8::2] :"),
        ("[2001:db8::*]", "[2001:db8::1]", ""),
    ];

    #[test]
    fn a_host_covers_its_ports_and_paths_and_a_network_its_addresses() {
        for (pattern, matching, others) in CASES {
            let group = ObjectPatterns::new([pattern]).unwrap();
            for (ids, expected) in [(matching, true), (others, false)] {
                for id in ids.split_whitespace() {
                    assert_eq!(group.matches(id), expected, "{pattern}: {id}");
                }
            }
        }
    }

    #[test]
    fn a_pattern_for_a_part_of_a_query_is_a_mistake() {
        for (pattern, expected) in [
            ("*?check=db*", true),
            ("shop.example/up?key=*", true),
            ("shop.example/up?key=7", false),
            ("shop.example/up?*", false),
            ("web?.example/a", false),
        ] {
            assert_eq!(likely_mistake(pattern).is_some(), expected, "{pattern}");
        }
    }

    #[test]
    fn an_invalid_pattern_is_named() {
        let error = ObjectPatterns::new(["a", "shop.[a"]).unwrap_err();
        assert!(error.to_string().contains("shop.[a"), "{error}");
    }
}
