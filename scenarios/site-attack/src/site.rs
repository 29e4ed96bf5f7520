//! The spellings of a site.

use std::borrow::Cow;

use idna::AsciiDenyList;

/// The canonical spelling of a site: its host name in lower case, without a final dot, and international names in ASCII
/// (Punycode). `http://`, `https://`, the ports 80 and 443, and a slash at the end are removed. Another port is another site.
/// All other ids stay as they are, also URLs with a path.
#[must_use]
pub fn canonical(object_id: &str) -> Cow<'_, str> {
    host(object_id)
        .or_else(|| host_in_url(object_id))
        .unwrap_or(Cow::Borrowed(object_id))
}

/// The canonical spelling of a host name; `None` if the text is not one.
fn host(text: &str) -> Option<Cow<'_, str>> {
    let is_usual = |b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_');
    let name = text.strip_suffix('.').unwrap_or(text);
    let ascii = match name.bytes().all(is_usual) {
        true => Cow::Borrowed(name),
        false => idna::domain_to_ascii_cow(name.as_bytes(), AsciiDenyList::URL).ok()?,
    };
    Some(ascii).filter(|ascii| !ascii.is_empty())
}

#[cold]
fn host_in_url(text: &str) -> Option<Cow<'_, str>> {
    let is_web = |scheme: &str| {
        ["http", "https"]
            .iter()
            .any(|web| scheme.eq_ignore_ascii_case(web))
    };
    let (has_scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) if is_web(scheme) => (true, rest),
        _ => (false, text),
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let (name, port) = match rest.rsplit_once(':') {
        Some((name, port)) => (name, port.parse::<u16>().ok()?),
        None => (rest, 443),
    };
    // An id such as `queue:80` is probably not a site.
    let name = host(name).filter(|name| has_scheme || name.contains('.'))?;
    Some(match port {
        80 | 443 => name,
        port => format!("{name}:{port}").into(),
    })
}
