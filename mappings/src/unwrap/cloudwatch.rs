//! The events of Amazon CloudWatch Logs.

use super::texts;
use crate::split::document::NodeRef;

/// Is this the message with which CloudWatch tests a subscription?
pub(super) fn is_test(value: NodeRef<'_>) -> bool {
    value.field("messageType").and_then(NodeRef::as_str) == Some("CONTROL_MESSAGE")
}

/// The lines of a subscription, or of an answer of the API.
pub(super) fn lines(value: NodeRef<'_>) -> Option<Vec<&str>> {
    texts(value, "logEvents", "message").or_else(|| texts(value, "events", "message"))
}
