//! The JSON objects in which log shippers put a line.

use super::Content;
use crate::split::document::NodeRef;

/// The fields that have one line: of Vector and Filebeat, Filebeat if it has parsed JSON, Fluent Bit and Docker, journald and syslog-ng, Elastic's modules, CloudWatch
/// Logs Insights, and Google's Cloud Logging.
const LINE_FIELDS: [&[&str]; 8] = [
    &["message"],
    &["json"],
    &["log"],
    &["MESSAGE"],
    &["event", "original"],
    &["@message"],
    &["textPayload"],
    &["jsonPayload"],
];

/// If several fields fit, JSON in a text comes first, and then other text. An object comes last, because Filebeat and Logstash
/// describe the file in an object `log`.
pub(super) fn line(value: NodeRef<'_>) -> Option<Content<'_>> {
    let mut found = LINE_FIELDS.iter().filter_map(|place| value.pointer(place));
    let mut texts = found.clone().filter_map(NodeRef::as_str);
    let json = texts
        .clone()
        .find(|text| text.trim_start().starts_with('{'));
    match json.or_else(|| texts.next()) {
        Some(line) => Some(Content::Line(line)),
        None => found
            .find(|field| field.fields().next().is_some())
            .map(Content::Object),
    }
}
