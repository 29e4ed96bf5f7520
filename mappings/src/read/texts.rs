//! Makes the texts of an item fit for a report: short, and without the secrets that would stay in its check or its path.

use common::schema::{
    text_list,
    urls::{cut_outside_logins, without_logins},
};
use serde_json::Value;

use crate::mapping::{
    expression::fingerprint,
    selectors::{as_text, scalar_text},
};

/// Longer texts are cut off, in bytes. Tools put whole answers of servers into their messages.
pub(super) const MAX_TEXT_BYTES: usize = 1_000;
/// Longer paths and rules are cut off, in bytes.
const MAX_LINE_BYTES: usize = 200;
/// Maximum length of a report's `check_id`, in bytes.
const MAX_CHECK_ID_BYTES: usize = 200;

pub(super) fn shortened(text: &str, max_bytes: usize) -> &str {
    cut_outside_logins(text, max_bytes)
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

/// Converts a value for a field of this Avro type. Only a text field can have several values, and it has none for an empty list.
pub(super) fn convert(value: Value, kind: &str) -> Result<Option<Value>, String> {
    let wrong = |value: &Value, what| {
        format!(
            "{} is not {what}",
            shortened(&value.to_string(), MAX_LINE_BYTES)
        )
    };
    let number = || {
        let number = as_text(&value).trim().parse::<f64>().ok();
        number
            .filter(|number| number.is_finite())
            .ok_or_else(|| wrong(&value, "a number"))
    };
    match kind {
        "double" | "float" => Ok(Some(number()?.into())),
        "int" | "long" => Ok(Some(number()?.round().into())),
        "string" => {
            let text = text_of(value).map_err(|value| wrong(&value, "a text"))?;
            Ok(text.map(|text| shortened(&text, MAX_TEXT_BYTES).into()))
        }
        _ => Ok(Some(value)),
    }
}

fn text_of(value: Value) -> Result<Option<String>, Value> {
    let Value::Array(elements) = value else {
        return scalar_text(value).map(Some);
    };
    let set = elements.into_iter().filter(|element| !element.is_null());
    let texts: Vec<String> = set.map(scalar_text).collect::<Result<_, _>>()?;
    Ok(text_list::text_of(&texts))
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
