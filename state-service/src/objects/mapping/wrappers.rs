//! Knows what log shippers, containers and clouds put around the lines of a log.

use std::{io::Read as _, sync::LazyLock};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use flate2::read::MultiGzDecoder;
use regex_automata::meta::Regex;

use super::{document::NodeRef, line::compile};

/// The fields that have one line: of Vector and Filebeat, Fluent Bit and Docker, journald and syslog-ng, Elastic's modules, CloudWatch
/// Logs Insights, and Google's Cloud Logging.
const LINE_FIELDS: [&[&str]; 7] = [
    &["message"],
    &["log"],
    &["MESSAGE"],
    &["event", "original"],
    &["@message"],
    &["textPayload"],
    &["jsonPayload"],
];
/// Maximum size of an unpacked record of Firehose, in bytes. CloudWatch puts about 1 MB into one.
pub(super) const MAX_RECORD_BYTES: usize = 4 << 20;

/// What a wrapper contains.
pub(super) enum Content<'d> {
    /// A line that a shipper has parsed.
    Object(NodeRef<'d>),
    Line(&'d str),
    /// The events of CloudWatch.
    Lines(Vec<&'d str>),
    /// The records of Firehose, for [`decode_record`].
    Records(Vec<&'d str>),
}

/// The content of a JSON value, if it is a known wrapper.
pub(super) fn open(value: NodeRef<'_>) -> Option<Content<'_>> {
    let texts = |list: &str, field: &str| -> Option<Vec<_>> {
        let elements = value.field(list)?.elements()?;
        elements.map(|one| one.field(field)?.as_str()).collect()
    };
    if let Some(line) = value.as_str() {
        return Some(Content::Line(line));
    }
    // CloudWatch tests a subscription with such a message.
    if value.field("messageType").and_then(NodeRef::as_str) == Some("CONTROL_MESSAGE") {
        return Some(Content::Lines(Vec::new()));
    }
    line_in_field(value)
        .or_else(|| texts("logEvents", "message").map(Content::Lines))
        .or_else(|| texts("events", "message").map(Content::Lines))
        .or_else(|| texts("records", "data").map(Content::Records))
}

/// If several fields have a line, JSON comes before other text.
fn line_in_field(value: NodeRef<'_>) -> Option<Content<'_>> {
    let mut found = LINE_FIELDS.iter().filter_map(|place| value.pointer(place));
    let json = found.clone().find_map(|field| match field.as_str() {
        Some(line) => line
            .trim_start()
            .starts_with('{')
            .then_some(Content::Line(line)),
        None => field.fields().next().map(|_| Content::Object(field)),
    });
    json.or_else(|| found.find_map(NodeRef::as_str).map(Content::Line))
}

/// The text in a record of Firehose, which is in Base64, and in gzip if it comes from CloudWatch.
pub(super) fn decode_record(data: &str) -> Result<String, String> {
    let mut bytes = STANDARD
        .decode(data)
        .map_err(|error| format!("a record is not Base64: {error}"))?;
    if bytes.starts_with(&[0x1f, 0x8b]) {
        let packed = std::mem::take(&mut bytes);
        MultiGzDecoder::new(&packed[..])
            .take(MAX_RECORD_BYTES as u64 + 1)
            .read_to_end(&mut bytes)
            .map_err(|error| format!("a record is damaged gzip: {error}"))?;
    }
    if bytes.len() > MAX_RECORD_BYTES {
        return Err(format!("a record has more than {MAX_RECORD_BYTES} bytes"));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// A line without what was written before it; `None` if there is no such prefix.
pub(super) fn without_prefix(line: &str) -> Option<&str> {
    const PATTERN: &str = r"(?x) ^
        # `kubectl logs --prefix`, or `docker compose logs`
        (?: \[pod/\S+\]\x20 | [\w.-]+\x20+\|\x20 )?
        (?:
            # the time, from CloudWatch's export, `docker logs --timestamps` or syslog
            (?:<\d+>)? (?: \d{4}-\d\d-\d\dT\S+ | \w{3}\x20[\x20\d]\d\x20[\d:]{8} ) \x20
            # the stream in the files of a Kubernetes node, or syslog's host and program
            (?: std(?:out|err)\x20F\x20 | [\w.-]+\x20[\w./-]+(?:\[\d+\])?:\x20 )?
        )?";
    static PREFIX: LazyLock<Regex> = LazyLock::new(|| compile(PATTERN).expect("a valid pattern"));
    let length = PREFIX.find(line)?.end();
    line.get(length..).filter(|_| length > 0)
}
