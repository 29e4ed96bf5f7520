//! Finds a value in a tool's JSON, by a JSON pointer or by an expression of minijinja.

use std::{borrow::Cow, cell::Cell, fmt};

use itertools::Itertools as _;
use minijinja::value::ValueKind;
use serde::Deserialize;
use serde_json::Value;

use super::{
    Mapping,
    expression::{Effect, Expression, Gap, Inputs, Purpose, Scope, is_missing, shown},
};
use crate::{
    skips::DecidingFields,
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
    tables: &'v minijinja::Value,
    /// The object that is being read, once it is known.
    object: Option<&'v str>,
    /// The set of [`DecidingFields`] that were needed so far, and have had a value.
    pub(crate) present: Cell<u64>,
}

impl<'v> BodyItem<'v> {
    pub(crate) fn new(json: NodeRef<'v>, mapping: &'v Mapping, context: ItemContext<'v>) -> Self {
        Self {
            json,
            context,
            tables: &mapping.tables,
            object: None,
            present: Cell::new(0),
        }
    }

    /// The same item, in whose expressions the variable `object` has this value.
    pub(crate) fn about(&self, object: &'v str) -> Self {
        Self {
            object: Some(object),
            present: self.present.clone(),
            ..*self
        }
    }

    fn scope(&self) -> Scope<'_> {
        Scope {
            item: Some(self.json),
            scenario: self.context.scenario,
            tables: Some(self.tables),
            object: self.object,
            present: Some(&self.present),
        }
    }
}

/// A value that a selector has found. It is not null.
enum Found<'v> {
    /// A text that needs no copy.
    Text(&'v str),
    /// Any other part of the item.
    Part(NodeRef<'v>),
    Computed(Value),
}

impl<'v> Found<'v> {
    /// Blank texts count as missing.
    fn is_set(&self) -> bool {
        match self {
            Self::Text(text) => !is_blank(text),
            Self::Computed(Value::String(text)) => !is_blank(text),
            Self::Computed(value) => !value.is_null(),
            Self::Part(_) => true,
        }
    }

    fn into_json(self) -> Value {
        match self {
            Self::Text(text) => text.into(),
            Self::Part(part) => part.to_json(),
            Self::Computed(value) => value,
        }
    }

    /// Fails for a list or an object.
    fn into_text(self) -> Result<Cow<'v, str>, Value> {
        match self {
            Self::Text(text) => Ok(text.into()),
            other => scalar_text(other.into_json()).map(Cow::Owned),
        }
    }

    /// The elements of a list that are set. Any other value is a list of one.
    fn into_texts(self) -> Result<Vec<Cow<'v, str>>, Value> {
        if let Self::Text(text) = self {
            return Ok(vec![text.into()]);
        }
        let elements = match self.into_json() {
            Value::Array(elements) => elements,
            other => vec![other],
        };
        let set = elements
            .into_iter()
            .map(Self::Computed)
            .filter(Self::is_set);
        set.map(Self::into_text).collect()
    }

    fn has_null_element(&self) -> bool {
        matches!(self, Self::Computed(Value::Array(elements)) if elements.contains(&Value::Null))
    }
}

/// A result, and the missing value that it depends on.
pub(crate) struct Selected<'v, T> {
    pub(crate) value: T,
    pub(crate) gap: Option<Gap<'v>>,
}

#[derive(Debug)]
struct Selector {
    written: String,
    expression: Expression,
    /// The text that an expression without variables gives.
    constant: Option<String>,
}

impl Selector {
    fn parse(written: &Value) -> Result<Self, String> {
        let text = written.as_str().unwrap_or_default();
        let formula = text.trim().strip_prefix("{{");
        let expression = match formula.and_then(|formula| formula.strip_suffix("}}")) {
            Some(formula) => Expression::parse(formula).map_err(|why| match formula.contains("{{") {
                true => "write one expression, and join its parts with ~, as in {{ item.name ~ ' on ' ~ item.host }}".to_owned(),
                false => why,
            })?,
            None if text.starts_with('/') => Expression::of_pointer(parts_of_pointer(text)),
            None => return Err(how_to_write(written)),
        };
        let constant = expression.as_constant();
        Ok(Self {
            written: text.to_owned(),
            constant: constant.and_then(|value| Some(value.as_str()?.to_owned())),
            expression,
        })
    }

    fn value<'v>(&'v self, item: &BodyItem<'v>) -> Result<Selected<'v, Option<Found<'v>>>, String> {
        let certain = |found| Selected {
            value: Some(found),
            gap: None,
        };
        if let Some(text) = &self.constant {
            return Ok(certain(Found::Text(text)));
        }
        if let Some((path, place)) = self.expression.as_field() {
            let Some(part) = item.json.pointer(path).filter(|part| !part.is_null()) else {
                let gap = Some(Gap {
                    place,
                    effect: Effect::Passed,
                });
                return Ok(Selected { value: None, gap });
            };
            item.present.update(|bits| bits | place.bit);
            return Ok(certain(
                part.as_str().map_or(Found::Part(part), Found::Text),
            ));
        }
        let outcome = self.expression.evaluate(&item.scope(), Purpose::Value);
        let outcome = outcome.map_err(|why| self.failure(&why))?;
        let json = match outcome.value.kind() {
            _ if is_missing(&outcome.value) => None,
            ValueKind::Bool => Some(outcome.value.is_true().into()),
            ValueKind::String => Some(outcome.value.as_str().into()),
            _ => Some(serde_json::to_value(&outcome.value).map_err(|why| self.failure(&why))?),
        };
        Ok(Selected {
            value: json.map(Found::Computed),
            gap: outcome.gap,
        })
    }

    fn is_true(&self, item: &BodyItem<'_>) -> Result<Selected<'_, bool>, String> {
        let outcome = self.expression.evaluate(&item.scope(), Purpose::Condition);
        let outcome = outcome.map_err(|why| self.failure(&why))?;
        Ok(Selected {
            value: outcome.value.is_true(),
            gap: outcome.gap,
        })
    }

    /// Only a field can be null. In any other expression, that is the same as missing.
    fn is_null(&self, item: &BodyItem<'_>) -> Result<bool, String> {
        if let Some((path, _)) = self.expression.as_field() {
            return Ok(item.json.pointer(path).is_some_and(NodeRef::is_null));
        }
        let outcome = self.expression.evaluate(&item.scope(), Purpose::Value);
        Ok(outcome.map_err(|why| self.failure(&why))?.value.is_none())
    }

    /// The cause comes first, because messages cut a long text.
    fn failure(&self, error: &dyn fmt::Display) -> String {
        format!("{error}, in {self}")
    }
}

fn parts_of_pointer(pointer: &str) -> Vec<String> {
    let parts = pointer.split('/').skip(1);
    parts
        .map(|part| part.replace("~1", "/").replace("~0", "~"))
        .collect()
}

fn how_to_write(written: &Value) -> String {
    if let Some(formula) = written
        .as_str()
        .filter(|text| text.contains("item.") && !text.contains("{{"))
    {
        return format!("put an expression in braces: \"{{{{ {formula} }}}}\"");
    }
    let constant = match written {
        Value::String(text) if !text.contains("{{") => format!("'{text}'"),
        Value::Number(_) | Value::Bool(_) => written.to_string(),
        _ => "'text'".to_owned(),
    };
    format!(
        "write a JSON pointer such as \"/labels/instance\", an expression such as \"{{{{ item.labels.instance }}}}\", or a list of them; \
         a constant is \"{{{{ {constant} }}}}\""
    )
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

    pub(super) fn inputs(&self) -> impl Iterator<Item = &Inputs> {
        self.0.iter().map(|selector| &selector.expression.inputs)
    }

    /// Adds the fields that these places read to `fields`, so that items note which of them they have.
    pub(super) fn mark_as_deciding(&mut self, fields: &mut DecidingFields) {
        let places = self
            .0
            .iter_mut()
            .flat_map(|selector| &mut selector.expression.places);
        for place in places.filter(|place| !place.is_table) {
            place.bit = fields.add(&place.name);
        }
    }

    /// The first value that is set. The search ends at an unknown one.
    fn first_with_gap<'v>(
        &'v self,
        item: &BodyItem<'v>,
    ) -> Result<Selected<'v, Option<Found<'v>>>, String> {
        for place in &self.0 {
            let found = place.value(item)?;
            if found.value.as_ref().is_some_and(Found::is_set)
                || found.has(Effect::Unknown).is_some()
            {
                return Ok(found);
            }
        }
        Ok(Selected {
            value: None,
            gap: None,
        })
    }

    fn first<'v>(&'v self, item: &BodyItem<'v>) -> Result<Option<Found<'v>>, String> {
        self.if_known(self.first_with_gap(item)?)
    }

    fn if_known<T>(&self, found: Selected<'_, T>) -> Result<T, String> {
        match found.has(Effect::Unknown) {
            Some(gap) => Err(format!("{}, in {self}", gap.cause())),
            None => Ok(found.value),
        }
    }

    fn no_text(&self, value: &Value) -> String {
        format!("{} at {self} is not a single value", shown(value))
    }

    pub(crate) fn find(&self, item: &BodyItem<'_>) -> Result<Option<Value>, String> {
        Ok(self.first(item)?.map(Found::into_json))
    }

    /// Passes each element of the list at these places to `visit`. Any other value is a list of one. Returns `false` if there is none.
    pub(crate) fn for_each_element(
        &self,
        item: &BodyItem<'_>,
        visit: &mut dyn FnMut(NodeRef<'_>),
    ) -> Result<bool, String> {
        let computed;
        let list = match self.first(item)? {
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

    /// The first place that has no value.
    pub(crate) fn missing(&self, item: &BodyItem<'_>) -> Option<impl fmt::Display + use<'_>> {
        let has_value =
            |place: &Selector| place.value(item).is_ok_and(|found| found.value.is_some());
        self.0.iter().find(|place| !has_value(place))
    }

    pub(crate) fn has_null(&self, item: &BodyItem<'_>) -> Result<bool, String> {
        let all = self.0.iter().map(|place| place.is_null(item));
        all.process_results(|mut all| all.any(|is_null| is_null))
    }

    /// Whether any place has a value that is true in a condition: not false, null, 0 or empty. One that is certain removes the gaps of the others.
    pub(crate) fn condition(&self, item: &BodyItem<'_>) -> Result<Selected<'_, bool>, String> {
        let mut any = Selected {
            value: false,
            gap: None,
        };
        for place in &self.0 {
            match place.is_true(item) {
                Ok(found) if found.value && found.gap.is_none() => return Ok(found),
                // An earlier place may guard this one.
                _ if any.value => {}
                Ok(found) if found.value => any = found,
                Ok(found) => any.gap = Gap::worse(any.gap, found.gap),
                Err(why) => return Err(why),
            }
        }
        Ok(any)
    }

    /// Like [`Self::condition`], but fails if the result is unknown.
    pub(crate) fn holds(&self, item: &BodyItem<'_>) -> Result<bool, String> {
        self.if_known(self.condition(item)?)
    }

    pub(crate) fn text_with_gap<'v>(
        &'v self,
        item: &BodyItem<'v>,
    ) -> Result<Selected<'v, Option<Cow<'v, str>>>, String> {
        let Selected { value, gap } = self.first_with_gap(item)?;
        let value = value.map(Found::into_text).transpose();
        Ok(Selected {
            value: value.map_err(|value| self.no_text(&value))?,
            gap,
        })
    }

    pub(crate) fn text<'v>(&'v self, item: &BodyItem<'v>) -> Result<Option<Cow<'v, str>>, String> {
        self.if_known(self.text_with_gap(item)?)
    }

    /// Like [`Self::text`], but the elements of a list are joined with commas.
    pub(crate) fn joined_text<'v>(
        &'v self,
        item: &BodyItem<'v>,
    ) -> Result<Option<Cow<'v, str>>, String> {
        match self.first(item)? {
            None => Ok(None),
            Some(Found::Text(text)) => Ok(Some(text.into())),
            Some(other) => {
                let texts = other.into_texts().map_err(|value| self.no_text(&value))?;
                Ok((!texts.is_empty()).then(|| texts.join(",").into()))
            }
        }
    }

    /// The different ids at these places. The result is empty if the only values are lists without texts, and `None` if there is no
    /// value at all. A text with a hole is no value. There is a gap only if an element is missing, or if the result is empty or unknown.
    pub(crate) fn ids<'v>(
        &'v self,
        item: &BodyItem<'v>,
    ) -> Result<Selected<'v, Option<Vec<Cow<'v, str>>>>, String> {
        let mut none = Selected {
            value: None,
            gap: None,
        };
        for place in &self.0 {
            let Selected { value, gap } = place.value(item)?;
            match (value.filter(Found::is_set), gap.map(|gap| gap.effect)) {
                (_, Some(Effect::Unknown)) => return Ok(Selected { value: None, gap }),
                (None, _) | (_, Some(Effect::Hole)) => {}
                (Some(found), _) => {
                    let lacks_element = found.has_null_element();
                    let mut ids = found.into_texts().map_err(|value| self.no_text(&value))?;
                    if ids.len() > 1 {
                        ids = ids.into_iter().unique().collect();
                    }
                    if !ids.is_empty() {
                        return Ok(Selected {
                            value: Some(ids),
                            gap: gap.filter(|_| lacks_element),
                        });
                    }
                    none = Selected {
                        value: Some(ids),
                        gap: Gap::worse(none.gap, gap),
                    };
                }
            }
        }
        Ok(none)
    }

    /// The time at these places, in ms since 1970.
    pub(crate) fn time(&self, item: &BodyItem<'_>) -> Result<Option<i64>, String> {
        self.time_unless(item, |_| false)
    }

    /// Like [`Self::time`], but 0 is no time, and neither is the year 1, which Go writes for one that is not set. It can be any time ahead.
    pub(crate) fn time_if_set(&self, item: &BodyItem<'_>) -> Result<Option<i64>, String> {
        let time = self.time_unless(item, |at_ms| {
            times::is_unset(at_ms) || at_ms > *times::PLAUSIBLE_MS.end()
        })?;
        Ok(time.filter(|at_ms| *at_ms > 0))
    }

    /// Fails for an implausible time, unless it `is_special`.
    fn time_unless(
        &self,
        item: &BodyItem<'_>,
        is_special: impl Fn(i64) -> bool,
    ) -> Result<Option<i64>, String> {
        let Some(text) = self.text(item)? else {
            return Ok(None);
        };
        match times::parse(&text, item.context.arrived_ms) {
            Some(at_ms) if times::PLAUSIBLE_MS.contains(&at_ms) || is_special(at_ms) => {
                Ok(Some(at_ms))
            }
            Some(_) => Err(format!(
                "{} at {self} is not between the years 1980 and 2200",
                shown(&*text)
            )),
            None => Err(format!("{} at {self} is not a time", shown(&*text))),
        }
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

impl<'v, T> Selected<'v, T> {
    /// The gap, if it has at least this effect.
    pub(crate) fn has(&self, effect: Effect) -> Option<Gap<'v>> {
        self.gap.filter(|gap| gap.effect >= effect)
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

/// A text, a number or a boolean as text. Returns any other value as the error.
pub(crate) fn scalar_text(value: Value) -> Result<String, Value> {
    match value {
        Value::String(text) => Ok(text),
        Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
        other => Err(other),
    }
}
