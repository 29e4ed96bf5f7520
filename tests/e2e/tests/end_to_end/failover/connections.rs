//! Tests broken connections to Kafka during transactions. No report may be lost or counted twice.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Result, ensure};
use e2e::{Application, TIMEOUT, run_test, run_test_with, until};
use faults::{KafkaProxy, proxy::ApiKey};
use reqwest::{Method, StatusCode};
use test_servers::{Kafka, KafkaOptions};
use tokio::{
    io::AsyncReadExt as _,
    net::TcpListener,
    task::JoinSet,
    time::{Instant, timeout_at},
};

use crate::failover::rounds::{applied, exactly, flip};

/// The requests of a transaction, in the order in which a producer sends them. The test loses the answer to each of
/// them once, after the broker has processed the request.
pub(crate) const REQUESTS: [ApiKey; 6] = [
    ApiKey::InitProducerId,
    ApiKey::AddPartitionsToTxn,
    ApiKey::Produce,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
];

/// Waits until the proxy has dropped `count` answers in all. The consumer group's offsets can come a second after the states.
pub(crate) async fn dropped(proxy: &KafkaProxy, request: ApiKey, count: u64) -> Result<()> {
    let (what, look) = (format!("an answer to {request:?} is lost"), async || {
        Ok(proxy.dropped())
    });
    until(&what, TIMEOUT, look, |all| *all == count)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_answers_and_cut_connections_double_nothing() -> Result<()> {
    run_test("connections", async |app| {
        let proxy = KafkaProxy::start(app.bootstrap()).await?;
        // The service reaches Kafka only through the proxy, which can break connections.
        let flags = [
            ("quorum", "1"),
            ("freshness", "1h"),
            ("bootstrap-servers", proxy.bootstrap()),
        ];
        let mut service = app.state_service("a", &flags)?;
        service.ready().await?;
        let topics = app.topics()?;
        let worker = format!("{}-a-0", app.id());
        let mut round = 0;
        for request in REQUESTS {
            let before = proxy.dropped();
            proxy.drop_answer_to(&worker, request, 1);
            if request == ApiKey::InitProducerId {
                // An instance sends InitProducerId only when it starts. So restart it.
                service.restart().await?;
                service.ready().await?;
            }
            round += 1;
            flip(&topics, round).await?;
            applied(&service.api().await?, round).await?;
            dropped(&proxy, request, before + 1).await?;
        }
        proxy.cut().await;
        round += 1;
        flip(&topics, round).await?;
        proxy.restore().await;
        applied(&service.api().await?, round).await?;
        exactly(app, round).await?;
        ensure!(service.terminate().await? == 0, "{}", service.end_of_log());
        Ok(())
    })
    .await
}

/// A suspended broker keeps its connections open, but answers no requests.
#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_stands_still_for_seconds_doubles_nothing() -> Result<()> {
    let kafka = Kafka::start(KafkaOptions::default()).await?;
    let servers = e2e::shared_servers().await?;
    let app = Application::at("broker-paused", kafka.bootstrap(), servers.registry_url())?;
    run_test_with(app, async |app| {
        let flags = [("quorum", "1"), ("freshness", "1h"), ("partitions", "4")];
        let service = app.state_service("a", &flags)?;
        service.ready().await?;
        let (topics, api) = (app.topics()?, service.api().await?);
        let mut round = 0;
        for _ in 0..2 {
            // Pause the broker while the service processes reports.
            round += 1;
            flip(&topics, round).await?;
            kafka.pause_broker(0).await?;
            round += 1;
            let paused = async {
                let look = async || api.request(Method::GET, "/readyz", None).await;
                let what = "it has noticed that nobody answers";
                until(what, TIMEOUT, look, |answer| {
                    answer.status == StatusCode::SERVICE_UNAVAILABLE
                })
                .await?;
                kafka.resume_broker(0).await
            };
            // Send further reports while the broker is paused. They wait until it resumes.
            tokio::try_join!(flip(&topics, round), paused)?;
            applied(&api, round).await?;
        }
        round += 1;
        flip(&topics, round).await?;
        applied(&api, round).await?;
        exactly(app, round).await
    })
    .await
}

/// An instance whose connections transfer nothing loses its partitions. When the connections work again, the brokers
/// must refuse the instance's old requests.
#[tokio::test(flavor = "multi_thread")]
async fn frozen_connections_cost_their_owner_its_tasks_and_double_nothing() -> Result<()> {
    run_test("frozen", async |app| {
        let proxy = KafkaProxy::start(app.bootstrap()).await?;
        let flags = [("quorum", "1"), ("freshness", "1h"), ("partitions", "4")];
        let through = [&flags[..], &[("bootstrap-servers", proxy.bootstrap())]].concat();
        let a = app.state_service("a", &flags)?;
        a.ready().await?;
        let b = app.state_service("b", &through)?;
        b.ready().await?;
        let topics = app.topics()?;
        let api = a.api().await?;
        let running_at = async |instance: &str| {
            let cluster = api.cluster().await?;
            Ok(cluster.running_at(instance))
        };
        until(
            "both have tasks",
            TIMEOUT,
            async || running_at("b").await,
            |n| *n == 2,
        )
        .await?;
        flip(&topics, 1).await?;
        applied(&api, 1).await?;
        proxy.freeze();
        flip(&topics, 2).await?;
        applied(&api, 2).await?;
        ensure!(running_at("a").await? == 4, "b still has tasks");
        proxy.thaw();
        flip(&topics, 3).await?;
        applied(&api, 3).await?;
        until(
            "b is back",
            TIMEOUT,
            async || running_at("b").await,
            |n| *n == 2,
        )
        .await?;
        flip(&topics, 4).await?;
        applied(&api, 4).await?;
        exactly(app, 4).await
    })
    .await
}

/// Closes each connection after its first request, like a load balancer without a broker. Counts them by client id.
async fn count_connections(listener: &TcpListener, seconds: u64) -> BTreeMap<String, u64> {
    let (end, mut requests) = (
        Instant::now() + Duration::from_secs(seconds),
        JoinSet::new(),
    );
    while let Ok(Ok((mut client, _))) = timeout_at(end, listener.accept()).await {
        requests.spawn(async move {
            let mut request = [0; 512];
            drop(timeout_at(end, client.read(&mut request)).await);
            String::from_utf8_lossy(&request[14..][..request[13].into()]).into_owned()
        });
    }
    let mut counts = BTreeMap::new();
    for client_id in requests.join_all().await {
        *counts.entry(client_id).or_default() += 1;
    }
    counts
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_broker_an_instance_makes_at_most_30_connections_a_second() -> Result<()> {
    run_test("backoff", async |app| {
        let proxy = KafkaProxy::start(app.bootstrap()).await?;
        let flags = [
            ("quorum", "1"),
            ("freshness", "1h"),
            ("partitions", "2"),
            ("expect-agent", "waf-1=1h"),
            ("bootstrap-servers", proxy.bootstrap()),
        ];
        let a = app.state_service("a", &flags)?;
        a.ready().await?;
        // Standbys, ticks, commands, watchers and the archive each have Kafka clients of their own.
        let b = app.state_service("b", &flags[..4])?;
        b.ready().await?;
        let (topics, api) = (app.topics()?, a.api().await?);
        let tasks = async || Ok(api.cluster().await?.running_at("b"));
        until("both have a task", TIMEOUT, tasks, |count| *count == 1).await?;
        flip(&topics, 1).await?;
        applied(&api, 1).await?;
        api.delete("unknown.example").await?;
        api.request(Method::GET, "/v1/incidents", None).await?;
        let watch = e2e::api::client_builder()
            .build()?
            .get(format!("{}/v1/watch", api.url()));
        let _watcher = watch.send().await?;

        proxy.cut().await;
        let listener = TcpListener::bind(proxy.bootstrap()).await?;
        // The backoff needs some attempts to reach its maximum.
        count_connections(&listener, 8).await;
        let counts = count_connections(&listener, 10).await;
        eprintln!("connections in 10 s: {counts:?}");
        ensure!((1..=300).contains(&counts.values().sum::<u64>()));
        drop(listener);
        proxy.restore().await;
        a.ready().await?;
        api.delete("unknown.example").await.map(drop)
    })
    .await
}
