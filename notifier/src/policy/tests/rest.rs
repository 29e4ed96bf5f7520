//! Objects that rest, and scans that are left out, must save time and change nothing else.

use proptest::prelude::*;

use super::*;

/// The object `o0` has no route.
const ALL_KINDS: &str = r#"
    [[routes]]
    name = "people"
    recipients = ["ops@example.com"]
    objects = ["o1", "o2", "o3"]
    [[routes]]
    name = "escalation"
    recipients = ["boss@example.com"]
    objects = ["o1"]
    after = "15m"
    [[routes]]
    name = "pager"
    recipients = ["webhook+http://pager.example.com/#receiver=s3cret"]
    objects = ["o2"]
    template = "pagerduty"
    [[routes]]
    name = "alerts"
    recipients = ["alertmanager+http://am.example.com"]
    objects = ["o3"]
"#;

#[test]
fn open_alarms_rest_between_their_reminders() {
    for routes in [OPS, ESCALATION, ALL_KINDS] {
        let mut world = World::new(routes);
        // A reminder has no room for so many.
        for site in 0..MAX_OBJECTS + 10 {
            world.verdict(&format!("s{site}"), "UNDER_ATTACK");
        }
        for minute in [30, 100] {
            world.until(minute * 60);
            assert_eq!(world.policy.objects(), MAX_OBJECTS + 10);
            assert_eq!(world.policy.objects.awake().count(), 0, "{routes}");
        }
    }
}

#[test]
fn alarms_that_wait_for_a_rate_limit_are_not_visited() {
    let mut world = World::new(OPS);
    for site in 0..3 * MAX_OBJECTS + 10 {
        world.verdict(&format!("s{site}"), "UNDER_ATTACK");
    }
    world.until(60);
    assert_eq!(world.policy.backlog(world.now_ms).count(), 10);
    assert!(world.policy.quiet_since_ms(world.now_ms) < Some(world.now_ms - 5 * SECOND));
    assert!(world.policy.quiet_since_ms(world.now_ms).is_some());
    world.until(80);
    assert_eq!(world.log.len(), 4);
}

#[derive(Debug, Clone)]
enum Step {
    Verdict(u8, &'static str),
    Acknowledge(u8),
    /// Silences an object for some seconds. The state service does not publish the end.
    Silence(u8, i64),
    Delete(u8),
    Answer(Delivery),
    Wait(i64),
    /// The notifier is behind its topic for some seconds, so that it looks for no notices.
    Behind(i64),
}

fn step() -> impl Strategy<Value = Step> {
    use Delivery::{Accepted, Refused, Rejected, Retry, Unknown};
    let verdict = prop::sample::select(&["CLEAR", "UNDER_ATTACK", "UNDETERMINED"][..]);
    let answer = prop::sample::select(&[Accepted, Accepted, Refused, Rejected, Retry, Unknown][..]);
    prop_oneof![
        6 => (0..4_u8, verdict).prop_map(|(object, verdict)| Step::Verdict(object, verdict)),
        1 => (0..4_u8).prop_map(Step::Acknowledge),
        1 => (0..4_u8, 1..300_i64).prop_map(|(object, seconds)| Step::Silence(object, seconds)),
        1 => (0..4_u8).prop_map(Step::Delete),
        1 => answer.prop_map(Step::Answer),
        4 => (1..90_i64).prop_map(Step::Wait),
        1 => (800..3_700_i64).prop_map(Step::Wait),
        1 => (1..900_i64).prop_map(Step::Behind),
    ]
}

/// All that can be seen of the policy after each second. Unless `may_rest`, all objects are awake whenever it is asked.
fn play(steps: &[Step], may_rest: bool) -> Vec<String> {
    let mut world = World::new(ALL_KINDS);
    let mut seen = Vec::new();
    let mut look = |world: &mut World| {
        if !may_rest {
            world.policy.objects.wake_all();
        }
        let (policy, now_ms) = (&world.policy, world.now_ms);
        // A caller may keep the gauges of a quiet policy.
        let at_ms = policy.quiet_since_ms(now_ms).unwrap_or(now_ms);
        let backlog = policy.backlog(at_ms).sorted().collect_vec();
        let undelivered = policy.undelivered(at_ms).sorted().collect_vec();
        let load = (policy.objects(), policy.unrouted(), backlog, undelivered);
        seen.push(format!("{now_ms}: {load:?} {:?}", world.accepted));
        world.accepted.clear();
    };
    for step in steps {
        match *step {
            Step::Wait(seconds) => {
                for _ in 0..seconds {
                    world.until(world.now_ms / SECOND + 1);
                    look(&mut world);
                }
            }
            _ => act(&mut world, step),
        }
        look(&mut world);
    }
    seen
}

fn act(world: &mut World, step: &Step) {
    let now_ms = world.now_ms;
    let known = |object: u8| Some(format!("o{object}")).filter(|id| world.states.contains_key(id));
    match *step {
        Step::Verdict(object, verdict) => world.verdict(&format!("o{object}"), verdict),
        Step::Acknowledge(object) if let Some(id) = known(object) => {
            world.change(&id, |state| state.acknowledgement = Some(acknowledgement()));
        }
        Step::Silence(object, seconds) if let Some(id) = known(object) => {
            let silence = Silence {
                expires_at_ms: now_ms + seconds * SECOND,
                ..silence()
            };
            world.change(&id, |state| state.silence = Some(silence.clone()));
        }
        Step::Delete(object) => world.policy.deleted(&format!("o{object}"), now_ms, now_ms),
        Step::Answer(answer) => {
            let all = world
                .routes
                .contacts()
                .map(|to| (to.address.clone(), answer));
            world.answers = all.collect();
        }
        Step::Behind(seconds) => world.now_ms += seconds * SECOND,
        _ => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn rest_changes_no_notice_and_no_gauge(steps in proptest::collection::vec(step(), 1..40)) {
        for (with_rest, without) in play(&steps, true).into_iter().zip_eq(play(&steps, false)) {
            prop_assert_eq!(with_rest, without);
        }
    }
}
