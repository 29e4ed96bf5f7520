//! The second stage: removes what log shippers, containers and clouds put around the lines of a log.

use super::split::document::NodeRef;

mod cloudwatch;
pub(super) mod firehose;
pub(super) mod prefixes;
mod shippers;

/// What a wrapper contains.
pub(crate) enum Content<'d> {
    /// A line that a shipper has parsed.
    Object(NodeRef<'d>),
    Line(&'d str),
    /// The events of CloudWatch.
    Lines(Vec<&'d str>),
    /// The records of Firehose, for [`firehose::decode_record`].
    Records(Vec<&'d str>),
}

/// The content of a JSON value, if it is a known wrapper.
pub(crate) fn open(value: NodeRef<'_>) -> Option<Content<'_>> {
    if let Some(line) = value.as_str() {
        return Some(Content::Line(line));
    }
    if cloudwatch::is_test(value) {
        return Some(Content::Lines(Vec::new()));
    }
    shippers::line(value)
        .or_else(|| cloudwatch::lines(value).map(Content::Lines))
        .or_else(|| firehose::records(value).map(Content::Records))
}

/// The `field` of each element of a `list`, if all are texts.
fn texts<'d>(value: NodeRef<'d>, list: &str, field: &str) -> Option<Vec<&'d str>> {
    let elements = value.field(list)?.elements()?;
    elements.map(|one| one.field(field)?.as_str()).collect()
}
