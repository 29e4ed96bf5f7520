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
    if start.len() == text.len() || without_logins(text).starts_with(&*without_logins(start)) {
        return start;
    }
    start.trim_end_matches(|character| !ends_url(character))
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
    let words = text.split_inclusive(char::is_whitespace);
    words
        .map(|word| without_bare_login(&without_logins_after_schemes(word)))
        .collect()
}

fn without_logins_after_schemes(word: &str) -> String {
    // The second form is that of JSON which is quoted in a text.
    let parts = word.split_inclusive("://");
    let mut parts = parts.flat_map(|part| part.split_inclusive(r":\/\/"));
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for mut url in parts {
        while let Some(rest) = after_login(url) {
            url = rest;
        }
        clean.push_str(url);
    }
    clean
}

/// Takes a URL without its scheme. `None` if it has no login.
fn after_login(url: &str) -> Option<&str> {
    let authority = url.split(['/', '?', '#']).next()?;
    if let Some(at) = authority.rfind('@') {
        return Some(&url[at + 1..]);
    }
    // If the text after the colon is not a port, it begins a password that contains an unescaped `/`, `?` or `#`.
    let (_, port) = authority.rsplit(']').next()?.split_once(':')?;
    let (login, rest) = url.split_once('@')?;
    let is_port = port.trim_end_matches('\\').parse::<u16>().is_ok();
    (!is_port && !login.contains(ends_url)).then_some(rest)
}

/// For `user:password@host/path`. Without a path, it could be a name, such as `user:ann@corp.example` or `nginx:1.29@sha256:…`.
fn without_bare_login(word: &str) -> String {
    let is_of_name = |c: char| c.is_alphanumeric() || "-._%".contains(c);
    let login = || {
        let (before, host) = word.split_once('/')?.0.rsplit_once('@')?;
        let is_host = !host.is_empty()
            && !host.ends_with(':')
            && host.chars().all(|c| c == ':' || is_of_name(c));
        let user = before.split_once(':')?.0;
        is_host.then(|| user.trim_end_matches(is_of_name).len()..before.len() + 1)
    };
    let login = login().unwrap_or_default();
    [&word[..login.start], &word[login.end..]].concat()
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
    fn a_login_is_removed_as_people_write_it() {
        for (text, expected) in [
            ("https://ann:se/cret@shop/up", "https://shop/up"),
            ("https://ann:se#cr@et@shop/@me", "https://shop/@me"),
            ("https://ann:?secret@shop:8443", "https://shop:8443"),
            (r"https:\/\/ann:secret@shop\/up", r"https:\/\/shop\/up"),
            ("ann:secret=@shop:8443/up", "shop:8443/up"),
            (
                "no adapter for 'ann:secret@shop/up'",
                "no adapter for 'shop/up'",
            ),
        ] {
            assert_eq!(without_secrets(text), expected);
        }
        for text in [
            "https://shop:8443/@ann",
            "https://[2001:db8::1]/@ann",
            "https://shop/user:ann@corp.example/roles",
            r#"{"url":"https://shop","path":"/","user":"ann@corp.example"}"#,
            "user:ann@corp.example",
            "nginx:1.29@sha256:0c86dd",
            "ann@corp.example/laptop",
            "from:ann@corp.example,https://shop/",
        ] {
            assert_eq!(without_secrets(text), text);
        }
    }

    #[test]
    fn a_cut_leaves_no_part_of_a_login() {
        for text in [
            "at http://ann:secret@shop/a@b",
            "at http://ann:a/b@shop",
            "at ann:secret@shop/up",
        ] {
            for bytes in 0..=text.len() {
                let cut = cut_outside_logins(text, bytes);
                assert!(!without_secrets(cut).contains("ann"), "{cut}");
                assert!(cut.len() == bytes || cut == "at ", "{cut}");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn a_clean_text_stays_as_it_is(text in r#"(a|a|1|:|:|@|@|/|://|:\\/\\/|\?|#|=| |"){0,12}"#) {
            let once = without_secrets(&text);
            prop_assert!(!has_secrets(&once), "{}", once);
        }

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
