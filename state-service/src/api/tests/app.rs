//! Two instances of site-attack in this process, with one partition. The first instance owns it.
//!
//! The API, the processor and the store are the real ones. The topics are in librdkafka's mock broker, and one thread takes
//! the place of the engine's workers. Timers fire only after a record.

use std::{
    path::Path,
    sync::{Arc, LazyLock},
    thread,
    time::Duration,
};

use clap::Parser as _;
use common::{
    avro::{Encoder, Schema, registry::Registry},
    http::access::Access,
    kafka::{self, topics::TopicNames},
    process::{shutdown::Shutdown, time::now_ms},
    schema,
};
use engine::scenario::Scenario as _;
use rdkafka::{
    Message as _, Offset, TopicPartitionList,
    consumer::Consumer as _,
    mocking::MockCluster,
    producer::{BaseRecord, DefaultProducerContext, Producer as _},
};
use reqwest::{RequestBuilder, header::HeaderMap};
use serde_json::{Value, json};
use site_attack::SiteAttackScenario;
use streams::{
    instance::{
        query::{ClusterView, InstanceView, TaskView},
        tests::TestInstance,
    },
    kafka::fetch::InputRecord,
    store::{Store, StoreResources, memory::MemoryPool},
    task::{self, Task, epoch::Destination, intake::RecordLimits},
};
use tokio::{net::TcpListener, sync::watch};
use voting::agents::activity::AgentActivity;

use crate::{
    api::{
        self,
        context::{ApiContext, ContextParts, ServiceStage},
        routes::{self, Routes},
    },
    budget::HttpBudget,
    cluster::Cluster,
    health::senders::SenderLog,
    server::{
        config::Config,
        scenario::AppParts,
        scenario_settings::{ScenarioSettings, SharedParts, TypedFactory},
        schemas::RegisteredSchemas,
        topics::TopicLayout,
    },
};

/// Index of the instance that owns all objects.
pub(super) const OWNER: usize = 0;
/// Index of the instance that forwards all reads.
pub(super) const OTHER: usize = 1;

pub(super) struct TestApp {
    urls: [String; 2],
    pub(super) instances: [Arc<TestInstance>; 2],
    pub(super) stopping: [Shutdown; 2],
    pub(super) budgets: [Arc<HttpBudget>; 2],
    pub(super) brokers: MockCluster<'static, DefaultProducerContext>,
    /// Cancelled to end the worker.
    ended: Shutdown,
    worker: Option<thread::JoinHandle<()>>,
}

/// The answer to a request. A body that is not JSON is null.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: Value,
}

impl TestApp {
    /// Starts both instances with these further flags.
    pub(super) async fn start(flags: &[&str]) -> Self {
        let brokers = MockCluster::new(1).unwrap();
        let names = TopicNames::of(SiteAttackScenario::name());
        for topic in [&names.reports, &names.states, &names.incidents] {
            brokers.create_topic(topic, 1, 1).unwrap();
        }
        let bootstrap = brokers.bootstrap_servers();
        // The mock answers an empty fetch only after the whole wait, even if a record arrives.
        let usual = [
            "test",
            "--bootstrap-servers",
            &bootstrap,
            "--kafka",
            "fetch.wait.max.ms=5",
            "--kafka",
            "log_level=3",
        ];
        let settings = Config::<SiteAttackScenario>::parse_from(usual.iter().chain(flags));
        let config = &settings.common;
        let listeners = [listen().await, listen().await];
        let urls = listeners.each_ref().map(url);
        let store = Store::open(
            &StoreResources::in_memory().unwrap(),
            Path::new("/test"),
            "test",
            0,
        );
        let store = Arc::new(store.unwrap());
        let instances = [(OWNER, Some(Arc::clone(&store))), (OTHER, None)]
            .map(|(index, store)| Arc::new(TestInstance::new(view(index, &urls), store)));
        let stopping = [Shutdown::new(), Shutdown::new()];
        let budgets = [(); 2].map(|()| Arc::new(HttpBudget::of(config.application.memory_mb)));
        let access = Access::read(&config.access).unwrap();
        let activities = [(); 2].map(|()| Arc::new(AgentActivity::new([].into())));
        for (index, listener) in listeners.into_iter().enumerate() {
            let (query, stopping) = (instances[index].query.clone(), stopping[index].clone());
            let cluster = Arc::new(Cluster::new(query, access.clone(), stopping.clone()));
            let layout = TopicLayout {
                signed_commands_from_ms: None,
                partitions: 1,
                tombstone_retention: None,
                archive: Ok(()),
                schemas: [].into(),
            };
            let senders = Arc::<SenderLog>::default();
            let erased = ScenarioSettings::of(&settings, None).unwrap();
            let schemas = schemas();
            let parts = AppParts {
                common: &erased.common,
                application_id: settings.application_id(),
                api: erased.api,
                scenario: erased.factory.for_api(&schemas).unwrap(),
                schemas,
                shared: shared(&activities[index]),
            };
            let app = parts
                .into_app(Arc::clone(&cluster), layout, Arc::clone(&senders))
                .unwrap();
            let stage = ServiceStage::Running(cluster, Arc::new(app));
            serve(
                listener,
                routes::of_scenario(erased.report_schema),
                stage,
                access.clone(),
                Arc::clone(&budgets[index]),
                senders,
                stopping,
            );
        }
        let (ended, owner) = (Shutdown::new(), Arc::clone(&instances[OWNER]));
        let end = ended.clone();
        let worker = Some(thread::spawn(move || {
            work(&settings, shared(&activities[OWNER]), &store, &owner, &end);
        }));
        Self {
            urls,
            instances,
            stopping,
            budgets,
            brokers,
            ended,
            worker,
        }
    }

    /// A request to an instance. `line` has the method and the path, such as `GET /v1/objects`.
    pub(super) fn request(&self, instance: usize, line: &str) -> RequestBuilder {
        // Each test has its own runtime, so connections must not be shared.
        static CLIENT: LazyLock<reqwest::Client> = LazyLock::new(|| {
            reqwest::Client::builder()
                .no_proxy()
                .pool_max_idle_per_host(0)
                .build()
                .unwrap()
        });
        let (method, path) = line.split_once(' ').unwrap();
        let request = CLIENT.request(
            method.parse().unwrap(),
            format!("{}{path}", self.urls[instance]),
        );
        request.timeout(Duration::from_secs(60))
    }

    /// Sends a request to the instance that does not own the objects. A null `body` is left out.
    pub(super) async fn call(&self, line: &str, body: Value) -> Answer {
        let request = self.request(OTHER, line);
        send(if body.is_null() {
            request
        } else {
            request.json(&body)
        })
        .await
    }

    /// The body of a read that must succeed.
    pub(super) async fn get(&self, path: &str) -> Value {
        let answer = self.call(&format!("GET {path}"), Value::Null).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        answer.body
    }

    /// Lets two agents report this verdict, which is enough to decide.
    pub(super) async fn vote(&self, id: &str, verdict: &str) {
        for agent in ["waf-1", "waf-2"] {
            // Reports of the same millisecond need growing sequence numbers, or the later one counts as a repetition.
            static SEQUENCE: std::sync::atomic::AtomicI64 = std::sync::atomic::AtomicI64::new(1);
            let sequence = SEQUENCE.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            let report = json!({"agent_id": agent, "verdict": verdict, "sequence": sequence});
            let answer = self
                .call(&format!("POST /v1/objects/{id}/reports?wait=30s"), report)
                .await;
            assert_eq!(answer.status, 200, "{answer:?}");
        }
    }

    /// Waits until the owner has applied all earlier records.
    pub(super) async fn settle(&self) {
        let answer = self
            .call("DELETE /v1/objects/nothing.example?wait=30s", Value::Null)
            .await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }

    /// Ends the worker. Records are still stored, but no longer applied.
    pub(super) fn stop_worker(&mut self) {
        self.ended.cancel();
        if let Some(worker) = self.worker.take() {
            assert!(worker.join().is_ok() || thread::panicking());
        }
    }
}

impl Drop for TestApp {
    fn drop(&mut self) {
        self.stop_worker();
    }
}

pub(super) async fn send(request: RequestBuilder) -> Answer {
    let answer = request.send().await.unwrap();
    Answer {
        status: answer.status().as_u16(),
        headers: answer.headers().clone(),
        body: answer.json().await.unwrap_or_default(),
    }
}

/// Serves these routes as a service that waits for Kafka, and returns its URL.
pub(crate) async fn starting<A: Send + Sync + 'static>(routes: Routes<A>) -> String {
    let listener = listen().await;
    let (url, stage) = (
        url(&listener),
        ServiceStage::Starting("waiting for Kafka".into()),
    );
    let budget = Arc::new(HttpBudget::of(576));
    serve(
        listener,
        routes,
        stage,
        Access::open(),
        budget,
        Arc::default(),
        Shutdown::new(),
    );
    url
}

pub(super) async fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

pub(super) fn url(listener: &TcpListener) -> String {
    format!("http://{}", listener.local_addr().unwrap())
}

fn serve<A: Send + Sync + 'static>(
    listener: TcpListener,
    routes: Routes<A>,
    stage: ServiceStage<A>,
    access: Access,
    budget: Arc<HttpBudget>,
    senders: Arc<SenderLog>,
    stopping: Shutdown,
) {
    let context = ApiContext::new(ContextParts {
        stage: watch::channel(stage).1,
        metrics: common::process::metrics::recorder(),
        access,
        budget,
        senders,
        max_object_id_bytes: 512,
        address_header: None,
        wanted_standbys: 1,
        stopping,
    });
    tokio::spawn(api::serve(listener, routes, context, Shutdown::new()));
}

fn view(index: usize, urls: &[String; 2]) -> ClusterView {
    let instance = |(index, url): (usize, &String)| InstanceView {
        id: index.to_string(),
        endpoint: url.clone(),
        rack: None,
        present: true,
        restores: [].into(),
    };
    let task = TaskView {
        partition: 0,
        owner: Some(OWNER.to_string()),
        running: true,
        standbys: Vec::new(),
        warming_up: None,
    };
    ClusterView {
        instance: index.to_string(),
        partitions: 1,
        instances: urls.iter().enumerate().map(instance).collect(),
        tasks: vec![task],
        ..ClusterView::default()
    }
}

/// The schemas get the same ids in each call.
fn schemas() -> RegisteredSchemas {
    let (registry, mut ids) = (Registry::offline(), 1..);
    let mut register = |text: &str| registry.remember(ids.next().unwrap(), text).unwrap();
    let checks = schema::CheckCodec::new(SiteAttackScenario::report_schema()).unwrap();
    RegisteredSchemas {
        states: Encoder::new(register(schema::STATE)),
        incident_events: Encoder::new(register(schema::INCIDENT_EVENT)),
        dead_letters: Encoder::new(register(schema::DEAD_LETTER)),
        commands: schema::COMMAND_SCHEMAS
            .iter()
            .map(|text| register(text))
            .collect(),
        reports: register(SiteAttackScenario::report_schema()),
        window_schema: Arc::new(register(checks.window_schema()).into()),
        checks_schema: Arc::new(register(checks.schema()).into()),
        mutes: Encoder::new(register(schema::MUTES_IN_FORCE)),
        registry,
    }
}

fn shared(activity: &Arc<AgentActivity>) -> SharedParts {
    SharedParts {
        late: Arc::default(),
        activity: Arc::clone(activity),
        keys: Arc::default(),
    }
}

struct KnownSchemas(Registry);

impl task::Schemas for KnownSchemas {
    fn lookup(&mut self, id: u32) -> Option<Result<Arc<Schema>, String>> {
        self.0.known(id).map(Ok)
    }
}

/// Processes and commits one record after the other, until `ended`.
fn work(
    program: &Config<SiteAttackScenario>,
    shared: SharedParts,
    store: &Arc<Store>,
    owner: &TestInstance,
    ended: &Shutdown,
) {
    let config = &program.common;
    let names = TopicNames::of(SiteAttackScenario::name());
    let registered = schemas();
    let settings = task::TaskSettings {
        input_topic: names.reports.as_str().into(),
        partitions: 1,
        limits: RecordLimits {
            object_id_bytes: 512,
            record_bytes: config.application.max_record_bytes,
        },
        dead_letters: registered.dead_letters.clone(),
        objects: MemoryPool::of(16 << 20),
    };
    let scenario = Arc::new(SiteAttackScenario::new(program.rules.scenario.clone()));
    let processors = TypedFactory::new(program, scenario).processors(&registered, shared);
    let processor = processors.unwrap()(0);
    let task = Task::new(0, settings, processor, Arc::clone(store), 0).unwrap();
    let mut task = task.with_layout(Arc::new(streams::store::OBJECT_LAYOUT.into()));
    let mut schemas = KnownSchemas(registered.registry.clone());
    let consumer: kafka::Consumer = kafka::create(&config.kafka.consumer("test", "test")).unwrap();
    let producer: kafka::Producer = kafka::create(&config.kafka.producer("test")).unwrap();
    let mut reports = TopicPartitionList::new();
    reports
        .add_partition_offset(&names.reports, 0, Offset::Offset(0))
        .unwrap();
    consumer.assign(&reports).unwrap();
    let mut position = 0;
    let mut commit = |task: &mut Task<_>| {
        let Some(epoch) = task.close_epoch() else {
            return;
        };
        for output in epoch.outputs.iter() {
            let topic = match output.to {
                Destination::States => &names.states,
                Destination::Archive => &names.incidents,
                _ => continue,
            };
            let mut record = BaseRecord::<[u8], [u8]>::to(topic);
            (record.key, record.payload) = (output.key, output.value);
            producer.send(record).unwrap();
        }
        producer.flush(Duration::from_secs(30)).unwrap();
        position += 1;
        epoch.apply_to(store, position).unwrap();
        task.committed();
        owner.committed(&epoch);
    };
    while !ended.is_cancelled() {
        let Some(Ok(message)) = consumer.poll(Duration::from_millis(20)) else {
            continue;
        };
        let record = InputRecord {
            offset: message.offset(),
            timestamp_ms: message.timestamp().to_millis(),
            key: message.key(),
            value: message.payload(),
        };
        task.process(&record, &mut schemas, now_ms()).unwrap();
        commit(&mut task);
        // This lets a mute reach the stored objects.
        while task.fire_timers(now_ms()).unwrap() {}
        commit(&mut task);
    }
}
