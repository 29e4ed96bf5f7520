//! Decodes a report that was written with one version of a schema.

use std::{hint::black_box, sync::Arc};

use common::{
    avro::{Decoder, Encoder, Schema, wire},
    schema::{SITE_ATTACK_REPORT, SiteAttackReport, SiteAttackReportRead},
};
use serde_json::{Value, json};

pub(crate) struct Decoding {
    decoder: Decoder<SiteAttackReport>,
    writer: Arc<Schema>,
    value: Vec<u8>,
}

impl Decoding {
    /// The writer has the reader's schema.
    pub(crate) fn same_schema() -> Self {
        Self::new(|_| ())
    }

    /// The writer is newer than the reader.
    pub(crate) fn appended_field() -> Self {
        Self::new(|fields| fields.push(json!({"name": "region", "type": "string"})))
    }

    /// The writer is older than the reader.
    pub(crate) fn missing_field() -> Self {
        Self::new(|fields| fields.retain(|field| field["name"] != "detail"))
    }

    fn new(change: impl FnOnce(&mut Vec<Value>)) -> Self {
        let mut schema: Value = serde_json::from_str(SITE_ATTACK_REPORT).expect("JSON");
        let fields = schema["fields"].as_array_mut().expect("a record");
        change(fields);
        let mut report = json!({
            "object_id": "site-0000001.example.com", "agent_id": "agent-01", "verdict": "UNDER_ATTACK",
            "observed_at_ms": 1_700_000_000_000_i64, "sequence": 12_345, "attack_kind": "http-flood",
            "requests_per_second": 1_250.5, "region": "eu-central",
        });
        let values = report.as_object_mut().expect("an object");
        values.retain(|name, _| fields.iter().any(|field| field["name"] == *name));
        let writer = Arc::new(Schema::parse(2, &schema.to_string()).expect("a record schema"));
        let value = Encoder::new(Arc::clone(&writer)).encode(&report);
        Self {
            decoder: Decoder::new(SITE_ATTACK_REPORT).expect("a record schema"),
            writer,
            value: value.expect("it encodes"),
        }
    }

    /// Decodes the report `count` times, as the processor does. `scripts/instructions.sh` counts the instructions of this
    /// function.
    #[inline(never)]
    pub(crate) fn decode(&self, count: usize) {
        for _ in 0..count {
            let datum = black_box(&self.value[wire::HEADER_LEN..]);
            let mut scratch = Vec::new();
            let report =
                self.decoder
                    .read::<SiteAttackReportRead<'_>>(&self.writer, datum, &mut scratch);
            assert!(black_box(&report).is_ok());
        }
    }
}
