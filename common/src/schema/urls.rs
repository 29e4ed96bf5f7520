//! Hides the secrets in URLs: logins, and queries, which often hold a key, as in `https://shop.example/health?api_key=…`.
//!
//! A query becomes `~` and a hash of its text, so two URLs stay two objects. Ids are stored keys, so the hash must never change,
//! and a text that [`without_secrets`] has cleaned must stay clean.

use std::{borrow::Cow, ops::Range};

use sha2::{Digest as _, Sha256};

/// Number of hexadecimal digits of a hash.
const HASH_DIGITS: usize = 12;

/// Cleans an id or an agent's text before it is published. Removes the login of each URL, and replaces its query, together with
/// its fragment. The URL needs no host. The result is borrowed if nothing has changed.
///
/// ```
/// use common::schema::urls::without_secrets;
///
/// assert_eq!(without_secrets("no answer from /up?key=7 at http://ann:pw@shop"), "no answer from /up?~043a28139605 at http://shop");
/// ```
#[must_use]
#[inline]
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    if may_have_secrets(text.as_bytes()) {
        remove_secrets(text)
    } else {
        Cow::Borrowed(text)
    }
}

/// A quick test for most texts that [`without_secrets`] leaves alone.
#[must_use]
#[inline(always)]
pub fn may_have_secrets(text: &[u8]) -> bool {
    memchr::memchr2(b'?', b'@', text).is_some()
}

/// Would [`without_secrets`] change this text?
#[must_use]
#[inline]
pub fn has_secrets(text: &str) -> bool {
    matches!(without_secrets(text), Cow::Owned(_))
}

/// Does this text have a query that [`without_secrets`] has replaced?
#[must_use]
pub fn has_hidden_query(text: &str) -> bool {
    text.split_once('?')
        .is_some_and(|(_, query)| is_hash(query))
}

/// The first `max_bytes` of a text that is cleaned later. It does not end within a login, which nobody could recognise then.
#[must_use]
pub fn cut_outside_logins(text: &str, max_bytes: usize) -> &str {
    let start = &text[..text.floor_char_boundary(max_bytes)];
    let authority = start
        .rfind("://")
        .map(|at| at + 3)
        .filter(|_| start.len() < text.len());
    let cuts_login = |at: &usize| login_bytes(&text[*at..]) > start.len() - at;
    &start[..authority.filter(cuts_login).unwrap_or(start.len())]
}

#[cold]
fn remove_secrets(text: &str) -> Cow<'_, str> {
    match replace_queries(&without_logins(text)) {
        clean if clean == text => Cow::Borrowed(text),
        clean => Cow::Owned(clean),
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
        clean.extend(["://", &part[login_bytes(part)..]]);
    }
    clean.into()
}

/// The length of `user:password@` at the start of a URL without its scheme.
fn login_bytes(url: &str) -> usize {
    let authority = url
        .split(|c: char| "/?#".contains(c) || c.is_whitespace())
        .next();
    authority
        .and_then(|authority| authority.rfind('@'))
        .map_or(0, |at| at + 1)
}

fn replace_queries(text: &str) -> String {
    let mut hidden = String::new();
    for word_and_end in text.split_inclusive(ends_url) {
        match query_in(word_and_end.trim_end_matches(ends_url)) {
            Some(query) => hidden.extend([
                &word_and_end[..query.start],
                &hash(&word_and_end[query.clone()]),
                &word_and_end[query.end..],
            ]),
            None => hidden.push_str(word_and_end),
        }
    }
    hidden
}

/// No URL can have such a character.
fn ends_url(character: char) -> bool {
    character.is_whitespace() || matches!(character, '"' | '<' | '>')
}

/// Where the query of a word is, unless it is hidden already. The URL needs no scheme, because ids of sites often have none.
fn query_in(word: &str) -> Option<Range<usize>> {
    // The punctuation of a sentence must not change the hash.
    let url = word.trim_end_matches(['.', ',', ':', ';', '!', '?', ')', ']', '\'']);
    let (address, query) = url.split_once('?')?;
    let may_be_host = address.contains(char::is_alphanumeric);
    let is_url =
        address.contains('/') || may_be_host && (address.contains('.') || query.contains('='));
    (is_url && !is_hash(query)).then_some(address.len() + 1..url.len())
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
            assert_eq!(without_secrets(text), expected);
        }
        for text in [
            "a.example/up",
            "is a.example up?",
            "why?not",
            "add ?agent=NAME",
            "=?a=1",
            "ü?",
        ] {
            assert!(!has_secrets(text), "{text}");
        }
    }

    #[test]
    fn the_errors_of_http_clients_lose_their_secrets() {
        for text in [
            "HTTPConnectionPool(host='shop', port=80): Max retries exceeded with url: /health?api_key=secret (Caused by …)",
            "503 Server Error: Service Unavailable for url: http://probe:secret@shop:8080/health",
            r#"Get "https://secret:***@shop/health?key=secret": context deadline exceeded"#,
            "Invalid URL '/?key=secret' of shop: No scheme supplied",
            "curl: (7) Failed to connect to shop, url: ftp://probe:s@cret:secret@shop/",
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

    #[test]
    fn a_cut_leaves_no_part_of_a_login() {
        let text = "at http://ann:secret@shop/a@b";
        for bytes in 0..=text.len() {
            let cut = cut_outside_logins(text, bytes);
            assert!(!without_secrets(cut).contains("ann"), "{cut}");
            assert!(cut.len() == bytes || cut == "at http://", "{cut}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn a_hidden_query_stays_as_it_is(
            before in r#"(a|ü|\.|/|\?|=|~|\)| |"){0,6}"#,
            after in r#"(a|ü|\.|/|\?|=|~|\)| |"){0,6}"#,
        ) {
            let text = format!("{before} a.example/up?key=secret{after}");
            let once = without_secrets(&text);
            prop_assert!(!once.contains("secret"));
            prop_assert!(!has_secrets(&once), "{}", once);
        }
    }
}
