//! The spellings of a site.

use std::{borrow::Cow, net::Ipv6Addr};

use idna::AsciiDenyList;

/// The canonical spelling of a site: its host name in lower case, without a final dot, and international names in ASCII
/// (Punycode). `http://`, `https://`, the ports 80 and 443, and a slash at the end are removed. Another port is another site.
///
/// An IPv6 address is written as in RFC 5952. A URL with a path, or with another scheme, keeps its path, and its scheme unless
/// that is `http://`, which monitors assume if a target has none. Its host gets the same spelling.
///
/// The login of a URL is always removed. All other ids stay as they are.
#[must_use]
pub fn canonical(object_id: &str) -> Cow<'_, str> {
    host(object_id)
        .or_else(|| url(object_id))
        .unwrap_or(Cow::Borrowed(object_id))
}

/// The canonical spelling of a host name; `None` if the text is not one.
fn host(text: &str) -> Option<Cow<'_, str>> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let ascii = match name.bytes().all(is_usual) {
        true => Cow::Borrowed(name),
        false => idna::domain_to_ascii_cow(name.as_bytes(), AsciiDenyList::URL).ok()?,
    };
    // A name with two final dots would lose another one each time.
    Some(ascii).filter(|ascii| ascii.as_bytes().last().is_some_and(|last| *last != b'.'))
}

/// Can this byte stay as it is in a host name?
fn is_usual(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_')
}

fn is_scheme(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

/// The canonical spelling of a URL, or of a host with a port or a path; `None` if the text is none of these.
#[cold]
fn url(text: &str) -> Option<Cow<'_, str>> {
    let (scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) if is_scheme(scheme) => (scheme.to_ascii_lowercase() + "://", rest),
        _ => (String::new(), text),
    };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // Without a scheme, an id with @ is more likely a mail address than a login.
    let authority = match authority.rsplit_once('@') {
        Some((_login, after)) if !scheme.is_empty() => after,
        _ => authority,
    };
    let Some((host, port)) = host_and_port(authority) else {
        return (!scheme.is_empty()).then(|| format!("{scheme}{authority}{path}").into());
    };
    // Ids such as `queue:80` and `Shop/Checkout` are probably not sites.
    if scheme.is_empty() && !host.contains(['.', ':']) {
        return None;
    }
    let is_web = ["", "http://", "https://"].contains(&scheme.as_str());
    let port = port.filter(|port| !is_web || ![80, 443].contains(port));
    let path = if path == "/" { "" } else { path };
    let scheme = if scheme == "http://" || is_web && path.is_empty() {
        ""
    } else {
        &scheme
    };
    // `2001:db8::/32` is a network, and gets no brackets.
    let is_bare =
        scheme.is_empty() && port.is_none() && (path.is_empty() || !authority.starts_with('['));
    let (open, close) = match host.contains(':') && !is_bare {
        true => ("[", "]"),
        false => ("", ""),
    };
    let port = port.map_or(String::new(), |port| format!(":{port}"));
    Some(format!("{scheme}{open}{host}{close}{port}{path}").into())
}

/// Splits `host:port`, and gives the host its canonical spelling. An IPv6 address loses its brackets.
fn host_and_port(authority: &str) -> Option<(Cow<'_, str>, Option<u16>)> {
    let ipv6 = |text: &str| Some(Cow::Owned(text.parse::<Ipv6Addr>().ok()?.to_string()));
    if let Some(address) = ipv6(authority) {
        return Some((address, None));
    }
    let (name, port) = match authority.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => (name, Some(port.parse().ok()?)),
        _ => (authority, None),
    };
    let host = match name.strip_prefix('[') {
        Some(address) => ipv6(address.strip_suffix(']')?),
        None => host(name),
    };
    Some((host?, port))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::canonical;

    #[test]
    fn a_target_is_the_same_with_and_without_http() {
        for target in [
            "shop.example/health",
            "shop.example:8080/a?b",
            "[2001:db8::7]/a",
            "intranet/a",
        ] {
            assert_eq!(canonical(target), target);
            assert_eq!(canonical(&format!("http://{target}")), target);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn a_canonical_spelling_is_final(
            id in r"(https://|HTTP://|ftp://)?(me:secret@)?(a|B|ü|xn--|\.|。|:|::1|:80|:81|\[|\]|\[::A\]|/|://|@|\?| ){0,7}"
        ) {
            let once = canonical(&id);
            prop_assert_eq!(&canonical(&once), &once);
            prop_assert!(!once.contains("://me:secret"));
        }
    }
}
