//! Tests decoding of data that were written with other versions of a schema, and of invalid data.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::schema::{
    DEAD_LETTER, DeadLetter, SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackReportRead,
    SiteAttackVerdict,
};

fn report() -> SiteAttackReport {
    SiteAttackReport {
        object_id: "shop.example.com".into(),
        agent_id: "waf-1".into(),
        verdict: SiteAttackVerdict::UnderAttack,
        observed_at_ms: 1_700_000_000_000,
        sequence: 7,
        attack_kind: Some("http-flood".into()),
        requests_per_second: Some(1250.5),
        detail: None,
    }
}

/// Returns the report schema with its fields changed by `change`. Its id is 2.
fn other_version(change: impl FnOnce(&mut Vec<Value>)) -> Schema {
    let mut schema: Value = serde_json::from_str(SITE_ATTACK_REPORT).unwrap();
    change(schema["fields"].as_array_mut().unwrap());
    Schema::parse(2, &schema.to_string()).unwrap()
}

fn generic(value: &Value) -> apache_avro::types::Value {
    use apache_avro::types::Value as Avro;
    match value {
        Value::Null => Avro::Null,
        Value::Bool(b) => Avro::Boolean(*b),
        Value::Number(n) => n
            .as_i64()
            .map_or_else(|| Avro::Double(n.as_f64().unwrap()), Avro::Long),
        Value::String(s) => Avro::String(s.clone()),
        Value::Array(items) => Avro::Array(items.iter().map(generic).collect()),
        Value::Object(fields) => Avro::Map(
            fields
                .iter()
                .map(|(k, v)| (k.clone(), generic(v)))
                .collect(),
        ),
    }
}

/// Encodes `value` with `schema`, as an agent with another version of the schema would.
fn written(schema: &Schema, value: &Value) -> Vec<u8> {
    let avro = generic(value).resolve(&schema.avro).unwrap();
    apache_avro::writer::datum::GenericDatumWriter::builder(&schema.avro)
        .build()
        .unwrap()
        .write_value_to_vec(avro)
        .unwrap()
}

fn decoder() -> Decoder<SiteAttackReport> {
    Decoder::new(SITE_ATTACK_REPORT).unwrap()
}

#[test]
fn what_is_encoded_decodes() {
    let schema = Arc::new(Schema::parse(258, SITE_ATTACK_REPORT).unwrap());
    let framed = Encoder::new(Arc::clone(&schema)).encode(&report()).unwrap();
    let (id, datum) = wire::split(&framed).unwrap();
    assert_eq!(id, 258);
    assert_eq!(decoder().decode(&schema, datum).unwrap(), report());
}

#[test]
fn the_fast_path_and_apache_avro_agree() {
    let schema = Schema::parse(1, SITE_ATTACK_REPORT).unwrap();
    let fast = Encoder::new(Arc::new(Schema::parse(1, SITE_ATTACK_REPORT).unwrap()));
    let value = serde_json::to_value(report()).unwrap();
    assert_eq!(
        fast.encode(&report()).unwrap()[wire::HEADER_LEN..],
        written(&schema, &value)
    );
}

#[test]
fn reads_an_older_agent() {
    // The first version of the schema had no fields for the kind of attack, the rate and details.
    let older = other_version(|fields| fields.truncate(5));
    let mut value = serde_json::to_value(report()).unwrap();
    value
        .as_object_mut()
        .unwrap()
        .retain(|k, _| !["attack_kind", "requests_per_second", "detail"].contains(&k.as_str()));
    let read = decoder().decode(&older, &written(&older, &value)).unwrap();
    assert_eq!(read.sequence, 7);
    assert_eq!((read.attack_kind, read.requests_per_second), (None, None));
}

#[test]
fn reads_a_newer_agent() {
    let newer = other_version(|fields| {
        fields.insert(2, json!({"name": "region", "type": "string"}));
    });
    let mut value = serde_json::to_value(report()).unwrap();
    value["region"] = json!("eu-1");
    let read = decoder().decode(&newer, &written(&newer, &value)).unwrap();
    assert_eq!(read, report());
}

#[test]
fn reads_fields_under_their_old_names() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Link {
        name: String,
        ends: Vec<End>,
        middle: End,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct End {
        port: i64,
    }
    let schema = |name: &str, port: &str| {
        json!({"type": "record", "name": "Link", "fields": [
            {"name": name, "aliases": ["id"], "type": "string"},
            {"name": "ends", "type": ["null", {"type": "array", "items": {"type": "record", "name": "End", "fields": [
                {"name": port, "aliases": ["number"], "type": "long", "default": 0},
            ]}}]},
            {"name": "middle", "type": "End"},
        ]})
        .to_string()
    };
    let old = Schema::parse(2, &schema("id", "number")).unwrap();
    let datum = written(
        &old,
        &json!({"id": "a", "ends": [{"number": 7}], "middle": {"number": 8}}),
    );
    let decoder = Decoder::<Link>::new(&schema("name", "port")).unwrap();
    let expected = Link {
        name: "a".into(),
        ends: vec![End { port: 7 }],
        middle: End { port: 8 },
    };
    assert_eq!(decoder.decode(&old, &datum), Ok(expected));
}

#[test]
fn reads_some_fields_of_any_schema() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Agent<'r> {
        agent_id: &'r str,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Other {
        name: String,
    }
    // A list makes the record nested, so that another decoder reads it.
    let tags = json!({"name": "tags", "type": {"type": "array", "items": "string"}});
    let mut value = serde_json::to_value(report()).unwrap();
    value["tags"] = json!(["eu", "beta"]);
    for schema in [
        other_version(|_| ()),
        other_version(|fields| fields.push(tags)),
    ] {
        let datum = written(&schema, &value);
        let expected = Agent { agent_id: "waf-1" };
        assert_eq!(schema.read(&datum), Ok(expected));
        let missing = schema.read::<Other>(&datum);
        assert!(
            matches!(missing, Err(AvroError::Unresolvable(_))),
            "{missing:?}"
        );
        let cut = schema.read::<Agent<'_>>(&datum[..datum.len() - 1]);
        assert!(matches!(cut, Err(AvroError::Malformed(_))), "{cut:?}");
    }
}

#[test]
fn an_id_can_have_a_type_of_its_own() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct AgentId(String);
    #[derive(Debug, PartialEq, Deserialize)]
    struct Agent {
        agent_id: AgentId,
    }
    let schema = Schema::parse(1, SITE_ATTACK_REPORT).unwrap();
    let datum = written(&schema, &serde_json::to_value(report()).unwrap());
    let expected = Agent {
        agent_id: AgentId("waf-1".into()),
    };
    assert_eq!(schema.read(&datum), Ok(expected));
}

#[test]
fn a_verdict_that_we_do_not_know_does_not_resolve() {
    let newer = other_version(|fields| {
        fields[2]["type"]["symbols"] = json!(["CLEAR", "UNDER_ATTACK", "DEGRADED"]);
    });
    let mut value = serde_json::to_value(report()).unwrap();
    value["verdict"] = json!("DEGRADED");
    let error = decoder()
        .decode(&newer, &written(&newer, &value))
        .unwrap_err();
    assert!(matches!(error, AvroError::Unresolvable(_)), "{error}");
    value["verdict"] = json!("CLEAR");
    assert!(decoder().decode(&newer, &written(&newer, &value)).is_ok());
}

#[test]
fn a_logical_type_that_the_reader_does_not_use_is_ignored() {
    let cases = [
        (
            "observed_at_ms",
            json!({"type": "long", "logicalType": "timestamp-millis"}),
        ),
        (
            "observed_at_ms",
            json!({"type": "long", "logicalType": "local-timestamp-micros"}),
        ),
        (
            "sequence",
            json!({"type": "int", "logicalType": "time-millis"}),
        ),
        ("sequence", json!({"type": "int", "logicalType": "date"})),
        ("agent_id", json!({"type": "string", "logicalType": "uuid"})),
        (
            "agent_id",
            json!({"type": "string", "logicalType": "of-our-own"}),
        ),
        (
            "agent_id",
            json!({"type": "bytes", "logicalType": "decimal", "precision": 4}),
        ),
        (
            "attack_kind",
            json!(["null", {"type": "string", "logicalType": "uuid"}]),
        ),
        (
            "agent_id",
            json!({"type": "string", "avro.java.string": "String"}),
        ),
    ];
    let value = serde_json::to_value(report()).unwrap();
    for (name, kind) in cases {
        let writer = other_version(|fields| {
            let field = fields.iter_mut().find(|field| field["name"] == name);
            field.unwrap()["type"] = kind.clone();
        });
        let mut datum = written(&writer, &value);
        assert_eq!(decoder().decode(&writer, &datum), Ok(report()), "{kind}");
        datum.push(0);
        assert!(decoder().decode(&writer, &datum).is_err(), "{kind}");
    }
}

#[test]
fn attributes_of_other_tools_do_not_matter() {
    // Some database connectors add attributes with these names.
    let writer = other_version(|fields| {
        fields[0]["size"] = json!("varchar(255)");
        fields[0]["items"] = json!(7);
        fields.push(json!({"name": "price", "type": {
            "type": "fixed", "name": "Price", "size": 2, "logicalType": "decimal", "precision": "4",
        }}));
    });
    let mut datum = written(
        &other_version(|_| {}),
        &serde_json::to_value(report()).unwrap(),
    );
    datum.extend(b"12");
    assert_eq!(decoder().decode(&writer, &datum), Ok(report()));
}

#[test]
fn types_may_be_in_other_schemas() {
    let mut whole: Value = serde_json::from_str(SITE_ATTACK_REPORT).unwrap();
    let verdict = whole["fields"][2]["type"].take();
    let namespace = whole["namespace"].as_str().unwrap().to_owned();
    let name = format!("{namespace}.{}", verdict["name"].as_str().unwrap());
    // `Seen` refers to a type in another schema, and also defines a type itself, `Moment`.
    let moment = json!({"type": "enum", "name": "Moment", "symbols": ["FIRST", "LAST"]});
    let seen = json!({"type": "record", "name": "Seen", "namespace": namespace, "fields": [
        {"name": "verdict", "type": name},
        {"name": "moment", "type": moment},
    ]});
    whole["fields"][2]["type"] = json!(name);
    let fields = whole["fields"].as_array_mut().unwrap();
    fields.push(json!({"name": "moment", "type": "Moment"}));
    fields.push(json!({"name": "first", "type": "Seen"}));
    fields.push(json!({"name": "last", "type": ["null", "Seen"]}));
    let mut verdict_alone = verdict.clone();
    verdict_alone["namespace"] = json!(namespace);
    let others = [seen.to_string(), verdict_alone.to_string()];
    let writer = Schema::parse_with(2, &whole.to_string(), &others).unwrap();

    let mut value = serde_json::to_value(report()).unwrap();
    value["moment"] = json!("FIRST");
    value["first"] = json!({"verdict": "CLEAR", "moment": "FIRST"});
    value["last"] = json!({"verdict": "CLEAR", "moment": "LAST"});
    let datum = written(&writer, &value);
    assert_eq!(decoder().decode(&writer, &datum), Ok(report()));

    let error = Schema::parse_with(2, &whole.to_string(), &others[..1]).unwrap_err();
    assert!(error.to_string().contains(&name), "{error}");
}

/// Other libraries accept schemas with an invalid alias or default value. Data can be decoded without these attributes.
#[test]
fn defaults_and_aliases_of_a_writer_do_not_matter() {
    let mut schema: Value = serde_json::from_str(SITE_ATTACK_REPORT).unwrap();
    let fields = schema["fields"].as_array_mut().unwrap();
    fields.push(
        json!({"name": "kind", "type": "string", "aliases": ["attack_kind"], "default": null}),
    );
    let writer = Schema::parse_with(2, &schema.to_string(), &[]).unwrap();
    let mut value = serde_json::to_value(report()).unwrap();
    value["kind"] = json!("x");
    let datum = written(&writer, &value);
    assert_eq!(decoder().decode(&writer, &datum), Ok(report()));
}

#[test]
fn cut_and_overlong_data_are_malformed() {
    let same = Schema::parse(1, SITE_ATTACK_REPORT).unwrap();
    let newer = other_version(|fields| {
        fields.push(json!({"name": "region", "type": "string"}));
    });
    let optional = other_version(|fields| {
        fields.push(json!({"name": "region", "type": ["null", "string"]}));
    });
    let mut value = serde_json::to_value(report()).unwrap();
    value["region"] = json!("eu-1");
    for schema in [same, newer, optional] {
        let datum = written(&schema, &value);
        for length in 0..datum.len() {
            let error = decoder().decode(&schema, &datum[..length]).unwrap_err();
            assert!(
                matches!(error, AvroError::Malformed(_)),
                "{length}: {error}"
            );
        }
        let overlong = [&datum[..], b"!"].concat();
        let error = decoder().decode(&schema, &overlong).unwrap_err();
        assert!(matches!(error, AvroError::Malformed(_)), "{error}");
    }
}

#[test]
fn bytes_stay_bytes() {
    let letter = DeadLetter {
        topic: "reports".into(),
        partition: 3,
        offset: 9,
        timestamp_ms: Some(1),
        reason: "malformed".into(),
        detail: "why".into(),
        key: None,
        value: Some(vec![0, 159, 146, 150]),
        failed_at_ms: 2,
    };
    let schema = Arc::new(Schema::parse(1, DEAD_LETTER).unwrap());
    let framed = Encoder::new(Arc::clone(&schema)).encode(&letter).unwrap();
    let datum = &framed[wire::HEADER_LEN..];
    let decoder = Decoder::<DeadLetter>::new(DEAD_LETTER).unwrap();
    assert_eq!(decoder.decode(&schema, datum).unwrap(), letter);
    // Check with Apache Avro's own reader that the field is written as bytes, not as an array.
    let mut rest = datum;
    let value = apache_avro::reader::datum::GenericDatumReader::builder(&schema.avro)
        .build()
        .unwrap()
        .read_value(&mut rest)
        .unwrap();
    assert!(format!("{value:?}").contains("Bytes([0, 159, 146, 150])"));
}

/// Converts a borrowed report to an owned one, for comparisons.
fn owned(read: SiteAttackReportRead<'_>) -> SiteAttackReport {
    SiteAttackReport {
        object_id: read.object_id.into(),
        agent_id: read.agent_id.into(),
        verdict: read.verdict,
        observed_at_ms: read.observed_at_ms,
        sequence: read.sequence,
        attack_kind: read.attack_kind.map(Into::into),
        requests_per_second: read.requests_per_second,
        detail: read.detail.map(Into::into),
    }
}

#[test]
fn a_report_can_be_read_without_copying_its_texts() {
    let same = Schema::parse(1, SITE_ATTACK_REPORT).unwrap();
    let newer = other_version(|fields| {
        fields.insert(2, json!({"name": "region", "type": "string"}));
    });
    let mut value = serde_json::to_value(report()).unwrap();
    value["region"] = json!("eu-1");
    for schema in [same, newer] {
        let datum = written(&schema, &value);
        let mut scratch = Vec::new();
        let read = decoder().read(&schema, &datum, &mut scratch).unwrap();
        assert_eq!(owned(read), report());
    }
}

#[test]
fn reports_are_plain_and_states_are_not() {
    assert!(Schema::parse(1, SITE_ATTACK_REPORT).unwrap().flat.is_some());
    assert!(
        Schema::parse(1, crate::schema::STATE)
            .unwrap()
            .flat
            .is_none()
    );
}

/// Some fields of a report, in another order than in the schema.
#[derive(Debug, serde::Deserialize)]
#[allow(dead_code)]
struct Shuffled {
    sequence: i64,
    detail: Option<String>,
    verdict: SiteAttackVerdict,
    object_id: String,
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// For any bytes, the decoder for flat records and `serde_avro_fast` return the same report, or both return an
    /// error.
    #[test]
    fn plain_records_are_read_alike(
        texts in proptest::collection::vec(proptest::option::of("\\PC{0,70}"), 4),
        numbers in any::<(i64, i64, Option<f64>, bool)>(),
        shifts in (0..64_u32, 0..64_u32),
        changes in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
        cut in proptest::option::of(any::<prop::sample::Index>()),
    ) {
        let text = |i: usize| texts[i].clone();
        let report = SiteAttackReport {
            object_id: text(0).unwrap_or_default(),
            agent_id: text(1).unwrap_or_default(),
            verdict: if numbers.3 { SiteAttackVerdict::Clear } else { SiteAttackVerdict::UnderAttack },
            observed_at_ms: numbers.0 >> shifts.0,
            sequence: numbers.1 >> shifts.1,
            attack_kind: text(2),
            requests_per_second: numbers.2,
            detail: text(3),
        };
        let schema = Arc::new(Schema::parse(1, SITE_ATTACK_REPORT).unwrap());
        let mut datum = Encoder::new(Arc::clone(&schema)).encode(&report).unwrap().split_off(wire::HEADER_LEN);
        for (at, byte) in changes {
            let at = at.index(datum.len());
            datum[at] = byte;
        }
        if let Some(cut) = cut {
            datum.truncate(cut.index(datum.len()));
        }
        // Compare the results as text, because NaN is not equal to itself.
        let show = |read: Result<SiteAttackReport, AvroError>| read.map(|r| format!("{r:?}")).ok();
        let expected = show(nested(&schema.fast, &datum));
        prop_assert_eq!(show(exact(&schema, &datum)), expected.clone());
        prop_assert_eq!(show(exact(&schema, &datum).map(owned)), expected);
        // `Shuffled` lacks some strings of the report, and `serde_avro_fast` does not check strings that it skips. So
        // compare only if the datum is valid.
        if show(exact(&schema, &datum)).is_some() {
            let shuffled = |read: Result<Shuffled, AvroError>| read.map(|r| format!("{r:?}")).ok();
            prop_assert_eq!(shuffled(exact(&schema, &datum)), shuffled(nested(&schema.fast, &datum)));
        }
    }
}
