use serde_json::json;

use super::*;
use crate::split::document::Node;

/// The value, followed by the effect and the name of its gap; or the error.
fn result_of(formula: &str, purpose: Purpose) -> String {
    let item = json!({
        "n": 3, "quoted": "3", "word": "high", "empty": "", "nothing": null, "no": "false", "zero": "0", "version": "1.10",
        "list": [3], "codes": ["7", 8], "wrapped": [false], "id.h": "a", "map": {"7": "x", "k": null},
        "rules": [{"level": "9", "off": "false"}, {"level": 10, "off": true}, {}], "texts": ["a", null, "b"],
    });
    let item = Node::of(&item);
    let scope = Scope {
        item: Some(item.get()),
        ..Scope::default()
    };
    let expression = Expression::parse(formula).unwrap();
    match expression.evaluate(&scope, purpose) {
        Ok(Outcome { value, gap: None }) => json!(value).to_string(),
        Ok(Outcome {
            value,
            gap: Some(gap),
        }) => format!("{} {:?} {}", json!(value), gap.effect, gap.place.name),
        Err(why) => why,
    }
}

#[track_caller]
fn check(purpose: Purpose, cases: &[(&str, &str)]) {
    let found = Vec::from_iter(
        cases
            .iter()
            .map(|(formula, _)| (*formula, result_of(formula, purpose))),
    );
    let wrong = Vec::from_iter(
        found
            .iter()
            .zip(cases)
            .filter(|(found, case)| found.1 != case.1),
    );
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn quoted_numbers_and_booleans_count_as_what_they_spell() {
    check(
        Purpose::Value,
        &[
            (
                "item.quoted < 10 and 10 > item.quoted and item.quoted >= item.n",
                "true",
            ),
            (
                "item.quoted == 3 and item.n == '3' and item.quoted != 4 and item.quoted == 3.0",
                "true",
            ),
            (
                "item.quoted < '10' and 1 < item.quoted <= 3 and item.quoted is gt 2",
                "true",
            ),
            (
                "item.quoted in [1102, 3] and item.n in ['3'] and 7 in item.codes and item.quoted not in [4]",
                "true",
            ),
            (
                "7 in item.map and item.map[7] == 'x' and {3: 'y'}[item.quoted] == 'y'",
                "true",
            ),
            ("item.no == false and item.zero != true", "true"),
            ("item.quoted * 2 + item.quoted - -1", "10"),
            (
                "[item.quoted + item.quoted, item.quoted + item.word]",
                "[6,\"3high\"]",
            ),
            ("item.word | join(';')", "\"high\""),
            ("[item.quoted, 10, item.nothing] | max", "10 Passed nothing"),
            (
                "item.rules | selectattr('level', 'ge', 9) | list | length",
                "2",
            ),
            ("item.rules | rejectattr('off') | list | length", "2"),
            ("item.version == '1.1' or item.empty == 3", "false"),
            (
                "'2027-01-02' > '2026-12-31' and item.word in [1, 'high']",
                "true",
            ),
            ("item.zero or 'none'", "\"0\""),
        ],
    );
    check(
        Purpose::Condition,
        &[
            ("item.no", "false"),
            ("item.zero or item.no", "false"),
            ("not item.zero", "true"),
            ("item.word", "true"),
        ],
    );
}

#[test]
fn values_without_a_common_type_are_an_error() {
    check(
        Purpose::Value,
        &[
            (
                "item.word < 10",
                r#"word is "high", which cannot be compared with 10"#,
            ),
            (
                "10 == item.word",
                r#"word is "high", which cannot be compared with 10"#,
            ),
            (
                "item.word not in [1, 2]",
                r#"word is "high", which cannot be compared with [1,2]"#,
            ),
            (
                "item.list != 'a'",
                r#"list is [3], which cannot be compared with "a""#,
            ),
            (
                "item.list > 1",
                "list is [3], which cannot be compared with 1",
            ),
            (
                "item.list | lower",
                "list is [3], which is not a single value",
            ),
            (
                "'a' ~ item.map",
                r#"map is {"7":"x","k":null}, which is not a single value"#,
            ),
            (
                "item.map[item.list]",
                "list is [3], which is not a single value",
            ),
            (
                "[item.list] | join",
                "a value is [3], which is not a single value",
            ),
            (
                "item.list is startingwith '['",
                "list is [3], which is not a single value",
            ),
            ("item.list * 2", "list is [3], which is not a number"),
            (
                "item.word < 'medium'",
                r#"word is "high", which cannot be compared with "medium""#,
            ),
            (
                "not item.wrapped",
                "wrapped is [false], which is neither true nor false",
            ),
            ("item.map | lookup('z') > 1", "map gives no value"),
        ],
    );
}

#[test]
fn a_result_names_the_missing_value_that_it_depends_on() {
    check(
        Purpose::Value,
        &[
            ("item.gone < 30", "null Unknown gone"),
            (
                "not item.nothing.deeper > 30",
                "null Unknown nothing.deeper",
            ),
            ("item.gone | int * 3", "null Unknown gone"),
            ("'a' if item.gone > 1 else 'b'", "null Unknown gone"),
            ("item.gone > 1 or item.n == 4", "null Unknown gone"),
            ("item.gone > 1 and item.n == 3", "null Unknown gone"),
            ("item.gone != 'alert'", "true Compared gone"),
            (
                "item.nothing | lower not in ['none']",
                "true Compared nothing",
            ),
            ("item.gone | length == 0", "true Compared gone"),
            ("item.gone is startingwith 'a'", "false Compared gone"),
            ("item.rules[2].level == 1", "false Compared rules[2].level"),
            ("not item.gone", "true Passed gone"),
            ("item.nothing | lower", "null Passed nothing"),
            ("item.word ~ ':' ~ item.nothing", "\"high:\" Hole nothing"),
            (
                "item.word ~ (':' ~ item.gone if item.gone)",
                "\"high\" Passed gone",
            ),
        ],
    );
}

#[test]
fn a_field_that_is_not_needed_or_is_expected_to_be_missing_leaves_no_gap() {
    check(
        Purpose::Value,
        &[
            ("item.n == 3 or item.gone > 1", "true"),
            ("item.gone > 1 or item.n == 3", "true"),
            ("item.gone != 'a' or item.n == 3", "true"),
            ("item.gone > 1 and item.n == 4", "false"),
            ("item.nothing is not defined or item.nothing < 30", "true"),
            (
                "item.gone is none and item.gone == none and item.gone is not string",
                "true",
            ),
            ("item.gone in ['', none] and 'k' not in item.map", "true"),
            (
                "item.nothing | default(0) < 30 and item.gone | int(1) == 1",
                "true",
            ),
            ("'a' in (item.gone or [])", "false"),
            ("not (item.n if item.gone else item.nothing)", "true"),
            ("item.texts | join(',')", "\"a,,b\""),
            ("item['id.h'] ~ item.word[:2]", "\"ahi\""),
        ],
    );
}

#[test]
fn each_use_of_the_item_is_found() {
    for (formula, expected) in [
        ("item.a.b > 1 or item.c", "a/b c"),
        ("item.a[0].b ~ item.list.0.c", "a list"),
        ("item.message[:10]", "message"),
        ("item['id.h'] | lookup(item . b)", "id.h b"),
        ("(item.a).b.item", "a/b/item"),
        ("tables.hosts[item.ip] or item[object]", "ip "),
        ("'item.a' ~ \"tables\"", ""),
    ] {
        let paths = Expression::parse(formula).unwrap().inputs.paths;
        let found = Vec::from_iter(paths.iter().map(|path| path.join("/")));
        assert_eq!(found.join(" "), expected, "{formula}");
    }
}

#[test]
fn a_wrong_name_is_rejected_before_a_record_needs_it() {
    for (formula, expected) in [
        ("item.name.startswith('pack_')", "unknown method startswith"),
        ("false and range(9)", "unknown function range"),
        ("false and item.a | lowre", "unknown filter lowre"),
        ("item.a is not big", "unknown test big"),
        (
            "shop",
            "unknown variable shop: write item.shop for a field, or 'shop' for a text",
        ),
    ] {
        let error = Expression::parse(formula).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}
