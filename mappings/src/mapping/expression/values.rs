//! How values compare, and when they are true. Shippers quote numbers and booleans, so such texts count as what they spell.

use std::cmp::Ordering;

use common::schema::urls::without_secrets;
use minijinja::{Value, value::ValueKind};
use serde::Serialize;

/// An error shows at most this many bytes of a value.
const MAX_SHOWN_BYTES: usize = 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    Unequal,
    Less,
    AtMost,
    Greater,
    AtLeast,
    In,
}

/// The two values have no common type.
#[derive(Debug)]
pub(super) struct Incomparable;

impl Comparison {
    /// The comparison that a test with this name makes.
    pub(super) fn of_test(name: &str) -> Option<Self> {
        let mut all = Self::TESTS.into_iter();
        Some(all.find(|(_, names)| names.contains(&name))?.0)
    }

    pub(super) const TESTS: [(Self, &[&str]); 7] = [
        (Self::Equal, &["eq", "equalto", "=="]),
        (Self::Unequal, &["ne", "!="]),
        (Self::Less, &["lt", "lessthan", "<"]),
        (Self::AtMost, &["le", "<="]),
        (Self::Greater, &["gt", "greaterthan", ">"]),
        (Self::AtLeast, &["ge", ">="]),
        (Self::In, &["in"]),
    ];

    pub(super) fn needs_order(self) -> bool {
        !matches!(self, Self::Equal | Self::Unequal | Self::In)
    }

    /// A missing value equals only another one, and is neither above nor below any.
    pub(super) fn holds(self, left: &Value, right: &Value) -> Result<bool, Incomparable> {
        let in_order = |test: fn(Ordering) -> bool| match is_missing(left) || is_missing(right) {
            true => Ok(false),
            false => order(left, right).map(test),
        };
        match self {
            Self::Equal => are_equal(left, right),
            Self::Unequal => are_equal(left, right).map(|are_equal| !are_equal),
            Self::Less => in_order(Ordering::is_lt),
            Self::AtMost => in_order(Ordering::is_le),
            Self::Greater => in_order(Ordering::is_gt),
            Self::AtLeast => in_order(Ordering::is_ge),
            Self::In => contains(right, left),
        }
    }
}

pub(crate) fn is_missing(value: &Value) -> bool {
    value.is_undefined() || value.is_none()
}

pub(super) fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

pub(super) fn is_scalar(value: &Value) -> bool {
    value.as_object().is_none()
}

/// The number that a value is, or that a text spells.
pub(super) fn as_number(value: &Value) -> Option<Value> {
    let Some(text) = value.as_str() else {
        return value.is_number().then(|| value.clone());
    };
    if let Ok(whole) = text.trim().parse::<i128>() {
        return Some(i64::try_from(whole).map_or_else(|_| whole.into(), Value::from));
    }
    let number = text.trim().parse::<f64>().ok();
    number.filter(|number| number.is_finite()).map(Value::from)
}

fn as_bool(value: &Value) -> Option<bool> {
    match value.as_str() {
        Some("true" | "True" | "1") => Some(true),
        Some("false" | "False" | "0") => Some(false),
        Some(_) => None,
        None if value.kind() == ValueKind::Bool => Some(value.is_true()),
        None => [false, true].get(value.as_usize()?).copied(),
    }
}

/// Whether a value is true in a condition. Fails for `[false]`, which is not empty, but is not meant to be true either.
pub(super) fn is_true(value: &Value) -> Result<bool, Incomparable> {
    if value.as_str().is_some() {
        return Ok(as_bool(value).unwrap_or_else(|| value.is_true()));
    }
    let is_false = |only: Value| only.kind() == ValueKind::Bool && !only.is_true();
    let has_one = value.kind() == ValueKind::Seq && value.len() == Some(1);
    match has_one && value.get_item_by_index(0).is_ok_and(is_false) {
        true => Err(Incomparable),
        false => Ok(value.is_true()),
    }
}

/// Two texts are equal only if they are spelt alike, because ids and versions such as `1.10` look like numbers.
fn are_equal(left: &Value, right: &Value) -> Result<bool, Incomparable> {
    if is_missing(left) || is_missing(right) {
        return Ok(is_missing(left) && is_missing(right));
    }
    match (left.kind(), right.kind()) {
        (one, other) if one == other => Ok(left == right),
        _ if is_list(left) && is_list(right) => Ok(left == right),
        _ if !is_scalar(left) || !is_scalar(right) => Err(Incomparable),
        // Logs write an empty text in the place of a value that they lack.
        _ if [left, right].iter().any(|one| one.as_str() == Some("")) => Ok(false),
        (ValueKind::Bool, _) | (_, ValueKind::Bool) => {
            let both = as_bool(left).zip(as_bool(right));
            both.map(|(one, other)| one == other).ok_or(Incomparable)
        }
        _ => order(left, right).map(Ordering::is_eq),
    }
}

/// Other texts with a digit first, such as dates, are in the order of their bytes. Words have none: `High` is not below `Medium`.
fn order(left: &Value, right: &Value) -> Result<Ordering, Incomparable> {
    let is_word = |value: &Value| {
        value
            .as_str()
            .is_some_and(|text| !text.starts_with(|first: char| first.is_ascii_digit()))
    };
    match (as_number(left), as_number(right)) {
        (Some(left), Some(right)) => Ok(left.cmp(&right)),
        (None, None) if left.kind() == right.kind() && !is_word(left) && !is_word(right) => {
            Ok(left.cmp(right))
        }
        _ => Err(Incomparable),
    }
}

/// Looks for a part of a text, a key of an object, or an element of a list. A list may mix types, but one element must be comparable.
fn contains(all: &Value, wanted: &Value) -> Result<bool, Incomparable> {
    if is_list(all) {
        return has_element(all, wanted);
    }
    if is_missing(all) || is_missing(wanted) {
        return Ok(false);
    }
    match all.as_str() {
        _ if !is_scalar(wanted) => Err(Incomparable),
        Some(text) => Ok(match wanted.as_str() {
            Some(part) => text.contains(part),
            None => text.contains(&wanted.to_string()),
        }),
        None if all.kind() == ValueKind::Map => Ok(!is_missing(&entry(all, wanted))),
        None => Err(Incomparable),
    }
}

fn has_element(list: &Value, wanted: &Value) -> Result<bool, Incomparable> {
    let (mut has_comparable, mut has_other) = (false, false);
    for element in list.try_iter().into_iter().flatten() {
        match are_equal(&element, wanted) {
            Ok(true) => return Ok(true),
            Ok(false) => has_comparable |= !is_missing(&element),
            Err(Incomparable) => has_other = true,
        }
    }
    match has_other && !has_comparable {
        true => Err(Incomparable),
        false => Ok(false),
    }
}

/// The element with this key or index. A number finds its digits, and the reverse.
pub(super) fn entry(all: &Value, key: &Value) -> Value {
    let get = |key: &Value| all.get_item(key).ok().filter(|found| !is_missing(found));
    let respelt = || match key.is_number() {
        true => Some(Value::from(key.to_string())),
        false => as_number(key),
    };
    get(key)
        .or_else(|| get(&respelt()?))
        .unwrap_or(Value::UNDEFINED)
}

/// The beginning of a value, as JSON, without the secrets of its URLs.
pub(crate) fn shown(value: &(impl Serialize + ?Sized)) -> String {
    let json = serde_json::to_string(value).unwrap_or_default();
    let json = without_secrets(&json).into_owned();
    match json.floor_char_boundary(MAX_SHOWN_BYTES) {
        end if end < json.len() => format!("{}…", &json[..end]),
        _ => json,
    }
}
