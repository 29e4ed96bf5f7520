//! Decides what to do after an error of librdkafka's transactional API.

use std::collections::BTreeMap;

use common::kafka::errors::is_forgotten;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};

/// What to do after an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorAction {
    /// Repeat the call.
    Retry,
    /// Abort the transaction and process the epoch again.
    Abort,
    /// Abort the transaction and process the epoch again, but only a few times. A broker has refused a record because
    /// of its content or a missing permission, and would probably refuse it again.
    Refused,
    /// Close the tasks and start a new producer.
    Close,
}

/// Decides what to do after an error. `during_commit` is `true` if the error comes from `commit_transaction`. If
/// librdkafka's flags do not say what to do, the outcome of the commit is then unknown, and the epoch must not be
/// aborted.
#[must_use]
pub fn classify(error: &KafkaError, during_commit: bool) -> ErrorAction {
    let KafkaError::Transaction(transaction) = error else {
        return match error.rdkafka_error_code() {
            Some(RDKafkaErrorCode::Fatal | RDKafkaErrorCode::Fenced) => ErrorAction::Close,
            Some(RDKafkaErrorCode::QueueFull) => ErrorAction::Retry,
            _ if during_commit => ErrorAction::Close,
            Some(code) => undelivered(code),
            None => ErrorAction::Abort,
        };
    };
    // After an abort, librdkafka would get a new producer id by itself, even if another instance has fenced this one.
    if during_commit && is_forgotten(error) {
        return ErrorAction::Close;
    }
    classify_flags(
        transaction.is_fatal(),
        transaction.is_retriable(),
        transaction.txn_requires_abort(),
    )
}

/// The text of an error. If the producer was fenced, the text says so; librdkafka's own text does not always mention
/// it.
pub(super) fn describe(error: &KafkaError) -> String {
    use RDKafkaErrorCode::{Fenced, InvalidProducerEpoch, ProducerFenced};
    match error.rdkafka_error_code() {
        Some(Fenced | InvalidProducerEpoch | ProducerFenced) => {
            format!("fenced by the next producer with its transactional id: {error}")
        }
        _ => error.to_string(),
    }
}

/// Classifies the error of a record that was not delivered.
#[must_use]
pub fn undelivered(code: RDKafkaErrorCode) -> ErrorAction {
    use RDKafkaErrorCode::{
        InvalidRecord, InvalidTimestamp, MessageBatchTooLarge, MessageSizeTooLarge,
        PolicyViolation, TopicAuthorizationFailed, UnsupportedForMessageFormat,
    };
    match code {
        MessageSizeTooLarge
        | MessageBatchTooLarge
        | InvalidRecord
        | InvalidTimestamp
        | PolicyViolation
        | TopicAuthorizationFailed
        | UnsupportedForMessageFormat => ErrorAction::Refused,
        _ => ErrorAction::Abort,
    }
}

/// The instance ends after this number of refused epochs in a row.
const MAX_REFUSED: u32 = 5;

/// How far an epoch takes a partition: its next offset, and its number of outputs. Timers add outputs at the same offset.
type Progress = (Option<i64>, usize);

/// Counts the refused epochs of each partition, until it has got past them. The first ones are retried, because the next
/// attempt may divide the records into epochs differently.
#[derive(Debug, Default)]
pub(super) struct RefusedEpochs(BTreeMap<u32, (u32, Progress)>);

impl RefusedEpochs {
    /// Counts a refused epoch. Returns the reason to end the instance if there were too many.
    pub(super) fn refused(
        &mut self,
        tasks: impl IntoIterator<Item = (u32, Progress)>,
        reason: &str,
    ) -> Option<String> {
        for (partition, progress) in tasks {
            let count = self.0.get(&partition).map_or(0, |(count, _)| *count);
            self.0.insert(partition, (count + 1, progress));
        }
        self.0
            .values()
            .any(|(count, _)| *count >= MAX_REFUSED)
            .then(|| format!("the brokers refused an epoch {MAX_REFUSED} times in a row: {reason}"))
    }

    /// A commit between two attempts may have only other partitions, or earlier records.
    pub(super) fn committed(&mut self, tasks: impl IntoIterator<Item = (u32, Progress)>) {
        for (partition, progress) in tasks {
            if self
                .0
                .get(&partition)
                .is_some_and(|(_, refused)| progress >= *refused)
            {
                self.0.remove(&partition);
            }
        }
    }
}

/// Classifies an error by librdkafka's three flags. Fatal errors take precedence; an error without any flag means that
/// the outcome is unknown.
#[must_use]
pub fn classify_flags(fatal: bool, retriable: bool, requires_abort: bool) -> ErrorAction {
    match (fatal, requires_abort, retriable) {
        (true, _, _) => ErrorAction::Close,
        (_, true, _) => ErrorAction::Abort,
        (_, _, true) => ErrorAction::Retry,
        _ => ErrorAction::Close,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_errors_without_flags() {
        use RDKafkaErrorCode::{
            Fatal, Fenced, InvalidProducerEpoch, MessageSizeTooLarge, MessageTimedOut, QueueFull,
        };
        let produce = KafkaError::MessageProduction;
        let cases = [
            (produce(QueueFull), false, ErrorAction::Retry),
            (produce(MessageTimedOut), false, ErrorAction::Abort),
            (produce(MessageSizeTooLarge), false, ErrorAction::Refused),
            (produce(MessageSizeTooLarge), true, ErrorAction::Close),
            (produce(Fatal), false, ErrorAction::Close),
            (produce(Fenced), false, ErrorAction::Close),
            // The outcome of an interrupted commit is unknown.
            (produce(MessageTimedOut), true, ErrorAction::Close),
            (
                KafkaError::Flush(InvalidProducerEpoch),
                true,
                ErrorAction::Close,
            ),
            (KafkaError::Canceled, true, ErrorAction::Close),
            (KafkaError::Canceled, false, ErrorAction::Abort),
        ];
        for (error, during_commit, expected) in cases {
            assert_eq!(
                classify(&error, during_commit),
                expected,
                "{error:?}, commit: {during_commit}"
            );
        }
    }

    #[test]
    fn classifies_every_combination_of_flags() {
        let cases = [
            ((true, false, false), ErrorAction::Close),
            ((true, true, true), ErrorAction::Close),
            ((false, false, true), ErrorAction::Abort),
            ((false, true, true), ErrorAction::Abort),
            ((false, true, false), ErrorAction::Retry),
            ((false, false, false), ErrorAction::Close),
        ];
        for ((fatal, retriable, abort), expected) in cases {
            assert_eq!(
                classify_flags(fatal, retriable, abort),
                expected,
                "fatal {fatal}, retriable {retriable}, abort {abort}"
            );
        }
    }

    #[test]
    fn only_errors_about_the_record_are_refusals() {
        use RDKafkaErrorCode::{
            InvalidRecord, MessageSizeTooLarge, MessageTimedOut, NotEnoughReplicas, PurgeQueue,
            TopicAuthorizationFailed, UnknownTopicOrPartition,
        };
        for (code, expected) in [
            (MessageSizeTooLarge, ErrorAction::Refused),
            (InvalidRecord, ErrorAction::Refused),
            (TopicAuthorizationFailed, ErrorAction::Refused),
            // These errors do not depend on the record, so a retry may help.
            (MessageTimedOut, ErrorAction::Abort),
            (NotEnoughReplicas, ErrorAction::Abort),
            (UnknownTopicOrPartition, ErrorAction::Abort),
            (PurgeQueue, ErrorAction::Abort),
        ] {
            assert_eq!(undelivered(code), expected, "{code:?}");
        }
    }

    #[test]
    fn five_refusals_end_the_instance_unless_their_partition_gets_past_them() {
        let refused = [(4, (Some(7), 1))];
        for (between, ends) in [
            ((4, (Some(7), 1)), false),
            ((4, (Some(8), 0)), false),
            ((4, (Some(7), 0)), true),
            ((4, (Some(6), 2)), true),
            ((4, (None, 0)), true),
            ((5, (Some(9), 1)), true),
        ] {
            let mut refusals = RefusedEpochs::default();
            for _ in 1..MAX_REFUSED {
                assert_eq!(refusals.refused(refused, "too large"), None);
                refusals.committed([between]);
            }
            let reason = refusals.refused(refused, "too large");
            assert_eq!(
                reason.is_some_and(|reason| reason.ends_with("5 times in a row: too large")),
                ends,
                "{between:?}"
            );
        }
    }
}
