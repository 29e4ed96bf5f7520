use common::process::config::try_parse;
use rdkafka::mocking::MockCluster;

use super::*;
use crate::delivery::smtp::tests::TestServer;

pub(crate) fn shared(config: &Config, health: &Health) -> Shared {
    let registry = Registry::new(&config.registry).unwrap();
    Shared {
        courier: Courier::new(config).unwrap(),
        dead_letters: DeadLetters::new(config, registry).unwrap(),
        health: health.clone(),
    }
}

#[tokio::test]
async fn a_routes_file_that_is_gone_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("routes.toml");
    let text = "[[routes]]\nname = \"all\"\nrecipients = [\"a@example.com\"]\n";
    std::fs::write(&path, text).unwrap();
    let args = ["notifier", "--routes", path.to_str().unwrap()];
    let config: Config = try_parse(args.map(Into::into).into()).unwrap();
    let health = Health::starting();
    health.works(Part::KAFKA);
    let (current, _watched) = watch::channel(config.routes().unwrap());
    let known = read_file(&config);
    let seen = health.clone();
    tokio::spawn(async move { reload_routes(&config, known, &current, &health).await });
    for is_gone in [true, false] {
        match is_gone {
            true => std::fs::remove_file(&path).unwrap(),
            false => std::fs::write(&path, text).unwrap(),
        }
        let waiting = async {
            while seen.complaints().concat().contains("No such file") != is_gone {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let waited = timeout(Duration::from_secs(30), waiting).await;
        assert!(waited.is_ok(), "{:?}", seen.complaints());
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
    health.works(Part::KAFKA);
    health.fails(Part::SMTP, &"not connected yet");
    let shared = shared(&config, &health);
    let (current, watched) = watch::channel(pages.clone());
    let pause = Duration::from_millis(10);
    tokio::spawn(check_servers(watched, Arc::new(shared), pause));
    for (routes, is_needed) in [(pages.clone(), false), (mails, true), (pages, false)] {
        current.send_replace(routes);
        let waiting = async {
            while health.complaints().is_empty() == is_needed {
                sleep(pause).await;
            }
        };
        let waited = timeout(Duration::from_secs(30), waiting).await;
        assert!(waited.is_ok(), "{:?}", health.complaints());
    }
}
