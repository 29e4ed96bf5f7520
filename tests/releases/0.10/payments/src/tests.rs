use engine::testing::TestDriver;

use super::*;

#[test]
fn probes_in_two_regions_must_be_refused() {
    let now_ms = 1_700_000_000_000;
    let mut driver = TestDriver::<Payments>::with_flags(&[], now_ms);
    for (probe, region, expected) in [
        ("p1", "eu", "UNDETERMINED"),
        ("p2", "eu", "WORKS"),
        ("p3", "us", "FAILS"),
    ] {
        let report = Probe {
            provider: "acme-bank".into(),
            origin: Origin {
                probe: probe.into(),
                region: region.into(),
            },
            at: now_ms,
            amount: 0.1,
            result: Answer::Refused {
                reason: "timeout".into(),
            },
        };
        driver.report("acme-bank", &report);
        assert_eq!(driver.state("acme-bank").unwrap().verdict, expected);
    }
    let fields = Fields::new()
        .with("team", "transfers")
        .with("lost_amount", 0.3);
    assert_eq!(driver.state("acme-bank").unwrap().fields, Some(fields));
}
