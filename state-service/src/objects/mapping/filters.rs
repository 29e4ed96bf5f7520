//! The filters that expressions have for the logs of firewalls.

use minijinja::{Value, value::ValueKind};

fn field(value: &Value, name: &str) -> Value {
    value.get_attr(name).unwrap_or_default()
}

/// The value with this name, in any case: of an object, or of a list of objects with `name` or `key`, and `value`. Of several
/// values, the first counts.
pub(super) fn lookup(all: &Value, name: &str) -> Value {
    let found = all
        .try_iter()
        .into_iter()
        .flatten()
        .find_map(|entry| match all.kind() {
            ValueKind::Map => is_named(name, &entry).then(|| all.get_item(&entry).ok())?,
            _ => (is_named(name, &field(&entry, "name")) || is_named(name, &field(&entry, "key")))
                .then(|| field(&entry, "value")),
        });
    match found.unwrap_or_default() {
        list if list.kind() == ValueKind::Seq => list.get_item_by_index(0).unwrap_or_default(),
        value => value,
    }
}

fn is_named(name: &str, key: &Value) -> bool {
    key.as_str()
        .is_some_and(|key| key.eq_ignore_ascii_case(name))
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
        id: field(&part, id).to_string().parse().ok()?,
        text: field(message, "message").to_string(),
        is_critical: field(&part, "severity").to_string() == "2",
    })
}

/// The text of a tag such as `[id "942100"]`, which begins with `start`.
fn tag_value<'l>(line: &'l str, start: &str) -> Option<&'l str> {
    Some(line.split_once(start)?.1.split_once("\"]")?.0)
}

/// Names the rule that shows an attack, if the request `is_blocked` or has reached the threshold of the Core Rule Set.
pub(super) fn attack_rule(messages: &Value, is_blocked: &Value) -> Value {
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
