//! The filters that expressions have for logs.

use std::{borrow::Cow, net::IpAddr};

use minijinja::{Value, value::ValueKind};

use crate::split::document::Node;

pub(crate) fn field(value: &Value, name: &str) -> Value {
    value.get_attr(name).unwrap_or_default()
}

/// Empty for other values than text.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// None for other values than lists.
pub(crate) fn elements(list: &Value) -> impl Iterator<Item = Value> + use<> {
    let is_list = matches!(list.kind(), ValueKind::Seq | ValueKind::Iterable);
    is_list
        .then(|| list.try_iter().ok())
        .flatten()
        .into_iter()
        .flatten()
}

/// Any value as text.
fn shown(value: &Value) -> Cow<'_, str> {
    value
        .as_str()
        .map_or_else(|| value.to_string().into(), Cow::from)
}

/// The value with this name, in any case: of an object, or of a list of objects with `name` or `key`, and `value`. Of several
/// values, the first counts.
pub(crate) fn lookup(all: &Value, name: &str) -> Value {
    let found = match all.downcast_object_ref::<Node>() {
        Some(object) => first_in_object(object, name),
        None => values_named(all, name).next(),
    };
    match found.unwrap_or_default() {
        list if list.kind() == ValueKind::Seq => list.get_item_by_index(0).unwrap_or_default(),
        value => value,
    }
}

/// Like the first of [`values_named`], without sorting all keys.
fn first_in_object(object: &Node, name: &str) -> Option<Value> {
    let keys = object.get().fields().map(|(key, _)| key);
    let first = keys.filter(|key| key.eq_ignore_ascii_case(name)).min()?;
    Some(object.get().field(first)?.to_variable())
}

fn values_named<'a>(all: &'a Value, name: &'a str) -> impl Iterator<Item = Value> + 'a {
    let is_named = move |key: &Value| {
        key.as_str()
            .is_some_and(|key| key.eq_ignore_ascii_case(name))
    };
    let entries = all.try_iter().into_iter().flatten();
    entries.filter_map(move |entry| match all.kind() {
        ValueKind::Map => is_named(&entry).then(|| all.get_item(&entry).ok())?,
        _ => (is_named(&field(&entry, "name")) || is_named(&field(&entry, "key")))
            .then(|| field(&entry, "value")),
    })
}

/// The addresses that proxies have put into these headers, with commas between them. A client can send such a header itself, so
/// the order is kept: only the last addresses can be trusted. `X-Real-IP` comes from a nearer proxy than Cloudflare's header does.
pub(crate) fn forwarded_for(headers: &Value) -> Value {
    let mut values = header_values(headers, "x-forwarded-for");
    if values.is_empty() {
        values = header_values(headers, "cf-connecting-ip");
        values.extend(header_values(headers, "x-real-ip"));
    }
    if values.is_empty() {
        return Value::UNDEFINED;
    }
    Vec::from_iter(values.iter().map(text)).join(",").into()
}

/// All values of a header, in the order of the log, however its name is spelt.
fn header_values(headers: &Value, name: &str) -> Vec<Value> {
    let found = match headers.downcast_object_ref::<Node>() {
        Some(object) => {
            let fields = object.get().fields();
            let named = fields.filter(|(key, _)| key.eq_ignore_ascii_case(name));
            named.map(|(_, value)| value.to_variable()).collect()
        }
        None => Vec::from_iter(values_named(headers, name)),
    };
    let values = found.into_iter().flat_map(|value| match value.kind() {
        ValueKind::Seq => elements(&value).collect(),
        _ => vec![value],
    });
    values.collect()
}

/// The client in a line that Fluent Bit or Vector has parsed as Apache's. They call it `host`, which elsewhere is a header that the
/// client chooses, so the other fields must be theirs too.
pub(crate) fn parsed_apache_client(line: &Value) -> Value {
    let has = |name| !field(line, name).is_undefined();
    let host = field(line, "host");
    if text(&host).parse::<IpAddr>().is_err() || has("remote") || has("remote_addr") {
        return Value::UNDEFINED;
    }
    let is_of_fluent_bit = has("code") && has("size") && !has("message");
    // Vector's message is the request, which a connection that has timed out does not have.
    let has_request = has("message") && !text(&field(line, "message")).starts_with(text(&host));
    let has_timed_out = field(line, "status") == Value::from(408) && !has("path");
    let is_of_vector =
        has("timestamp") && field(line, "status").is_number() && (has_request || has_timed_out);
    if is_of_fluent_bit || is_of_vector {
        host
    } else {
        Value::UNDEFINED
    }
}

/// A rule that has matched, according to ModSecurity or Coraza.
struct MatchedRule {
    id: u64,
    text: String,
    is_critical: bool,
}

impl MatchedRule {
    fn of(message: &Value) -> Option<Self> {
        [("details", "ruleId"), ("data", "id")]
            .into_iter()
            .find_map(|(part, id)| rule_in_fields(message, part, id))
            .or_else(|| rule_in_tags(message))
    }

    fn shows_attack(&self) -> bool {
        match self.id {
            // An error page of nginx turns a POST into a GET with a body, which these rules take for an attack.
            920_170 | 920_171 => false,
            // The recommended settings refuse malformed bodies. The last rules of the Core Rule Set score, and check responses.
            200_000..200_100 | 949_000..1_000_000 => false,
            900_000..949_000 => self.is_critical,
            // The site's own rules.
            _ => true,
        }
    }
}

fn rule_in_tags(message: &Value) -> Option<MatchedRule> {
    let inner = field(message, "error_message");
    let line = message.as_str().or(inner.as_str())?;
    Some(MatchedRule {
        id: tag_value(line, "[id \"")?.parse().ok()?,
        text: tag_value(line, "[msg \"").unwrap_or_default().to_owned(),
        is_critical: tag_value(line, "[severity \"")
            .is_some_and(|word| word.eq_ignore_ascii_case("critical")),
    })
}

fn rule_in_fields(message: &Value, part: &str, id: &str) -> Option<MatchedRule> {
    let part = field(message, part);
    Some(MatchedRule {
        id: shown(&field(&part, id)).parse().ok()?,
        text: shown(&field(message, "message")).into_owned(),
        is_critical: shown(&field(&part, "severity")) == "2",
    })
}

/// The text of a tag such as `[id "942100"]`, which begins with `start`.
fn tag_value<'l>(line: &'l str, start: &str) -> Option<&'l str> {
    Some(line.split_once(start)?.1.split_once("\"]")?.0)
}

/// Does any of these messages name a rule?
pub(crate) fn names_rule(messages: &Value) -> bool {
    elements(messages).any(|message| MatchedRule::of(&message).is_some())
}

/// Names the rule that shows an attack, if the request `is_blocked` or has reached the threshold of the Core Rule Set.
pub(crate) fn attack_rule(messages: &Value, is_blocked: &Value) -> Value {
    let messages = messages.try_iter().into_iter().flatten();
    let rules = Vec::from_iter(messages.filter_map(|message| MatchedRule::of(&message)));
    let is_decided = is_blocked.is_true()
        || rules
            .iter()
            .any(|rule| matches!(rule.id, 949_110 | 949_111));
    let found = rules
        .iter()
        .filter(|rule| is_decided && rule.shows_attack());
    match found.min_by_key(|rule| !rule.is_critical) {
        Some(rule) if rule.text.is_empty() => format!("rule {}", rule.id).into(),
        Some(rule) => format!("{} {}", rule.id, rule.text).into(),
        None => Value::UNDEFINED,
    }
}
