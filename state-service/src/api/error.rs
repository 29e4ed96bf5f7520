//! Gives each error of the service its HTTP status.

use axum::http::StatusCode;
use common::http::Problem;

use crate::{
    cluster::ClusterError,
    objects::{ObjectError, incidents::IncidentError, watch::watcher::WatchError},
};

pub(super) type ApiResult<T> = Result<T, Problem>;

impl From<ClusterError> for Problem {
    fn from(error: ClusterError) -> Self {
        let status = match error {
            ClusterError::Unavailable { why, seconds_left } => {
                return Self::unavailable(why).after(seconds_left);
            }
            ClusterError::Internal(cause) => return Self::internal(&cause),
            ClusterError::LeaseExpired | ClusterError::Behind(_) | ClusterError::Stopping => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            ClusterError::NotApplied(_) => StatusCode::GATEWAY_TIMEOUT,
            ClusterError::OtherPartition(_) => StatusCode::BAD_REQUEST,
        };
        Self::new(status, error.to_string())
    }
}

impl From<ObjectError> for Problem {
    fn from(error: ObjectError) -> Self {
        use ObjectError as E;
        let status = match error {
            E::Cluster(error) => return error.into(),
            E::Malformed(_) => StatusCode::BAD_REQUEST,
            E::OtherAgent { .. } => StatusCode::FORBIDDEN,
            E::UnknownObject(_) | E::UnknownMapping(_) => StatusCode::NOT_FOUND,
            E::AlreadyAcknowledged => StatusCode::CONFLICT,
            E::VersionChanged(_) | E::IncidentChanged | E::TooLateToUndo(_) => {
                StatusCode::PRECONDITION_FAILED
            }
            E::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            E::Invalid(_) | E::DeadLetter { .. } => StatusCode::UNPROCESSABLE_ENTITY,
            E::NotConfirmed
            | E::TooLargeForTopic
            | E::Overloaded
            | E::ChecksNotRegistered
            | E::Rollout(_)
            | E::EarlierRelease => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

impl From<IncidentError> for Problem {
    fn from(error: IncidentError) -> Self {
        let status = match error {
            IncidentError::Objects(error) => return error.into(),
            IncidentError::Unknown(_) => StatusCode::NOT_FOUND,
            IncidentError::NoArchive(_) | IncidentError::Unreadable(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        Self::new(status, error.to_string())
    }
}

impl From<WatchError> for Problem {
    fn from(error: WatchError) -> Self {
        let status = match error {
            WatchError::Behind => StatusCode::SERVICE_UNAVAILABLE,
            WatchError::TooOld => StatusCode::GONE,
        };
        Self::new(status, error.to_string())
    }
}

/// The answer if other requests use all the memory that this one needs.
pub(super) fn overloaded() -> Problem {
    Problem::unavailable(ObjectError::Overloaded.to_string())
}

/// The answer if no route has the path of the request.
pub(super) fn no_such_route() -> Problem {
    let why = "there is nothing under this path; monitors send to /v1/hooks/{tool}; write %2F for a slash in an object id";
    Problem::new(StatusCode::NOT_FOUND, why)
}

/// The proxy of an installation passes requests for unknown scenarios on, so that their refusal is noted for the agent.
pub(super) fn not_found(path: &str) -> Problem {
    if path.starts_with("/scenarios/") {
        return Problem::new(
            StatusCode::NOT_FOUND,
            "no such scenario; /v1/scenarios lists them",
        );
    }
    no_such_route()
}
