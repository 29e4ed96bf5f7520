//! The filters, tests and operators that expressions take from minijinja, and those that we add or replace.

use std::{collections::BTreeMap, sync::LazyLock};

use minijinja::{Environment, Error, ErrorKind, Expression, UndefinedBehavior, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    filters, providers,
    values::{Comparison, is_missing, is_true, shown},
};
use crate::split::document::Node;

/// The test that `selectattr` and `rejectattr` use if they name none.
pub(super) const TRUE_IN_CONDITION: &str = "_holds";

pub(super) static LANGUAGE: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut language = Environment::new();
    language.set_undefined_behavior(UndefinedBehavior::Chainable);
    language.set_debug(false);
    add_filters(&mut language);
    replace_tests(&mut language);
    language
});

fn add_filters(language: &mut Environment<'_>) {
    language.add_filter("fingerprint", |value: &Value| {
        fingerprint(&sorted_json(value))
    });
    language.add_filter("lookup", filters::lookup);
    language.add_filter("forwarded_for", filters::forwarded_for);
    language.add_filter("parsed_apache_client", filters::parsed_apache_client);
    language.add_filter("attack_rule", filters::attack_rule);
    language.add_filter("names_rule", filters::names_rule);
    language.add_filter("aws_rule", providers::aws_rule);
    language.add_filter("cloudflare_rule", providers::cloudflare_rule);
    language.add_filter("cloudflare_doubt", providers::cloudflare_doubt);
}

/// Filters such as `selectattr` call tests by their names, and must follow the same rules as the operators.
fn replace_tests(language: &mut Environment<'_>) {
    let failure = |why: String| Error::new(ErrorKind::InvalidOperation, why);
    for (comparison, names) in Comparison::TESTS {
        for name in names {
            language.add_test(*name, move |left: &Value, right: &Value| {
                comparison.holds(left, right).map_err(|_| {
                    let (left, right) = (shown(left), shown(right));
                    failure(format!("{left} cannot be compared with {right}"))
                })
            });
        }
    }
    language.add_test("none", is_missing);
    language.add_test("undefined", is_missing);
    language.add_test("defined", |value: &Value| !is_missing(value));
    language.add_test(TRUE_IN_CONDITION, move |value: &Value| {
        is_true(value).map_err(|_| failure(format!("{} is neither true nor false", shown(value))))
    });
}

/// `kind` is `filter` or `test`.
pub(super) fn check_exists(kind: &str, name: &str) -> Result<(), String> {
    match LANGUAGE.empty_state().perform_test(kind, &[name.into()]) {
        Ok(true) => Ok(()),
        _ => Err(format!("unknown {kind} {name}")),
    }
}

/// An operator that minijinja applies to the variables `a` to `d`.
pub(super) fn operator(formula: &'static str) -> Expression<'static, 'static> {
    let compiled = LANGUAGE.compile_expression(formula);
    compiled.expect("the formula is one of ours")
}

/// What a filter needs of its input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FilterInput {
    /// A text, a number or a boolean. A missing value stays missing.
    Scalar,
    /// A list of those.
    Scalars,
    /// A list, whose elements count as numbers if all spell one.
    Numbers,
    /// A missing value leaves a hole in the result.
    Whole,
    Any,
}

impl FilterInput {
    pub(super) fn of(filter: &str, has_arguments: bool) -> Self {
        match filter {
            // Their argument is the result for a missing value.
            "int" | "float" if has_arguments => Self::Any,
            "lower" | "upper" | "title" | "capitalize" | "trim" | "replace" | "split" | "lines"
            | "indent" | "escape" | "e" | "safe" | "int" | "float" | "round" | "abs" => {
                Self::Scalar
            }
            "join" => Self::Scalars,
            "min" | "max" | "sum" if !has_arguments => Self::Numbers,
            "fingerprint" | "string" => Self::Whole,
            _ => Self::Any,
        }
    }
}

/// 16 hexadecimal digits. They are stored in the ids of checks, so they must be the same in all releases.
pub(crate) fn fingerprint(text: &str) -> String {
    format!("{:016x}", xxh3_64(text.as_bytes()))
}

/// `value` in JSON, with sorted keys.
fn sorted_json(value: &Value) -> String {
    // Labels are an object of texts, which needs no copy.
    let labels = value.downcast_object_ref::<Node>().and_then(|node| {
        let texts = node
            .get()
            .fields()
            .map(|(name, value)| Some((name, value.as_str()?)));
        texts.collect::<Option<BTreeMap<_, _>>>()
    });
    if let Some(labels) = labels {
        return serde_json::to_string(&labels).unwrap_or_default();
    }
    let mut json = serde_json::to_value(value).unwrap_or_default();
    json.sort_all_objects();
    json.to_string()
}

#[test]
fn a_fingerprint_is_that_of_sorted_json() {
    for (json, sorted) in [
        (
            r#"{"b":"x","a":"1","a":"\u00e9\n"}"#,
            r#"{"a":"é\n","b":"x"}"#,
        ),
        (
            r#"{"b":"x","a":{"d":1,"c":null}}"#,
            r#"{"a":{"c":null,"d":1},"b":"x"}"#,
        ),
        ("{ }", "{}"),
    ] {
        let value = Node::parse(json).unwrap().get().to_variable();
        assert_eq!(sorted_json(&value), sorted);
    }
}
