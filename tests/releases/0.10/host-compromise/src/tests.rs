use engine::testing::TestDriver;

use super::*;

#[test]
fn two_kinds_of_finding_must_agree() {
    let now_ms = 1_700_000_000_000;
    let mut driver = TestDriver::<HostCompromise>::with_flags(&[], now_ms);
    for (agent, reason, expected) in [
        ("edr-1", "reverse shell", "FINE"),
        ("edr-2", "reverse shell", "FINE"),
        ("ids-1", "port scan", "BROKEN"),
    ] {
        let report = Report {
            object_id: "web-1".into(),
            agent_id: agent.into(),
            observed_at_ms: now_ms,
            verdict: State::Broken,
            reason: Some(reason.into()),
        };
        driver.report("web-1", &report);
        assert_eq!(driver.state("web-1").unwrap().verdict, expected);
    }
}
