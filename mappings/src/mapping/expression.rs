//! Compiles the expressions of a mapping, and finds out what they read.

use std::{collections::BTreeMap, sync::LazyLock};

use minijinja::{Environment, Expression, UndefinedBehavior};
use xxhash_rust::xxh3::xxh3_64;

use super::{filters, providers};
use crate::split::document::Node;

/// The only names that an expression may use. Without `range` and other functions, an expression has no way to loop
/// over anything but the item, the tables and its own literals.
pub(super) const VARIABLES: [&str; 4] = ["item", "scenario", "tables", "object"];

static LANGUAGE: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut language = Environment::new();
    // Like a pointer, `item.a.b` has no value if `a` is missing.
    language.set_undefined_behavior(UndefinedBehavior::Chainable);
    language.set_debug(false);
    language.add_filter("fingerprint", |value: &minijinja::Value| {
        fingerprint(&sorted_json(value))
    });
    language.add_filter("_as_number", as_number);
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

/// `value` in JSON, with sorted keys.
fn sorted_json(value: &minijinja::Value) -> String {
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

/// Compiles an expression, and checks its names. minijinja would notice a wrong name only when an alert needs it.
pub(super) fn compile(formula: &str) -> Result<Expression<'static, 'static>, String> {
    let expression = LANGUAGE.compile_expression_owned(with_numeric_comparisons(formula));
    let expression = expression.map_err(|error| error.to_string())?;
    let mut variables = expression.undeclared_variables(false).into_iter();
    if let Some(name) = variables.find(|name| !VARIABLES.contains(&name.as_str())) {
        return Err(format!("unknown variable {name}: write item.{name}"));
    }
    let code = without_literals(formula).replace('|', " | ");
    if let Some(name) = called_method(&code) {
        return Err(format!(
            "unknown method {name}: use a filter or a test, as in item.name | lower, or item.name is startingwith('web')"
        ));
    }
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

/// Makes `item.level < 10` hold for the text "3", too. For minijinja, each text is greater than all numbers, so a shipper that
/// quotes numbers would silently turn findings into skipped records, or the reverse.
fn with_numeric_comparisons(formula: &str) -> String {
    let is_code =
        |at| without_literals(&formula[..=at]).len() > without_literals(&formula[..at]).len();
    let mut code = String::new();
    for (at, c) in formula.char_indices() {
        if matches!(c, '<' | '>') && is_code(at) {
            let operand = formula[at + 1..].trim_start_matches(['=', ' ', '-']);
            if operand.starts_with(|c: char| c.is_ascii_digit()) {
                code.push_str("|_as_number ");
            }
        }
        code.push(c);
    }
    code
}

/// The number in a text. Any other value stays as it is.
fn as_number(value: minijinja::Value) -> minijinja::Value {
    let number = value
        .as_str()
        .and_then(|text| text.trim().parse::<f64>().ok());
    number
        .filter(|number| number.is_finite())
        .map_or(value, Into::into)
}

/// The first name between a dot and a parenthesis. Values have no methods.
fn called_method(code: &str) -> Option<&str> {
    code.split('.').skip(1).find_map(|after_dot| {
        let (name, _) = after_dot.split_once('(')?;
        let is_name = !name.is_empty() && name.chars().all(|c| c.is_alphabetic() || c == '_');
        is_name.then_some(name)
    })
}

/// Removes the content of string literals.
fn without_literals(formula: &str) -> String {
    let mut code = String::new();
    let mut quote = None;
    let mut chars = formula.chars();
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

/// Each use of a variable, with the attributes that follow it: `item.a.b[0].c` is `["item", "a", "b"]`. The list may have
/// too many, but never too few. minijinja's own analysis misses a variable that is sliced.
pub(super) fn used_paths(formula: &str) -> Vec<Vec<String>> {
    let code = without_literals(formula);
    let chains = code.split(|c: char| !c.is_alphanumeric() && !"_.".contains(c));
    let paths = chains.map(|chain| {
        let names = chain.split('.');
        let is_name = |name: &&str| name.starts_with(|c: char| !c.is_ascii_digit());
        Vec::from_iter(names.take_while(is_name).map(str::to_owned))
    });
    paths
        .filter(|path| {
            path.first()
                .is_some_and(|name| VARIABLES.contains(&&**name))
        })
        .collect()
}

#[test]
fn each_use_of_a_variable_is_found() {
    for (formula, expected) in [
        ("item.a.b > 1 or item.c", "item.a.b item.c"),
        ("item.a[0].b ~ item.list.0.c", "item.a item.list"),
        ("item.message[:10]", "item.message"),
        ("item['a'] | lookup(item . b)", "item item"),
        ("(item.a).b.item", "item.a"),
        (
            "tables.hosts[item.ip] or object",
            "tables.hosts item.ip object",
        ),
        ("'item.a' ~ \"tables\"", ""),
    ] {
        let found = Vec::from_iter(used_paths(formula).iter().map(|path| path.join(".")));
        assert_eq!(found.join(" "), expected, "{formula}");
    }
}

#[test]
fn a_number_in_a_text_is_compared_as_a_number() {
    let item = serde_json::json!({"level": "3", "count": 3, "tag": "a<1"});
    let variables =
        minijinja::Value::from(minijinja::value::Serde(serde_json::json!({"item": item})));
    for (formula, expected) in [
        ("item.level < 10", true),
        ("item.level>=10", false),
        ("item.level > -0.5 and item.level <= 3", true),
        ("item.count < 10 and item.tag | length > 2", true),
        ("item.missing > 1", false),
        ("item.tag == 'a<1'", true),
        ("item.level < '10'", false),
    ] {
        let result = compile(formula).unwrap().eval(&variables).unwrap();
        assert_eq!(result.is_true(), expected, "{formula}");
    }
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

#[test]
fn a_method_is_rejected_before_a_record_needs_it() {
    let error = compile("item.name.startswith('pack_')").unwrap_err();
    assert!(error.starts_with("unknown method startswith"), "{error}");
    for formula in [
        "item.name is startingwith('a.b(')",
        "item.a and (item.b or 1.5 * (2 + item.c))",
        "item.a|default(1)",
    ] {
        assert!(compile(formula).is_ok(), "{formula}");
    }
}
