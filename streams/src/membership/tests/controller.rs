//! Sequences of events that the simulation does not check, or finds too rarely.

use super::*;
use crate::membership::{
    catch_up::MembershipTopic,
    controller::{Controller, ControllerEvent, ControllerSettings, Effect},
    local::PartitionAction,
};

fn controller(group: Cluster) -> Controller {
    let settings = ControllerSettings {
        partitions: 1,
        transactional_ids: vec!["app-a-0".into()],
        leader_id: "app-leader".into(),
        forgotten_after: FORGOTTEN_AFTER,
    };
    Controller::new(settings, group, Duration::ZERO)
}

#[test]
fn spare_producers_stay_when_a_heartbeat_arrives_with_the_plan_that_needs_them() {
    let mut plan = cluster("b", &[]).next_plan(1).unwrap();
    plan.tasks[0].standbys = vec!["a".into()];
    let mut a = controller(cluster("a", &["b"]));
    let mut effects = Vec::new();
    for beat in 2..=10 {
        if beat == 10 {
            (plan.number, plan.tasks[0].since, plan.tasks[0].owner) = (2, 2, Some("a".into()));
        }
        let now = Duration::from_secs(beat);
        let plan = MembershipUpdate::Plan(PlanRow::Known(Box::new(plan.clone())));
        for update in [
            plan,
            MembershipUpdate::Row("a".into(), Some(row("a", beat))),
        ] {
            drop(a.step(ControllerEvent::Read(update), now));
        }
        effects = a.step(ControllerEvent::Tick, now);
    }
    let keeps =
        |effect: &Effect| matches!(effect, Effect::KeepSpares(ids) if ids.contains("app-b-0"));
    assert!(effects.iter().any(keeps), "{effects:?}");
}

/// The previous owner may have renewed its lease just before the plan was written.
#[test]
fn a_new_owner_waits_for_a_fenced_owner_that_has_returned() {
    for has_returned in [false, true] {
        let mut group = cluster("a", &["b"]);
        let first = cluster("b", &[]).next_plan(1).unwrap();
        group.on_plan(PlanRow::Known(Box::new(first)));
        beats(&mut group, "a", GRACE);
        group.on_plan(PlanRow::Known(Box::new(group.next_plan(1).unwrap())));
        let mut a = controller(group);
        let mut after = |event| {
            drop(a.step(event, Duration::ZERO));
            a.step(ControllerEvent::Tick, Duration::ZERO)
        };
        let restores = |effects: Vec<Effect>| {
            effects
                .iter()
                .any(|effect| matches!(effect, Effect::Partition(PartitionAction::Restore(0))))
        };
        after(ControllerEvent::Ready(0));
        let effects = after(ControllerEvent::CaughtUp);
        assert!(
            matches!(
                effects.last(),
                Some(Effect::CatchUp(MembershipTopic::Instances, _))
            ),
            "{effects:?}"
        );
        assert!(!restores(after(ControllerEvent::Fenced(
            "app-b-0".into(),
            2
        ))));
        if has_returned {
            after(ControllerEvent::Read(MembershipUpdate::Row(
                "b".into(),
                Some(row("b", 2)),
            )));
        }
        assert_eq!(restores(after(ControllerEvent::CaughtUp)), !has_returned);
    }
}
