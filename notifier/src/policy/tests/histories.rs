//! Random histories with failures: in the end, every recipient must know the truth.

use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone)]
enum Step {
    Verdict(u8, u8),
    /// An operator acknowledges (`true`) or silences an object, or ends that.
    Attend(u8, bool),
    Wait(i64),
    /// From now on, the server answers this to one of the recipients.
    Answer(bool, Delivery),
    /// From now on, recipients get the notices whose outcome is unknown (`true`), or do not get them (`false`).
    Late(bool),
    /// No notifier is active for some seconds.
    Away(i64),
    /// The process is killed while it sends. The value says whether the server had accepted the notices.
    Crash(bool),
}

fn step() -> impl Strategy<Value = Step> {
    use Delivery::{Accepted, Retry, Unknown};
    prop_oneof![
        4 => (0..4_u8, 0..3_u8).prop_map(|(object, verdict)| Step::Verdict(object, verdict)),
        1 => (0..4_u8, any::<bool>()).prop_map(|(object, kind)| Step::Attend(object, kind)),
        4 => (1..150_i64).prop_map(Step::Wait),
        2 => (any::<bool>(), prop_oneof![Just(Accepted), Just(Retry), Just(Unknown)])
            .prop_map(|(first, answer)| Step::Answer(first, answer)),
        1 => any::<bool>().prop_map(Step::Late),
        1 => (1..150_i64).prop_map(Step::Away),
        1 => any::<bool>().prop_map(Step::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// Random histories with failures. In the end, every recipient knows the current states, was told of each attack
    /// that lasted long enough, and was told nothing twice, unless the outcomes of too many attempts were unknown.
    #[test]
    fn recipients_know_the_truth_in_the_end(steps in proptest::collection::vec(step(), 1..60)) {
        let mut world = World::new(BOTH);
        // `attacked` has the objects under attack, with the beginning, and whether another incident began then. `calm`
        // has the objects that are `CLEAR`, with the beginning.
        let mut attacked: BTreeMap<String, (i64, bool)> = BTreeMap::new();
        let mut calm: BTreeMap<String, i64> = BTreeMap::new();
        let mut owed: Vec<Owed> = Vec::new();
        // An operator has acknowledged or silenced these objects at some time.
        let mut attended: BTreeSet<String> = BTreeSet::new();
        let mut ended = |attacked: &mut BTreeMap<String, (i64, bool)>, id: &str, now_ms: i64| {
            if let Some((since_ms, is_new)) = attacked.remove(id)
                && now_ms - since_ms > TIMING.group_wait_ms + 2 * SECOND
            {
                owed.push(Owed { id: id.to_owned(), since_ms, is_new });
            }
        };
        for step in &steps {
            match step {
                Step::Verdict(object, verdict) => {
                    let id = format!("o{object}");
                    let verdict = ["CLEAR", "UNDER_ATTACK", "UNDETERMINED"][usize::from(*verdict)];
                    if world.states.get(&id).is_some_and(|s| s.verdict == verdict) {
                        continue;
                    }
                    let silence = world.states.get(&id).and_then(|s| s.silence.clone());
                    world.verdict(&id, verdict);
                    if silence.is_some() {
                        world.change(&id, |s| s.silence.clone_from(&silence));
                    }
                    let calm_ms = calm.remove(&id);
                    match verdict {
                        "UNDER_ATTACK" => {
                            let is_new = calm_ms.is_some_and(|ms| world.now_ms - ms >= MINUTE);
                            attacked.insert(id, (world.now_ms, is_new));
                        }
                        _ => ended(&mut attacked, &id, world.now_ms),
                    }
                    if verdict == "CLEAR" {
                        calm.insert(format!("o{object}"), world.now_ms);
                    }
                }
                Step::Attend(object, is_acknowledged) => {
                    let id = format!("o{object}");
                    if !world.states.contains_key(&id) {
                        continue;
                    }
                    world.change(&id, |s| {
                        if *is_acknowledged {
                            s.acknowledgement = s.acknowledgement.is_none().then(acknowledgement);
                        } else {
                            s.silence = s.silence.is_none().then(silence);
                        }
                    });
                    attended.insert(id);
                }
                Step::Wait(seconds) => world.until(world.now_ms / SECOND + seconds),
                Step::Answer(first, answer) => {
                    let to = if *first { "a@example.com" } else { "b@example.com" };
                    world.answers.insert(to.into(), *answer);
                }
                Step::Late(is_late) => world.is_late = *is_late,
                Step::Away(seconds) => world.now_ms += seconds * SECOND,
                Step::Crash(was_accepted) => {
                    world.now_ms += SECOND;
                    for (to, notice) in world.tick() {
                        world.note(&to, &notice, Delivery::Unknown);
                        if *was_accepted {
                            world.deliver(&to, notice);
                        }
                    }
                    world.restart();
                }
            }
        }
        world.answers.clear();
        for id in &attended {
            world.change(id, |s| s.silence = None);
        }
        world.until(world.now_ms / SECOND + 1_000);
        let ids: Vec<String> = attacked.keys().cloned().collect();
        for id in ids {
            ended(&mut attacked, &id, world.now_ms);
        }

        for to in ["a@example.com", "b@example.com"] {
            let own = world.accepted.iter().filter(|(address, _, _)| &**address == to);
            let own: Vec<&Notice> = own.map(|(_, notice, _)| notice).collect();
            check(to, &own, &world, &owed, &attended)?;
        }
    }
}

/// An attack that must be reported.
struct Owed {
    id: String,
    since_ms: i64,
    /// Did another incident begin with this attack?
    is_new: bool,
}

/// Checks the notices `own` of the recipient `to`.
fn check(
    to: &str,
    own: &[&Notice],
    world: &World,
    owed: &[Owed],
    attended: &BTreeSet<String>,
) -> Result<(), TestCaseError> {
    let log = &world.log;
    // A repeated notice must be the same message.
    let mut seen: BTreeMap<i64, &Notice> = BTreeMap::new();
    let mut known: BTreeMap<&str, (&str, i64)> = BTreeMap::new();
    for notice in own {
        if let Some(first) = seen.insert(notice.at_ms, notice) {
            prop_assert_eq!(first, *notice);
            continue;
        }
        let may_repeat = world.may_repeat.contains(&(to.into(), notice.at_ms));
        for cover in &notice.covers {
            let before = known.insert(&cover.object_id, (&cover.verdict, notice.at_ms));
            let mut items = notice.items.iter();
            let item = items.find(|item| item.state.object_id == cover.object_id);
            let started_ms = item.map(|item| item.started_ms);
            let is_same = |(verdict, at_ms)| verdict == cover.verdict && Some(at_ms) >= started_ms;
            let is_repeated = cover.is_open && before.is_some_and(is_same);
            // After an acknowledgement or a silence, the recipients are told again.
            let may_repeat = may_repeat || attended.contains(&cover.object_id);
            prop_assert!(!is_repeated || notice.is_reminder || may_repeat, "{log:?}");
        }
    }
    for (id, state) in &world.states {
        let known = known.get(id.as_str()).map(|(verdict, _)| *verdict);
        let is_right = match Level::of(state) {
            Level::Alarm => known == Some(&*state.verdict),
            Level::Unknown => known != Some("UNDER_ATTACK"),
            Level::Normal => matches!(known, None | Some("CLEAR")),
        };
        prop_assert!(
            is_right,
            "{id} is {}, not {known:?}: {log:?}",
            state.verdict
        );
    }
    for Owed {
        id,
        since_ms,
        is_new,
    } in owed
    {
        // No notice is sent about a silenced object.
        if attended.contains(id) {
            continue;
        }
        let said = |notice: &&&Notice| notice.covers.iter().find(|c| c.object_id == *id).cloned();
        let is_told = own
            .iter()
            .any(|n| n.at_ms > *since_ms && said(&n).is_some());
        let mut before = own.iter().filter(|n| n.at_ms <= *since_ms);
        let was_open = before.rfind(|n| said(n).is_some()).and_then(|n| said(&n));
        let was_open = was_open.is_some_and(|cover| cover.is_open);
        prop_assert!(
            is_told || was_open && !is_new,
            "the attack on {id} from {since_ms}: {log:?}"
        );
    }
    Ok(())
}
