use std::fs;

use common::avro::{Schema, wire};
use engine::scenario::{Decision, Opinion, majority};
use mappings::EventTiming;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use super::*;
use crate::intake::admission::IncomingReport;

engine::verdicts! {
    enum Host { Clean = "CLEAN" Normal, Compromised = "COMPROMISED" Critical }
}

const SCHEMA: &str = r#"{"fields": [{"name": "team", "type": ["null", "string"]}]}"#;
const INVENTORY: &str = r#"
    hosts = { "10.0.0.1" = "web-1", "10.0.0.2" = "db-1", "2001:db8::1" = "web-2", 7 = "lab" }
    teams = { web-1 = "shop", db-1 = "data" }"#;
const IDS: &str = r#"
    tables = "inventory.toml"
    require = "/type"
    skip_if = "{{ item.type != 'alert' }}"
    object = "{{ [tables.hosts[item.from], tables.hosts[item.to]] }}"
    fields.team = "{{ tables.teams[object] }}""#;

/// The topic `ids`, with this mapping.
fn open(mapping: &str, hooks: &Hooks) -> Result<Sources, Vec<String>> {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("sensor.toml");
    fs::write(folder.path().join("inventory.toml"), INVENTORY).unwrap();
    fs::write(&path, mapping).unwrap();
    let setting = SourceSetting::parse(&format!("ids={}", path.display())).unwrap();
    Sources::open(&[setting], hooks, "hosts")
}

fn hooks() -> Hooks {
    Hooks::read::<Host>(&[], SCHEMA).unwrap()
}

fn reader(mapping: &str) -> SourceReader {
    SourceReader::new(Arc::new(open(mapping, &hooks()).unwrap()))
}

/// The values of each report, and then the error.
fn found_in(reader: &mut SourceReader, record: &ForeignRecord<'_>) -> Vec<String> {
    let content = reader.read(0, record, EventTiming::Live);
    let reports = content.reports.into_iter().map(|found| match found {
        IncomingReport::Fields(fields) => {
            let values = Map::from(fields).into_values();
            let words = values.map(|value| value.to_string().replace('"', ""));
            Vec::from_iter(words).join(" ")
        }
        IncomingReport::Avro { writer, .. } => writer.name.clone(),
    });
    let error = content.rejected.map(|rejected| rejected.detail);
    reports.chain(error).collect()
}

fn found(reader: &mut SourceReader, value: &Value) -> Vec<String> {
    let value = value.to_string();
    found_in(reader, &ForeignRecord::new("ids", value.as_bytes(), 1_000))
}

#[test]
fn a_record_gives_no_report_or_one_or_several() {
    let alert = |from: Value, to: &str| json!({"type": "alert", "from": from, "to": to});
    let web = "web-1 ids COMPROMISED shop";
    let inside = alert("10.0.0.1".into(), "10.0.0.2");
    let cases: [(Value, &[&str]); 9] = [
        (json!({"type": "flow", "from": "10.0.0.1"}), &[]),
        (alert("192.0.2.1".into(), "192.0.2.2"), &[]),
        (alert("10.0.0.1".into(), "192.0.2.2"), &[web]),
        (alert("10.0.0.1".into(), "10.0.0.1"), &[web]),
        (inside.clone(), &[web, "db-1 ids COMPROMISED data"]),
        (
            alert(7.into(), "2001:0db8:0000:0000:0000:0000:0000:0001"),
            &["lab ids COMPROMISED", "web-2 ids COMPROMISED"],
        ),
        (
            json!({"message": inside.to_string(), "host": {"name": "shipper"}}),
            &[web, "db-1 ids COMPROMISED data"],
        ),
        (
            json!({"kind": "alert"}),
            &["mapping sensor: not understood: nothing at /type"],
        ),
        (
            json!([{}, alert("10.0.0.1".into(), "")]),
            &[web, "mapping sensor: not understood: nothing at /type"],
        ),
    ];
    let mut reader = reader(IDS);
    // The second time, the reader remembers which records are skipped.
    for (record, expected) in cases.iter().chain(&cases) {
        assert_eq!(found(&mut reader, record), *expected, "{record}");
    }
}

#[test]
fn what_follows_an_irrelevant_beginning_is_still_read() {
    let mut reader = reader(IDS);
    for (rest, expected) in [
        ("}", ""),
        (r#", "type": "alert", "to": "10.0.0.1"}"#, "web-1"),
        (r#"} {"type": "alert", "to": "10.0.0.1"}"#, "web-1"),
        (r#", "cut": "of"#, "mapping sensor: not JSON"),
    ] {
        let value = format!(r#"{{"type": "flow"{rest}"#);
        let found = found_in(&mut reader, &ForeignRecord::new("ids", value.as_bytes(), 0)).concat();
        assert!(found.starts_with(expected), "{found}");
        assert_eq!(found.is_empty(), expected.is_empty());
    }
}

#[test]
fn a_mapping_reads_any_avro_record() {
    let fields = json!([
        {"name": "packet", "type": "bytes"},
        {"name": "type", "type": {"type": "enum", "name": "Type", "symbols": ["flow", "alert"]}},
        {"name": "to", "type": ["null", "string"]},
    ]);
    let schema = json!({"type": "record", "name": "Event", "fields": fields});
    let schema = Ok(Arc::new(Schema::parse(9, &schema.to_string()).unwrap()));
    let mut reader = reader(IDS);
    let cases: [(&[u8], &str); 3] = [
        (b"\x02\xff\x02\x02\x1010.0.0.2", "db-1 ids COMPROMISED data"),
        (b"\x02\xff\x00\x00", ""),
        (b"\x02\xff\x02\x02\x10", "not a datum"),
    ];
    for (datum, expected) in cases {
        let value = [&wire::header(9), datum].concat();
        let record = ForeignRecord::with_schema("ids", None, &value, Some(&schema), 1_000);
        let found = found_in(&mut reader, &record).concat();
        assert!(found.starts_with(expected), "{found}");
        assert_eq!(found.is_empty(), expected.is_empty());
    }
}

#[test]
fn a_skipped_record_shows_that_its_agent_is_alive() {
    let mut reader = reader(&format!("agent = '/sensor'\n{IDS}"));
    let flow = json!({"type": "flow", "sensor": "ids-1"});
    assert!(found(&mut reader, &flow).is_empty());
    reader.take_senders(0);
    assert!(found(&mut reader, &flow).is_empty());
    let without_agent = json!({"type": "alert", "to": "10.0.0.1"});
    assert_eq!(
        found(&mut reader, &without_agent),
        ["mapping sensor: no agent at /sensor"]
    );
    let speakers = reader.take_senders(0).speakers.0;
    assert_eq!(Vec::from_iter(speakers.into_keys()), ["ids-1"]);
}

#[test]
fn a_sliced_value_is_read() {
    let mut reader = reader("object = '{{ item.name[:5] }}'");
    assert_eq!(
        found(&mut reader, &json!({"name": "web-1.example"})),
        ["web-1 ids COMPROMISED"]
    );
}

#[test]
fn a_service_gets_any_field_as_it_is() {
    let sources = open("object = '/id'\nfields.sizes = '/n'", &Hooks::of_service());
    let mut reader = SourceReader::new(Arc::new(sources.unwrap()));
    let record = json!({"id": "a", "n": [1, 2]});
    assert_eq!(found(&mut reader, &record), ["a ids ALARM [1,2]"]);
}

#[test]
fn a_mistake_in_the_tables_is_named() {
    for (keys, expected) in [
        ("object = '{{ tables.host[item.ip] }}'", "no table host"),
        ("tables = 'gone.toml'\nobject = '/a'", "gone.toml: No such"),
        ("tables = 7\nobject = '/a'", "write [tables.NAME]"),
        ("tables.a = 7\nobject = '/a'", "table a: write it as a"),
        ("tables.a.10.0.0.1 = 'x'\nobject = '/a'", "in quotes"),
        ("object = '/a'\nskip_if = '{{ object }}'", "not known yet"),
    ] {
        let errors = open(keys, &hooks()).err().unwrap().concat();
        assert!(errors.starts_with("source-topic: ids: "), "{errors}");
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn a_topic_gets_the_mapping_that_is_named_or_has_its_name() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("ids.eve.toml");
    fs::write(&path, "object = '/host'").unwrap();
    let hooks = Hooks::read::<Host>(&[path], SCHEMA).unwrap();
    let identities = |texts: &str| {
        let settings = texts.split(',').map(SourceSetting::parse);
        let settings: Vec<_> = settings.collect::<Result<_, _>>()?;
        let sources = Sources::open(&settings, &hooks, "hosts").map_err(|all| all.concat())?;
        let all = sources.all().iter().map(Source::identity);
        let names = all.map(|one| one.split('@').next().unwrap().to_owned());
        Ok::<_, String>(Vec::from_iter(names).join(","))
    };
    for (texts, expected) in [
        ("ids.eve, caddy", "caddy,ids.eve=ids.eve"),
        ("b=ids.eve,a = coraza", "a=coraza,b=ids.eve"),
        ("a=nothing", "there is no mapping \"nothing\""),
        ("a=nothing.toml", "nothing.toml: No such file"),
        ("a,a=coraza", "a is named twice"),
        ("a b", "with commas"),
        ("a=", "write TOPIC or"),
    ] {
        match identities(texts) {
            Ok(found) => assert_eq!(found, expected),
            Err(why) => assert!(why.contains(expected), "{why}"),
        }
    }
}

#[test]
fn the_identity_of_a_source_changes_with_its_mapping() {
    let identity = |mapping: &str| open(mapping, &hooks()).unwrap().all()[0].identity();
    assert_eq!(identity(IDS), identity(IDS));
    assert_ne!(identity(IDS), identity(&IDS.replace("alert", "drop")));
}

/// A record with a `count` has that many reports.
struct Numbered;

#[derive(Serialize, Deserialize)]
struct Number {
    number: u64,
}

impl Scenario for Numbered {
    const NAME: &'static str = "numbered";
    const REPORT_SCHEMA: &'static str = "";
    type Report = Number;
    type Read<'r> = Number;
    type Verdict = Host;
    type Tally = majority::Count<Host>;
    type Rules = majority::Rules;

    fn new(_: majority::Rules) -> Self {
        Self
    }

    fn reports_in(&self, record: &ForeignRecord<'_>) -> Result<Option<Vec<Number>>, String> {
        let fields: Value = record.read()?;
        let count = fields.get("count").map(|count| count.as_u64().unwrap());
        Ok(count.map(|count| (0..count).map(|number| Number { number }).collect()))
    }

    fn opinion<'r>(&self, _: &'r Number) -> Opinion<'r, Host> {
        Opinion::new("host", "agent", Host::Clean, 0)
    }

    fn freshness_ms(&self) -> i64 {
        1
    }

    fn decide(&self, _: &Self::Tally) -> Decision<Host> {
        Decision::NoQuorum
    }
}

#[test]
fn a_scenario_can_read_the_records_of_a_topic_without_a_mapping() {
    let setting = SourceSetting::parse("ids").unwrap();
    let sources = Sources::open(&[setting], &hooks(), "hosts").unwrap();
    let sources = sources.with_scenario(Arc::new(Numbered));
    let mut reader = SourceReader::new(Arc::new(sources));
    let cases: [(Value, &[&str]); 5] = [
        (json!({"count": 0}), &[]),
        (json!({"count": 2}), &["0", "1"]),
        (json!({"object_id": "as-it-is"}), &["as-it-is"]),
        (
            json!({"count": "many"}),
            &["the scenario has panicked; the log has the message"],
        ),
        (
            json!({"count": 10_001}),
            &["the record has more than 10000 reports"],
        ),
    ];
    for (record, expected) in cases {
        assert_eq!(found(&mut reader, &record), expected, "{record}");
    }
    let cut_off = found_in(&mut reader, &ForeignRecord::new("ids", b"{\"a\"", 0));
    assert!(
        cut_off[0].starts_with("not the expected JSON"),
        "{cut_off:?}"
    );
}
