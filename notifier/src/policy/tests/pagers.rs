//! Tests what webhooks and Alertmanagers get.

use super::*;

const ALERTMANAGER: &str = r#"
    [[routes]]
    name = "all"
    recipients = ["alertmanager+http://am.example.com"]
"#;

/// The second of each notice, and whether its first alert fires.
fn firing(world: &World) -> Vec<(i64, bool)> {
    let accepted = world.accepted.iter();
    accepted
        .map(|(_, notice, at_ms)| (at_ms / SECOND, notice.covers[0].is_open))
        .collect()
}

/// What the archive gets.
fn archived(world: &World) -> Vec<&str> {
    let covers = world.accepted.iter().flat_map(|(_, n, _)| &n.covers);
    covers
        .filter_map(|cover| Some(cover.story.as_ref()?.1.as_str()))
        .collect()
}

#[test]
fn an_alert_fires_while_its_incident_is_open_and_its_end_is_repeated() {
    let mut world = World::new(ALERTMANAGER);
    for (second, verdict) in [
        (0, "UNDER_ATTACK"),
        (50, "CLEAR"),
        (70, "UNDER_ATTACK"),
        (100, "CLEAR"),
        (150, "UNDETERMINED"),
    ] {
        world.until(second);
        world.verdict("shop", verdict);
    }
    world.until(500);
    world.restart();
    world.until(2_000);
    let mut expected = vec![(1, true), (61, true), (121, true)];
    expected.extend((0..=15).map(|minute| (160 + minute * 60, false)));
    assert_eq!(firing(&world), expected);
    let alerts = world.accepted.iter().map(|(_, n, _)| &n.items[0].alert);
    let alert = alerts.dedup().exactly_one().ok().unwrap().as_ref().unwrap();
    assert_eq!(
        (&*alert.verdict, &*alert.labels["severity"]),
        ("UNDER_ATTACK", "critical")
    );
    assert_eq!(archived(&world), ["UNDER ATTACK", "over"]);
    assert_eq!(world.policy.objects(), 0);
}

#[test]
fn a_new_incident_ends_the_repeats_of_the_last_end() {
    let mut world = World::new(ALERTMANAGER);
    for (second, verdict) in [(0, "UNDER_ATTACK"), (10, "CLEAR"), (100, "UNDER_ATTACK")] {
        world.until(second);
        world.verdict("shop", verdict);
    }
    world.until(200);
    assert_eq!(
        firing(&world),
        [(1, true), (61, true), (70, false), (101, true), (161, true)]
    );
}

#[test]
fn an_alertmanager_that_was_down_gets_no_alert_that_is_over() {
    let mut world = World::new(ALERTMANAGER);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(10);
    let to = world.routes.contacts().next().unwrap().address.clone();
    world.answers.insert(to, Delivery::Retry);
    world.until(100);
    world.verdict("shop", "CLEAR");
    world.until(2_000);
    world.answers.clear();
    world.until(4_000);
    let ends = &firing(&world)[1..];
    assert!(
        ends.len() == 16 && ends.iter().all(|(_, fires)| !fires),
        "{ends:?}"
    );
    assert_eq!(archived(&world), ["UNDER ATTACK", "over"]);
}

#[test]
fn an_alert_keeps_its_labels_unless_a_warning_becomes_critical() {
    let mut world = World::new(&format!("{ALERTMANAGER}labels = {{ team = 'web' }}"));
    for (verdict, severity) in [
        ("ELEVATED", Severity::Warning),
        ("HIGH", Severity::Critical),
        ("ELEVATED", Severity::Warning),
        ("LOW", Severity::Normal),
    ] {
        let mut state = state("address", None, verdict, world.now_ms);
        state.severity = Some(severity);
        world.publish(state);
        world.until(world.now_ms / SECOND + 10);
        if verdict == "HIGH" {
            world.set_routes(&format!("{ALERTMANAGER}severity = 'page'"));
        }
    }
    world.until(100);
    let show =
        |alert: &AlertIdentity| format!("{} {}", alert.verdict, alert.labels.values().join(" "));
    let items = world.accepted.iter().map(|(_, notice, _)| &notice.items[0]);
    let shown = items.map(|item| {
        item.replaced
            .iter()
            .chain(&item.alert)
            .map(show)
            .join(", then ")
    });
    let expected = [
        "ELEVATED warning web",
        "ELEVATED warning web, then HIGH critical web",
        "HIGH critical web",
    ];
    assert_eq!(shown.dedup().collect_vec(), expected);
    assert_eq!(firing(&world).last(), Some(&(90, false)));
}

#[test]
fn a_webhook_keeps_an_alert_that_pauses() {
    let route = OPS.replace("ops@example.com", "webhook+http://chat.example.com");
    let mut world = World::new(&format!("{route}severity = 'page'\nreceiver = 'sms'"));
    world.verdict("shop", "UNDER_ATTACK");
    world.until(100);
    world.verdict("shop", "CLEAR");
    world.verdict("blog", "UNDER_ATTACK");
    world.until(120);
    let (_, notice, _) = &world.accepted[1];
    assert!(notice.covers.len() == 2 && notice.covers.iter().all(|cover| cover.is_open));
    assert_eq!(notice.receiver.as_deref(), Some("sms"));
    let shop = &notice.items[1];
    assert_eq!(shop.paused_ms, Some(100 * SECOND));
    assert_eq!(shop.alert.as_ref().unwrap().labels["severity"], "page");
    assert_eq!(archived(&world), ["UNDER ATTACK", "UNDER ATTACK"]);
}

#[test]
fn a_webhook_with_a_template_gets_only_changes_for_each_receiver() {
    let hooks = "'webhook+http://a.example/#receiver=x%201', 'webhook+http://a.example/'";
    let route = OPS.replace("\"ops@example.com\"", hooks);
    let mut world = World::new(&format!("{route}template = 'ntfy'\nreceiver = 'y'"));
    world.verdict("shop", "UNDER_ATTACK");
    world.until(100);
    world.verdict("blog", "UNDER_ATTACK");
    world.until(200);
    let later = world.accepted[2..].iter();
    let later = later.map(|(_, n, _)| {
        (
            n.receiver.as_deref().unwrap(),
            n.covers.len(),
            n.others_open,
        )
    });
    assert_eq!(later.sorted().collect_vec(), [("x 1", 1, 1), ("y", 1, 1)]);
}

#[test]
fn an_alert_that_the_journal_has_lost_gets_the_same_key_again() {
    let route = OPS.replace("ops@example.com", "webhook+http://a.example");
    let mut alarm = state("shop", None, "DOWN", SECOND);
    alarm.incident = Some(common::schema::Incident::begin(
        b"shop",
        "DOWN",
        Severity::Critical,
        SECOND,
    ));
    let [first, again] = [2, 5].map(|second| {
        let mut world = World::new(&format!("{route}template = 'pagerduty'"));
        world.until(second);
        world.publish(alarm.clone());
        world.until(100);
        world.accepted[0].1.items[0].alert.clone().unwrap()
    });
    assert!(first.since_ms.is_some());
    assert_eq!(first, again);
}
