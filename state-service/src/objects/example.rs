//! Generates an example of a scenario's report from its Avro schema, and finds the fields that identify a report.
//!
//! The JSON form of a report depends on its Rust type, so the example is written as Avro, and the scenario decodes it. Each
//! text and each long gets a value of its own. The object, agent and time that the scenario reads then show which fields it uses.

use std::collections::HashMap;

use common::{avro::put, process::panics};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::scenario::AnyScenario;

/// Tried in place of each text in turn, for scenarios whose objects are addresses.
const ADDRESS: &str = "192.0.2.1";
/// A record that contains itself is given up at this depth.
const MAX_DEPTH: usize = 32;
/// Longs are multiples of this, so that a time in microseconds is a whole number of milliseconds.
const LONG_STEP: i64 = 1_000;

/// A report that the scenario accepts. Paths are JSON pointers, such as `/origin/probe`, and are null if the scenario computes
/// the value.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
pub(crate) struct ExampleReport {
    /// The required fields. Replace the time before you send it.
    report: Value,
    object_path: Option<String>,
    agent_path: Option<String>,
    /// The field with the time of the observation.
    time: Option<TimeField>,
}

/// A field that counts the time since 1970.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
struct TimeField {
    path: String,
    /// 1 for seconds, 1,000 for milliseconds, and 1,000,000 for microseconds.
    per_second: i64,
}

impl ExampleReport {
    /// `None` if the scenario rejects the generated values.
    pub(crate) fn of(scenario: &dyn AnyScenario) -> Option<Self> {
        let schema: Value = serde_json::from_str(scenario.report_schema().text()).ok()?;
        let texts = Generator::run(&schema, None)?.texts;
        let places_of_address = [None].into_iter().chain((0..texts).map(Some));
        places_of_address
            .filter_map(|place| Generator::run(&schema, place))
            .find_map(|generated| panics::catch(|| Self::read(scenario, &generated.datum)).ok()?)
    }

    fn read(scenario: &dyn AnyScenario, datum: &[u8]) -> Option<Self> {
        let schema = scenario.report_schema();
        let ids = scenario.identify_report(datum, schema, datum).ok()?;
        let mut report = scenario.decode_report(schema, datum)?;
        report.as_object_mut()?.retain(|_, value| !value.is_null());
        let time = [1_000, 1, 1_000_000].into_iter().find_map(|per_second| {
            let value = ids.observed_at_ms.checked_mul(per_second)? / 1_000;
            let path = path_of(&report, &value.into())?;
            Some(TimeField { path, per_second })
        });
        Some(Self {
            object_path: path_of(&report, &ids.object.into()),
            agent_path: path_of(&report, &ids.agent.into()),
            time,
            report,
        })
    }
}

/// The JSON pointer of the first field that has the `wanted` value.
fn path_of(value: &Value, wanted: &Value) -> Option<String> {
    if value == wanted {
        return Some(String::new());
    }
    let mut fields = value.as_object()?.iter();
    fields.find_map(|(name, field)| Some(format!("/{name}{}", path_of(field, wanted)?)))
}

/// Writes the smallest datum of a schema: nulls, empty lists, and the first branch or symbol.
#[derive(Default)]
struct Generator<'s> {
    datum: Vec<u8>,
    /// The number of the text that is [`ADDRESS`].
    place_of_address: Option<usize>,
    /// The numbers of texts and longs so far.
    texts: usize,
    longs: i64,
    /// The named types, by their names without a namespace.
    named: HashMap<&'s str, &'s Value>,
}

impl<'s> Generator<'s> {
    fn run(schema: &'s Value, place_of_address: Option<usize>) -> Option<Self> {
        let mut generator = Self {
            place_of_address,
            ..Self::default()
        };
        generator.find_named_types(schema);
        generator.put(schema, &[])?;
        Some(generator)
    }

    fn find_named_types(&mut self, schema: &'s Value) {
        if let Some("record" | "enum" | "fixed") = schema["type"].as_str()
            && let Some(name) = schema["name"].as_str()
        {
            self.named.insert(without_namespace(name), schema);
        }
        let branches = schema.as_array().into_iter().flatten();
        let attributes = schema.as_object().into_iter().flat_map(|all| all.values());
        for inner in branches.chain(attributes) {
            self.find_named_types(inner);
        }
    }

    /// `path` has the names of the field and of those around it.
    fn put(&mut self, schema: &'s Value, path: &[&str]) -> Option<()> {
        if let Some(branches) = schema.as_array() {
            let branch = branches.iter().position(|one| one == "null").unwrap_or(0);
            put::length(&mut self.datum, branch);
            return self.put(branches.get(branch)?, path);
        }
        let Some(kind) = schema.as_str().or(schema["type"].as_str()) else {
            return self.put(schema.get("type")?, path);
        };
        match kind {
            "null" => {}
            "boolean" | "enum" | "array" | "map" => self.datum.push(0),
            "int" => put::long(&mut self.datum, 1),
            "long" => {
                self.longs += 1;
                put::long(&mut self.datum, self.longs * LONG_STEP);
            }
            "float" => self.datum.extend(1_f32.to_le_bytes()),
            "double" => self.datum.extend(1_f64.to_le_bytes()),
            "bytes" => put::text(&mut self.datum, &[100]),
            "fixed" => self.datum.extend((0..schema["size"].as_u64()?).map(|_| 0)),
            "string" => self.put_text(schema, path),
            "record" => self.put_fields(schema, path)?,
            name => self.put(self.named.get(without_namespace(name))?, path)?,
        }
        Some(())
    }

    fn put_fields(&mut self, record: &'s Value, path: &[&str]) -> Option<()> {
        if path.len() >= MAX_DEPTH {
            return None;
        }
        for field in record["fields"].as_array()? {
            self.put(&field["type"], &[path, &[field["name"].as_str()?]].concat())?;
        }
        Some(())
    }

    /// The text of `agent_id` is `example-agent`.
    fn put_text(&mut self, schema: &Value, path: &[&str]) {
        let text = if self.place_of_address == Some(self.texts) {
            ADDRESS.to_owned()
        } else if schema["logicalType"] == "uuid" {
            format!("00000000-0000-4000-8000-{:012}", self.texts)
        } else {
            let name = path.join("-").to_lowercase().replace('_', "-");
            format!("example-{}", name.trim_end_matches("-id"))
        };
        self.texts += 1;
        put::text(&mut self.datum, text.as_bytes());
    }
}

fn without_namespace(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, short)| short)
}

#[cfg(test)]
mod tests {
    use common::avro::Schema;
    use serde_json::json;

    use super::{super::scenario::site_attack, *};

    #[test]
    fn the_example_has_the_required_fields_and_names_those_that_identify_it() {
        let expected = json!({
            "report": {"object_id": "example-object", "agent_id": "example-agent", "verdict": "CLEAR", "observed_at_ms": 1_000, "sequence": 2_000},
            "object_path": "/object_id",
            "agent_path": "/agent_id",
            "time": {"path": "/observed_at_ms", "per_second": 1_000},
        });
        assert_eq!(json!(ExampleReport::of(&site_attack())), expected);
    }

    #[test]
    fn each_avro_type_gets_a_value() {
        let schema = json!({"type": "record", "name": "Order", "namespace": "shop", "fields": [
            {"name": "earlier", "type": [{"type": "record", "name": "Place", "fields": [{"name": "host_id", "type": "string"}]}, "null"]},
            {"name": "from", "type": "shop.Place"},
            {"name": "to", "type": "Place"},
            {"name": "size", "type": {"type": "enum", "name": "Size", "symbols": ["S", "L"]}},
            {"name": "sizes", "type": {"type": "array", "items": "Size"}},
            {"name": "prices", "type": {"type": "map", "values": "double"}},
            {"name": "paid", "type": "boolean"},
            {"name": "weight", "type": "float"},
            {"name": "items", "type": ["int", "string"]},
            {"name": "number", "type": "long"},
        ]});
        let datum = Generator::run(&schema, Some(1)).unwrap().datum;
        let reader = Schema::parse(1, &schema.to_string()).unwrap();
        let expected = json!({
            "earlier": null, "from": {"host_id": "example-from-host"}, "to": {"host_id": ADDRESS}, "size": "S", "sizes": [],
            "prices": {}, "paid": false, "weight": 1.0, "items": 1, "number": 1_000,
        });
        assert_eq!(reader.read_json(&datum).unwrap(), expected);
    }

    #[test]
    fn a_record_that_must_contain_itself_has_no_example() {
        let schema =
            json!({"type": "record", "name": "Loop", "fields": [{"name": "next", "type": "Loop"}]});
        assert!(Generator::run(&schema, None).is_none());
    }
}
