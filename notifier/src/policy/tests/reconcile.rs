//! The topic, the journal and the state service have come apart.

use proptest::prelude::*;

use super::*;
use crate::policy::reconcile::{ComparisonAnswer, ComparisonRequest, ListedAlarm};

/// A notifier, and a state service whose changes need not reach the topic.
struct Chain {
    world: World,
    /// All states of the object `shop`. The service has the last one.
    history: Vec<ObjectState>,
    /// Replaces the service's answers.
    refusal: Option<ComparisonAnswer>,
    requests: usize,
}

impl Chain {
    fn new() -> Self {
        Self {
            world: World::new(OPS),
            history: Vec::new(),
            refusal: None,
            requests: 0,
        }
    }

    fn decide(&mut self, verdict: &str) -> ObjectState {
        self.world.now_ms += SECOND;
        let before = self.history.last();
        let mut new = state(
            "shop",
            before.map(|s| &*s.verdict),
            verdict,
            self.world.now_ms,
        );
        new.version += before.map_or(0, |s| s.version);
        self.history.push(new.clone());
        new
    }

    fn answer(&self, request: ComparisonRequest) -> ComparisonAnswer {
        let present = self.history.last();
        let listed = |s: &ObjectState| {
            (
                s.object_id.clone(),
                ListedAlarm {
                    version: s.version,
                    is_alarm: true,
                },
            )
        };
        self.refusal.clone().unwrap_or_else(|| match request {
            ComparisonRequest::Alarms => {
                let alarms = present.into_iter().filter(|s| s.verdict == "DOWN");
                ComparisonAnswer::Alarms(alarms.map(listed).collect())
            }
            ComparisonRequest::States(ids) => {
                ComparisonAnswer::States(ids.into_iter().map(|id| (id, present.cloned())).collect())
            }
        })
    }

    fn wait(&mut self, seconds: i64) {
        for _ in 0..seconds {
            if let Some(request) = self.world.policy.comparison_request(self.world.now_ms) {
                self.requests += 1;
                self.world
                    .policy
                    .compared(self.answer(request), self.world.now_ms);
            }
            self.world.until(self.world.now_ms / SECOND + 1);
        }
    }

    /// A verdict in capitals is published, and one in small letters is not. A number is a wait in seconds.
    fn play(&mut self, steps: &str) {
        for step in steps.split(' ') {
            match step {
                "DOWN" | "CLEAR" => {
                    let state = self.decide(step);
                    self.world.publish(state);
                }
                "down" | "clear" => drop(self.decide(&step.to_uppercase())),
                "undo" => drop(self.history.pop()),
                "republish" => self.world.publish(self.history.last().unwrap().clone()),
                "backlog" => self
                    .history
                    .iter()
                    .for_each(|s| self.world.publish(s.clone())),
                "behind" => self.refusal = Some(ComparisonAnswer::Failed),
                "blind" => self.refusal = Some(ComparisonAnswer::Unsupported),
                "current" => self.refusal = None,
                "reboot" => {
                    self.world.commit();
                    self.world.restart();
                    self.world.now_ms += 5 * MINUTE;
                    self.world.policy.await_comparison(true, self.world.now_ms);
                }
                seconds => self.wait(seconds.parse().unwrap()),
            }
        }
    }

    fn told(&self) -> String {
        let covers = self.world.accepted.iter().flat_map(|(_, n, _)| &n.covers);
        covers.map(|cover| &cover.verdict).join(" ")
    }
}

#[test]
fn recipients_get_the_correction_and_never_the_past() {
    for (steps, told) in [
        ("CLEAR 9 down 50", "DOWN"),
        ("DOWN 90 clear 180", "DOWN CLEAR"),
        ("CLEAR down 50 republish 180", "DOWN"),
        ("clear down 50 backlog 180", "DOWN"),
        ("DOWN 90 behind clear 900", "DOWN"),
        ("DOWN 90 CLEAR down reboot 180", "DOWN"),
        ("DOWN 90 CLEAR down behind reboot 300 current 180", "DOWN"),
        ("DOWN 90 CLEAR down blind reboot 30 republish 180", "DOWN"),
        ("DOWN 90 CLEAR reboot 1", "DOWN CLEAR"),
        ("DOWN 90 CLEAR blind reboot 50", "DOWN CLEAR"),
        ("DOWN 90 CLEAR behind reboot 600", "DOWN CLEAR"),
        ("DOWN clear reboot 180", ""),
        ("DOWN reboot 1", "DOWN"),
        ("DOWN blind reboot 1", "DOWN"),
        ("DOWN behind reboot 15", "DOWN"),
        ("DOWN 90 undo 180", "DOWN STATE_LOST"),
        ("CLEAR DOWN 90 undo 180", "DOWN STATE_LOST"),
        ("CLEAR DOWN 90 undo 40 republish 180", "DOWN STATE_LOST"),
        ("CLEAR DOWN 90 undo republish 20 DOWN 180", "DOWN"),
        ("CLEAR DOWN 90 undo clear 180", "DOWN CLEAR"),
    ] {
        let mut chain = Chain::new();
        chain.play(steps);
        assert_eq!(chain.told(), told, "{steps}");
    }
}

#[test]
fn an_override_that_an_import_takes_back_is_not_lost() {
    let mut chain = Chain::new();
    chain.play("CLEAR");
    let mut set = chain.decide("DOWN");
    set.basis = Basis::Override;
    chain.world.publish(set);
    chain.play("90 undo");
    chain.history[0].previous_verdict = Some("CLEAR".to_owned());
    chain.play("republish 180");
    assert_eq!(chain.told(), "DOWN CLEAR");
}

#[test]
fn agreement_costs_two_lists_a_minute() {
    let mut chain = Chain::new();
    chain.play("DOWN 600");
    assert_eq!(chain.requests, 20);
}

proptest! {
    /// Each answer is a step old when it arrives.
    #[test]
    fn a_race_with_the_topic_causes_no_message(steps in prop::collection::vec((any::<bool>(), 0..40_i64), 1..40)) {
        let [mut asking, mut listening] = [Chain::new(), Chain::new()];
        let mut verdicts = ["DOWN", "CLEAR"].into_iter().cycle();
        for (changes, seconds) in steps {
            let request = asking.world.policy.comparison_request(asking.world.now_ms);
            let answer = request.map(|request| asking.answer(request));
            let verdict = changes.then(|| verdicts.next().unwrap());
            for (chain, answer) in [(&mut asking, answer), (&mut listening, None)] {
                verdict.into_iter().for_each(|verdict| chain.play(verdict));
                let world = &mut chain.world;
                prop_assert_eq!(answer.map_or(0, |answer| world.policy.compared(answer, world.now_ms)), 0);
                world.until(world.now_ms / SECOND + seconds);
            }
        }
        prop_assert_eq!(asking.world.log, listening.world.log);
    }

    #[test]
    fn after_any_losses_the_last_message_is_right(
        steps in prop::collection::vec(prop::sample::select(vec!["DOWN", "CLEAR", "down", "clear", "undo", "reboot", "3", "70"]), 1..20),
    ) {
        let mut chain = Chain::new();
        chain.play(&(steps.join(" ") + " 180"));
        let is_down = chain.history.last().is_some_and(|state| state.verdict == "DOWN");
        prop_assert_eq!(chain.told().ends_with("DOWN"), is_down, "{:?}", chain.world.log);
    }
}
