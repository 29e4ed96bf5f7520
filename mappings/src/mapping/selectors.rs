//! Finds a value in a tool's JSON, by a JSON pointer or by an expression of minijinja.

use std::{borrow::Cow, cell::OnceCell, fmt, sync::Arc};

use itertools::Itertools as _;
use minijinja::{
    Expression,
    value::{Object, Serde, ValueKind},
};
use serde::Deserialize;
use serde_json::Value;

use super::{
    Mapping,
    expression::{VARIABLES, compile, used_paths},
    tables::Tables,
};
use crate::{
    split::document::{Node, NodeRef},
    times,
};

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
    tables: &'v Tables,
    /// The object that is being read, once it is known.
    object: Option<&'v str>,
    /// Made when the first expression runs.
    variables: OnceCell<minijinja::Value>,
}

impl<'v> BodyItem<'v> {
    pub(crate) fn new(json: NodeRef<'v>, mapping: &'v Mapping, context: ItemContext<'v>) -> Self {
        Self {
            json,
            context,
            tables: &mapping.tables,
            object: None,
            variables: OnceCell::new(),
        }
    }

    /// The same item, in whose expressions the variable `object` has this value.
    pub(crate) fn about(&self, object: &'v str) -> Self {
        Self {
            object: Some(object),
            variables: OnceCell::new(),
            ..*self
        }
    }

    fn variables(&self) -> minijinja::Value {
        let variables = self.variables.get_or_init(|| {
            minijinja::Value::from_object(Variables([
                self.json.to_variable(),
                self.context.scenario.into(),
                self.tables.variable.clone(),
                self.object.map(Into::into).unwrap_or_default(),
            ]))
        });
        variables.clone()
    }
}

/// The values of [`VARIABLES`].
#[derive(Debug)]
struct Variables([minijinja::Value; VARIABLES.len()]);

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

    /// The different elements of a list that are set. Any other value is a list of one.
    fn into_texts(self) -> Vec<Cow<'v, str>> {
        if let Self::Text(text) = self {
            return vec![text.into()];
        }
        let elements = match self.into_json() {
            Value::Array(elements) => elements,
            other => vec![other],
        };
        let set = elements
            .into_iter()
            .map(Self::Computed)
            .filter(Self::is_set);
        set.map(Self::into_text).unique().collect()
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

#[derive(Debug)]
struct Selector {
    written: String,
    way: Way,
    /// What it reads, as in [`used_paths`].
    paths: Vec<Vec<String>>,
}

impl Selector {
    fn parse(written: &Value) -> Result<Self, String> {
        let written = written.as_str().unwrap_or_default();
        let formula = written.trim().strip_prefix("{{");
        match formula.and_then(|formula| formula.strip_suffix("}}")) {
            Some(formula) => Self::of_expression(written, formula),
            None if written.starts_with('/') => Ok(Self::of_pointer(written)),
            None => Err(
                "write a JSON pointer such as /labels/instance, an expression such as \
                 {{ item.labels.instance }}, or a list of them"
                    .to_owned(),
            ),
        }
    }

    fn of_pointer(written: &str) -> Self {
        let parts = written.split('/').skip(1);
        let parts = Vec::from_iter(parts.map(|part| part.replace("~1", "/").replace("~0", "~")));
        Self {
            written: written.to_owned(),
            paths: vec![[&["item".to_owned()], &parts[..]].concat()],
            way: Way::Pointer(parts),
        }
    }

    fn of_expression(written: &str, formula: &str) -> Result<Self, String> {
        let expression = compile(formula)?;
        let paths = used_paths(formula);
        let constant = paths.is_empty().then(|| expression.eval(()).ok()).flatten();
        Ok(Self {
            written: written.to_owned(),
            way: match constant.as_ref().and_then(minijinja::Value::as_str) {
                Some(text) => Way::Constant(text.to_owned()),
                None => Way::Expression(expression),
            },
            paths,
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
                let json = match value.kind() {
                    ValueKind::Undefined => return Ok(None),
                    ValueKind::Bool => Ok(value.is_true().into()),
                    ValueKind::String => Ok(value.as_str().into()),
                    _ => serde_json::to_value(value),
                };
                Ok(Some(Found::Computed(json.map_err(|e| self.failure(&e))?)))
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

    /// For each use of this variable, the attributes that follow it.
    pub(super) fn paths_in(&self, variable: &str) -> impl Iterator<Item = &[String]> {
        let all = self.0.iter().flat_map(|selector| &selector.paths);
        all.filter(move |path| path[0] == variable)
            .map(|path| &path[1..])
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

    /// Passes each element of the list at these places to `visit`. Any other value is a list of one. Returns `false` if there is none.
    pub(crate) fn for_each_element(
        &self,
        item: &BodyItem<'_>,
        visit: &mut dyn FnMut(NodeRef<'_>),
    ) -> Result<bool, String> {
        let computed;
        let list = match self.first(item, Found::is_set)? {
            None => return Ok(false),
            Some(Found::Part(part)) => part,
            Some(other) => {
                computed = Node::of(&other.into_json());
                computed.get()
            }
        };
        match list.elements() {
            Some(elements) => elements.for_each(visit),
            None => visit(list),
        }
        Ok(true)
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

    /// Like [`Self::text`], but a list has several texts. The result is empty if the only values are lists without texts, and `None`
    /// if there is no value at all.
    pub(crate) fn texts<'v>(
        &'v self,
        item: &BodyItem<'v>,
    ) -> Result<Option<Vec<Cow<'v, str>>>, String> {
        let mut texts: Option<Vec<_>> = None;
        for place in &self.0 {
            if let Some(value) = place.value(item)?.filter(Found::is_set)
                && !texts.insert(value.into_texts()).is_empty()
            {
                break;
            }
        }
        Ok(texts)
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
