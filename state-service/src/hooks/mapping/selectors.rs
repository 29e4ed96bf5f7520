//! Finds a value in a tool's JSON, by a JSON pointer or by an expression of minijinja.

use std::{
    borrow::Cow,
    cell::OnceCell,
    fmt,
    sync::{Arc, LazyLock},
};

use minijinja::{
    Environment, Expression, UndefinedBehavior,
    value::{Object, Serde},
};
use serde::Deserialize;
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::{filters, providers};
use crate::{hooks::split::document::NodeRef, objects::times};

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
    language.add_filter("forwarded_for", filters::forwarded_for);
    language.add_filter("parsed_apache_client", filters::parsed_apache_client);
    language.add_filter("attack_rule", filters::attack_rule);
    language.add_filter("names_rule", filters::names_rule);
    language.add_filter("aws_rule", providers::aws_rule);
    language.add_filter("cloudflare_rule", providers::cloudflare_rule);
    language.add_filter("cloudflare_doubt", providers::cloudflare_doubt);
    language
});

/// 16 hexadecimal digits. They are stored in the ids of checks, so they must be the same in all releases.
pub(crate) fn fingerprint(text: &str) -> String {
    format!("{:016x}", xxh3_64(text.as_bytes()))
}

/// What selectors need to know besides an item.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ItemContext<'c> {
    /// The name of the service's scenario.
    pub(crate) scenario: &'c str,
    /// A time without a year is near this one.
    pub(crate) arrived_ms: i64,
}

/// One result in the body of a webhook, or one line of a log.
pub(crate) struct BodyItem<'v> {
    pub(crate) json: NodeRef<'v>,
    context: ItemContext<'v>,
    /// Made when the first expression runs.
    variables: OnceCell<minijinja::Value>,
}

impl<'v> BodyItem<'v> {
    pub(crate) fn new(json: NodeRef<'v>, context: ItemContext<'v>) -> Self {
        Self {
            json,
            context,
            variables: OnceCell::new(),
        }
    }

    fn variables(&self) -> minijinja::Value {
        let variables = self.variables.get_or_init(|| {
            let values = [self.json.to_variable(), self.context.scenario.into()];
            minijinja::Value::from_object(Variables(values))
        });
        variables.clone()
    }
}

/// The values of [`VARIABLES`].
#[derive(Debug)]
struct Variables([minijinja::Value; 2]);

impl Object for Variables {
    fn get_value(self: &Arc<Self>, name: &minijinja::Value) -> Option<minijinja::Value> {
        self.get_value_by_str(name.as_str()?)
    }

    fn get_value_by_str(self: &Arc<Self>, name: &str) -> Option<minijinja::Value> {
        let index = VARIABLES.iter().position(|known| *known == name)?;
        Some(self.0[index].clone())
    }
}

/// A value that a selector has found.
enum Found<'v> {
    /// A text that needs no copy.
    Text(&'v str),
    /// Any other part of the item.
    Part(NodeRef<'v>),
    Computed(Value),
}

impl<'v> Found<'v> {
    fn is_null(&self) -> bool {
        match self {
            Self::Text(_) => false,
            Self::Part(part) => part.is_null(),
            Self::Computed(value) => value.is_null(),
        }
    }

    /// Null and blank texts count as missing.
    fn is_set(&self) -> bool {
        match self {
            Self::Text(text) => !is_blank(text),
            Self::Computed(Value::String(text)) => !is_blank(text),
            other => !other.is_null(),
        }
    }

    fn is_true(&self) -> bool {
        match self {
            Self::Text(text) => !text.is_empty(),
            Self::Part(part) => part.to_variable().is_true(),
            Self::Computed(Value::Bool(is_true)) => *is_true,
            Self::Computed(value) => minijinja::Value::from(Serde(value)).is_true(),
        }
    }

    fn into_json(self) -> Value {
        match self {
            Self::Text(text) => text.into(),
            Self::Part(part) => part.to_json(),
            Self::Computed(value) => value,
        }
    }

    fn into_text(self) -> Cow<'v, str> {
        match self {
            Self::Text(text) => text.into(),
            Self::Computed(Value::String(text)) => text.into(),
            other => other.into_json().to_string().into(),
        }
    }
}

#[derive(Debug)]
enum Way {
    /// The parts of a JSON pointer.
    Pointer(Vec<String>),
    Expression(Expression<'static, 'static>),
    /// An expression without variables that gives this text.
    Constant(String),
}

impl Way {
    fn of_pointer(written: &str) -> Self {
        let parts = written.split('/').skip(1);
        Self::Pointer(
            parts
                .map(|part| part.replace("~1", "/").replace("~0", "~"))
                .collect(),
        )
    }

    fn of_expression(expression: Expression<'static, 'static>) -> Self {
        let is_constant = expression.undeclared_variables(false).is_empty();
        let value = is_constant.then(|| expression.eval(()).ok()).flatten();
        match value.as_ref().and_then(minijinja::Value::as_str) {
            Some(text) => Self::Constant(text.to_owned()),
            None => Self::Expression(expression),
        }
    }
}

#[derive(Debug)]
struct Selector {
    written: String,
    way: Way,
}

impl Selector {
    fn parse(written: &Value) -> Result<Self, String> {
        let written = written.as_str().unwrap_or_default();
        let source = written.trim().strip_prefix("{{");
        let way = match source.and_then(|source| source.strip_suffix("}}")) {
            Some(source) => Way::of_expression(compile(source)?),
            None if written.starts_with('/') => Way::of_pointer(written),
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
            way,
        })
    }

    fn value<'v>(&'v self, item: &BodyItem<'v>) -> Result<Option<Found<'v>>, String> {
        match &self.way {
            Way::Constant(text) => Ok(Some(Found::Text(text))),
            Way::Pointer(parts) => {
                let part = item.json.pointer(parts);
                Ok(part.map(|part| part.as_str().map_or(Found::Part(part), Found::Text)))
            }
            Way::Expression(expression) => {
                let value = expression
                    .eval(item.variables())
                    .map_err(|e| self.failure(&e))?;
                let json = (!value.is_undefined())
                    .then(|| serde_json::to_value(value).map(Found::Computed));
                json.transpose().map_err(|e| self.failure(&e))
            }
        }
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
pub(crate) struct Selectors(Vec<Selector>);

impl TryFrom<Value> for Selectors {
    type Error = String;

    fn try_from(written: Value) -> Result<Self, String> {
        let places = as_list(&written).iter().map(Selector::parse);
        places.collect::<Result<_, _>>().map(Self)
    }
}

impl Selectors {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first value that `wanted` accepts.
    fn first<'v>(
        &'v self,
        item: &BodyItem<'v>,
        wanted: impl Fn(&Found<'v>) -> bool,
    ) -> Result<Option<Found<'v>>, String> {
        for place in &self.0 {
            if let Some(value) = place.value(item)?.filter(&wanted) {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    pub(crate) fn find(&self, item: &BodyItem<'_>) -> Result<Option<Value>, String> {
        Ok(self.first(item, Found::is_set)?.map(Found::into_json))
    }

    /// The first place that has no value, or null.
    pub(crate) fn missing(&self, item: &BodyItem<'_>) -> Option<impl fmt::Display + use<'_>> {
        self.0
            .iter()
            .find(|place| !matches!(place.value(item), Ok(Some(value)) if !value.is_null()))
    }

    pub(crate) fn has_null(&self, item: &BodyItem<'_>) -> Result<bool, String> {
        Ok(self.first(item, Found::is_null)?.is_some())
    }

    /// Whether any place has a value that is true in a condition: not false, null, 0 or empty.
    pub(crate) fn holds(&self, item: &BodyItem<'_>) -> Result<bool, String> {
        Ok(self.first(item, Found::is_true)?.is_some())
    }

    pub(crate) fn text<'v>(&'v self, item: &BodyItem<'v>) -> Result<Option<Cow<'v, str>>, String> {
        Ok(self.first(item, Found::is_set)?.map(Found::into_text))
    }

    /// The time at these places, in ms since 1970.
    pub(crate) fn time(&self, item: &BodyItem<'_>) -> Result<Option<i64>, String> {
        let Some(text) = self.text(item)? else {
            return Ok(None);
        };
        match times::parse(&text, item.context.arrived_ms) {
            Some(at_ms) => Ok(Some(at_ms)),
            None => Err(format!("{text:?} at {self} is not a time")),
        }
    }

    /// Like [`Self::time`], but without the year 1, which Go writes for a time that is not set.
    pub(crate) fn time_if_set(&self, item: &BodyItem<'_>) -> Result<Option<i64>, String> {
        Ok(self.time(item)?.filter(|ms| *ms > 0))
    }

    /// The duration at these places, in ms: a number of seconds, or a text such as `3h59m`.
    pub(crate) fn duration(&self, item: &BodyItem<'_>) -> Result<Option<i64>, String> {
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
pub(crate) fn as_list(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

pub(crate) fn as_text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}
