//! Tests of presence, leadership and plans.

mod controller;
mod writers;

use std::collections::BTreeMap;

use super::{assign::Placement, *};
use crate::store::OBJECT_LAYOUT;

const PREVIOUS_LAYOUT: u8 = Capability::PREVIOUS_LAYOUT;

const RULES: AssignmentRules = AssignmentRules {
    standbys: 0,
    acceptable_lag: 100,
};
/// Missed heartbeats for which an absent owner keeps its partitions.
const GRACE: u32 = 10;

fn row(instance: &str, beat: u64) -> InstanceRow {
    InstanceRow {
        beat,
        ..InstanceRow::first(&format!("{instance}-1"), vec![format!("app-{instance}-0")])
    }
}

/// The group as seen by `me`; all instances have just sent a heartbeat.
fn cluster(me: &str, others: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(me, &format!("{me}-1"), RULES, GRACE);
    for other in others {
        cluster.on_row(other, Some(row(other, 1)));
    }
    cluster.on_row(me, Some(row(me, 1)));
    cluster
}

fn owned_by(owner: &str) -> Placement {
    Placement {
        owner: Some(owner.to_owned()),
        ..Placement::default()
    }
}

fn beats(cluster: &mut Cluster, me: &str, count: u32) {
    for _ in 0..count {
        let next = cluster.beat + 1;
        cluster.on_row(me, Some(row(me, next)));
    }
}

#[test]
fn absence_is_measured_in_own_heartbeats() {
    let mut cluster = cluster("a", &["b"]);
    // Rows of b keep it present. Own heartbeats without rows of b make it absent.
    beats(&mut cluster, "a", SUSPECTED_AFTER - 2);
    assert!(cluster.is_present("b"));
    cluster.on_row("b", Some(row("b", 2)));
    beats(&mut cluster, "a", SUSPECTED_AFTER - 1);
    assert!(cluster.is_present("b"));
    let repeated = row("a", cluster.beat);
    cluster.on_row("a", Some(repeated));
    assert!(
        cluster.is_present("b"),
        "a row that is not a heartbeat does not count"
    );
    beats(&mut cluster, "a", 1);
    assert!(!cluster.is_present("b"));
    assert!(
        cluster.is_present("a"),
        "an instance is always present to itself"
    );
}

#[test]
fn the_first_present_instance_replaces_an_absent_leader() {
    let mut a = cluster("a", &["b"]);
    let mut b = cluster("b", &["a"]);
    assert!(a.should_take_lead() && !b.should_take_lead());
    let plan = a.next_plan(4).unwrap();
    assert!(!b.is_member(), "there is no plan");
    a.on_plan(PlanRow::Known(Box::new(plan.clone())));
    b.on_plan(PlanRow::Known(Box::new(plan.clone())));
    assert!(b.is_member());
    assert_eq!(a.next_plan(4), None, "nothing changed");
    assert!(!b.should_take_lead());
    beats(&mut b, "b", LEADER_REPLACED_AFTER - 1);
    assert!(b.should_take_lead(), "a has missed heartbeats");
    let same = b.next_plan(4).unwrap().tasks;
    assert_eq!(same, plan.tasks, "but a still counts as present");
    beats(&mut b, "b", SUSPECTED_AFTER - LEADER_REPLACED_AFTER);
    let plan = b.next_plan(4).unwrap();
    assert_eq!(plan.number, 2);
    assert!(plan.tasks.iter().all(|t| t.owner.as_deref() == Some("b")));
    a.on_plan(PlanRow::Known(Box::new(plan)));
    assert!(a.is_led_by_another());
}

#[test]
fn an_instance_does_not_lead_before_it_is_announced() {
    let mut cluster = Cluster::new("a", "a-2", RULES, GRACE);
    cluster.on_row("a", Some(row("a", 9)));
    assert!(!cluster.should_take_lead());
    assert_eq!(cluster.former_ids(), ["app-a-0"]);
}

#[test]
fn a_late_row_of_a_dead_process_is_ignored() {
    // b restarts. A row of its previous process arrives after the first row of the new one.
    let mut a = cluster("a", &["b"]);
    let mut late = row("b", 2);
    late.status = InstanceStatus::Left;
    late.closed_for = PlanNumber::MAX;
    let mut restarted = row("b", 1);
    restarted.incarnation = "b-2".into();
    a.on_row("b", Some(restarted.clone()));
    a.on_row("b", Some(late));
    let (_, row, is_present) = a.members().find(|(id, _, _)| *id == "b").unwrap();
    assert_eq!((row, is_present), (&restarted, true));
}

#[test]
fn another_running_process_with_the_same_id_is_noticed() {
    let mut a = cluster("a", &["b"]);
    let mut rival = row("a", 1);
    rival.incarnation = "another".into();
    // The late rows of a dead process do not count.
    for is_noticed in [false, false, false, false, true] {
        a.on_row("a", Some(rival.clone()));
        assert_eq!(a.rival().is_some(), is_noticed);
        beats(&mut a, "a", 1);
    }
    assert_eq!(a.rival(), Some(rival.endpoint.as_str()));
}

#[test]
fn the_process_that_continues_to_write_is_the_running_one() {
    // The first row of b's dead process arrives after the first row of the new one.
    let mut a = cluster("a", &[]);
    let mut living = row("b", 1);
    living.incarnation = "b-2".into();
    a.on_row("b", Some(living.clone()));
    a.on_row("b", Some(row("b", 1)));
    for beat in 2..2 + u64::from(ALIVE_AFTER) {
        living.beat = beat;
        a.on_row("b", Some(living.clone()));
    }
    let (_, row, is_present) = a.members().find(|(id, _, _)| *id == "b").unwrap();
    assert_eq!((row, is_present), (&living, true));
}

#[test]
fn partitions_without_another_copy_wait_for_their_absent_owner() {
    let mut a = cluster("a", &["b"]);
    let mut large = row("b", 1);
    large.stores = BTreeMap::from([(0, 1_000), (1, 1_000)]);
    a.on_row("b", Some(large));
    let mut plan = a.next_plan(2).unwrap();
    for task in &mut plan.tasks {
        task.owner = Some("b".into());
    }
    a.on_plan(PlanRow::Known(Box::new(plan)));
    beats(&mut a, "a", SUSPECTED_AFTER);
    let plan = a.next_plan(2).unwrap();
    assert!(plan.tasks.iter().all(|t| t.owner.as_deref() == Some("b")));
    assert!(!plan.members.contains_key("b"), "b is absent");
    a.on_plan(PlanRow::Known(Box::new(plan)));
    assert_eq!(a.next_plan(2), None);
    beats(&mut a, "a", GRACE - SUSPECTED_AFTER);
    let plan = a.next_plan(2).unwrap();
    assert!(plan.tasks.iter().all(|t| t.owner.as_deref() == Some("a")));
}

#[test]
fn an_instance_owns_nothing_under_a_newer_plan_version() {
    let mut a = cluster("a", &["b"]);
    a.on_plan(PlanRow::Known(Box::new(a.next_plan(2).unwrap())));
    assert_eq!(a.roles().len(), 1);
    a.on_plan(PlanRow::Newer {
        version: 2,
        number: 9,
        generation: None,
    });
    assert!(a.roles().is_empty() && !a.should_take_lead());
    assert_eq!(
        (a.next_plan(2), a.plan_number(), a.outdated_by()),
        (None, 9, Some(2))
    );
}

#[test]
fn an_instance_with_a_newer_row_version_gets_no_partitions() {
    let mut a = cluster("a", &[]);
    let newer = br#"{"version":2,"incarnation":"b-1","beat":1,"endpoint":"http://b","status":"present","new":1}"#;
    a.on_row("b", Some(InstanceRow::read(newer).unwrap()));
    assert!(a.is_present("b"));
    let plan = a.next_plan(2).unwrap();
    assert!(plan.tasks.iter().all(|t| t.owner.as_deref() == Some("a")));
}

/// The known position of a standby is up to one heartbeat old, so it is compared with an earlier position of the owner.
#[test]
fn a_standby_of_a_busy_partition_counts_as_caught_up() {
    let mut a = cluster("a", &["b"]);
    let at = |instance: &str, beat: u64, position: i64, running: bool| {
        let mut row = row(instance, beat);
        row.stores.insert(0, position);
        if running {
            row.tasks.insert(0, TaskRow { since: 1, running });
        }
        Some(row)
    };
    // While a restores, its current position counts.
    a.on_row("a", at("a", 2, 0, false));
    a.on_row("b", at("b", 2, 500, false));
    a.on_row("a", at("a", 3, 90_000, true));
    assert_eq!(a.lag(0, "b"), Some(89_500));
    // Then a processes 40,000 records per heartbeat, and b follows.
    a.on_row("b", at("b", 3, 90_000, false));
    a.on_row("a", at("a", 4, 130_000, true));
    assert_eq!(a.lag(0, "b"), Some(0));
    // A row that is not a heartbeat changes nothing.
    a.on_row("a", at("a", 4, 131_000, true));
    assert_eq!(a.lag(0, "b"), Some(0));
    a.on_row("a", at("a", 5, 170_000, true));
    assert_eq!(a.lag(0, "b"), Some(41_000));
}

#[test]
fn an_instance_absent_for_a_day_is_removed_unless_the_plan_mentions_it() {
    let mut a = cluster("a", &["b", "c"]);
    let plan = a.next_plan(4).unwrap();
    a.on_plan(PlanRow::Known(Box::new(plan)));
    beats(&mut a, "a", FORGOTTEN_AFTER);
    assert_eq!(
        a.forget(FORGOTTEN_AFTER),
        None,
        "the plan mentions all instances"
    );
    // Instances b and c are absent. The plan still lists b as a writer of partition 0.
    let mut plan = a.next_plan(4).unwrap();
    plan.tasks[0].writers.push(PossibleWriter {
        instance: "b".into(),
        transactional_id: "app-b-0".into(),
    });
    for task in &mut plan.tasks[1..] {
        task.writers.clear();
    }
    plan.tasks[0]
        .writers
        .retain(|writer| writer.instance == "b");
    a.on_plan(PlanRow::Known(Box::new(plan)));
    assert_eq!(a.forget(FORGOTTEN_AFTER).as_deref(), Some("c"));
    assert_eq!(a.forget(FORGOTTEN_AFTER), None);
    assert!(
        a.is_announced() && a.is_present("a"),
        "an instance does not remove itself"
    );
}

#[test]
fn a_plan_of_another_generation_means_a_reset() {
    for (number, of_this_version) in [(1, true), (2, true), (3, true), (1, false), (4, false)] {
        let mut a = cluster("a", &[]);
        let mut plan = a.next_plan(2).unwrap();
        plan.number = 2;
        a.on_plan(PlanRow::Known(Box::new(plan.clone())));
        let mut later = plan.clone();
        later.number = 3;
        a.on_plan(PlanRow::Known(Box::new(later)));
        assert!(!a.is_reset(), "of the same generation");
        assert_eq!(a.roles().len(), 2);

        plan.number = number;
        plan.generation = "b-1".into();
        a.on_plan(if of_this_version {
            PlanRow::Known(Box::new(plan))
        } else {
            PlanRow::Newer {
                version: VERSION + 1,
                number,
                generation: Some(plan.generation),
            }
        });
        assert!(a.is_reset(), "plan {number}");
        assert!(a.roles().is_empty(), "it owns no partition");
        assert!(!a.should_take_lead());
        a.on_row("c", Some(row("c", 1)));
        assert_eq!(a.next_plan(2), None, "it makes no plan");
    }
}

#[test]
fn an_instance_that_cannot_read_the_plan_does_not_block_the_election() {
    // The layouts of a and of the plan, and whether c replaces b, the absent leader.
    for (of_a, of_plan, leads) in [
        (OBJECT_LAYOUT, OBJECT_LAYOUT, false),
        (OBJECT_LAYOUT - 1, OBJECT_LAYOUT, true),
        (OBJECT_LAYOUT - 1, OBJECT_LAYOUT - 1, false),
    ] {
        let mut c = cluster("c", &[]);
        let mut plan = cluster("b", &["c"]).next_plan(2).unwrap();
        plan.version = Plan::version_for(of_plan);
        c.on_plan(PlanRow::Known(Box::new(plan)));
        for beat in 2..10 {
            let mut old = row("a", beat);
            old.object_layout = of_a;
            c.on_row("a", Some(old));
            c.on_row("c", Some(row("c", beat)));
        }
        assert_eq!(c.should_take_lead(), leads, "{of_a} {of_plan}");
    }
}

#[test]
fn an_old_instance_that_returns_after_the_new_layout_was_allowed_gets_no_partition() {
    let of_b = |status| InstanceRow {
        object_layout: OBJECT_LAYOUT - 1,
        status,
        ..row("b", 1)
    };
    let mut cluster = cluster("a", &[]);
    let mut plan_after = |status| {
        cluster.on_row("b", Some(of_b(status)));
        if let Some(plan) = cluster.next_plan(4) {
            cluster.on_plan(PlanRow::read(&serde_json::to_vec(&plan).unwrap()).unwrap());
        }
        let plan = cluster.plan().unwrap();
        (plan.members.len(), cluster.object_layout(), plan.version)
    };
    // Release 0.10 reads only version 1.
    assert_eq!(plan_after(InstanceStatus::Present), (2, 17, 1));
    let upgraded = (1, OBJECT_LAYOUT, u32::from(OBJECT_LAYOUT));
    assert_eq!(plan_after(InstanceStatus::Left), upgraded);
    assert_eq!(plan_after(InstanceStatus::Present), upgraded);
}

#[test]
fn a_lower_layout_counts_until_its_instance_has_left_or_cannot_come_back() {
    let lower = OBJECT_LAYOUT - 1;
    let earlier = InstanceRow {
        object_layout: lower,
        ..row("b", 2)
    };
    let mut cluster = cluster("a", &["b"]);
    assert_eq!(cluster.object_layout(), OBJECT_LAYOUT);
    cluster.on_row("b", Some(earlier.clone()));
    for beat in 2..GRACE {
        cluster.on_row("a", Some(row("a", beat.into())));
        assert_eq!(cluster.object_layout(), lower, "beat {beat}");
    }
    cluster.on_row("a", Some(row("a", u64::from(GRACE) + 1)));
    cluster.on_row("a", Some(row("a", u64::from(GRACE) + 2)));
    assert_eq!(
        cluster.object_layout(),
        OBJECT_LAYOUT,
        "it was silent for too long"
    );

    cluster.on_row("b", Some(earlier.clone()));
    assert_eq!(cluster.object_layout(), lower);
    let left = InstanceRow {
        status: InstanceStatus::Left,
        ..earlier
    };
    cluster.on_row("b", Some(left));
    assert_eq!(cluster.object_layout(), OBJECT_LAYOUT);
}

#[test]
fn an_instance_that_is_too_old_gets_no_partition_and_is_not_expected_to_lead() {
    let mut cluster = cluster("b", &["c"]);
    let old = InstanceRow {
        object_layout: PREVIOUS_LAYOUT - 1,
        ..row("a", 1)
    };
    cluster.on_row("a", Some(old.clone()));
    assert!(cluster.too_old().keys().eq(["a"]));
    assert!(cluster.should_take_lead());
    assert!(cluster.next_plan(4).unwrap().members.keys().eq(["b", "c"]));

    let left = InstanceRow {
        status: InstanceStatus::Left,
        ..old
    };
    cluster.on_row("a", Some(left));
    assert!(cluster.too_old().is_empty());
}
