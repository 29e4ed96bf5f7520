//! Tests which Rust types stand for which Avro types, in both directions. The reports of users can have any of them.

use std::{collections::BTreeMap, fmt::Debug};

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct One<T> {
    field: T,
}

/// A record with one field of the type `kind`.
fn record_of(kind: Value) -> Arc<Schema> {
    let text = json!({"type": "record", "name": "R", "namespace": "n", "fields": [{"name": "field", "type": kind}]});
    Arc::new(Schema::parse(1, &text.to_string()).unwrap())
}

fn encoded<T: Serialize>(schema: &Arc<Schema>, field: T) -> Result<Vec<u8>, AvroError> {
    let mut value = Encoder::new(Arc::clone(schema)).encode(&One { field })?;
    Ok(value.split_off(wire::HEADER_LEN))
}

#[track_caller]
fn assert_both_ways<T: Debug + PartialEq + Serialize + DeserializeOwned>(
    kind: Value,
    field: T,
    datum: &[u8],
) {
    let schema = record_of(kind);
    assert_eq!(encoded(&schema, &field).as_deref(), Ok(datum));
    assert_eq!(nested::read(&schema.types, datum), Ok(One { field }));
}

fn point() -> Value {
    json!({"type": "record", "name": "Point", "fields": [
        {"name": "x", "type": "int"}, {"name": "label", "type": ["null", "string"]}, {"name": "y", "type": "int"},
    ]})
}

#[test]
fn lists_and_maps_are_blocks() {
    let array = json!({"type": "array", "items": "long"});
    assert_both_ways(array.clone(), vec![1, -1], &[4, 2, 1, 0]);
    assert_both_ways(array.clone(), (1, -1), &[4, 2, 1, 0]);
    assert_both_ways(array.clone(), Vec::<i64>::new(), &[0]);
    let map = BTreeMap::from([("k".to_owned(), true)]);
    assert_both_ways(
        json!({"type": "map", "values": "boolean"}),
        map,
        b"\x02\x02k\x01\0",
    );
    // The first of the two blocks has its size.
    let read = nested::read(&record_of(array).types, &longs(&[-1, 1, 5, 1, 6, 0]));
    assert_eq!(read, Ok(One { field: vec![5, 6] }));
}

#[test]
fn a_missing_field_that_cannot_be_null_gets_its_default() {
    let fields = json!([{"name": "x", "type": "int", "default": 3}, {"name": "y", "type": "int"}]);
    let schema = record_of(json!({"type": "record", "name": "Point", "fields": fields}));
    assert_eq!(encoded(&schema, json!({"y": 2})), Ok(vec![6, 4]));
}

#[test]
fn fields_may_come_in_any_order_and_optional_ones_may_be_missing() {
    let schema = record_of(point());
    assert_eq!(encoded(&schema, json!({"y": 2, "x": 1})), Ok(vec![2, 0, 4]));
    for (wrong, why) in [
        (json!({"x": 1}), "\"y\" is missing"),
        (json!({"x": 1, "y": 2, "z": 3}), "no field \"z\""),
        (json!({"x": 1, "y": 1_i64 << 31}), "out of range"),
        (json!({"x": 1, "y": "2"}), "does not fit"),
    ] {
        let error = encoded(&schema, wrong).unwrap_err();
        assert!(
            matches!(&error, AvroError::Encode(text) if text.contains(why)),
            "{error}"
        );
    }
}

#[test]
fn the_variants_of_an_enum_are_the_branches_of_a_union() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Place {
        Null,
        Long(i64),
        #[serde(rename = "n.Point")]
        Point {
            x: i32,
            y: i32,
        },
    }
    let union = json!(["null", "long", point()]);
    assert_both_ways(union.clone(), Place::Null, &[0]);
    assert_both_ways(union.clone(), Some(Place::Long(1)), &[2, 2]);
    assert_both_ways(union, Place::Point { x: 1, y: 2 }, &[4, 2, 0, 4]);
}

#[test]
fn a_value_gets_the_branch_that_fits_it_best() {
    let schema = record_of(json!(["float", "double", "int", "long"]));
    assert_eq!(encoded(&schema, 1_i32), Ok(vec![4, 2]));
    assert_eq!(encoded(&schema, 1_i64), Ok(vec![6, 2]));
    assert_eq!(encoded(&schema, 1_f64).unwrap()[0], 2);
    assert!(encoded(&schema, "1").is_err());
}

#[test]
fn decimals_and_durations_are_converted() {
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2});
    assert_both_ways(decimal.clone(), "1.28".to_owned(), &[4, 0, 128]);
    assert_both_ways(decimal.clone(), "-0.01".to_owned(), &[2, 255]);
    assert_both_ways(decimal, 0.5, &[2, 50]);
    let fixed = json!({"type": "fixed", "name": "F", "size": 2, "logicalType": "decimal", "precision": 4, "scale": 0});
    assert_both_ways(fixed.clone(), -2_i64, &[255, 254]);
    assert!(encoded(&record_of(fixed), 1 << 15).is_err());
    let duration = json!({"type": "fixed", "name": "D", "size": 12, "logicalType": "duration"});
    let datum = [1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0];
    assert_both_ways(duration.clone(), (1, 2, 3), &datum);
    assert_both_ways(
        duration,
        json!({"months": 1, "days": 2, "milliseconds": 3}),
        &datum,
    );
}

#[test]
fn the_depth_of_a_datum_is_limited() {
    let schema = Schema::parse(1, &linked_list().to_string()).unwrap();
    // Each node is a record and a union.
    for (nodes, is_read) in [(32, true), (33, false)] {
        let datum = [vec![2; nodes - 1], vec![0]].concat();
        assert_eq!(
            nested::read::<Value>(&schema.types, &datum).is_ok(),
            is_read
        );
    }
}

#[test]
fn a_record_that_always_contains_itself_is_refused() {
    let text = json!({"type": "record", "name": "R", "fields": [{"name": "inner", "type": "R"}]});
    assert!(matches!(
        Schema::parse(1, &text.to_string()),
        Err(AvroError::Schema(_))
    ));
}

fn answer(name: &str) -> Value {
    json!({"type": "record", "name": name, "fields": [{"name": "code", "type": ["null", "int"]}]})
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Answer {
    Accepted,
    Refused { code: Option<i32> },
    Long(i64),
}

#[test]
fn a_variant_needs_no_namespace() {
    let time = json!({"type": "long", "logicalType": "timestamp-millis"});
    let union = json!(["null", answer("Accepted"), answer("Refused"), time]);
    assert_both_ways(union.clone(), Answer::Accepted, &[2, 0]);
    let refused = Answer::Refused { code: Some(1) };
    assert_both_ways(union.clone(), Some(refused), &[4, 2, 2]);
    assert_both_ways(union, Answer::Long(1), &[6, 2]);
}

#[test]
fn an_error_in_a_rust_type_says_what_to_change() {
    let namesakes = json!([answer("a.Refused"), answer("b.Refused")]);
    for (union, advice) in [
        (
            json!([answer("Accepted"), answer("Timeout")]),
            "give the enum a variant `Timeout`",
        ),
        (namesakes.clone(), "#[serde(rename = \"b.Refused\")]"),
    ] {
        let schema = record_of(union);
        let decoder = Decoder::<One<Answer>>::new(schema.text()).unwrap();
        let error = decoder.decode(&schema, &[2, 0]).unwrap_err().to_string();
        for part in ["the Rust type `", "field `field`", advice] {
            assert!(error.contains(part), "{error}");
        }
    }
    let error = encoded(&record_of(namesakes), Answer::Refused { code: None }).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("after one of a.Refused, b.Refused"),
        "{error}"
    );
}

#[test]
fn json_names_the_branch_where_there_is_a_choice() {
    let labels = json!({"type": "map", "values": "int"});
    for (kind, json, datum) in [
        (
            json!([answer("Accepted"), answer("Refused")]),
            json!({"Refused": {"code": null}}),
            &[2, 0][..],
        ),
        (
            json!(["null", answer("Refused")]),
            json!({"code": null}),
            &[2, 0],
        ),
        (
            json!(["string", labels]),
            json!({"k": 1}),
            b"\x02\x02\x02k\x02\0",
        ),
    ] {
        let schema = record_of(kind);
        assert_eq!(schema.read_json(datum), Ok(json!({"field": json})));
        assert_eq!(encoded(&schema, json).as_deref(), Ok(datum));
    }
}
