//! Reports as the serializers of other languages write them.

use common::{
    avro::wire,
    schema::{CheckCodec, CheckFields, SET_STATE, SITE_ATTACK_REPORT},
};

use super::*;

#[test]
fn a_report_counts_in_a_union_and_with_a_bad_byte() {
    let mut driver = driver(majority::Rules::default());
    let codec = CheckCodec::new(SITE_ATTACK_REPORT).unwrap();
    driver.register(100, SITE_ATTACK_REPORT);
    driver.register(101, &format!("[{SET_STATE}, {}]", codec.schema()));
    let check = CheckFields::named("flood").valid_until(T0 + 10 * FRESHNESS_MS);
    for agent in ["a", "b"] {
        let mut report = report(agent, UnderAttack, T0, 1);
        report.attack_kind = Some("flood?".into());
        let mut value = codec.append(&driver.encode(100, &report), &check, 101);
        let at = value.windows(6).position(|word| word == b"flood?").unwrap();
        value[at + 5] = 0xff;
        // The second branch.
        value.insert(wire::HEADER_LEN, 2);
        driver.raw(Some(SITE.as_bytes()), Some(&value));
    }
    assert_eq!(driver.dead_letters(), []);
    driver.advance_to(T0 + 2 * FRESHNESS_MS);
    let state = driver.state(SITE).unwrap();
    assert_eq!(state.verdict, "UNDER_ATTACK");
    assert_eq!(
        state.evidence.unwrap().kind.as_deref(),
        Some("flood\u{fffd}")
    );

    let command = [wire::header(101), vec![0]].concat();
    driver.raw(Some(SITE.as_bytes()), Some(&command));
    let letter = driver.dead_letters().remove(0);
    assert!(letter.detail.contains("SetState in a union"), "{letter:?}");
}
