use common::process::config::try_parse;
use rdkafka::mocking::MockCluster;
use tokio::time::timeout;

use std::time::Duration;

use super::*;
use crate::{
    config::Config,
    delivery::{
        mail::tests::{notice, state},
        smtp::tests::TestServer,
    },
    routing::routes::tests::contact,
    tests::shared,
};

/// There is only one connection, and the schema registry that the dead letter needs does not answer.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_that_cannot_be_written_does_not_stop_other_mails() {
    let brokers = MockCluster::new(1).unwrap();
    let replies = &[("RCPT TO:<large@", "552 5.3.4 too large")];
    let server = TestServer::start(replies).await;
    let bootstrap = brokers.bootstrap_servers();
    let args = ["notifier", "--to=a@example.com", "--smtp-url", &server.url];
    let args = args
        .into_iter()
        .chain(["--bootstrap-servers", &bootstrap, "--smtp-connections=1"]);
    let config: Config = try_parse(args.map(Into::into).collect()).unwrap();
    let health = Health::starting();
    let shared = Arc::new(shared(&config, &health));
    let send = |to: &str| {
        let (shared, to) = (Arc::clone(&shared), contact(to, ""));
        let notice = notice(vec![state()]);
        async move { shared.send(&to, &notice).await.delivery }
    };
    let refused = tokio::spawn(send("large@example.com"));
    while health.notices().refused == 0 {
        tokio::task::yield_now().await;
    }
    let sent = timeout(Duration::from_secs(30), send("a@example.com")).await;
    assert_eq!(sent, Ok(Delivery::Accepted));
    // The refused message could not be stored, so it is sent again.
    assert_eq!(refused.await.unwrap(), Delivery::Retry);
    assert!(!health.is_working(Component::DEAD_LETTERS));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_accepted_notices_are_archived() {
    let brokers = MockCluster::new(1).unwrap();
    let server = TestServer::start(&[("RCPT TO:<busy@", "450 4.2.1 later")]).await;
    let bootstrap = brokers.bootstrap_servers();
    let args = ["notifier", "--to=a@example.com", "--smtp-url", &server.url];
    let args = args.into_iter().chain(["--bootstrap-servers", &bootstrap]);
    let config: Config = try_parse(args.map(Into::into).collect()).unwrap();
    let (records, mut queue) = mpsc::channel(10);
    let mut senders = Senders::new(&Arc::new(shared(&config, &Health::starting())), records);
    let mut notice = notice(vec![state(), state()]);
    notice.covers[1].story = Some(("17".to_owned(), "over".to_owned()));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let teams = format!("webhook+http://{}", listener.local_addr().unwrap());
    let router = axum::Router::new().fallback(async || axum::http::StatusCode::ACCEPTED);
    tokio::spawn(axum::serve(listener, router).into_future());
    for to in ["busy@example.com", "Ann <a@example.com>", &teams] {
        senders.send(contact(to, ""), notice.clone());
        senders.tasks.join_next().await;
    }
    let record = queue.try_recv().unwrap();
    let found = [record.incident_id, record.recipient, record.news];
    assert_eq!(found, ["17", "a@example.com", "over"]);
    assert_eq!(queue.try_recv().unwrap().news, "over (not confirmed)");
    assert!(queue.is_empty());
}
