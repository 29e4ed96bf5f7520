use super::*;
use crate::routing::routes::tests::{contact, parse};

fn only(health: &Health) -> State<Vec<(String, Health)>> {
    State(vec![("a".to_owned(), health.clone())])
}

#[tokio::test]
async fn says_why_it_is_not_ready() {
    let health = Health::starting();
    let (status, text) = ready(only(&health), Query::default()).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(text, "kafka: not a member of the group yet\n");
    health.set_ok(Component::KAFKA);
    health.set_failed(Component::SMTP, &"connection refused");
    health.set_failed(Component::REGISTRY, &"timed out");
    let (_, text) = ready(only(&health), Query::default()).await;
    assert_eq!(
        text,
        "smtp: connection refused\nschema registry: timed out\n"
    );
    health.set_ok(Component::SMTP);
    health.set_ok(Component::REGISTRY);
    assert_eq!(
        ready(only(&health), Query::default()).await.0,
        StatusCode::OK
    );
}

#[test]
fn a_problem_is_outdated_when_its_component_is_no_longer_used() {
    let health = Health::starting();
    let (hour, no_time) = (Duration::from_secs(3_600), Duration::ZERO);
    assert!(!health.is_outdated(Component::SMTP, no_time), "it works");
    health.set_failed(Component::SMTP, &"connection refused");
    assert!(
        health.is_outdated(Component::SMTP, hour),
        "another notifier is active"
    );
    health.set_load(Some(LeaderLoad::default()));
    assert!(!health.is_outdated(Component::SMTP, hour));
    assert!(health.is_outdated(Component::SMTP, no_time));
}

#[tokio::test]
async fn tells_the_page_what_waits_while_it_is_active() {
    let health = Health::starting();
    health.set_ok(Component::KAFKA);
    health.set_failed(Component::SMTP, &"connection refused");
    health.set_load(Some(LeaderLoad {
        waiting: vec![2_000, 1_000, 3_000],
        ..LeaderLoad::default()
    }));
    health.refused();
    assert!(!health.notices().is_retrying);
    health.retried("retry");
    let Json(shown) = notices(State(health.clone())).await;
    let expected = NoticeBacklog {
        is_active: true,
        waiting: 3,
        waiting_since_ms: Some(1_000),
        is_retrying: true,
        refused: 1,
        unrouted: None,
        problems: vec!["smtp: connection refused".to_owned()],
    };
    assert_eq!(shown, expected);
    health.set_load(None);
    let shown = health.notices();
    assert_eq!(
        (shown.is_active, shown.waiting, shown.refused),
        (false, 0, 1)
    );
}

#[tokio::test]
async fn a_rollout_waits_until_kafka_and_the_mail_server_have_worked_once() {
    let health = Health::starting();
    let status = async || {
        ready(only(&health), Query(ReadyQuery { once: true }))
            .await
            .0
    };
    health.set_failed(Component::SMTP, &"535 wrong password");
    for part in [Component::REGISTRY, Component::KAFKA, Component::SMTP] {
        assert_eq!(status().await, StatusCode::SERVICE_UNAVAILABLE);
        health.set_ok(part);
    }
    health.set_failed(Component::KAFKA, &"all brokers are down");
    assert_eq!(status().await, StatusCode::OK);
}

#[test]
fn each_webhook_has_its_own_health() {
    let [pager, chat] =
        ["pager", "chat"].map(|host| contact(&format!("webhook+http://{host}"), ""));
    let health = Health::default();
    health.set_load(Some(LeaderLoad::default()));
    health.set_contact(&pager, Some("400 Bad Request"));
    health.set_contact(&chat, None);
    let only =
        |to: &ContactPoint| Routes::new(vec![Route::everything("a", vec![to.receiver.clone()])]);
    health.forget_webhooks(&only(&pager), Duration::MAX);
    assert_eq!(
        health.problems(),
        ["webhooks: webhook at pager (a): 400 Bad Request"]
    );
    health.forget_webhooks(&only(&chat), Duration::MAX);
    assert!(health.problems().is_empty());
}

#[test]
fn an_active_notifier_that_stops_reading_has_a_problem() {
    let (health, now) = (Health::starting(), Instant::now());
    let later = now + 2 * MAX_READ_PAUSE;
    assert!(!health.is_standby() && health.read_problem(now).is_some());
    health.set_ok(Component::KAFKA);
    assert!(health.is_standby() && health.read_problem(later).is_none());
    health.set_elected(true);
    assert!(!health.is_standby() && health.read_problem(now).is_some());
    health.set_load(Some(LeaderLoad::default()));
    health.set_up_to_date(now);
    assert!(!health.is_standby() && health.read_problem(now).is_none());
    assert!(health.read_problem(later).is_some());
    health.set_failed(Component::REGISTRY, &"timed out");
    assert_eq!(
        health.read_problem(later).unwrap(),
        "schema registry: timed out"
    );
}

#[test]
fn a_dead_channel_blocks_alarms_only_if_it_is_the_last_one() {
    let mail = "[[routes]]\nname = 'mail'\nrecipients = ['ops@example.com']\n";
    let chat = "[[routes]]\nname = 'chat'\nrecipients = ['webhook+http://chat']\n";
    for (routes, is_blocked) in [
        (mail.to_owned(), true),
        (format!("{mail}{chat}"), false),
        (format!("{mail}{chat}objects = []\noutages = true"), true),
    ] {
        let routes = || Routes::new(parse(&routes).unwrap());
        let health = Health::default();
        health.set_failed(Component::SMTP, &"535 expired");
        assert_eq!(health.delivery_problem(routes), None, "a standby");
        health.set_load(Some(LeaderLoad::default()));
        let expected =
            is_blocked.then_some("no recipient of alarms can be reached; smtp: 535 expired");
        assert_eq!(health.delivery_problem(routes).as_deref(), expected);
        assert_eq!(health.failing_channels().len(), 1);
    }
}

#[test]
fn an_undelivered_alarm_is_named_with_the_refusal() {
    let health = Health::default();
    health.set_refusal(&contact("ops@example.com", ""), Some("550 no such user"));
    assert_eq!(health.delivery_problem(Routes::default), None);
    health.set_load(Some(LeaderLoad {
        undelivered: vec!["shop".to_owned()],
        ..LeaderLoad::default()
    }));
    assert_eq!(
        health.delivery_problem(Routes::default).unwrap(),
        "no recipient has accepted the alarm of shop; ops@example.com rejected a message: 550 no such user"
    );
}
