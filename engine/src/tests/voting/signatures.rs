//! With signatures, a writer with the key of one agent is one vote, whatever it writes or copies.

use std::{fmt::Debug, sync::Arc};

use common::{
    kafka::signature::SigningKey,
    schema::{ClearOverride, Command, DeleteObject, SITE_ATTACK_REPORT, SetSilence},
};
use voting::agents::signatures::{Keyring, SigningKeys};

use super::{
    mutes::{mute, unmute, withdraw},
    *,
};
use crate::testing::Random;

const HONEST: [&str; 3] = ["a", "b", "c"];
const REPORT: u32 = 1;

/// The key, the value and the signature of a record.
type Record = (String, Vec<u8>, Option<Vec<u8>>);

fn key(owner: &str) -> SigningKey {
    SigningKey::new(
        &format!("the key of {owner}").parse().unwrap(),
        "site-attack",
    )
}

fn require_signatures(driver: &mut TestDriver<Sites>) {
    let agents = HONEST.into_iter().chain(["stolen"]);
    let keys = Arc::new(Keyring::new(SigningKeys {
        instances: vec![key("instances")],
        agents: agents.map(|id| (id.to_owned(), vec![key(id)])).collect(),
        commands_from_ms: None,
    }));
    driver.restart_with(move |processor| processor.with_signatures(Some(Arc::clone(&keys))));
}

/// A partition, and the records that its rightful writers have written.
struct Topic {
    driver: TestDriver<Sites>,
    records: Vec<Record>,
}

impl Topic {
    fn new() -> Self {
        let (driver, records) = (driver(majority::Rules::default()), Vec::new());
        Self { driver, records }
    }

    fn write(&mut self, (id, value, signature): &Record) {
        self.driver
            .raw_signed(Some(id.as_bytes()), Some(value), signature.as_deref());
    }

    fn sign(&mut self, owner: &str, id: &str, value: Vec<u8>) {
        let signature = key(owner).sign(&value).to_vec();
        let record = (id.to_owned(), value, Some(signature));
        self.write(&record);
        self.records.push(record);
    }

    fn vote(&mut self, verdict: SiteAttackVerdict) {
        self.driver.advance_to(self.driver.now_ms() + 1);
        for (agent, signer) in HONEST.into_iter().zip(["a", "b", "instances"]) {
            let value = self
                .driver
                .encode(REPORT, &report(agent, verdict, self.driver.now_ms(), 1));
            self.sign(signer, SITE, value);
        }
    }

    /// The key and the value of a random command. Each one would change the published state or its votes.
    fn any_command(&self, random: &mut Random) -> (String, Vec<u8>) {
        let (issued_at_ms, object_id) = (self.driver.now_ms(), SITE.to_owned());
        fn encoded(topic: &Topic, command: &impl Command) -> (String, Vec<u8>) {
            (
                command.object_id().to_owned(),
                topic.driver.encode_command(command),
            )
        }
        let verdict = random.pick(&["CLEAR", "UNDER_ATTACK"]);
        match random.below(5) {
            0 => encoded(self, &SetState::new(SITE, verdict, issued_at_ms)),
            1 => encoded(
                self,
                &SetSilence::new(SITE, issued_at_ms + 50, issued_at_ms),
            ),
            2 => encoded(self, &mute("a", None, issued_at_ms)),
            3 => encoded(self, &withdraw("b", None, issued_at_ms)),
            _ => encoded(
                self,
                &DeleteObject {
                    object_id,
                    operator: None,
                    issued_at_ms,
                },
            ),
        }
    }

    /// An operator sends a command, and then takes it back.
    fn operate(&mut self, random: &mut Random) {
        self.driver.advance_to(self.driver.now_ms() + 1);
        let ((id, value), issued_at_ms) = (self.any_command(random), self.driver.now_ms());
        self.sign("instances", &id, value);
        let clear = ClearOverride {
            object_id: SITE.into(),
            operator: None,
            issued_at_ms,
        };
        self.sign("instances", SITE, self.driver.encode_command(&clear));
        self.sign(
            "instances",
            "agents-0",
            self.driver.encode_command(&unmute("a", issued_at_ms)),
        );
        self.driver.advance_to(issued_at_ms + 100);
    }

    /// A record that the thief of one key can write.
    fn attempt(&self, random: &mut Random) -> Record {
        let old =
            self.records[usize::try_from(random.below(self.records.len() as u64)).unwrap()].clone();
        let agent = random.pick(&["a", "c", "stolen", "stolen ", "STOLEN", "new", ""]);
        let at_ms = self.driver.now_ms() + random.pick(&[0, 5_000, -5_000]);
        let forged = report(agent, random.pick(&[Clear, UnderAttack]), at_ms, i64::MAX);
        let (id, mut value) = match random.below(4) {
            0 => return old,
            1 => self.any_command(random),
            2 => (old.0.clone(), old.1.clone()),
            _ => (SITE.to_owned(), self.driver.encode(REPORT, &forged)),
        };
        if random.below(3) == 0 {
            let at = usize::try_from(random.below(value.len() as u64)).unwrap();
            value[at] ^= 1 << random.below(8);
        }
        let own = key("stolen").sign(&value);
        let signature = match random.below(6) {
            0 => None,
            1 => Some(own[..random.pick(&[0, 1, 31])].to_vec()),
            2 | 3 => old.2,
            _ => Some(own.to_vec()),
        };
        let spelling = random.pick(&[&id, &id, &id, &id.to_uppercase()]).clone();
        (spelling, value, signature)
    }

    /// The version of the state, its verdict, and the honest votes.
    fn outcome(&mut self) -> Option<impl PartialEq + Debug + use<>> {
        self.driver.commit();
        self.driver.advance_to(self.driver.now_ms());
        let mut state = self.driver.state(SITE)?;
        state.votes.retain(|vote| vote.agent_id != "stolen");
        Some((state.version, state.verdict, state.votes))
    }
}

#[test]
fn a_stolen_key_changes_no_verdict_and_applies_no_command() {
    let (mut topic, mut random) = (Topic::new(), Random::new(7));
    // Instances sign even while signatures are not required, and these records can be copied later.
    topic.vote(UnderAttack);
    (0..10).for_each(|_| topic.operate(&mut random));
    topic.vote(UnderAttack);
    topic.driver.dead_letters();
    require_signatures(&mut topic.driver);
    for round in 0..200 {
        topic.operate(&mut random);
        let verdict = random.pick(&[Clear, UnderAttack]);
        topic.vote(verdict);
        assert_eq!(topic.driver.dead_letters(), [], "round {round}");
        assert_eq!(topic.driver.state(SITE).unwrap().verdict, verdict.name());
        if round % 10 == 0 {
            topic.driver.crash();
        }
        let before = topic.outcome();
        for _ in 0..50 {
            let attempt = topic.attempt(&mut random);
            topic.write(&attempt);
            assert_eq!(topic.outcome(), before, "round {round}: {attempt:?}");
        }
        topic.driver.dead_letters();
        topic
            .driver
            .advance_to(topic.driver.now_ms() + random.pick(&[10, 1_000, 20_000]));
    }
}

#[test]
fn copies_of_reports_do_not_bring_a_deleted_object_back() {
    let mut topic = Topic::new();
    require_signatures(&mut topic.driver);
    topic.vote(UnderAttack);
    let (copies, issued_at_ms) = (topic.records.clone(), topic.driver.now_ms());
    let delete = DeleteObject {
        object_id: SITE.into(),
        operator: None,
        issued_at_ms,
    };
    topic.sign("instances", SITE, topic.driver.encode_command(&delete));
    topic.driver.commit();
    topic.driver.crash();
    copies.iter().for_each(|copy| topic.write(copy));
    assert_eq!(topic.driver.state(SITE), None);
    assert_eq!(topic.driver.dead_letters().len(), copies.len());
    topic.vote(UnderAttack);
    assert_eq!(topic.driver.state(SITE).unwrap().verdict, "UNDER_ATTACK");
}

#[test]
fn copies_of_long_valid_reports_do_not_bring_a_forgotten_object_back() {
    let mut topic = Topic::new();
    require_signatures(&mut topic.driver);
    topic.driver.restart_with_forget_after(1_000);
    let codec = common::schema::CheckCodec::new(SITE_ATTACK_REPORT).unwrap();
    topic.driver.register(100, codec.schema());
    let now_ms = topic.driver.now_ms();
    let check = common::schema::CheckFields::default().valid_until(now_ms + 86_400_000);
    for agent in ["a", "b"] {
        let value = topic
            .driver
            .encode(REPORT, &report(agent, UnderAttack, now_ms, 1));
        topic.sign(agent, SITE, codec.append(&value, &check, 100));
    }
    let copies = topic.records.clone();
    topic.vote(Clear);
    topic.driver.advance_to(now_ms + 3_600_000);
    copies.iter().for_each(|copy| topic.write(copy));
    assert_eq!(topic.driver.state(SITE), None);
    assert_eq!(topic.driver.dead_letters().len(), 2);
}

#[test]
fn with_a_token_commands_need_a_signature_from_the_agreed_time_and_reports_never() {
    let mut topic = Topic::new();
    let keys = Arc::new(Keyring::new(SigningKeys {
        instances: vec![key("instances")],
        commands_from_ms: Some(T0 + 1_000),
        ..SigningKeys::default()
    }));
    topic
        .driver
        .restart_with(move |processor| processor.with_signed_commands(Arc::clone(&keys)));
    let overridden = |topic: &mut Topic| Some(topic.driver.state(SITE)?.override_?.verdict);

    topic.driver.set_state(&SetState::new(SITE, "CLEAR", T0));
    assert_eq!(overridden(&mut topic).as_deref(), Some("CLEAR"));

    topic.driver.advance_to(T0 + 1_000);
    topic
        .driver
        .report(SITE, &report("a", UnderAttack, T0 + 1_000, 1));
    // The time that the command names does not help it.
    topic
        .driver
        .set_state(&SetState::new(SITE, "UNDER_ATTACK", T0 + 1));
    let value = topic
        .driver
        .encode_command(&SetState::new(SITE, "UNDER_ATTACK", T0 + 1_000));
    topic.sign("a", SITE, value.clone());
    assert_eq!(overridden(&mut topic).as_deref(), Some("CLEAR"));
    assert_eq!(topic.driver.state(SITE).unwrap().votes.len(), 1);
    assert_eq!(topic.driver.dead_letters().len(), 2);

    topic.sign("instances", SITE, value.clone());
    assert_eq!(overridden(&mut topic).as_deref(), Some("UNDER_ATTACK"));
    topic.sign("instances", SITE, value);
    assert!(
        topic
            .driver
            .dead_letters()
            .pop()
            .unwrap()
            .detail
            .contains("a copy")
    );
}

/// Two partitions get the same reports from a clock that is often fast. One also gets copies of them, at any later time.
#[test]
fn no_copy_of_a_report_from_a_fast_clock_counts() {
    for seed in 0..30 {
        let mut random = Random::new(seed);
        let mut topics = [Topic::new(), Topic::new()];
        for topic in &mut topics {
            require_signatures(&mut topic.driver);
            topic.driver.restart_with_forget_after(30_000);
        }
        let mut ahead_ms = 15_000;
        for step in 0..150 {
            let now_ms =
                topics[0].driver.now_ms() + random.pick(&[1, 1_000, 7_000, 7_000, 100_000]);
            if random.below(10) == 0 {
                ahead_ms = random.pick(&[0, 9_000, 15_000, 600_000]);
            }
            let sent = report(
                "a",
                random.pick(&[Clear, UnderAttack]),
                now_ms + ahead_ms,
                step,
            );
            let kind = random.below(12);
            for topic in &mut topics {
                topic.driver.advance_to(now_ms);
                // A report within the allowed skew keeps its time, which a deletion just after it would not cover.
                if kind == 0 && ahead_ms > 10_000 {
                    topic.driver.advance_to(now_ms + 10_000);
                    let deletion = DeleteObject {
                        object_id: SITE.into(),
                        operator: None,
                        issued_at_ms: now_ms + 10_000,
                    };
                    topic.sign("instances", SITE, topic.driver.encode_command(&deletion));
                } else if kind < 8 {
                    topic.sign("a", SITE, topic.driver.encode(REPORT, &sent));
                }
            }
            let [honest, attacked] = &mut topics;
            for copy in attacked.records.clone().iter().rev().take(20) {
                attacked.write(copy);
            }
            assert_eq!(
                attacked.outcome(),
                honest.outcome(),
                "seed {seed}, step {step}"
            );
            attacked.driver.crash();
        }
    }
}

#[test]
fn signed_reports_from_a_fast_clock_count_and_so_do_those_after_its_repair() {
    let mut topic = Topic::new();
    require_signatures(&mut topic.driver);
    for (sequence, ahead_ms) in (0..).zip([15_000, 15_000, 600_000, 0, 0]) {
        let now_ms = T0 + sequence * 12_000;
        topic.driver.advance_to(now_ms);
        let sent = report("a", Clear, now_ms + ahead_ms, sequence);
        topic.sign("a", SITE, topic.driver.encode(REPORT, &sent));
        assert_eq!(
            topic.driver.state(SITE).unwrap().votes[0].observed_at_ms,
            now_ms
        );
    }
    let too_far = report("a", Clear, T0 + 8 * 86_400_000, 9);
    topic.sign("a", SITE, topic.driver.encode(REPORT, &too_far));
    let letters = topic.driver.dead_letters();
    assert_eq!(
        Vec::from_iter(letters.iter().map(|one| &*one.reason)),
        ["from-the-future"]
    );
}
