//! Makes the texts of an item fit for a report: short, and without secrets.

use std::borrow::Cow;

use serde_json::Value;

use crate::mapping::{expression::fingerprint, selectors::as_text};

/// Longer texts are cut off, in bytes. Tools put whole answers of servers into their messages.
pub(super) const MAX_TEXT_BYTES: usize = 1_000;
/// Longer paths and rules are cut off, in bytes.
const MAX_LINE_BYTES: usize = 200;
/// Maximum length of a report's `check_id`, in bytes.
const MAX_CHECK_ID_BYTES: usize = 200;

pub(super) fn shortened(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

/// The id of the check with this name. The end of a long name becomes a fingerprint, so that names stay different.
pub(super) fn check_id(name: &str) -> String {
    let name = without_logins(name);
    if name.len() <= MAX_CHECK_ID_BYTES {
        return name.into_owned();
    }
    let end = fingerprint(&name);
    name[..name.floor_char_boundary(MAX_CHECK_ID_BYTES - end.len())].to_owned() + &end
}

/// Removes `user:password@` from each URL in a text.
pub(super) fn without_logins(text: &str) -> Cow<'_, str> {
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

/// Converts a value for a field of this Avro type. A measurement that is not a number is left out, so that the
/// vote still counts.
pub(super) fn convert(value: Value, kind: &str) -> Option<Value> {
    let number = || {
        let number = as_text(&value).trim().parse::<f64>().ok();
        number.filter(|number| number.is_finite())
    };
    match kind {
        "double" | "float" => number().map(Value::from),
        "int" | "long" => number().map(|number| number.round().into()),
        "string" => {
            let text = as_text(&value);
            let text = without_logins(&text);
            Some(shortened(&text, MAX_TEXT_BYTES).into())
        }
        _ => Some(value),
    }
}

pub(super) fn one_short_line(text: &str) -> String {
    let text = shortened(text, MAX_LINE_BYTES);
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return text.to_owned();
    }
    text.replace(char::is_control, " ")
}

/// The path in the target of a request. Its query and its parameters can have secrets.
pub(super) fn path_of(target: &str) -> &str {
    let target = target.split(['?', '#', ';']).next().unwrap_or_default();
    if target.starts_with('/') {
        return target;
    }
    match target.split_once("://") {
        Some((_, rest)) => rest.find('/').map_or("/", |at| &rest[at..]),
        None => target,
    }
}
