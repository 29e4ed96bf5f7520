//! Hides the secrets in URLs: logins, and queries, which often hold a key, as in `https://shop.example/health?api_key=…`.
//!
//! A query becomes `~` and a hash of its text, so two URLs stay two objects. Ids are stored keys, so the result of
//! [`hide_queries`] must never change.

use std::{borrow::Cow, ops::Range};

use sha2::{Digest as _, Sha256};

/// Number of hexadecimal digits of a hash.
const HASH_DIGITS: usize = 12;

/// Replaces the query of each URL in an id, together with its fragment. The result is borrowed if nothing has changed.
///
/// ```
/// use common::schema::urls::hide_queries;
///
/// assert_eq!(hide_queries("shop.example/up?key=7 is down"), "shop.example/up?~043a28139605 is down");
/// ```
#[must_use]
#[inline]
pub fn hide_queries(text: &str) -> Cow<'_, str> {
    if text.as_bytes().contains(&b'?') {
        replace_queries(text, has_host)
    } else {
        Cow::Borrowed(text)
    }
}

/// Cleans an agent's text before it is published. Also removes logins, and hides the query of a path without a host.
///
/// ```
/// use common::schema::urls::without_secrets;
///
/// assert_eq!(without_secrets("no answer from /up?key=7 at http://ann:pw@shop"), "no answer from /up?~043a28139605 at http://shop");
/// ```
#[must_use]
#[inline]
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    if text.bytes().any(|byte| matches!(byte, b'?' | b'@')) {
        remove_secrets(text)
    } else {
        Cow::Borrowed(text)
    }
}

#[cold]
fn remove_secrets(text: &str) -> Cow<'_, str> {
    match replace_queries(&without_logins(text), |address| {
        address.starts_with('/') || has_host(address)
    }) {
        clean if clean == text => Cow::Borrowed(text),
        clean => Cow::Owned(clean.into_owned()),
    }
}

/// Removes `user:password@` from each URL in a text.
#[must_use]
pub fn without_logins(text: &str) -> Cow<'_, str> {
    if !text.contains('@') {
        return text.into();
    }
    let mut parts = text.split("://");
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part
            .split(|c: char| "/?#".contains(c) || c.is_whitespace())
            .next();
        let login = authority.and_then(|authority| authority.rfind('@'));
        clean.extend(["://", &part[login.map_or(0, |at| at + 1)..]]);
    }
    clean.into()
}

/// Would [`hide_queries`] change this text?
#[must_use]
#[inline]
pub fn has_query(text: &str) -> bool {
    matches!(hide_queries(text), Cow::Owned(_))
}

#[cold]
fn replace_queries(text: &str, is_address: fn(&str) -> bool) -> Cow<'_, str> {
    let mut hidden = String::new();
    for word_and_end in text.split_inclusive(ends_url) {
        match query_in(word_and_end.trim_end_matches(ends_url), is_address) {
            Some(query) => hidden.extend([
                &word_and_end[..query.start],
                &hash(&word_and_end[query.clone()]),
                &word_and_end[query.end..],
            ]),
            None => hidden.push_str(word_and_end),
        }
    }
    if hidden == text {
        Cow::Borrowed(text)
    } else {
        Cow::Owned(hidden)
    }
}

/// No URL can have such a character.
fn ends_url(character: char) -> bool {
    character.is_whitespace() || matches!(character, '"' | '<' | '>')
}

/// Where the query of a word is, unless it is hidden already. The URL needs no scheme, because ids of sites often have none.
fn query_in(word: &str, is_address: fn(&str) -> bool) -> Option<Range<usize>> {
    // The punctuation of a sentence must not change the hash.
    let url = word.trim_end_matches(['.', ',', ':', ';', '!', '?', ')', ']', '\'']);
    let (address, query) = url.split_once('?')?;
    let is_url = is_address(address) && (address.contains(['/', '.']) || query.contains('='));
    (is_url && !is_hash(query)).then_some(address.len() + 1..url.len())
}

fn has_host(address: &str) -> bool {
    address.contains(char::is_alphanumeric) && !address.starts_with('/')
}

fn is_hash(query: &str) -> bool {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let digits = query.strip_prefix('~');
    digits.is_some_and(|digits| digits.len() == HASH_DIGITS && digits.bytes().all(is_digit))
}

fn hash(query: &str) -> String {
    let digest = Sha256::digest(query);
    let digits = digest[..HASH_DIGITS / 2]
        .iter()
        .map(|byte| format!("{byte:02x}"));
    format!("~{}", String::from_iter(digits))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_the_queries_of_urls_are_replaced() {
        // The hashes are the first digits of `printf %s QUERY | sha256sum`.
        for (text, expected) in [
            (
                "https://a.example/up?key=7",
                "https://a.example/up?~043a28139605",
            ),
            (
                "https://a.example/up?key=8",
                "https://a.example/up?~3269255b1c51",
            ),
            ("intranet?key=7", "intranet?~043a28139605"),
            ("a.example/up?token#part", "a.example/up?~6aa2cf8322ea"),
            (
                "Get \"http://a.example?key=7\": timeout (a.example?key=8).",
                "Get \"http://a.example?~043a28139605\": timeout (a.example?~3269255b1c51).",
            ),
        ] {
            assert_eq!(hide_queries(text), expected);
        }
        for text in [
            "a.example/up",
            "is a.example up?",
            "why?not",
            "GET /?id=1",
            "=?a=1",
            "ü?",
        ] {
            assert!(!has_query(text), "{text}");
        }
    }

    #[test]
    fn the_errors_of_http_clients_lose_their_secrets() {
        for text in [
            "HTTPConnectionPool(host='shop', port=80): Max retries exceeded with url: /health?api_key=secret (Caused by …)",
            "503 Server Error: Service Unavailable for url: http://probe:secret@shop:8080/health",
            r#"Get "https://secret:***@shop/health?key=secret": context deadline exceeded"#,
            "Server returned HTTP response code: 503 for URL: https://probe:secret@shop/?key=secret",
        ] {
            let clean = without_secrets(text);
            assert!(
                clean.contains("shop") && !clean.contains("secret"),
                "{clean}"
            );
            assert!(
                matches!(without_secrets(&clean), Cow::Borrowed(_)),
                "{clean}"
            );
        }
        let plain = "is http://shop up? Ask ann@example.com";
        assert_eq!(without_secrets(plain), plain);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn a_hidden_query_stays_as_it_is(
            before in r#"(a|ü|\.|/|\?|=|~|\)| |"){0,6}"#,
            after in r#"(a|ü|\.|/|\?|=|~|\)| |"){0,6}"#,
        ) {
            let text = format!("{before} a.example/up?key=secret{after}");
            let once = hide_queries(&text);
            prop_assert!(!once.contains("secret"));
            prop_assert!(!has_query(&once), "{}", once);
        }
    }
}
