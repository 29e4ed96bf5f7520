//! Handlers for the commands of operators. The answer has the position of the command in the reports topic. With `?wait`,
//! it is sent when the command has been applied, or when the time is over.

use std::{collections::BTreeMap, time::Duration};

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use common::{
    http::Problem,
    schema::{Action, DeleteObject},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    body::JsonBody,
    error::ApiResult,
    etag::IfMatch,
    extract::{App, DeleteRequest, ObjectId, WriteRequest},
};
use crate::objects::{
    ObjectError,
    bulk::{BulkCommand, BulkResult, BulkUndo, Replaced},
    commands::{CommandArguments, OperatorCommand},
    execute::{Precondition, WriteReceipt},
};

// The serde names of these types are their names in the OpenAPI document, and so in generated clients.

/// Body of a request that sets the state of an object.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename = "Set", deny_unknown_fields)]
pub(super) struct OverrideBody {
    /// The verdict to set: one of the scenario's verdicts.
    verdict: String,
    /// Name of the operator.
    operator: Option<String>,
    /// The operator's reason for the override.
    note: Option<String>,
    /// How long the override lasts, such as `15m`. With `never`, it lasts until an operator ends it. That is also the default,
    /// except that a normal verdict during an incident ends when the agents have recovered. If the rules hold alarms, a normal verdict
    /// without `expires_in` releases the held alarm instead.
    expires_in: Option<String>,
}

impl From<OverrideBody> for CommandArguments {
    fn from(body: OverrideBody) -> Self {
        Self {
            operator: body.operator,
            verdict: Some(body.verdict),
            note: body.note,
            expires_in: body.expires_in,
            ..CommandArguments::default()
        }
    }
}

/// Body of the answer to a command that is written to all partitions.
#[derive(Debug, Serialize, JsonSchema)]
// Generated clients know the type under this name.
#[serde(rename = "AgentWritten")]
pub(super) struct WrittenToAll {
    /// Have all partitions applied the command before the answer was sent?
    pub(super) applied: bool,
    /// Why the command may not have the effect that the client expects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) warning: Option<String>,
}

impl IntoResponse for WrittenToAll {
    fn into_response(self) -> Response {
        let status = if self.applied {
            StatusCode::OK
        } else {
            StatusCode::ACCEPTED
        };
        (status, Json(self)).into_response()
    }
}

/// Body of a request that acknowledges or silences an object, or mutes an agent.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename = "Note", deny_unknown_fields)]
pub(super) struct NoteBody {
    /// Name of the operator.
    operator: Option<String>,
    /// The operator's note for others who read the state.
    note: Option<String>,
    /// How long the acknowledgement, the silence or the mute lasts, such as `15m`.
    expires_in: Option<String>,
}

impl From<NoteBody> for CommandArguments {
    fn from(body: NoteBody) -> Self {
        Self {
            operator: body.operator,
            note: body.note,
            expires_in: body.expires_in,
            ..Self::default()
        }
    }
}

/// Body of a request that withdraws a vote.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename = "Withdraw", deny_unknown_fields)]
pub(super) struct WithdrawalBody {
    /// Id of the agent whose vote is discarded.
    agent: String,
    /// Name of the operator.
    operator: Option<String>,
    /// The operator's reason.
    note: Option<String>,
    /// For how long later reports of the agent about the object do not count either, such as `15m`.
    expires_in: Option<String>,
}

impl From<WithdrawalBody> for CommandArguments {
    fn from(body: WithdrawalBody) -> Self {
        Self {
            operator: body.operator,
            agent: Some(body.agent),
            note: body.note,
            expires_in: body.expires_in,
            ..CommandArguments::default()
        }
    }
}

/// Body of the answer to a request that changed an object.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Written {
    /// Position of the command, such as `3:1042`. A read with this position as `at_least` sees the change.
    position: String,
    /// Was the command applied before the answer was sent?
    applied: bool,
    /// Why the record will not have the effect that the client expects.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

impl WriteReceipt {
    fn status(&self) -> StatusCode {
        if self.is_applied {
            StatusCode::OK
        } else {
            StatusCode::ACCEPTED
        }
    }
}

impl IntoResponse for WriteReceipt {
    fn into_response(self) -> Response {
        let status = self.status();
        let written = Written {
            position: self.position.to_string(),
            applied: self.is_applied,
            warning: self.warning,
        };
        (status, Json(written)).into_response()
    }
}

/// Executes the command `C`, whose arguments are in the body `B`.
pub(super) async fn with_body<C: OperatorCommand, B: Into<CommandArguments>>(
    app: App,
    ObjectId(id): ObjectId,
    request: WriteRequest,
    IfMatch(condition): IfMatch,
    JsonBody(body): JsonBody<B>,
) -> ApiResult<WriteReceipt> {
    let mut arguments: CommandArguments = body.into();
    arguments.operator = request.operator(arguments.operator);
    let id = app.objects.stored_id(id, Duration::ZERO).await?;
    Ok(app
        .objects
        .execute::<C>(&id, arguments, condition, request.deadline)
        .await?)
}

/// Executes the command `C`, whose only argument is the operator.
pub(super) async fn without_body<C: OperatorCommand>(
    app: App,
    ObjectId(id): ObjectId,
    request: WriteRequest,
    IfMatch(condition): IfMatch,
) -> ApiResult<WriteReceipt> {
    let arguments = CommandArguments {
        operator: request.operator(None),
        ..CommandArguments::default()
    };
    let id = app.objects.stored_id(id, Duration::ZERO).await?;
    Ok(app
        .objects
        .execute::<C>(&id, arguments, condition, request.deadline)
        .await?)
}

/// DELETE /v1/objects/{id}. With `exact`, a repeated request does not go on to the object with the canonical spelling.
pub(super) async fn delete(
    app: App,
    ObjectId(id): ObjectId,
    request: DeleteRequest,
    IfMatch(mut condition): IfMatch,
) -> ApiResult<WriteReceipt> {
    let stored_id = app.objects.stored_id(id.clone(), Duration::ZERO).await?;
    if request.is_exact {
        if stored_id != id {
            return Err(ObjectError::UnknownObject(id).into());
        }
        // An earlier deletion may still wait in the reports topic. The owner then looks for the canonical spelling, too.
        condition.get_or_insert(Precondition::Exists);
    }
    let arguments = CommandArguments {
        operator: request.write.operator(None),
        ..CommandArguments::default()
    };
    let deadline = request.write.deadline;
    let deletion = app
        .objects
        .execute::<DeleteObject>(&stored_id, arguments, condition, deadline);
    Ok(deletion.await?)
}

/// Body of a request that changes many objects.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename = "Order", deny_unknown_fields)]
pub(super) struct BulkRequest {
    /// Ids of the objects.
    objects: Vec<String>,
    action: Action,
    /// The verdict for `SET_STATE`.
    verdict: Option<String>,
    /// Name of the operator.
    operator: Option<String>,
    /// The operator's reason.
    note: Option<String>,
    /// How long the acknowledgement, the silence or the override lasts, such as `15m`. An override also takes `never`.
    expires_in: Option<String>,
    /// Should `ACKNOWLEDGE` also replace existing acknowledgements?
    #[serde(default)]
    take_over: bool,
    /// The id of the incident that an object must still have, or null if it must have none. Otherwise, its result has status 412.
    #[serde(default)]
    incidents: BTreeMap<String, Option<String>>,
    undo: Option<BulkUndo>,
}

/// Body of the response to a request that changes many objects.
#[derive(Serialize, JsonSchema)]
pub(super) struct BulkResponse {
    /// In the order of the ids in the request.
    results: Vec<BulkOutcome>,
}

/// What has become of the command for one object.
#[derive(Serialize, JsonSchema)]
struct BulkOutcome {
    object_id: String,
    /// The status that a request for only this object would get.
    status: u16,
    /// The acknowledgement, silence or override that the object had before.
    before: Option<Replaced>,
    /// The position of the command, if it was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<String>,
    /// When the command was issued, in ms since 1970, if it was written. An undo names the command by this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    issued_at_ms: Option<i64>,
    /// What is wrong, if the command has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

impl BulkOutcome {
    fn new(object_id: String, result: BulkResult) -> Self {
        let issued_at_ms = result
            .receipt
            .as_ref()
            .ok()
            .and_then(|one| one.issued_at_ms);
        let (status, position, detail) = match result.receipt.map_err(Problem::from) {
            Ok(receipt) => (receipt.status(), Some(receipt.position.to_string()), None),
            Err(problem) => (problem.status(), None, Some(problem.detail().to_owned())),
        };
        Self {
            object_id,
            status: status.as_u16(),
            before: result.before,
            position,
            issued_at_ms,
            detail,
        }
    }
}

/// PATCH /v1/objects: executes the same command for many objects. The results have the order of the ids.
pub(super) async fn bulk(
    app: App,
    request: WriteRequest,
    IfMatch(condition): IfMatch,
    JsonBody(body): JsonBody<BulkRequest>,
) -> ApiResult<Json<BulkResponse>> {
    if condition.is_some() {
        let why = "If-Match has the version of one object: send a request for each object";
        return Err(Problem::bad_request(why));
    }
    let command = BulkCommand {
        action: body.action,
        arguments: CommandArguments {
            operator: request.operator(body.operator),
            verdict: body.verdict,
            note: body.note,
            expires_in: body.expires_in,
            ..CommandArguments::default()
        },
        take_over: body.take_over,
        incidents: body.incidents,
        undo: body.undo,
        deadline: request.deadline,
    };
    let results = app.objects.execute_all(&body.objects, &command).await?;
    let results = std::iter::zip(body.objects, results)
        .map(|(id, result)| BulkOutcome::new(id, result))
        .collect();
    Ok(Json(BulkResponse { results }))
}
