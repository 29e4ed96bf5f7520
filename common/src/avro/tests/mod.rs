//! Tests decoding of data that were written with other versions of a schema, and of invalid data.

mod evolution;
mod fuzz;
mod resolution;
mod rust_types;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::schema::{
    CheckCodec, CheckFields, DEAD_LETTER, DeadLetter, SITE_ATTACK_REPORT, SiteAttackReport,
    SiteAttackReportRead, SiteAttackVerdict,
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
            json!({"type": "bytes", "logicalType": "decimal", "scale": 4}),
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

/// The datum of [`report`] in the project's schema.
fn plain_datum() -> Vec<u8> {
    written(&other_version(|_| ()), &json!(report()))
}

/// The report with a further field of the type `kind`, once before and once behind its own. Both have a `check_id`.
fn with_extra(kind: &Value, bytes: &[u8]) -> [(Schema, Vec<u8>); 2] {
    let extra = json!({"name": "extra", "type": kind});
    let check = json!({"name": "check_id", "type": "string"});
    let before = other_version(|fields| drop(fields.splice(..0, [extra.clone(), check.clone()])));
    let behind = other_version(|fields| fields.extend([extra, check]));
    let (own, check) = (&plain_datum()[..], &b"\x08ping"[..]);
    [
        (before, [bytes, check, own].concat()),
        (behind, [own, bytes, check].concat()),
    ]
}

fn longs(numbers: &[i64]) -> Vec<u8> {
    let mut bytes = Vec::new();
    numbers.iter().for_each(|n| put::long(&mut bytes, *n));
    bytes
}

fn linked_list() -> Value {
    json!({"type": "record", "name": "Node", "fields": [{"name": "next", "type": ["null", "Node"]}]})
}

#[test]
fn the_deepest_datum_that_can_be_read_converts_to_json() {
    let schema = Schema::parse(1, &linked_list().to_string()).unwrap();
    let list = |links| [vec![2; links], vec![0]].concat();
    let read = |links| schema.read::<Value>(&list(links));
    let deepest = (0..).take_while(|links| read(*links).is_ok()).last();
    let deepest = deepest.unwrap();
    assert!(deepest >= 30, "{deepest}");
    let expected = (0..=deepest).fold(Value::Null, |next, _| json!({"next": next}));
    assert_eq!(schema.to_json(&list(deepest)), Ok(expected));
    assert!(schema.to_json(&list(2 * deepest)).is_err());
}

#[test]
fn fields_that_the_reader_lacks_are_skipped_unchecked() {
    let decimal = |scale: u32| json!({"type": "bytes", "logicalType": "decimal", "precision": 65, "scale": scale});
    let array = |items: Value| json!({"type": "array", "items": items});
    let cases = [
        (decimal(30), b"\x02\x00".to_vec()),
        (
            json!(["null", decimal(2)]),
            [&[2, 40][..], &[0x7f; 20]].concat(),
        ),
        (
            json!({"type": "string", "logicalType": "uuid"}),
            b"\x02?".to_vec(),
        ),
        (json!("string"), b"\x02\xff".to_vec()),
        (json!("boolean"), vec![7]),
        (
            json!({"type": "enum", "name": "E", "symbols": ["A"]}),
            longs(&[9]),
        ),
        (
            json!({"type": "map", "values": "string"}),
            b"\x02\x02\xff\x02\xff\x00".to_vec(),
        ),
        // A block that has its size.
        (array("long".into()), longs(&[-2, 2, 5, 6, 0])),
        (array("null".into()), longs(&[i64::MAX, i64::MAX, 0])),
        (
            array(array("null".into())),
            longs(&[2, i64::MAX, 0, i64::MAX, 0, 0]),
        ),
        (linked_list(), [vec![2; 50], vec![0]].concat()),
    ];
    let checks = CheckCodec::new(SITE_ATTACK_REPORT).unwrap();
    for (kind, bytes) in cases {
        for (writer, datum) in with_extra(&kind, &bytes) {
            assert_eq!(decoder().decode(&writer, &datum), Ok(report()), "{kind}");
            assert_eq!(writer.read(&datum), Ok(report()), "{kind}");
            let check = checks.read(&writer, &datum);
            assert_eq!(check, Ok(CheckFields::named("ping")), "{kind}");
            let cut = decoder().decode(&writer, &datum[..datum.len() - 1]);
            assert!(matches!(cut, Err(AvroError::Malformed(_))), "{kind}");
        }
    }
}

#[test]
fn a_datum_costs_no_more_than_its_size() {
    // Each level has twice the values of the one below, and none of them takes a byte.
    let doubled = (1..16).fold(
        json!({"type": "record", "name": "R0", "fields": []}),
        |inner, n| {
            json!({"type": "record", "name": format!("R{n}"), "fields": [
                {"name": "a", "type": inner}, {"name": "b", "type": format!("R{}", n - 1)},
            ]})
        },
    );
    let longs_of = json!({"type": "array", "items": "long"});
    for (kind, bytes, why) in [
        (doubled, Vec::new(), "too many values"),
        (
            linked_list(),
            [vec![2; 100_000], vec![0]].concat(),
            "levels",
        ),
        (longs_of, longs(&[i64::MAX]), "cut off"),
    ] {
        for (writer, datum) in with_extra(&kind, &bytes) {
            let errors = [decoder().decode(&writer, &datum), writer.read(&datum)];
            for error in errors.map(Result::unwrap_err) {
                assert!(error.to_string().contains(why), "{error}");
            }
        }
    }

    // Here, the reader wants the items.
    let list = |items: Value| {
        let field = json!({"name": "list", "type": {"type": "array", "items": items}});
        json!({"type": "record", "name": "L", "fields": [field]}).to_string()
    };
    let writer = Schema::parse(1, &list("null".into())).unwrap();
    assert_eq!(
        writer.read(&longs(&[2, 0])),
        Ok(json!({"list": [null, null]}))
    );
    let many = longs(&[900_000_000, 0]);
    assert!(writer.read::<Value>(&many).is_err());
    for items in [json!("null"), json!(["null", "long"])] {
        let decoder = Decoder::<Value>::new(&list(items)).unwrap();
        assert!(decoder.decode(&writer, &many).is_err());
    }
}

#[test]
fn bad_bytes_are_replaced_in_texts_and_refused_in_ids() {
    let mut value = json!(report());
    value["extra"] = json!([]);
    let extra = json!({"name": "extra", "type": {"type": "array", "items": "long"}});
    let mut repaired = report();
    repaired.attack_kind = Some("\u{fffd}ttp-flood".into());
    for writer in [
        other_version(|_| ()),
        other_version(|fields| fields.push(extra.clone())),
        other_version(|fields| fields.insert(0, extra.clone())),
    ] {
        let damaged = |word: &[u8]| {
            let mut datum = written(&writer, &value);
            let at = datum.windows(word.len()).position(|found| found == word);
            datum[at.unwrap()] = 0xff;
            datum
        };
        let (datum, mut scratch) = (damaged(b"http"), Vec::new());
        let borrowed = decoder().read(&writer, &datum, &mut scratch);
        assert_eq!(borrowed.map(owned).as_ref(), Ok(&repaired));
        assert_eq!(decoder().decode(&writer, &datum).as_ref(), Ok(&repaired));
        assert_eq!(writer.read(&datum).as_ref(), Ok(&repaired));
        assert_eq!(
            writer.flat_fields(&datum).map(Value::from),
            Ok(json!(repaired))
        );
        for id in [damaged(b"shop"), damaged(b"waf")] {
            let error = decoder().decode(&writer, &id).unwrap_err();
            assert!(matches!(error, AvroError::Malformed(_)), "{error}");
            assert!(writer.read::<SiteAttackReport>(&id).is_err());
        }
    }
    let checks = CheckCodec::new(SITE_ATTACK_REPORT).unwrap();
    let [_, (writer, mut datum)] = with_extra(&"null".into(), &[]);
    *datum.last_mut().unwrap() = 0xff;
    let error = checks.read(&writer, &datum).unwrap_err();
    assert!(error.to_string().contains("utf-8"), "{error}");
}

#[test]
fn types_are_promoted_into_optional_fields() {
    for (kind, bytes) in [("long", longs(&[9])), ("float", 9_f32.to_le_bytes().into())] {
        let writer = other_version(|fields| {
            fields[6] = json!({"name": "requests_per_second", "type": kind});
            fields[7] = json!({"name": "detail", "type": "bytes"});
        });
        let own = plain_datum();
        // The rate and the detail take the last ten bytes.
        let datum = [&own[..own.len() - 10], &bytes, b"\x02\xff"].concat();
        let read = decoder().decode(&writer, &datum).unwrap();
        assert_eq!(read.requests_per_second, Some(9.0));
        assert_eq!(read.detail.as_deref(), Some("\u{fffd}"));
    }
}

#[test]
fn the_schema_of_a_writer_may_be_a_union() {
    let own: Value = serde_json::from_str(SITE_ATTACK_REPORT).unwrap();
    let name = decoder().name().to_owned();
    // This record is recursive, and uses a type that the other branch defines.
    let other = json!({"type": "record", "name": "Other", "fields": [
        {"name": "verdict", "type": "sharedstate.siteattack.SiteAttackVerdict"},
        {"name": "next", "type": ["null", "Other"]},
    ]});
    let (inline, referring) = (json!(["null", own, other]), json!(["null", name, other]));
    for (union, referenced) in [(&inline, vec![]), (&referring, vec![own.to_string()])] {
        let writer = Schema::parse_with(2, &union.to_string(), &referenced).unwrap();
        let datum = [&[2][..], &plain_datum()].concat();
        assert_eq!(writer.branch(&datum).0.name, name);
        assert_eq!(decoder().decode(&writer, &datum), Ok(report()));
        assert_eq!(writer.read(&datum), Ok(report()));
        let expected =
            json!({"verdict": "CLEAR", "next": {"verdict": "UNDER_ATTACK", "next": null}});
        assert_eq!(writer.read(&[4, 0, 2, 2, 0]), Ok(expected));
        for no_report in [&[0][..], &[4, 0, 0], &[6], &[1], &[]] {
            assert!(decoder().decode(&writer, no_report).is_err());
        }
    }
    assert!(Schema::parse(2, &inline.to_string()).is_err());
    assert!(Schema::parse_with(2, r#"["null", "string"]"#, &[]).is_err());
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

    /// For any bytes, the decoder for flat records and the one for all records return the same report, or both return an
    /// error, if strings are borrowed and therefore cannot be repaired.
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
        let expected = show(nested::read(&schema.types, &datum));
        prop_assert_eq!(show(exact(&schema, &datum).map(owned)), expected.clone());
        // `Shuffled` lacks some strings of the report, and `nested` does not check strings that it skips. So
        // compare only if the datum is valid.
        if expected.is_some() {
            prop_assert_eq!(show(exact(&schema, &datum)), expected);
            let shuffled = |read: Result<Shuffled, AvroError>| read.map(|r| format!("{r:?}")).ok();
            prop_assert_eq!(shuffled(exact(&schema, &datum)), shuffled(nested::read(&schema.types, &datum)));
        }
    }
}
