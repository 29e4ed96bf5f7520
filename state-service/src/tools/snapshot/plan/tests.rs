use streams::task::replay::ReplayEnd;

use super::{ReplacementRequest::Reset, *};

const IMPORT: ReplacementRequest = ReplacementRequest::Import {
    partitions: 3,
    skips_reports: false,
};
const SKIP: ReplacementRequest = ReplacementRequest::Import {
    partitions: 3,
    skips_reports: true,
};
const GROW: ReplacementRequest = ReplacementRequest::Repartition { to: 3 };

/// Two partitions, exported at offset 5, and processed up to offset 7 of 9.
fn usual() -> (ClusterFacts, FileFacts) {
    let end = ReplayEnd {
        next_offset: 7,
        ..ReplayEnd::default()
    };
    let facts = ClusterFacts {
        names: TopicNames::of("a"),
        reports: vec![1..9; 2],
        states: Some(2),
        changelog: Some(2),
        assigned: Some(2),
        states_settings: Some(OwnSettings::default()),
        changelog_settings: Some(OwnSettings::default()),
        record_limits: vec![
            ("a.changelog".into(), 50_000),
            ("a.incidents".into(), 5_000),
        ],
        replay_from: Vec::new(),
        previous: PreviousState {
            ends: vec![end; 2],
            ..PreviousState::default()
        },
        unfinished: None,
    };
    (
        facts,
        FileFacts {
            partitions: 2,
            positions: Some(vec![5; 2]),
            ..FileFacts::default()
        },
    )
}

fn outcome(facts: &ClusterFacts, request: ReplacementRequest, file: &FileFacts) -> String {
    let plan = match plan(facts, request, (request != Reset).then_some(file)) {
        Ok(plan) => plan,
        Err(refusal) => return refusal.to_string(),
    };
    let steps = plan.steps.iter().map(|step| match step {
        TopicStep::TryEmptyStates(_) => "try",
        TopicStep::Grow(topic) => topic,
        TopicStep::CreateMissing => "create",
        TopicStep::RecreateChangelog(_) => "recreate",
        TopicStep::EmptyStates(_) => "empty",
    });
    let replay = if plan.replays { " replay" } else { "" };
    format!(
        "{} {:?} {:?}{replay}: {}.",
        plan.partitions,
        plan.resume,
        plan.offsets,
        Vec::from_iter(steps).join(" ")
    )
}

#[test]
fn each_situation_has_a_plan_or_a_refusal() {
    type Change = fn(&mut ClusterFacts, &mut FileFacts);
    #[rustfmt::skip]
    let cases: &[(ReplacementRequest, Change, &str)] = &[
        (Reset, |_, _| {}, "2 Start [1, 1] replay: create."),
        (Reset, |c, _| c.replay_from = vec![0, 4], "2 Start [1, 4] replay"),
        (Reset, |c, _| c.changelog = None, "2 Start [1, 1] replay: create."),
        (Reset, |c, _| c.changelog = Some(3), "2 Start [1, 1] replay: create recreate."),
        (Reset, |c, _| c.states = Some(3), "must have 2 partitions"),
        (IMPORT, |_, _| {}, "2 Export [5, 5] replay: create."),
        (IMPORT, |_, f| f.positions = None, "2 Start [1, 1]: create."),
        (IMPORT, |c, f| (c.states, c.changelog, f.positions) = (None, None, None), "3 Start [1, 1, 0]: a.reports create."),
        (IMPORT, |_, f| f.is_edited = true, "would undo the edits"),
        (IMPORT, |_, f| (f.is_edited, f.positions) = (true, Some(vec![7; 2])), "2 Export [7, 7]: create."),
        (IMPORT, |c, _| c.reports[1].start = 6, "has deleted reports"),
        (IMPORT, |_, f| f.partitions = 1, "cannot be repeated"),
        (IMPORT, |_, f| f.largest.state = 40_000, "replay: create."),
        (IMPORT, |_, f| f.largest.state = 50_000, "a.changelog has max.message.bytes=50000"),
        (IMPORT, |_, f| f.largest.archive = 40_000, "a.incidents has max.message.bytes=5000"),
        (Reset, |c, _| c.record_limits[0].1 = 100, "a.changelog has max.message.bytes=100"),
        (SKIP, |_, f| (f.is_edited, f.partitions) = (true, 1), "2 End [9, 9]: create."),
        (GROW, |_, _| {}, "3 Export [5, 5, 0]: try a.reports create a.states a.changelog empty."),
        (GROW, |c, _| c.states = Some(3), ": try a.reports create a.changelog empty."),
        (GROW, |c, _| c.states = None, ": a.reports create a.changelog."),
        (GROW, |c, _| c.states = Some(4), "cannot remove any"),
        (GROW, |c, _| c.states_settings = None, "grant DescribeConfigs"),
        (GROW, |_, f| f.has_ordered_backlog = true, "is not processed yet"),
        (GROW, |_, f| f.misplaced = Some("x".into()), "in a named store"),
    ];
    for (request, change, expected) in cases {
        let (mut facts, mut file) = usual();
        change(&mut facts, &mut file);
        let found = outcome(&facts, *request, &file);
        assert!(
            found.contains(expected),
            "{request:?}: {found} lacks {expected}"
        );
    }
}

#[test]
fn a_second_run_has_the_same_aim_whatever_has_happened_since() {
    for request in [IMPORT, SKIP, GROW] {
        let (mut facts, mut file) = usual();
        let first = plan(&facts, request, Some(&file)).unwrap();
        facts.unfinished = Some(UnfinishedReplacement {
            plan: Some(first.clone()),
            ..UnfinishedReplacement::default()
        });
        (
            facts.reports,
            facts.states_settings,
            file.has_ordered_backlog,
        ) = (vec![6..20; 2], None, true);
        assert_eq!(plan(&facts, request, Some(&file)).unwrap(), first);
    }
}

#[test]
fn another_command_finishes_the_steps_of_an_interrupted_one() {
    let (mut facts, file) = usual();
    let plan = plan(&facts, GROW, Some(&file)).ok();
    facts.unfinished = Some(UnfinishedReplacement {
        plan,
        ..UnfinishedReplacement::default()
    });
    (facts.reports, facts.states) = (vec![1..9; 3], Some(3));
    assert_eq!(
        outcome(&facts, SKIP, &file),
        "3 End [9, 9, 9]: try create a.changelog empty."
    );
}

/// Release 0.5 has written this manifest, and was killed after it had deleted the changelog.
#[test]
fn a_reset_of_release_0_5_can_be_finished() {
    let manifest = r#"{"vocabulary":{"verdicts":["CLEAR","UNDER_ATTACK"],"votes":["CLEAR","UNDER_ATTACK"],"vote_field":null},"changelog_id":"f77e6ba2ffbd4a5ba59a5c0ae10175d7","replay_from":null,"unfinished":{"command":"reset --execute","file":null,"exported_at_ms":0,"previous":{"partitions":2,"ends":[{"next_offset":6,"until_ms":1798766523214,"republishes":false},{"next_offset":3,"until_ms":1798766521210,"republishes":false}],"mutes":{"key":"","changed_ms":0,"mutes":[]},"silences":{"changed_ms":0,"silences":[]},"sources":[],"is_lost":false}}}"#;
    let manifest: crate::server::manifest::Manifest = serde_json::from_str(manifest).unwrap();
    assert_eq!(
        manifest.unfinished.as_ref().unwrap().previous.ends[0].next_offset,
        6
    );
    let (mut facts, file) = usual();
    (facts.unfinished, facts.changelog) = (manifest.unfinished, None);
    assert_eq!(
        outcome(&facts, Reset, &file),
        "2 Start [1, 1] replay: create."
    );
}
