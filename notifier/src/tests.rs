use std::{sync::Arc, time::Duration};

use common::{avro::registry::Registry, process::config::try_parse};
use rdkafka::mocking::MockCluster;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::*;
use crate::{
    application::{check_servers, process::reload_routes},
    delivery::{
        Dispatcher, dead_letters::DeadLetters, senders::SendContext, smtp::tests::TestServer,
    },
    health::{Component, Health},
    routing::routes::Routes,
};

pub(crate) fn shared(config: &Config, health: &Health) -> SendContext {
    let registry = Registry::new(&config.registry).unwrap();
    SendContext {
        dispatcher: Dispatcher::new(config).unwrap(),
        dead_letters: DeadLetters::new(config, registry).unwrap(),
        health: health.clone(),
        timeouts: config::Timeouts {
            topic_check_interval: Duration::from_secs(2),
            topic_check: Duration::from_secs(1),
            stall: Duration::from_secs(1),
            slow_server: Duration::from_secs(1),
            registry: Duration::from_secs(2),
        },
    }
}

/// Serves `router` until the test ends. Returns its URL.
pub(crate) async fn serve(router: axum::Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, router).into_future());
    url
}

/// A flag that every notifier needs.
const SERVICE: &str = "--service-url=http://localhost:8080";

#[tokio::test]
async fn a_reload_that_leaves_outages_without_a_recipient_keeps_the_old_routes() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "[[routes]]\nname = 'all'\nrecipients = ['a@localhost']\n";
    std::fs::write(&file, text).unwrap();
    let args = [
        "notifier",
        SERVICE,
        "--routes",
        file.path().to_str().unwrap(),
    ];
    let settings: NotifierSettings = try_parse(args.map(Into::into).into()).unwrap();
    let (current, watched) = watch::channel(settings.routes().unwrap());
    let known = settings
        .config
        .routes
        .as_deref()
        .map(common::process::watched_file::WatchedFile::new);
    std::fs::write(&file, format!("{text}objects = ['shop']")).unwrap();
    let healths = [Health::default()];
    let pause = Duration::from_millis(10);
    let reported = timeout(Duration::from_secs(30), async {
        while !healths[0].problems().concat().contains("outages = true") {
            sleep(pause).await;
        }
    });
    tokio::select! {
        ended = reload_routes(&settings, known, &current, &healths, pause) => panic!("{ended:?}"),
        reported = reported => reported.unwrap(),
    }
    assert!(!watched.has_changed().unwrap());
}

#[tokio::test]
async fn a_routes_file_that_is_gone_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("routes.toml");
    let text = "[[routes]]\nname = \"all\"\nrecipients = [\"a@localhost\"]\n";
    std::fs::write(&path, text).unwrap();
    let args = ["notifier", SERVICE, "--routes", path.to_str().unwrap()];
    let settings: NotifierSettings = try_parse(args.map(Into::into).into()).unwrap();
    let health = Health::starting();
    health.set_ok(Component::KAFKA);
    let (current, _watched) = watch::channel(settings.config.routes().unwrap());
    let known = settings
        .config
        .routes
        .as_deref()
        .map(common::process::watched_file::WatchedFile::new);
    let seen = health.clone();
    tokio::spawn(async move {
        reload_routes(
            &settings,
            known,
            &current,
            &[health],
            Duration::from_millis(20),
        )
        .await
    });
    for is_gone in [true, false] {
        if is_gone {
            std::fs::remove_file(&path).unwrap();
        } else {
            std::fs::write(&path, text).unwrap();
        }
        let waiting = async {
            while seen.problems().concat().contains("No such file") != is_gone {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let waited = timeout(Duration::from_secs(30), waiting).await;
        assert!(waited.is_ok(), "{:?}", seen.problems());
    }
}

#[tokio::test]
async fn only_a_mail_server_that_a_route_needs_must_answer() {
    let brokers = MockCluster::new(1).unwrap();
    let bootstrap = brokers.bootstrap_servers();
    let server = TestServer::start(&[("EHLO", "550 who are you?")]).await;
    let routes = |to: &str| -> (Config, Routes) {
        let server = ["--smtp-url", &server.url, "--bootstrap-servers", &bootstrap];
        let args = ["notifier", "--to", to].into_iter().chain(server);
        let config: Config = try_parse(args.map(Into::into).collect()).unwrap();
        let routes = config.routes().unwrap();
        (config, routes)
    };
    let (config, pages) = routes("webhook+http://localhost/hook");
    let (_, mails) = routes("a@example.com");
    let health = Health::starting();
    health.set_ok(Component::KAFKA);
    health.set_failed(Component::SMTP, &"not connected yet");
    let shared = shared(&config, &health);
    let (current, watched) = watch::channel(pages.clone());
    let pause = Duration::from_millis(10);
    tokio::spawn(check_servers(
        config.application_id,
        watched,
        Arc::new(shared),
        pause,
    ));
    for (routes, is_needed) in [(pages.clone(), false), (mails, true), (pages, false)] {
        current.send_replace(routes);
        let waiting = async {
            while health.problems().is_empty() == is_needed {
                sleep(pause).await;
            }
        };
        let waited = timeout(Duration::from_secs(30), waiting).await;
        assert!(waited.is_ok(), "{:?}", health.problems());
    }
}
