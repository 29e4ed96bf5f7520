//! Decides for each error code of librdkafka what helps against it.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

/// What a program does about an error of Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// Try again, because the error usually passes by itself. If it lasts, it is an obstacle, too.
    Retry,
    /// The producer cannot go on. A new producer fences all others with its transactional id, so the caller must first
    /// make sure that the id is still its own.
    NewProducer,
    /// An operator must change something at the brokers, or renew a login. Name the error on `/readyz`, and try again.
    Obstacle,
    /// The program or its settings have a mistake, so the same call can never succeed.
    End,
}

/// What helps against the error `code`. A code that a later librdkafka adds is an obstacle.
#[must_use]
#[rustfmt::skip]
pub fn remedy(code: RDKafkaErrorCode) -> Remedy {
    use RDKafkaErrorCode::*;
    match code {
        // A connection is lost, or a broker is slow.
        BrokerTransportFailure | Resolve | AllBrokersDown | BrokerDestroy | DestroyBroker | UnknownBroker | NodeUpdate
        | NetworkException | BrokerNotAvailable | RebootstrapRequired | MessageTimedOut | OperationTimedOut
        | TimedOutQueue | RequestTimedOut | QueueFull | ThrottlingQuotaExceeded | Interrupted | Retry | Partial
        // A leader, a coordinator or the controller moves to another broker.
        | LeaderNotAvailable | NotLeaderForPartition | ReplicaNotAvailable | PreferredLeaderNotAvailable
        | EligibleLeadersNotAvailable | FencedLeaderEpoch | UnknownLeaderEpoch | OffsetNotAvailable | ListenerNotFound
        | ISRInsufficient | NotEnoughReplicas | NotEnoughReplicasAfterAppend | ReassignmentInProgress | WaitCache
        | Outdated | WaitingForCoordinator | CoordinatorLoadInProgress | CoordinatorNotAvailable | NotCoordinator
        | NotController | StaleControllerEpoch | StaleBrokerEpoch | FetchSessionIdNotFound | InvalidFetchSessionEpoch
        // The members of a group change.
        | AssignPartitions | RevokePartitions | AssignmentLost | PollExceeded | RebalanceInProgress | IllegalGeneration
        | UnknownMemberId | MemberIdRequired | FencedMemberEpoch | StaleMemberEpoch
        // An earlier call or transaction has not ended yet, or was given up.
        | InProgress | PreviousInProgress | Conflict | ConcurrentTransactions | UnstableOffsetCommit
        | OperationNotAttempted | TransactionAbortable | PurgeQueue | PurgeInflight
        // Nothing has gone wrong.
        | NoError | Noop | PartitionEOF | NoOffset | TopicAlreadyExists | DuplicateSequenceNumber => Remedy::Retry,

        // Kafka has forgotten the producer.
        InvalidProducerIdMapping | UnknownProducerId
        // Another producer has the id now, or a transaction has timed out.
        | Fenced | ProducerFenced | InvalidProducerEpoch | TransactionCoordinatorFenced
        // The producer and the brokers disagree about what was written.
        | Fatal | State | Inconsistent | GaplessGuarantee | OutOfOrderSequenceNumber
        | InvalidTransactionalState => Remedy::NewProducer,

        InvalidArgument | InvalidType | NotConfigured | ReadOnly | ExistingSubscription | UnknownGroup | UnknownProtocol
        | KeySerialization | ValueSerialization | KeyDeserialization | ValueDeserialization | InvalidTopic
        | InvalidGroupId | InvalidRequiredAcks | InvalidRegularExpression => Remedy::End,

        // Refused logins, permissions and settings; missing topics; damaged, lost or oversized records; features that
        // the brokers lack; errors without a reason; and answers to requests that these programs never send.
        _ => Remedy::Obstacle,
    }
}

/// The code of `error`. Unlike [`KafkaError::rdkafka_error_code`], this also covers administrative requests.
#[must_use]
pub fn code(error: &KafkaError) -> Option<RDKafkaErrorCode> {
    match error {
        KafkaError::AdminOp(code) => Some(*code),
        other => other.rdkafka_error_code(),
    }
}

/// An error with the reason that the brokers have given for it.
#[derive(Debug, thiserror::Error)]
#[error("{error}: {words}")]
pub(crate) struct BrokerRefusal {
    pub(crate) error: KafkaError,
    pub(crate) words: String,
}

/// The error of Kafka among the causes of `error`.
#[must_use]
pub fn cause(error: &anyhow::Error) -> Option<&KafkaError> {
    error
        .chain()
        .find_map(|cause| match cause.downcast_ref::<BrokerRefusal>() {
            Some(refusal) => Some(&refusal.error),
            None => cause.downcast_ref(),
        })
}

/// Has Kafka forgotten the producer? Brokers forget a transactional id that was not used for
/// `transactional.id.expiration.ms`, by default a week.
///
/// This does not prove that the id is free: if another producer has claimed the id after Kafka forgot it, the earlier
/// producer gets this error, too.
#[must_use]
pub fn is_forgotten(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{InvalidProducerIdMapping, UnknownProducerId};
    matches!(
        code(error),
        Some(InvalidProducerIdMapping | UnknownProducerId)
    )
}

#[cfg(test)]
mod tests {
    use super::{RDKafkaErrorCode::*, *};

    #[test]
    fn each_kind_of_error_has_its_remedy() {
        for (code, expected, forgotten) in [
            (AllBrokersDown, Remedy::Retry, false),
            (NotCoordinator, Remedy::Retry, false),
            (ConcurrentTransactions, Remedy::Retry, false),
            (InvalidProducerIdMapping, Remedy::NewProducer, true),
            (UnknownProducerId, Remedy::NewProducer, true),
            (Fenced, Remedy::NewProducer, false),
            (InvalidProducerEpoch, Remedy::NewProducer, false),
            (SSL, Remedy::Obstacle, false),
            (Authentication, Remedy::Obstacle, false),
            (TopicAuthorizationFailed, Remedy::Obstacle, false),
            (PolicyViolation, Remedy::Obstacle, false),
            (InvalidMessage, Remedy::Obstacle, false),
            (Unknown, Remedy::Obstacle, false),
            (InvalidTopic, Remedy::End, false),
        ] {
            assert_eq!(remedy(code), expected, "{code}");
            let error = KafkaError::MessageProduction(code);
            assert_eq!(is_forgotten(&error), forgotten, "{code}");
        }
    }
}
