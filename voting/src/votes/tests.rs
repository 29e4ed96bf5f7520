//! Tests of storing, finding and limiting votes.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

#[test]
fn every_agent_is_found_by_scan_and_by_binary_search() {
    for count in [1, MAX_SCANNED, MAX_SCANNED + 1, 100] {
        let mut votes = Votes::default();
        // Ids of different lengths; many have the same fingerprint.
        let agents: Vec<String> = (0..count).map(|i| format!("{i}-ends-alike")).collect();
        for agent in &agents {
            let opinion = Opinion {
                object_id: "",
                agent_id: agent,
                observed_at_ms: 0,
                sequence: 0,
                verdict: (),
                weight: 1,
            };
            let position = votes.find(agent);
            assert!(position.is_err(), "{agent} is new");
            votes.put(
                position,
                &opinion,
                0.into(),
                true,
                Pace::NONE,
                agent.as_bytes(),
            );
        }
        let ids: Vec<&[u8]> = votes.iter().map(|vote| vote.agent).collect();
        assert!(ids.is_sorted());
        for agent in &agents {
            let position = votes.find(agent).unwrap();
            assert_eq!(ids[position], agent.as_bytes());
        }
        assert_eq!(votes.find(""), Err(0));
        assert_eq!(votes.find("~"), Err(count));
    }
}

#[test]
fn spare_capacity_is_limited() {
    let mut votes = Votes::default();
    let mut put = |agent: usize, len| {
        let agent = format!("agent-{agent:03}");
        let opinion = Opinion {
            object_id: "",
            agent_id: &agent,
            observed_at_ms: 0,
            sequence: 0,
            verdict: (),
            weight: 1,
        };
        let report = [agent.as_bytes(), &vec![b'x'; len]].concat();
        votes.put(
            votes.find(&agent),
            &opinion,
            0.into(),
            true,
            Pace::NONE,
            &report,
        );
        (votes.heap_bytes(), votes.stored_bytes())
    };
    for agent in 0..4 {
        let (taken, stored) = put(agent, 20);
        assert_eq!(taken, stored + (agent + 1) * ENTRY_BYTES);
    }
    let mut taken: Vec<usize> = (4..10).map(|agent| put(agent, 20).0).collect();
    taken.dedup();
    assert_eq!(taken.len(), 2, "{taken:?}");
    for agent in 10..100 {
        put(agent, 20);
    }
    let (taken, stored) = put(100, 100_000);
    assert!(taken < stored + stored / 2, "{taken} for {stored}");
}

proptest! {
    #[test]
    fn accepted_reports_fit_into_the_row(
        limit in 1_000_usize..4_000,
        reports in proptest::collection::vec((0_u8..12, 0_usize..500, any::<i64>(), any::<u32>()), 1..40),
    ) {
        let mut votes = Votes::default();
        for (agent, len, number, weight) in reports {
            let agent = format!("agent-{agent}");
            let report = [b"frame", agent.as_bytes(), &vec![b'x'; len]].concat();
            let opinion = Opinion {
                object_id: "",
                agent_id: &agent,
                observed_at_ms: number,
                sequence: number,
                verdict: (),
                weight,
            };
            let position = votes.find(&agent);
            if !votes.has_room(position, &agent, &report, limit) {
                continue;
            }
            votes.put(position, &opinion, 0.into(), true, Pace::NONE, &report);
            let mut row = Vec::new();
            votes.encode(&mut row);
            prop_assert!(row.len() <= limit, "{} bytes", row.len());
            // After reading the row, the decision is the same.
            let read = Votes::decode(&row).unwrap();
            for more in [0, limit / 4, limit / 2, limit] {
                let more = vec![b'y'; more];
                let same = votes.has_room(Err(0), "z", &more, limit);
                prop_assert_eq!(read.has_room(Err(0), "z", &more, limit), same);
            }
        }
    }

    /// Replaces reports by longer and shorter ones, with and without the common prefix and the agent id.
    #[test]
    fn votes_are_read_as_stored(
        reports in proptest::collection::vec(
            (0_u8..9, 0_u8..4, 0_usize..400, any::<i64>(), 0_u32..3, any::<bool>()),
            1..60,
        ),
    ) {
        let mut votes = Votes::default();
        let mut model = BTreeMap::new();
        for (agent, how, len, number, weight, counted) in reports {
            let agent = format!("agent-{agent}");
            let body = vec![b'x'; len];
            let report = match how {
                0 => [b"frame", agent.as_bytes(), &body].concat(),
                1 => [b"other frame", agent.as_bytes(), &body].concat(),
                2 => [&body, agent.as_bytes()].concat(),
                _ => body,
            };
            let opinion = Opinion {
                object_id: "",
                agent_id: &agent,
                observed_at_ms: number,
                sequence: !number,
                verdict: (),
                weight,
            };
            // Every second vote is a number, which makes its head longer.
            let how = StoredValue::of(f64::from(how) / 2.0);
            votes.put(votes.find(&agent), &opinion, how, counted, Pace::NONE, &report);
            model.insert(agent, (number, how, weight, counted, report));
        }
        let mut row = Vec::new();
        votes.encode(&mut row);
        let read = Votes::decode(&row).unwrap();
        for votes in [&votes, &read] {
            prop_assert_eq!(votes.len(), model.len());
            for (position, (vote, (agent, put))) in votes.iter().zip(&model).enumerate() {
                prop_assert_eq!(votes.find(agent), Ok(position));
                prop_assert_eq!(vote.agent, agent.as_bytes());
                prop_assert_eq!(vote.sequence, !vote.observed_at_ms);
                let StoredVote { observed_at_ms, verdict, weight, counted, .. } = vote;
                prop_assert_eq!(votes.head(position).ballot(), counted.then_some(Ballot { verdict, weight }));
                let found = (observed_at_ms, verdict, weight, counted, vote.report.concat());
                prop_assert_eq!(&found, put);
            }
        }
        for cut in 0..row.len() {
            prop_assert!(Votes::decode(&row[..cut]).is_err(), "cut at {}", cut);
        }
    }
}

#[test]
fn invalid_rows_are_rejected() {
    let votes = |agents: &[&[u8]]| {
        let mut row = Vec::new();
        packed::put_bytes(&mut row, b"");
        packed::put(&mut row, agents.len());
        for agent in agents {
            let len = u8::try_from(agent.len()).unwrap();
            // No flags, verdict 0, time and sequence number of one byte each; the body is the agent id.
            row.extend_from_slice(&[0, 0, 0x11, 0, len, len, 0, 0]);
            row.extend_from_slice(agent);
        }
        row
    };
    assert!(Votes::decode(&votes(&[b"a", b"b"])).is_ok());
    let mut prefix = Vec::new();
    packed::put_bytes(&mut prefix, &[b's'; MAX_PREFIX_BYTES + 1]);
    packed::put(&mut prefix, 0);
    let longer = [votes(&[b"a"]), vec![0]].concat();
    let mut more = Vec::new();
    packed::put_bytes(&mut more, b"");
    packed::put(&mut more, usize::MAX);
    let mut too_long = votes(&[b"a"]);
    too_long.resize(MAX_BYTES + 2, 0);
    let cases = [
        (
            votes(&[b"b", b"a"]),
            "votes are not in the order of their agents",
        ),
        (
            votes(&[b"a", b"a"]),
            "votes are not in the order of their agents",
        ),
        (votes(&[b"\xff"]), "an agent's id is not UTF-8"),
        (longer, "1 bytes are left over"),
        (prefix, "the prefix is too long"),
        (more, packed::CUT_OFF),
        (too_long, "the votes are too long"),
        (vec![0xff; 12], "a length in the row is too long"),
    ];
    for (row, expected) in cases {
        assert_eq!(Votes::decode(&row).unwrap_err(), expected);
    }
}

#[test]
fn an_agent_id_is_found_in_its_report() {
    let report = b"waf-1 waf-1";
    assert_eq!(within(report, &report[6..]), Some(6));
    assert_eq!(within(report, &report[11..]), Some(11));
    assert_eq!(within(report, b"-1 w"), Some(3));
    assert_eq!(within(report, b"waf-2"), None);
    // The id is borrowed from the same memory, but ends after the shortened report, so its address cannot be used. The
    // search then finds the same text at the start.
    assert_eq!(within(&report[..8], &report[6..]), Some(0));
}
