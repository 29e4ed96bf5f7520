//! Which previous writers of a partition a new owner waits for, and which it fences.

use super::*;

#[test]
fn a_new_owner_waits_for_present_writers_and_fences_absent_ones() {
    let nothing = BTreeMap::new();
    let mut a = cluster("a", &[]);
    a.on_plan(PlanRow::Known(Box::new(a.next_plan(2).unwrap())));
    assert_eq!(
        a.start(0, &nothing),
        StartCondition::Now,
        "there is no previous writer"
    );

    // b joins and gets one partition in plan 2.
    a.on_row("b", Some(row("b", 1)));
    let plan = a.next_plan(2).unwrap();
    let given = plan
        .tasks
        .iter()
        .position(|t| t.owner.as_deref() == Some("b"))
        .unwrap();
    let given = u32::try_from(given).unwrap();
    let mut b = cluster("b", &["a"]);
    b.on_plan(PlanRow::Known(Box::new(plan.clone())));
    assert_eq!(
        b.start(given, &nothing),
        StartCondition::Wait,
        "a is present and has not closed it"
    );
    let mut closed = row("a", 2);
    closed.closed_for = plan.number;
    b.on_row("a", Some(closed));
    assert_eq!(
        b.start(given, &nothing),
        StartCondition::Now,
        "a has closed it"
    );

    let mut b = cluster("b", &["a"]);
    b.on_plan(PlanRow::Known(Box::new(plan)));
    beats(&mut b, "b", SUSPECTED_AFTER);
    assert_eq!(
        b.start(given, &nothing),
        StartCondition::Fence(vec!["app-a-0".into()])
    );
    let fenced = BTreeMap::from([("app-a-0".to_owned(), 2)]);
    assert_eq!(b.start(given, &fenced), StartCondition::Now);
    let too_early = BTreeMap::from([("app-a-0".to_owned(), 1)]);
    assert_ne!(
        b.start(given, &too_early),
        StartCondition::Now,
        "a may have returned since then"
    );
}

#[test]
fn an_owner_that_never_started_stays_listed_as_a_writer() {
    // x has started partition 0. y becomes its owner and dies before it has fenced x.
    let mut leader = cluster("l", &["x"]);
    let mut plan = leader.next_plan(1).unwrap();
    plan.tasks[0].owner = Some("x".into());
    plan.tasks[0].writers = vec![PossibleWriter {
        instance: "x".into(),
        transactional_id: "app-x-0".into(),
    }];
    leader.on_plan(PlanRow::Known(Box::new(plan.clone())));
    let mut y_plan = plan.clone();
    y_plan.number = 2;
    y_plan.tasks[0] = leader.assignment(
        0,
        owned_by("y"),
        Some(&plan.tasks[0]),
        2,
        &BTreeMap::from([(&"y".to_owned(), &row("y", 1))]),
    );
    let names = |task: &Assignment| -> Vec<String> {
        let writers = task.writers.iter();
        writers.map(|w| w.instance.clone()).collect()
    };
    assert_eq!(names(&y_plan.tasks[0]), ["x", "y"]);
    // The next owner must wait for x and y, or fence them.
    leader.on_plan(PlanRow::Known(Box::new(y_plan.clone())));
    let next = |leader: &Cluster| {
        leader.assignment(
            0,
            owned_by("l"),
            Some(&y_plan.tasks[0]),
            3,
            &BTreeMap::from([(&"l".to_owned(), &row("l", 1))]),
        )
    };
    assert_eq!(names(&next(&leader)), ["x", "y", "l"]);
    // If y had confirmed its start, x would not be listed any more.
    let mut started = row("y", 2);
    started.tasks.insert(
        0,
        TaskRow {
            since: 2,
            running: true,
        },
    );
    leader.on_row("y", Some(started));
    assert_eq!(names(&next(&leader)), ["y", "l"]);
}

#[test]
fn an_owner_whose_id_is_not_listed_waits_for_the_plan_that_lists_it() {
    // The previous process of b had one worker, the new one has two, so another id writes partition 1. Under the
    // current plan, the next owner would fence only the old id.
    let nothing = BTreeMap::new();
    let mut leader = cluster("a", &["b"]);
    let plan = leader.next_plan(2).unwrap();
    assert_eq!(plan.tasks[1].owner.as_deref(), Some("b"));
    leader.on_plan(PlanRow::Known(Box::new(plan.clone())));

    let mut restarted = row("b", 1);
    restarted.incarnation = "b-2".into();
    restarted.transactional_ids = vec!["app-b-0".into(), "app-b-1".into()];
    let mut b = Cluster::new("b", "b-2", RULES, GRACE);
    b.on_plan(PlanRow::Known(Box::new(plan)));
    b.on_row("b", Some(restarted.clone()));
    assert_eq!(b.start(1, &nothing), StartCondition::Wait);

    leader.on_row("b", Some(restarted));
    let plan = leader.next_plan(2).unwrap();
    b.on_plan(PlanRow::Known(Box::new(plan)));
    assert_eq!(b.start(1, &nothing), StartCondition::Now);
}

#[test]
fn an_id_that_its_instance_does_not_use_any_more_is_fenced() {
    // b had two workers, restarted with one, and died before it had fenced the second id. Its next process knows that
    // id only from the plan.
    let nothing = BTreeMap::new();
    let mut plan = cluster("a", &["b"]).next_plan(1).unwrap();
    let listed = |id: &str| PossibleWriter {
        instance: "b".into(),
        transactional_id: id.into(),
    };
    plan.tasks[0].writers = vec![listed("app-b-1"), listed("app-b-0")];
    plan.tasks[0].owner = Some("b".into());
    let fence = StartCondition::Fence(vec!["app-b-1".into()]);
    let fenced = BTreeMap::from([("app-b-1".to_owned(), plan.number)]);

    let mut b = cluster("b", &["a"]);
    b.on_plan(PlanRow::Known(Box::new(plan.clone())));
    assert_eq!(b.start(0, &nothing), fence);
    assert_eq!(b.start(0, &fenced), StartCondition::Now);

    // Another owner fences this id too, because b's row does not cover it.
    plan.tasks[0].owner = Some("a".into());
    plan.tasks[0].writers.push(PossibleWriter {
        instance: "a".into(),
        transactional_id: "app-a-0".into(),
    });
    let mut a = cluster("a", &[]);
    let mut closed = row("b", 1);
    closed.closed_for = plan.number;
    a.on_row("b", Some(closed));
    a.on_plan(PlanRow::Known(Box::new(plan)));
    assert_eq!(a.start(0, &nothing), fence);
    assert_eq!(a.start(0, &fenced), StartCondition::Now);
}
