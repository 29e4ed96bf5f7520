use common::{
    avro::{Encoder, registry::Registry},
    process::config::try_parse,
    schema::STATE,
};
use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer as _},
    mocking::MockCluster,
    producer::{DefaultProducerContext, FutureRecord},
    types::{RDKafkaApiKey, RDKafkaRespErr},
};

use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

use super::{journal::Journal, *};
use crate::{
    delivery::{archive, mail::tests::state, smtp::tests::TestServer},
    health::Health,
    policy::{JournalRow, pending::NotificationLogEntry, tests::attack},
    routing::routes::{Route, Routes},
    tests::shared,
};

/// A mock cluster with two partitions of states, and the settings of a notifier.
struct Fixture {
    brokers: MockCluster<'static, DefaultProducerContext>,
    config: Config,
    registry: Registry,
    health: Health,
    mail_server: TestServer,
}

impl Fixture {
    async fn begin() -> Self {
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("a.states", 2, 1).unwrap();
        brokers.create_topic("a.notifier", 1, 1).unwrap();
        let mail_server = TestServer::start(&[]).await;
        let bootstrap = brokers.bootstrap_servers();
        // A service without a list of alarms, so that no message waits for a comparison.
        let service_url = crate::tests::serve(axum::Router::new()).await;
        let args = [
            "notifier",
            "--service-url",
            &service_url,
            "--to=a@example.com",
            "--application-id=a",
            "--group-wait=0s",
            "--group-interval=0s",
            "--bootstrap-servers",
            &bootstrap,
            "--smtp-url",
            &mail_server.url,
        ];
        let config: Config = try_parse(args.map(Into::into).into()).unwrap();
        let health = Health::starting();
        // A mail that is sent removes this complaint.
        health.set_failed(Component::SMTP, &"no mail was sent");
        Self {
            brokers,
            registry: Registry::new(&config.registry).unwrap(),
            config,
            health,
            mail_server,
        }
    }

    /// Stores these rows, as a notifier does that has read the states topic to its end.
    async fn has_worked(&self, rows: Vec<JournalRow>) {
        let (kafka, journal) = (self.config.kafka.clone(), self.config.journal());
        let store = move || {
            let (journal, _) = Journal::open(&kafka, &journal)?;
            journal.write(rows, &[(0, 0), (1, 0)].into(), &Default::default())
        };
        tokio::task::spawn_blocking(store).await.unwrap().unwrap();
    }

    /// Starts a notifier. The returned function stops it. A failed test also stops it.
    fn start(&self) -> impl AsyncFnOnce() {
        self.start_with(None)
    }

    /// Starts a notifier that has read `new_routes` while it stood by.
    fn start_with(&self, new_routes: Option<Routes>) -> impl AsyncFnOnce() {
        let shutdown = Shutdown::new();
        let shared = Arc::new(shared(&self.config, &self.health));
        let routes = watch::Sender::new(self.config.routes().unwrap());
        let parts = LeaderContext {
            checkpoints: SharedCheckpoints::default(),
            config: self.config.clone(),
            others: Vec::new(),
            access: Access::open(),
            topic: "a.states".to_owned(),
            reader: ValueDecoder::with_fallback(STATE, self.registry.clone()).unwrap(),
            routes: routes.subscribe(),
            rate_limits: SharedRateLimits::new(),
            shared: Arc::clone(&shared),
        };
        if let Some(new) = new_routes {
            routes.send_replace(new);
        }
        // The archive cannot be written: there is neither its topic nor a schema registry.
        let (records, queue) = mpsc::channel(1);
        tokio::spawn(archive::run(self.config.clone(), queue));
        let senders = Senders::new(&shared, records);
        let stop = shutdown.clone();
        let working = tokio::task::spawn_blocking(move || run(&parts, senders, &stop));
        let guard = shutdown.drop_guard();
        async move || {
            drop(guard);
            working.await.unwrap().unwrap();
        }
    }

    /// Publishes this verdict of the object `shop.example.com`, dated `minute` minutes after the time in `state()`.
    async fn publish(&self, partition: i32, verdict: &str, minute: i64) {
        let mut state = state();
        state.previous_verdict = Some(state.verdict).filter(|before| before != verdict);
        state.verdict = verdict.to_owned();
        state.since_ms += minute * 60_000;
        let schema = self.registry.remember(1, STATE).unwrap();
        let value = Encoder::new(schema).encode(&state).unwrap();
        let record = FutureRecord::to("a.states").key(&state.object_id);
        let record = record
            .payload(&value)
            .partition(partition)
            .timestamp(state.since_ms);
        let writer = kafka::RecordWriter::new(&self.config.kafka.producer("test")).unwrap();
        writer.write(record).await.unwrap();
    }

    /// Waits until `/readyz` shows these lines.
    async fn shows(&self, expected: &[&str]) {
        let waiting = async {
            while self.health.problems() != expected {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let waited = timeout(Duration::from_secs(30), waiting).await;
        assert!(waited.is_ok(), "{:?}", self.health.problems());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_without_a_leader_does_not_stop_the_notices() {
    let fixture = Fixture::begin().await;
    // A notifier was stopped before it could send a mail.
    let pending = attack(now_ms());
    let row = JournalRow::Object("shop.example.com".to_owned(), Some(Box::new(pending)));
    fixture.has_worked(vec![row]).await;
    fixture
        .brokers
        .partition_leader("a.states", 1, None)
        .unwrap();
    let stop = fixture.start();
    fixture
        .shows(&["states topic: partition 1 cannot be read"])
        .await;
    let leader = Some(1);
    fixture
        .brokers
        .partition_leader("a.states", 1, leader)
        .unwrap();
    fixture.shows(&[]).await;
    stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_returns_only_errors_is_named() {
    let fixture = Fixture::begin().await;
    fixture.publish(0, "UNDER_ATTACK", 0).await;
    let stop = fixture.start();
    fixture.shows(&[]).await;
    // librdkafka repeats a fetch with this error, and does not report it.
    let errors = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_KAFKA_STORAGE_ERROR; 5_000];
    fixture
        .brokers
        .request_errors(RDKafkaApiKey::Fetch, &errors);
    fixture.publish(1, "CLEAR", 1).await;
    fixture
        .shows(&["states topic: partition 1 cannot be read"])
        .await;
    fixture.brokers.clear_request_errors(RDKafkaApiKey::Fetch);
    fixture.shows(&[]).await;
    stop().await;
}

/// Another notifier has mailed `b@example.com`, a recipient that is only in the new routes.
#[tokio::test(flavor = "multi_thread")]
async fn the_next_active_notifier_uses_the_latest_routes() {
    let fixture = Fixture::begin().await;
    let both: Vec<_> = ["a@example.com", "b@example.com"]
        .map(|to| to.parse().unwrap())
        .into();
    let mut attack = attack(now_ms());
    for to in ["a@example.com", "b@example.com"] {
        let known = NotificationLogEntry {
            verdict: Some("UNDER_ATTACK".to_owned()),
            is_open: true,
            sent_ms: now_ms(),
            ..NotificationLogEntry::default()
        };
        attack.told.push((to.into(), known));
    }
    let row = JournalRow::Object("shop.example.com".to_owned(), Some(Box::new(attack)));
    fixture.has_worked(vec![row]).await;
    fixture.publish(0, "CLEAR", 1).await;
    let routes = Routes::new(vec![Route::everything("all", both)]);
    let stop = fixture.start_with(Some(routes));
    fixture.mail_server.has_mails(2).await;
    stop().await;
    let subjects = fixture.mail_server.subjects();
    let is_end = |subject: &String| subject.starts_with("CLEAR");
    assert!(
        subjects.len() == 2 && subjects.iter().all(is_end),
        "{subjects:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_start_that_was_interrupted_is_repeated() {
    let fixture = Fixture::begin().await;
    fixture.publish(0, "UNDER_ATTACK", 0).await;
    fixture
        .brokers
        .partition_leader("a.states", 1, None)
        .unwrap();
    let stop = fixture.start();
    let missing = "states topic: partition 1 cannot be read";
    fixture.shows(&[missing, "smtp: no mail was sent"]).await;
    stop().await;
    let leader = Some(1);
    fixture
        .brokers
        .partition_leader("a.states", 1, leader)
        .unwrap();
    let stop = fixture.start();
    fixture.shows(&[]).await;
    stop().await;
}

/// The first release had mailed all states of partition 0. It had read nothing of partition 1.
#[tokio::test(flavor = "multi_thread")]
async fn an_attack_that_the_first_release_has_not_mailed_is_told() {
    let fixture = Fixture::begin().await;
    let consumer: BaseConsumer = fixture.config.states_consumer().create().unwrap();
    let mut mailed = TopicPartitionList::new();
    mailed
        .add_partition_offset("a.states", 0, Offset::Offset(0))
        .unwrap();
    consumer.commit(&mailed, CommitMode::Sync).unwrap();
    fixture.publish(1, "UNDER_ATTACK", 0).await;
    fixture.publish(1, "CLEAR", 1).await;
    let stop = fixture.start();
    fixture.shows(&[]).await;
    stop().await;
}

/// The schema registry does not answer, so the dead letter cannot be written.
#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_is_not_a_state_does_not_stop_the_notices() {
    let fixture = Fixture::begin().await;
    fixture.has_worked(Vec::new()).await;
    fixture.publish(0, "UNDER_ATTACK", 0).await;
    let record = FutureRecord::to("a.states").key("shop").partition(0);
    let writer = kafka::RecordWriter::new(&fixture.config.kafka.producer("test")).unwrap();
    writer.write(record.payload(b"no state")).await.unwrap();
    let stop = fixture.start();
    let record = "the record at partition 0, offset 1 is not a state";
    fixture
        .shows(&[
            "states topic: partition 0 cannot be read",
            &format!("dead letters: {record}, and cannot be written yet"),
        ])
        .await;
    stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_mail_is_not_repeated_after_a_failed_transaction() {
    let fixture = Fixture::begin().await;
    fixture.has_worked(Vec::new()).await;
    let server = &fixture.mail_server;
    server.stall();
    fixture.publish(0, "UNDER_ATTACK", 0).await;
    let stop = fixture.start();
    server.has_mails(1).await;
    fixture.shows(&["smtp: no answer for 1s"]).await;
    let too_large = RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE;
    fixture
        .brokers
        .request_errors(RDKafkaApiKey::Produce, &[too_large; 5]);
    server.release();
    let interrupted = async {
        while !fixture.health.problems().concat().contains("kafka:") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let interrupted = timeout(Duration::from_secs(30), interrupted).await;
    assert!(interrupted.is_ok(), "no transaction has failed");
    fixture.brokers.clear_request_errors(RDKafkaApiKey::Produce);
    fixture.publish(1, "CLEAR", 1).await;
    server.has_mails(2).await;
    stop().await;
    let subjects = server.subjects();
    let verdicts = subjects.iter().map(|subject| subject.split(" shop").next());
    let verdicts: Vec<_> = verdicts.flatten().collect();
    assert_eq!(verdicts, ["UNDER ATTACK", "CLEAR"]);
}
