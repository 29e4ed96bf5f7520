//! Finds a value in a tool's JSON, by a JSON pointer or by an expression of minijinja.

use std::{borrow::Cow, cell::OnceCell, fmt, sync::LazyLock};

use minijinja::{Environment, Expression, UndefinedBehavior, context, value::Serde};
use serde::Deserialize;
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::{HookRequest, filters};
use crate::objects::times;

/// The only names that an expression may use. Without `range` and other functions, an expression has no way to loop
/// over anything but the item and its own literals.
const VARIABLES: [&str; 2] = ["item", "scenario"];

static LANGUAGE: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut language = Environment::new();
    // Like a pointer, `item.a.b` has no value if `a` is missing.
    language.set_undefined_behavior(UndefinedBehavior::Chainable);
    language.set_debug(false);
    language.add_filter("fingerprint", |value: minijinja::Value| {
        let mut json = serde_json::to_value(value).unwrap_or_default();
        json.sort_all_objects();
        fingerprint(&json.to_string())
    });
    language.add_filter("lookup", filters::lookup);
    language.add_filter("attack_rule", filters::attack_rule);
    language
});

/// 16 hexadecimal digits. They are stored in the ids of checks, so they must be the same in all releases.
pub(super) fn fingerprint(text: &str) -> String {
    format!("{:016x}", xxh3_64(text.as_bytes()))
}

/// One result in the body of a webhook.
pub(super) struct BodyItem<'v> {
    pub(super) json: &'v Value,
    request: &'v HookRequest<'v>,
    /// A copy for expressions, which is made when the first one runs.
    variables: OnceCell<minijinja::Value>,
}

impl<'v> BodyItem<'v> {
    pub(super) fn new(json: &'v Value, request: &'v HookRequest<'v>) -> Self {
        Self {
            json,
            request,
            variables: OnceCell::new(),
        }
    }

    fn variables(&self) -> minijinja::Value {
        self.variables
            .get_or_init(
                || context! { item => Serde(self.json), scenario => self.request.scenario },
            )
            .clone()
    }
}

#[derive(Debug)]
struct Selector {
    written: String,
    /// `None` if `written` is a JSON pointer.
    expression: Option<Expression<'static, 'static>>,
}

impl Selector {
    fn parse(written: &Value) -> Result<Self, String> {
        let written = written.as_str().unwrap_or_default();
        let source = written.trim().strip_prefix("{{");
        let expression = match source.and_then(|source| source.strip_suffix("}}")) {
            Some(source) => Some(compile(source)?),
            None if written.starts_with('/') => None,
            None => {
                return Err(
                    "write a JSON pointer such as /labels/instance, an expression such as \
                            {{ item.labels.instance }}, or a list of them"
                        .to_owned(),
                );
            }
        };
        Ok(Self {
            written: written.to_owned(),
            expression,
        })
    }

    fn value<'v>(&self, item: &BodyItem<'v>) -> Result<Option<Cow<'v, Value>>, String> {
        let Some(expression) = &self.expression else {
            return Ok(item.json.pointer(&self.written).map(Cow::Borrowed));
        };
        let value = expression
            .eval(item.variables())
            .map_err(|e| self.failure(&e))?;
        let json = (!value.is_undefined()).then(|| serde_json::to_value(value).map(Cow::Owned));
        json.transpose().map_err(|e| self.failure(&e))
    }

    fn failure(&self, error: &dyn fmt::Display) -> String {
        format!("{self} has failed: {error}")
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<&str> = self.written.split_whitespace().collect();
        f.write_str(&words.join(" "))
    }
}

/// Compiles an expression, and checks its names. minijinja would notice a wrong name only when an alert needs it.
fn compile(source: &str) -> Result<Expression<'static, 'static>, String> {
    let expression = LANGUAGE.compile_expression_owned(source.to_owned());
    let expression = expression.map_err(|error| error.to_string())?;
    let mut variables = expression.undeclared_variables(false).into_iter();
    if let Some(name) = variables.find(|name| !VARIABLES.contains(&name.as_str())) {
        return Err(format!("unknown variable {name}: write item.{name}"));
    }
    let code = without_literals(source).replace('|', " | ");
    let words = code.split(|c: char| !c.is_alphanumeric() && !"_|.".contains(c));
    let words: Vec<&str> = words.filter(|word| !["", "not"].contains(word)).collect();
    for pair in words.windows(2) {
        let (kind, name) = match pair[0] {
            "|" => ("filter", pair[1]),
            "is" => ("test", pair[1]),
            _ => continue,
        };
        let exists = LANGUAGE.compile_expression_owned(format!("'{name}' is {kind}"));
        let exists = exists.and_then(|exists| exists.eval(()));
        if !exists.is_ok_and(|exists| exists.is_true()) {
            return Err(format!("unknown {kind} {name}"));
        }
    }
    Ok(expression)
}

/// Removes the content of string literals.
fn without_literals(source: &str) -> String {
    let mut code = String::new();
    let mut quote = None;
    let mut chars = source.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None, '"' | '\'') => quote = Some(c),
            (None, _) => code.push(c),
            (Some(_), '\\') => _ = chars.next(),
            (Some(open), _) if open == c => {
                quote = None;
                code.push(' ');
            }
            (Some(_), _) => {}
        }
    }
    code
}

/// Pointers and expressions. The first one that finds a value counts. All methods fail if an expression fails.
#[derive(Debug, Default, Deserialize)]
#[serde(try_from = "Value")]
pub(super) struct Selectors(Vec<Selector>);

impl TryFrom<Value> for Selectors {
    type Error = String;

    fn try_from(written: Value) -> Result<Self, String> {
        let places = as_list(&written).iter().map(Selector::parse);
        places.collect::<Result<_, _>>().map(Self)
    }
}

impl Selectors {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first value that `wanted` accepts.
    pub(super) fn first<'v>(
        &self,
        item: &BodyItem<'v>,
        wanted: impl Fn(&Value) -> bool,
    ) -> Result<Option<Cow<'v, Value>>, String> {
        for place in &self.0 {
            if let Some(value) = place.value(item)?.filter(|value| wanted(value)) {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    pub(super) fn find<'v>(&self, item: &BodyItem<'v>) -> Result<Option<Cow<'v, Value>>, String> {
        self.first(item, |value| {
            !value.is_null() && !value.as_str().is_some_and(is_blank)
        })
    }

    /// The first place that has no value, or null.
    pub(super) fn missing(&self, item: &BodyItem<'_>) -> Option<impl fmt::Display + use<'_>> {
        self.0
            .iter()
            .find(|place| !matches!(place.value(item), Ok(Some(value)) if !value.is_null()))
    }

    /// Whether any place has a value that is true in a condition: not false, null, 0 or empty.
    pub(super) fn holds(&self, item: &BodyItem<'_>) -> Result<bool, String> {
        Ok(self
            .first(item, |value: &Value| {
                minijinja::Value::from(Serde(value)).is_true()
            })?
            .is_some())
    }

    pub(super) fn text(&self, item: &BodyItem<'_>) -> Result<Option<String>, String> {
        Ok(self.find(item)?.as_deref().map(as_text))
    }

    /// The time at these places, in ms since 1970.
    pub(super) fn time(&self, item: &BodyItem<'_>) -> Result<Option<i64>, String> {
        let Some(text) = self.text(item)? else {
            return Ok(None);
        };
        match times::parse(&text, item.request.arrived_ms) {
            Some(at_ms) => Ok(Some(at_ms)),
            None => Err(format!("{text:?} at {self} is not a time")),
        }
    }

    /// Like [`Self::time`], but without the year 1, which Go writes for a time that is not set.
    pub(super) fn time_if_set(&self, item: &BodyItem<'_>) -> Result<Option<i64>, String> {
        Ok(self.time(item)?.filter(|ms| *ms > 0))
    }

    /// The duration at these places, in ms: a number of seconds, or a text such as `3h59m`.
    pub(super) fn duration(&self, item: &BodyItem<'_>) -> Result<Option<i64>, String> {
        let Some(text) = self.text(item)? else {
            return Ok(None);
        };
        let unit = if text.parse::<f64>().is_ok() { "s" } else { "" };
        let duration = common::process::time::parse_duration(&format!("{text}{unit}")).ok();
        let ms = duration.and_then(|duration| duration.as_millis().try_into().ok());
        ms.map(Some)
            .ok_or_else(|| format!("{text:?} at {self} is not a duration"))
    }
}

/// Uptime Kuma sends `https://` as the URL of a monitor that has none.
fn is_blank(text: &str) -> bool {
    ["", "http://", "https://"].contains(&text.trim())
}

impl fmt::Display for Selectors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places: Vec<String> = self.0.iter().map(Selector::to_string).collect();
        f.write_str(&places.join(" or "))
    }
}

/// The elements of an array; any other value is a list of one.
pub(super) fn as_list(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

pub(super) fn as_text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}
