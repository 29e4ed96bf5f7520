//! Tests each rule by which a value of one schema is read with another.

use super::*;

/// The schema of a record with one field `f`. Without a type, the record has no fields.
fn one_field(field: &Value) -> String {
    let fields = match field {
        Value::Null => json!([]),
        _ if field.get("default").is_some() && field.get("name").is_none() => {
            json!([{"name": "f", "type": field["type"], "default": field["default"]}])
        }
        kind => json!([{"name": "f", "type": kind}]),
    };
    json!({"type": "record", "name": "R", "fields": fields}).to_string()
}

/// Reads a field of the type `written` as `wanted`. The result names the branches of unions.
fn resolve(written: &Value, wanted: &Value, datum: &[u8]) -> Result<Value, AvroError> {
    let writer = Schema::parse_with(1, &one_field(written), &[]).unwrap();
    let decoder = Decoder::<Value>::new(&one_field(wanted)).unwrap();
    // The direct path must come to the same result.
    let direct = decoder.decode(&writer, datum);
    let resolved = decoder.resolve_and_read::<Value>(&writer, datum, &mut Vec::new());
    assert_eq!(direct, resolved);
    Ok(decoder.decode_json(&writer, datum)?["f"].take())
}

#[track_caller]
fn assert_reads(written: Value, wanted: Value, datum: &[u8], expected: Value) {
    assert_eq!(resolve(&written, &wanted, datum), Ok(expected));
}

#[track_caller]
fn assert_rejects(written: Value, wanted: Value, datum: &[u8], why: &str) {
    match resolve(&written, &wanted, datum) {
        Err(AvroError::Unresolvable(text)) => assert!(text.contains(why), "{text}"),
        other => panic!("{other:?}"),
    }
}

/// The bytes that a field gets, for types that JSON cannot hold.
fn resolved_bytes(written: &Value, wanted: &Value, datum: &[u8]) -> Vec<u8> {
    let writer = Schema::parse_with(1, &one_field(written), &[]).unwrap();
    let decoder = Decoder::<IgnoredAny>::new(&one_field(wanted)).unwrap();
    let mut resolved = Vec::new();
    let read = decoder.resolve_and_read::<IgnoredAny>(&writer, datum, &mut resolved);
    read.unwrap();
    resolved
}

/// A record whose only field is an `int` with a default.
fn record(name: &str) -> Value {
    json!({"type": "record", "name": name, "fields": [{"name": "n", "type": "int", "default": 0}]})
}

fn enumeration(name: &str, symbols: &[&str]) -> Value {
    json!({"type": "enum", "name": name, "symbols": symbols})
}

fn fixed(name: &str, size: usize) -> Value {
    json!({"type": "fixed", "name": name, "size": size})
}

fn with(mut schema: Value, attribute: &str, value: Value) -> Value {
    schema[attribute] = value;
    schema
}

fn decimal(scale: u32) -> Value {
    json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": scale})
}

fn fixed_decimal(size: usize, scale: u32) -> Value {
    json!({"type": "fixed", "name": "D", "size": size, "logicalType": "decimal", "precision": 2, "scale": scale})
}

fn time(name: &str) -> Value {
    let is_int = ["date", "time-millis"].contains(&name);
    json!({"type": if is_int { "int" } else { "long" }, "logicalType": name})
}

#[test]
fn branches_are_matched_by_name() {
    let second = &[2, 2];
    let one = json!({"n": 1});
    let written = || json!([record("A"), record("B")]);
    let renamed = with(record("C"), "aliases", json!(["B"]));
    assert_reads(
        written(),
        json!([record("B"), record("A")]),
        second,
        json!({"B": one}),
    );
    assert_reads(
        written(),
        json!([record("A"), renamed]),
        second,
        json!({"C": one}),
    );
    assert_reads(
        written(),
        json!([record("x.A"), record("x.B")]),
        second,
        json!({"B": one}),
    );
    assert_reads(written(), record("B"), second, one.clone());
    let namesakes = json!([record("x.A"), record("y.A"), "null"]);
    assert_reads(
        json!([record("x.A"), record("y.A")]),
        namesakes,
        second,
        json!({"y.A": one}),
    );

    let with_default = with(enumeration("A", &["X"]), "default", json!("X"));
    let enums = json!([with_default, enumeration("B", &["Y"]), "null"]);
    assert_reads(
        json!(["int", enumeration("B", &["Y"])]),
        enums,
        &[2, 0],
        json!({"B": "Y"}),
    );
    let both = json!([fixed("A", 2), fixed("B", 2)]);
    assert_eq!(resolved_bytes(&fixed("B", 2), &both, b"hi"), b"\x02hi");
}

#[test]
fn a_type_counts_as_renamed_only_if_no_other_could_be_meant() {
    let one = json!({"n": 1});
    assert_reads(record("Old"), record("New"), &[2], one.clone());
    assert_reads(
        json!(["null", record("Old")]),
        json!(["null", record("New")]),
        &[2, 2],
        one,
    );
    for (written, wanted) in [
        (
            json!([record("Accepted"), record("Timeout")]),
            record("Accepted"),
        ),
        (
            json!([record("Accepted"), record("Timeout")]),
            json!(["null", record("Accepted")]),
        ),
        (
            json!(["null", record("Timeout")]),
            json!([record("Accepted"), record("Refused")]),
        ),
        (
            json!([record("good.Timeout"), record("bad.Timeout")]),
            record("good.Timeout"),
        ),
        (
            json!(["null", record("Timeout")]),
            json!([record("x.Timeout"), record("y.Timeout")]),
        ),
    ] {
        assert_rejects(written, wanted, &[2, 2], "Timeout as ");
    }
}

#[test]
fn a_value_gets_its_own_type_or_else_the_first_promotion() {
    let seven = &[14];
    assert_eq!(
        resolved_bytes(&json!("int"), &json!(["long", "int"]), seven),
        [2, 14]
    );
    let as_double = [&[2][..], &7_f64.to_le_bytes()].concat();
    assert_eq!(
        resolved_bytes(&json!("long"), &json!(["int", "double"]), seven),
        as_double
    );
    let collections =
        json!([{"type": "array", "items": "int"}, {"type": "map", "values": record("A")}]);
    let map = json!({"type": "map", "values": record("A")});
    assert_reads(map, collections, b"\x02\x02k\x02\0", json!({"k": {"n": 1}}));
    assert_rejects(
        json!("boolean"),
        json!(["null", "int"]),
        &[1],
        "cannot read boolean as [null, int]",
    );
}

#[test]
fn defaults_are_read_as_the_specification_says() {
    let default = |kind: Value, value: Value| json!({"type": kind, "default": value});
    for (kind, value, expected) in [
        (decimal(2), json!("\u{0}\u{c8}"), json!("2.00")),
        (json!(["null", "int"]), json!(5), json!(5)),
        (json!(["string", "null"]), json!(null), json!(null)),
        (
            json!(["int", "long"]),
            json!(1_i64 << 40),
            json!(1_i64 << 40),
        ),
        (record("A"), json!({}), json!({"n": 0})),
        (
            json!({"type": "map", "values": record("A")}),
            json!({"k": {"n": 3}}),
            json!({"k": {"n": 3}}),
        ),
    ] {
        assert_reads(Value::Null, default(kind, value), &[], expected);
    }
    let bytes = |kind, value| resolved_bytes(&Value::Null, &default(kind, value), &[]);
    assert_eq!(bytes(fixed("X", 1), json!("\u{ff}")), [0xff]);
    assert_eq!(bytes(json!("bytes"), json!([1, 255])), [4, 1, 255]);
    assert_eq!(
        bytes(json!("float"), json!("-Infinity")),
        f32::NEG_INFINITY.to_le_bytes()
    );
    assert_rejects(Value::Null, json!("int"), &[], "field `f`: it is missing");
    assert_rejects(
        Value::Null,
        default(json!("bytes"), json!("€")),
        &[],
        "no valid default",
    );
}

#[test]
fn decimals_get_the_scale_of_the_reader() {
    let twelve = b"\x08\x00\x01\xe2\x08";
    let big = json!({"type": "bytes", "logicalType": "big-decimal"});
    assert_reads(decimal(4), decimal(2), twelve, json!("12.34"));
    assert_reads(decimal(4), decimal(5), twelve, json!("12.34000"));
    assert_reads(decimal(4), fixed_decimal(20, 2), twelve, json!("12.34"));
    assert_reads(decimal(4), big.clone(), twelve, json!("12.3400"));
    assert_reads(decimal(4), json!("string"), twelve, json!("12.3400"));
    assert_reads(big, decimal(2), &[6, 2, 5, 2], json!("0.50"));
    assert_reads(
        fixed_decimal(1, 1),
        json!(["null", "string", decimal(2)]),
        &[255],
        json!("-0.10"),
    );
    assert_reads(json!("bytes"), decimal(2), &[2, 55], json!("0.55"));
    assert_rejects(
        decimal(4),
        decimal(1),
        twelve,
        "field `f`: cannot read bytes (decimal with scale 4) as bytes (decimal with scale 1): 12.3400 would lose digits",
    );
    assert_rejects(
        decimal(4),
        fixed_decimal(1, 2),
        twelve,
        "12.3400 is out of range",
    );
    assert_rejects(decimal(41), decimal(2), twelve, "too many digits");
    assert_rejects(json!("string"), decimal(2), b"\x027", "do not match");
}

#[test]
fn an_unusual_decimal_does_not_change_other_types() {
    let schema = json!({"type": "record", "name": "R", "fields": [
        {"name": "usual", "type": decimal(2)},
        {"name": "whole", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9}},
        {"name": "invalid", "type": {"type": "bytes", "logicalType": "decimal", "precision": "9"}},
    ]});
    #[derive(Debug, PartialEq, Deserialize)]
    struct Amounts<'r> {
        usual: f64,
        whole: i64,
        invalid: &'r [u8],
    }
    let schema = Schema::parse(1, &schema.to_string()).unwrap();
    let expected = Amounts {
        usual: 0.55,
        whole: 55,
        invalid: b"7",
    };
    assert_eq!(schema.read(b"\x027\x027\x027"), Ok(expected));
}

#[test]
fn times_get_the_unit_of_the_reader() {
    for (written, wanted, number, expected) in [
        ("timestamp-micros", "timestamp-millis", 1_999, 1),
        ("timestamp-nanos", "timestamp-millis", -1, -1),
        ("timestamp-millis", "timestamp-nanos", 2, 2_000_000),
        ("local-timestamp-micros", "local-timestamp-millis", 3_000, 3),
        ("time-micros", "time-millis", 86_399_000_000, 86_399_000),
        ("time-millis", "time-micros", 4, 4_000),
    ] {
        assert_reads(
            time(written),
            time(wanted),
            &longs(&[number]),
            json!(expected),
        );
    }
    assert_reads(json!("long"), time("timestamp-micros"), &[2], json!(1));
    assert_reads(time("timestamp-micros"), json!("long"), &[2], json!(1));
    for (written, wanted) in [
        ("date", "timestamp-millis"),
        ("time-micros", "timestamp-micros"),
        ("local-timestamp-millis", "timestamp-millis"),
    ] {
        let why = format!("({written}) as long ({wanted}): the units cannot be converted");
        assert_rejects(time(written), time(wanted), &[2], &why);
    }
    let far = longs(&[i64::MAX / 10]);
    assert_rejects(
        time("timestamp-millis"),
        time("timestamp-micros"),
        &far,
        "out of range",
    );
}

#[test]
fn referenced_schemas_and_the_branches_of_a_union_keep_their_units() {
    let money = |scale| json!({"type": "record", "name": "Money", "fields": [{"name": "amount", "type": decimal(scale)}]});
    let decoder = Decoder::<Value>::new(&one_field(&money(2))).unwrap();
    let referring =
        Schema::parse_with(1, &one_field(&json!("Money")), &[money(3).to_string()]).unwrap();
    let pinned = Schema::parse_with(1, referring.text(), &[]).unwrap();
    let union =
        Schema::parse_with(1, &format!(r#"[{}, "null"]"#, one_field(&money(3))), &[]).unwrap();
    for (writer, datum) in [
        (referring, &[2, 10][..]),
        (pinned, &[2, 10]),
        (union, &[0, 2, 10]),
    ] {
        assert_eq!(
            decoder.decode(&writer, datum),
            Ok(json!({"f": {"amount": "0.01"}}))
        );
        assert_eq!(writer.read(datum), Ok(json!({"f": {"amount": "0.010"}})));
    }
}

#[test]
fn what_earlier_releases_read_correctly_is_still_read() {
    let levels = || enumeration("Level", &["LOW", "HIGH"]);
    let numbers = || json!({"type": "array", "items": "int"});
    let map = || json!({"type": "map", "values": "int"});
    assert_reads(json!("long"), json!(["null", "int"]), &[14], json!(7));
    assert_reads(
        json!("double"),
        json!("float"),
        &0.5_f64.to_le_bytes(),
        json!(0.5),
    );
    assert_reads(json!("string"), levels(), b"\x08HIGH", json!("HIGH"));
    assert_reads(fixed("Code", 2), json!("string"), b"de", json!("de"));
    assert_reads(
        map(),
        record("A"),
        b"\x04\x02x\x02\x02n\x04\0",
        json!({"n": 2}),
    );
    assert_eq!(
        resolved_bytes(&json!("string"), &fixed("Code", 2), b"\x04de"),
        b"de"
    );
    assert_eq!(
        resolved_bytes(&numbers(), &json!("bytes"), &[4, 2, 4, 0]),
        [4, 1, 2]
    );
    let infinity = resolved_bytes(&json!("string"), &json!("double"), b"\x06INF");
    assert_eq!(infinity, f64::INFINITY.to_le_bytes());

    assert_rejects(
        json!("long"),
        json!("int"),
        &longs(&[1 << 31]),
        "2147483648 is out of range",
    );
    assert_rejects(
        json!("double"),
        json!("float"),
        &1e300_f64.to_le_bytes(),
        "out of range",
    );
    assert_rejects(
        json!("double"),
        json!("float"),
        &1e-300_f64.to_le_bytes(),
        "out of range",
    );
    assert_rejects(json!("string"), levels(), b"\x02?", "does not fit");
    assert_rejects(json!("string"), json!("double"), b"\x021", "does not fit");
    assert_rejects(fixed("Code", 2), fixed("Code", 3), b"de", "does not fit");
    assert_rejects(fixed("Code", 1), json!("string"), b"\xff", "does not fit");
    assert_rejects(numbers(), json!("bytes"), &[2, 1, 0], "-1 is out of range");
    assert_rejects(
        enumeration("Level", &["NONE"]),
        levels(),
        &[0],
        "no symbol NONE",
    );
}

#[test]
fn an_error_has_the_path_of_its_field_unless_the_datum_is_malformed() {
    let outer = |kind: &str| json!({"type": "record", "name": "Outer", "fields": [{"name": "inner", "type": kind}]});
    assert_rejects(
        outer("string"),
        outer("int"),
        &[0],
        "field `f.inner`: cannot read string as int",
    );
    for datum in [&[2][..], &[0, 0]] {
        let error = resolve(&outer("string"), &outer("int"), datum).unwrap_err();
        assert!(matches!(error, AvroError::Malformed(_)), "{error}");
    }
}

/// With a library that resolves each union twice, this datum would take years.
#[test]
fn a_recursive_datum_is_visited_once() {
    let node =
        |fields: Value| json!({"type": "record", "name": "Node", "fields": fields}).to_string();
    let next =
        json!({"name": "next", "type": ["null", {"type": "array", "items": "Node"}, "Node"]});
    let number = json!({"name": "number", "type": "int"});
    let writer = Schema::parse(1, &node(json!([number, next]))).unwrap();
    let decoder = Decoder::<Value>::new(&node(json!([next, number]))).unwrap();
    let chain = [[2, 4].repeat(28), vec![2, 0]].concat();
    for chains in [1, 1_000] {
        let datum = [
            longs(&[1, 1, chains]),
            chain.repeat(chains.try_into().unwrap()),
            vec![0],
        ]
        .concat();
        let mut resolved = Vec::new();
        let read = decoder.read::<IgnoredAny>(&writer, &datum, &mut resolved);
        assert_eq!(read, Ok(IgnoredAny));
        assert!(resolved.capacity() < 5 * datum.len() + 100);
    }
}

#[test]
fn a_wide_decimal_is_read_if_its_value_fits() {
    #[derive(serde::Deserialize)]
    struct Amount {
        f: f64,
    }
    let datum = |digits: &str, zeros: usize| {
        let unscaled: num_bigint::BigInt =
            format!("{digits}{}", "0".repeat(zeros)).parse().unwrap();
        let mut datum = Vec::new();
        put::text(&mut datum, &unscaled.to_signed_bytes_be());
        datum
    };
    for (digits, scale, text) in [
        ("1250", 30, "12.50"),
        ("-10", 30, "-0.10"),
        ("123456789012345", 30, "1234567890123.45"),
        ("000", 60, "0.00"),
        ("1999", 2, "19.99"),
    ] {
        let datum = datum(digits, scale as usize - 2);
        assert_reads(decimal(scale), decimal(2), &datum, json!(text));
        let writer = Schema::parse(1, &one_field(&decimal(scale))).unwrap();
        assert_eq!(Ok(writer.read::<Amount>(&datum).unwrap().f), text.parse());
    }
    assert_rejects(
        decimal(30),
        decimal(2),
        &datum(&"7".repeat(45), 0),
        "too many digits",
    );
}
