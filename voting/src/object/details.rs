//! The stored form of an incident's details. They have a section of their own, because older rows have none.

use common::schema::IncidentDetails;

use crate::votes::row_part::append;

/// The fields come last, and as JSON, because postcard cannot read a value whose type it does not know.
pub(super) fn encode(details: &IncidentDetails) -> Vec<u8> {
    let IncidentDetails {
        cause,
        findings,
        fields,
        action_count,
        actions,
    } = details;
    let mut bytes = Vec::with_capacity(details.bytes() / 2);
    append(&mut bytes, &(cause, findings, action_count, actions));
    if let Some(fields) = fields {
        serde_json::to_writer(&mut bytes, fields).expect("fields are valid JSON");
    }
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Result<IncidentDetails, String> {
    let ((cause, findings, action_count, actions), json) =
        postcard::take_from_bytes(bytes).map_err(|e| e.to_string())?;
    let fields = (!json.is_empty()).then(|| serde_json::from_slice(json));
    Ok(IncidentDetails {
        cause,
        findings,
        fields: fields.transpose().map_err(|e| e.to_string())?,
        action_count,
        actions,
    })
}
