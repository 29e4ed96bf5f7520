//! Tests the committer against librdkafka's mock cluster, which runs in this process and returns the errors that a test
//! asks for.

use std::{
    path::Path,
    pin::pin,
    task::{Context, Waker},
};

use rdkafka::{
    consumer::Consumer as _,
    mocking::MockCluster,
    producer::DefaultProducerContext,
    types::{RDKafkaApiKey, RDKafkaRespErr},
};

use super::*;
use crate::{
    store::{OBJECT, Store, StoreResources, row_key, rows::Rows},
    task::epoch::Outputs,
};

const PARTITION: u32 = 0;

/// A committer with its own mock cluster and store.
struct Bench {
    brokers: MockCluster<'static, DefaultProducerContext>,
    committer: Committer,
    store: Arc<Store>,
    stop: Arc<AtomicBool>,
}

impl Bench {
    fn new() -> Self {
        Self::hearing(|_, _| {})
    }

    /// `committed` is called with the committer's `StoreAccess` and each committed epoch.
    fn hearing(committed: impl Fn(&StoreAccess, &TaskEpoch) + Send + Sync + 'static) -> Self {
        let brokers = MockCluster::new(1).unwrap();
        let names = TopicNames::of("app");
        for topic in [&names.changelog, &names.states, &names.reports] {
            brokers.create_topic(topic, 1, 1).unwrap();
        }
        let kafka = KafkaArgs {
            bootstrap_servers: brokers.bootstrap_servers(),
            kafka: Vec::new(),
        };
        let consumer: kafka::Consumer = kafka::create(&kafka.consumer("app-a-0", "app")).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let store_access = Arc::new(std::sync::OnceLock::<StoreAccess>::new());
        let its_access = Arc::clone(&store_access);
        let settings = CommitterSettings {
            consumer: kafka.consumer("app-a-0", "app"),
            names: Arc::new(names),
            group: consumer.group_metadata().unwrap(),
            archives: false,
            last_outputs: Arc::default(),
            committed: Arc::new(move |epoch| committed(its_access.get().unwrap(), epoch)),
            renewed: Arc::new(|_| {}),
            signal: Arc::default(),
            stop: Arc::clone(&stop),
            pulse: Pulse::default(),
            answers: Pulse::default(),
        };
        let committer = Committer::new(&kafka, "app-a-0", settings).unwrap();
        store_access.set(committer.store_access()).unwrap();
        let shared = StoreResources::in_memory().unwrap();
        let store = Store::open(&shared, Path::new("/commit"), "app", PARTITION).unwrap();
        Self {
            brokers,
            committer,
            store: Arc::new(store),
            stop,
        }
    }

    /// An epoch with one row, one output and one offset.
    fn epoch(&self) -> Epoch {
        let mut rows = Rows::default();
        rows.push(&row_key(OBJECT, b"site"), Some(b"attacked"));
        let mut outputs = Outputs::default();
        outputs.emit(b"site", Some(b"attacked"));
        self.with(rows, outputs)
    }

    fn with(&self, rows: Rows, outputs: Outputs) -> Epoch {
        let task = TaskEpoch {
            partition: PARTITION,
            store: Arc::downgrade(&self.store),
            rows: rows.into(),
            timers: Rows::default(),
            outputs: outputs.into(),
            next_offset: Some(7),
            records: 1,
            digest: 0,
            class_changes: Vec::new(),
        };
        Epoch {
            tasks: vec![Arc::new(task)],
        }
    }

    /// Simulates that the topic has lost the last outputs, but not the rows.
    fn forget_outputs(&self) {
        self.committer.settings.last_outputs.lose(PARTITION);
    }

    /// The number of records in the output topic, without the markers of transactions.
    fn published(&self) -> usize {
        let CommitterSettings {
            consumer, names, ..
        } = &self.committer.settings;
        let mut config = consumer.clone();
        config.set("enable.partition.eof", "true");
        let consumer: kafka::Consumer = kafka::create(&config).unwrap();
        let mut partitions = TopicPartitionList::new();
        partitions
            .add_partition_offset(&names.states, kafka_partition(PARTITION), Offset::Beginning)
            .unwrap();
        consumer.assign(&partitions).unwrap();
        let mut records = 0;
        loop {
            match consumer.poll(CALL_TIMEOUT).expect("a record or the end") {
                Ok(_) => records += 1,
                Err(KafkaError::PartitionEOF(_)) => return records,
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Does the store have the epoch's row?
    fn has_row(&self) -> bool {
        let row = self.store.get(&row_key(OBJECT, b"site")).unwrap();
        row.is_some()
    }
}

fn name(outcome: &CommitOutcome) -> &'static str {
    match outcome {
        CommitOutcome::Committed => "committed",
        CommitOutcome::Aborted(_) => "aborted",
        CommitOutcome::Lost(_) => "lost",
        CommitOutcome::Done => "done",
        CommitOutcome::Failed(_) => "failed",
    }
}

/// An aborted hanging transaction leaves nothing in the store, and the producer can continue.
#[test]
fn a_producer_aborts_hanging_transactions_between_two_epochs() {
    let mut bench = Bench::new();
    bench.committer.initialise(&Pulse::default()).unwrap();
    for _ in 0..2 {
        let committed = bench.committer.commit(&bench.epoch());
        assert_eq!(name(&committed), "committed", "{committed:?}");
        let position = bench.store.position().unwrap();
        let aborted = bench.committer.abort_hanging(PARTITION);
        assert_eq!(aborted, Ok(()));
        assert_eq!(bench.store.position().unwrap(), position);
    }
}

/// A transaction can be aborted only on partitions that accept a record.
#[test]
fn a_hanging_transaction_that_cannot_be_aborted_is_reported() {
    let bench = Bench::new();
    bench.committer.initialise(&Pulse::default()).unwrap();
    let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS; 1_000];
    bench
        .brokers
        .request_errors(RDKafkaApiKey::Produce, &refused);
    let aborted = bench.committer.abort_hanging(PARTITION);
    let why = aborted.unwrap_err();
    assert!(why.contains("MessageTimedOut"), "{why}");
}

#[test]
fn offsets_that_fail_beside_records_in_flight_abort_the_epoch() {
    let mut bench = Bench::new();
    bench.committer.initialise(&Pulse::default()).unwrap();
    bench.committer.round_trip = DISTANT;
    let refused = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID];
    (bench.brokers).request_errors(RDKafkaApiKey::TxnOffsetCommit, &refused);
    for (expected, has_row) in [("aborted", false), ("committed", true)] {
        let outcome = bench.committer.commit(&bench.epoch());
        assert_eq!((name(&outcome), bench.has_row()), (expected, has_row));
    }
}

#[test]
fn an_epoch_of_several_rounds_is_committed_completely() {
    [Duration::ZERO, DISTANT]
        .into_iter()
        .for_each(several_rounds);
}

fn several_rounds(round_trip: Duration) {
    let mut bench = Bench::new();
    bench.committer.round_trip = round_trip;
    bench.committer.initialise(&Pulse::default()).unwrap();
    let large = vec![7; 300_000];
    let mut rows = Rows::default();
    let keys: Vec<Vec<u8>> = (0..7_u8).map(|i| row_key(OBJECT, &[i])).collect();
    for key in &keys {
        rows.push(key, Some(&large));
    }
    let mut outputs = Outputs::default();
    for i in 0..5_u8 {
        outputs.emit(&[i], Some(&large));
    }
    let epoch = bench.with(rows, outputs);
    let committed = bench.committer.commit(&epoch);
    assert_eq!(name(&committed), "committed", "{committed:?}");
    for key in &keys {
        assert_eq!(bench.store.get(key).unwrap().as_ref(), Some(&large));
    }
    assert_eq!(bench.store.position().unwrap(), 7);
    // librdkafka holds none of the rows any longer, so their memory can be reused.
    let Epoch { tasks } = epoch;
    let task = Arc::into_inner(tasks.into_iter().next().unwrap()).unwrap();
    assert!(Arc::into_inner(task.rows).is_some());
}

/// After an abort, the committer checks that the previous commit was not lost.
#[test]
fn an_abort_after_a_lost_commit_closes_the_tasks() {
    let abort = RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE;
    for (rows, outputs, expected) in [
        (true, true, "aborted"),
        (false, true, "lost"),
        (true, false, "lost"),
    ] {
        let mut bench = Bench::new();
        bench.committer.initialise(&Pulse::default()).unwrap();
        let epoch = bench.epoch();
        assert_eq!(name(&bench.committer.commit(&epoch)), "committed");
        let last = bench.store.unverified_offset().unwrap();
        assert!(last.is_some(), "written but not verified");
        // Make the store expect one more row than the changelog has.
        if !rows {
            let position = bench.store.position().unwrap() + 1;
            epoch.tasks[0].apply_to(&bench.store, position).unwrap();
        }
        if !outputs {
            bench.forget_outputs();
        }
        // Refuse the requests for both topics: the mock cluster returns aborted records as committed, so none may be
        // written.
        bench
            .brokers
            .request_errors(RDKafkaApiKey::Produce, &[abort; 2]);
        let outcome = bench.committer.commit(&bench.epoch());
        assert_eq!(name(&outcome), expected, "{outcome:?}");
    }
}

/// Outputs whose rows are in the store are published again only if the topic has lost them.
#[test]
fn lost_outputs_are_published_again() {
    let mut bench = Bench::new();
    bench.committer.initialise(&Pulse::default()).unwrap();
    let again = |bench: &mut Bench, digest| {
        let request = CommitRequest::RestoreOutputs {
            partition: PARTITION,
            digest,
        };
        let outcome = bench.committer.execute(&request);
        assert_eq!(name(&outcome), "done", "{outcome:?}");
        bench.published()
    };
    assert_eq!(name(&bench.committer.commit(&bench.epoch())), "committed");
    assert_eq!(again(&mut bench, 0), 1, "they are there");
    assert_eq!(name(&bench.committer.commit(&bench.epoch())), "committed");
    bench.forget_outputs();
    assert_eq!(again(&mut bench, 1), 2, "they belong to another store");
    assert_eq!(again(&mut bench, 0), 3);
    assert_eq!(again(&mut bench, 0), 3, "they are there again");
}

/// Outputs are kept until the output topic is known to have them.
#[test]
fn outputs_are_released_when_the_topic_has_them() {
    let mut bench = Bench::new();
    bench.committer.initialise(&Pulse::default()).unwrap();
    assert_eq!(name(&bench.committer.commit(&bench.epoch())), "committed");
    let is_released = |bench: &mut Bench| {
        let outcome = bench
            .committer
            .execute(&CommitRequest::ReleaseOutputs(PARTITION));
        assert_eq!(name(&outcome), "done", "{outcome:?}");
        !bench.committer.settings.last_outputs.has(PARTITION, 0)
    };
    bench.forget_outputs();
    assert!(!is_released(&mut bench), "the topic has lost them");
    assert_eq!(name(&bench.committer.commit(&bench.epoch())), "committed");
    assert!(is_released(&mut bench), "the topic has them");
    assert!(is_released(&mut bench), "nothing is left to release");
}

/// While the markers of the previous transaction are missing, librdkafka retries offsets sooner than records. So
/// offsets must be sent first.
#[test]
fn offsets_are_sent_before_records() {
    let refused = RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED;
    let mut bench = Bench::new();
    bench.committer.initialise(&Pulse::default()).unwrap();
    assert_eq!(name(&bench.committer.commit(&bench.epoch())), "committed");
    let before = bench.published();
    bench
        .brokers
        .request_errors(RDKafkaApiKey::AddOffsetsToTxn, &[refused]);
    let outcome = bench.committer.commit(&bench.epoch());
    assert_eq!(name(&outcome), "aborted", "{outcome:?}");
    // The mock cluster treats every record as committed.
    assert_eq!(bench.published(), before, "no record was sent");
}

/// A committer that hangs in a call to a broker keeps its epoch. The worker must be able to close the store
/// nevertheless.
#[test]
fn an_epoch_does_not_keep_its_store_open() {
    let bench = Bench::new();
    let epoch = bench.epoch();
    assert!(Arc::into_inner(bench.store).is_some());
    assert!(epoch.tasks[0].store.upgrade().is_none());
}

#[test]
fn every_error_of_every_request_has_the_right_outcome() {
    use RDKafkaApiKey::{
        AddOffsetsToTxn, AddPartitionsToTxn, EndTxn, InitProducerId, Produce, TxnOffsetCommit,
    };
    use RDKafkaRespErr::{
        RD_KAFKA_RESP_ERR__TRANSPORT as CUT,
        RD_KAFKA_RESP_ERR_CONCURRENT_TRANSACTIONS as CONCURRENT,
        RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS as LOADING,
        RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED as GROUP_REFUSED,
        RD_KAFKA_RESP_ERR_ILLEGAL_GENERATION as OLD_GENERATION,
        RD_KAFKA_RESP_ERR_INVALID_PRODUCER_EPOCH as OLD_EPOCH,
        RD_KAFKA_RESP_ERR_INVALID_TXN_STATE as OTHER_STATE,
        RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE as TOO_LARGE,
        RD_KAFKA_RESP_ERR_NOT_COORDINATOR as MOVED,
        RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION as OTHER_LEADER,
        RD_KAFKA_RESP_ERR_PRODUCER_FENCED as FENCED,
        RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED as REFUSED,
        RD_KAFKA_RESP_ERR_UNKNOWN as UNKNOWN,
    };
    type Answers<'a> = &'a [(RDKafkaApiKey, &'a [RDKafkaRespErr])];
    let cases: [(Answers<'_>, &str); 17] = [
        // Retriable errors: the call is repeated, and the epoch is committed.
        (&[(AddPartitionsToTxn, &[CONCURRENT, LOADING])], "committed"),
        (&[(Produce, &[OTHER_LEADER, CUT])], "committed"),
        (&[(AddOffsetsToTxn, &[CONCURRENT, MOVED, CUT])], "committed"),
        (
            &[(TxnOffsetCommit, &[LOADING, CONCURRENT, CUT])],
            "committed",
        ),
        (&[(EndTxn, &[CONCURRENT, MOVED, CUT])], "committed"),
        // Abortable errors: nothing is committed, and the producer continues.
        (&[(AddPartitionsToTxn, &[REFUSED])], "aborted"),
        (&[(Produce, &[TOO_LARGE])], "aborted"),
        (&[(AddOffsetsToTxn, &[GROUP_REFUSED])], "aborted"),
        (&[(TxnOffsetCommit, &[OLD_GENERATION])], "aborted"),
        (&[(EndTxn, &[UNKNOWN])], "aborted"),
        // The producer is fenced or has another fatal error.
        (&[(AddPartitionsToTxn, &[OLD_EPOCH])], "lost"),
        (&[(AddOffsetsToTxn, &[OLD_EPOCH])], "lost"),
        (&[(TxnOffsetCommit, &[OLD_EPOCH])], "lost"),
        (&[(EndTxn, &[OLD_EPOCH])], "lost"),
        (&[(EndTxn, &[FENCED])], "lost"),
        (&[(EndTxn, &[OTHER_STATE])], "lost"),
        // After a produce request, `OLD_EPOCH` does not always mean that the producer is fenced. The abort initialises
        // the producer again, and the error of that request shows it.
        (
            &[(Produce, &[OLD_EPOCH]), (InitProducerId, &[FENCED])],
            "lost",
        ),
    ];
    for (answers, expected) in cases {
        let what = format!("{answers:?}");
        let mut bench = Bench::new();
        bench.committer.initialise(&Pulse::default()).unwrap();
        for (request, errors) in answers {
            bench.brokers.request_errors(*request, errors);
        }
        let outcome = bench.committer.commit(&bench.epoch());
        assert_eq!(name(&outcome), expected, "{what}: {outcome:?}");
        assert_eq!(bench.has_row(), expected == "committed", "{what}");
        let fences = |error| [OLD_EPOCH, FENCED].contains(error);
        let fenced = answers.iter().any(|(_, errors)| errors.iter().any(fences));
        let mentions_fenced = format!("{outcome:?}").contains("fenced");
        assert_eq!(mentions_fenced, fenced, "{what}: {outcome:?}");

        // Without errors, the same epoch can be committed. This may need several attempts: librdkafka empties its
        // queues some time after an abort, which can abort the next transaction as well.
        for (request, _) in answers {
            bench.brokers.clear_request_errors(*request);
        }
        let mut then = bench.committer.commit(&bench.epoch());
        for _ in 0..3 {
            if name(&then) == "aborted" {
                then = bench.committer.commit(&bench.epoch());
            }
        }
        let goes_on = if expected == "lost" {
            "lost"
        } else {
            "committed"
        };
        assert_eq!(name(&then), goes_on, "{what}, then {then:?}");
        assert_eq!(bench.has_row(), goes_on == "committed", "{what}");
    }
}

#[test]
fn a_forgotten_producer_is_replaced_if_the_instance_still_owns_its_partitions() {
    use RDKafkaApiKey::{AddOffsetsToTxn, AddPartitionsToTxn, EndTxn};
    let forgotten = RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_PRODUCER_ID_MAPPING;
    for (request, owns, expected) in [
        (AddOffsetsToTxn, true, "committed"),
        (AddPartitionsToTxn, true, "committed"),
        (AddOffsetsToTxn, false, "lost"),
        // An earlier attempt of this request may have committed the epoch.
        (EndTxn, true, "lost"),
    ] {
        let mut bench = Bench::new();
        bench.committer.settings.renewed = Arc::new(move |answer| answer.send(owns).unwrap());
        bench.committer.initialise(&Pulse::default()).unwrap();
        bench.brokers.request_errors(request, &[forgotten]);
        let outcome = bench.committer.commit(&bench.epoch());
        assert_eq!(name(&outcome), expected, "{request:?}: {outcome:?}");
        assert_eq!(bench.has_row(), expected == "committed");
    }
}

#[test]
fn initialisation_is_retried_unless_it_is_refused() {
    use RDKafkaRespErr::{
        RD_KAFKA_RESP_ERR__TRANSPORT as CUT,
        RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED as REFUSED,
        RD_KAFKA_RESP_ERR_CONCURRENT_TRANSACTIONS as CONCURRENT,
        RD_KAFKA_RESP_ERR_NOT_COORDINATOR as MOVED, RD_KAFKA_RESP_ERR_PRODUCER_FENCED as FENCED,
    };
    let cases = [
        (&[CONCURRENT, MOVED, CUT][..], true),
        (&[REFUSED], false),
        (&[FENCED], false),
    ];
    for (errors, goes_on) in cases {
        let bench = Bench::new();
        bench
            .brokers
            .request_errors(RDKafkaApiKey::InitProducerId, errors);
        let initialised = bench.committer.initialise(&Pulse::default());
        assert_eq!(initialised.is_ok(), goes_on, "{errors:?}: {initialised:?}");
    }
}

/// The connection fails during the commit, and the call is not repeated because the instance is stopping. So the commit
/// may have happened.
#[test]
fn a_commit_with_unknown_outcome_is_not_written_to_the_store() {
    let cut = [RDKafkaRespErr::RD_KAFKA_RESP_ERR__TRANSPORT; 1_000];
    let mut bench = Bench::new();
    bench.committer.initialise(&Pulse::default()).unwrap();
    bench.brokers.request_errors(RDKafkaApiKey::EndTxn, &cut);
    bench.stop.store(true, Ordering::Release);
    // The epoch has offsets only. With records, the stopping committer would abort before it requests the commit.
    let outcome = bench
        .committer
        .commit(&bench.with(Rows::default(), Outputs::default()));
    assert!(
        matches!(&outcome, CommitOutcome::Lost(reason) if reason.starts_with("commit: ") && !reason.contains("abort")),
        "{outcome:?}"
    );
}

#[test]
fn a_committer_with_revoked_access_writes_to_no_store() {
    let mut bench = Bench::new();
    bench.committer.initialise(&Pulse::default()).unwrap();
    assert!(bench.committer.store_access().revoke());
    let outcome = bench.committer.commit(&bench.epoch());
    assert_eq!(name(&outcome), "lost", "{outcome:?}");
    assert!(!bench.has_row());
}

#[test]
fn access_cannot_be_revoked_while_the_committer_writes() {
    let (sender, results) = mpsc::channel();
    let sender = Mutex::new(sender);
    let mut bench = Bench::hearing(move |store_access, _| {
        let revoked = store_access.revoke();
        sender.lock().send(revoked).unwrap();
    });
    bench.committer.initialise(&Pulse::default()).unwrap();
    let outcome = bench.committer.commit(&bench.epoch());
    assert_eq!(name(&outcome), "committed", "{outcome:?}");
    assert_eq!(results.try_iter().collect::<Vec<_>>(), [false]);
    assert!(bench.has_row());
}

#[test]
fn a_producer_is_stuck_if_brokers_answer_only_other_clients() {
    let mut stall = Stall::at(7, 3);
    // No client is answered: the brokers are unavailable.
    assert!(!stall.is_stuck(7, 3));
    assert!(!stall.is_stuck(7 + ANSWERS_WITHOUT_DELIVERY - 1, 3));
    // A record was delivered.
    assert!(!stall.is_stuck(7 + ANSWERS_WITHOUT_DELIVERY, 2));
    assert!(!stall.is_stuck(6 + 2 * ANSWERS_WITHOUT_DELIVERY, 2));
    assert!(stall.is_stuck(7 + 2 * ANSWERS_WITHOUT_DELIVERY, 2));
}

/// The flush fails, which shows what was done before it.
#[test]
fn readers_of_a_small_epoch_do_not_wait_for_a_flush() {
    for (row_bytes, expected) in [(100, true), (100_000, false)] {
        let (sender, heard) = mpsc::channel();
        let mut bench = Bench::hearing(move |_, _| sender.send(()).unwrap());
        let folder = tempfile::tempdir().unwrap();
        let shared = StoreResources::on_disk(1 << 20);
        bench.store = Arc::new(Store::open(&shared, folder.path(), "app", PARTITION).unwrap());
        std::fs::create_dir(folder.path().join("0/rows.ingest")).unwrap();
        let rows = |key, bytes| {
            let mut rows = Rows::default();
            rows.push(&row_key(OBJECT, key), Some(&vec![7; bytes]));
            rows
        };
        bench
            .store
            .add_committed(&rows(b"old", 3 << 20), &Rows::default(), 0, 0, &[]);
        let rows = rows(b"new", row_bytes);
        bench.committer.initialise(&Pulse::default()).unwrap();
        let outcome = bench
            .committer
            .commit(&bench.with(rows, Outputs::default()));
        assert!(
            format!("{outcome:?}").contains("a directory"),
            "{outcome:?}"
        );
        let mut barrier = bench.committer.settings.signal.barrier();
        let read = pin!(barrier.wait_for(1)).poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(
            (heard.try_recv().is_ok(), read.is_ready()),
            (expected, expected)
        );
    }
}
