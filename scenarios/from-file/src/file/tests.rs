use super::*;

const DOWN: &str = SHIPPED[0].1;
const BAN: &str = SHIPPED[3].1;
const FLOOD: &str = include_str!("../../site-flood.toml");
const SLOW: &str = include_str!("../../site-slow.toml");

#[test]
fn a_mistake_is_named_with_its_line() {
    let cases = [
        (
            DOWN,
            "Is this site down?",
            " ",
            "line 3: question: write 1 to 100 characters",
        ),
        (
            DOWN,
            "\"site-down\"",
            "\"Site Down\"",
            "line 2: name: write small letters",
        ),
        (
            DOWN,
            "\"sites\"",
            "\"hosts\"",
            "line 4: unknown variant `hosts`",
        ),
        (
            DOWN,
            "quorum = 1",
            "quorum = 0",
            "line 10: without_votes: with quorum = 0",
        ),
        (
            SLOW,
            "\"30d\"",
            "\"0s\"",
            "line 7: forget_after: write a time",
        ),
        (DOWN, "\"24h\"", "\"24\"", "line 7: freshness: write a time"),
        (
            DOWN,
            "quorum =",
            "quorom =",
            "line 8: unknown field `quorom`",
        ),
        (
            DOWN,
            "severity = \"normal\"",
            "severity = \"warning\"",
            "line 13: verdicts: list a normal one",
        ),
        (
            DOWN,
            "severity = \"normal\"",
            "severity = \"normal\", votes = 1",
            "line 14: votes: only an alarm",
        ),
        (DOWN, "\"DOWN\"", "\"UP\"", "line 15: UP is listed twice"),
        (
            DOWN,
            "\"DOWN\"",
            "\"down\"",
            "line 15: down: write capital letters",
        ),
        (
            DOWN,
            "\"DOWN\"",
            "\"NEW\"",
            "line 15: NEW has a special meaning",
        ),
        (
            DOWN,
            "votes = 2",
            "from = 2",
            "line 15: from, step and margin need rule",
        ),
        (
            DOWN,
            "reason = \"text\"",
            "reason = \"number\"",
            "line 20: add reason = \"text\" to [fields]",
        ),
        (
            DOWN,
            "measurement = \"latency_ms\"",
            "",
            "line 19: unit: name the field",
        ),
        (
            DOWN,
            "[fields]",
            "[fields]\nverdict = \"text\"",
            "line 23: verdict is a standard field",
        ),
        (
            DOWN,
            "[fields]",
            "[fields]\na-b = \"text\"",
            "line 23: a-b: write letters",
        ),
        (
            SLOW,
            "from = 1000",
            "from = inf",
            "line 19: from: must be more than 200",
        ),
        (
            SLOW,
            "step = 10",
            "step = inf",
            "line 12: step: write a number",
        ),
        (
            SLOW,
            "margin = 50",
            "margin = 200",
            "line 14: margin: must be from 0",
        ),
        (
            SLOW,
            "from = 1000",
            "from = 100",
            "line 19: from: must be more than 200",
        ),
        (
            SLOW,
            ", from = 1000",
            "",
            "line 19: VERY_SLOW: add its threshold",
        ),
        (
            SLOW,
            "from = 1000",
            "from = 1000, votes = 2",
            "line 19: votes: with a median",
        ),
        (
            SLOW,
            "severity = \"normal\"",
            "severity = \"normal\", from = 0",
            "line 17: FAST: the first verdict",
        ),
        (
            SLOW,
            "step = 10",
            "step = 10\ncap = 5",
            "line 13: cap needs rule = \"sum\"",
        ),
        (
            FLOOD,
            "cap = 500",
            "",
            "line 5: rule: add the most that one agent",
        ),
        (
            FLOOD,
            "cap = 500",
            "cap = 1",
            "line 10: cap: write a number above 0, and at least the step",
        ),
        (
            FLOOD,
            "[fields]",
            "kind = 'a'\n[fields]\na = 'text'",
            "line 24: kind: a sum has",
        ),
        (
            BAN,
            "\"::1\"",
            "\"office\"",
            "line 9: never: \"office\" is not",
        ),
        (
            BAN,
            "widest_ipv4 = 24",
            "widest_ipv4 = 33",
            "line 13: widest_ipv4: write a prefix length from 1 to 32",
        ),
        (
            BAN,
            "ipv6_prefix = 64",
            "ipv6_prefix = 40",
            "line 12: ipv6_prefix: write a prefix length from 48",
        ),
        (
            DOWN,
            "quorum = 1",
            "never = ['::1']",
            "line 8: this key needs objects = \"addresses\"",
        ),
        (
            BAN,
            "verdicts = [",
            "verdicts = [{ name = 'A', severity = 'routine' },",
            "line 21: A: list a normal verdict before",
        ),
    ];
    for (text, right, wrong, expected) in cases {
        let mistakes = File::parse(&text.replace(right, wrong)).unwrap_err();
        assert!(
            mistakes.len() == 1 && mistakes[0].starts_with(expected),
            "{expected}: {mistakes:?}"
        );
    }
    let two = DOWN.replace("\"UP\"", "\"up\"").replace("\"24h\"", "\"\"");
    assert_eq!(File::parse(&two).unwrap_err().len(), 2);
}

#[test]
fn stored_votes_of_a_sum_without_a_step_keep_their_meaning() {
    let without_step = FLOOD.replace("step = 2\n", "");
    let cases = [
        (1.0, 1.0),
        (255.0, 1.0),
        (256.0, 2.0),
        (510.0, 2.0),
        (511.0, 5.0),
        (40_000.0, 200.0),
        (0.5, 0.002),
    ];
    for (cap, step) in cases {
        let text = without_step.replace("cap = 500", &format!("cap = {cap}"));
        let found = File::parse(&text).unwrap().shape.step.unwrap();
        assert_eq!((found.size, found.rounds), (step, false), "{cap}");
    }
    let negative = without_step.replace("cap = 500", "cap = -1");
    assert!(File::parse(&negative).unwrap_err()[0].contains("cap: write"));
}

#[test]
fn a_routine_verdict_without_a_quorum_gets_a_warning_and_keeps_its_meaning() {
    let file = File::parse(&BAN.replace("quorum = 0\n", "")).unwrap();
    assert_eq!(file.votes.quorum, 2);
    assert!(
        file.describe()
            .ends_with("instead of normal: set quorum = 0")
    );
    for intended in [BAN, DOWN, &BAN.replace("quorum = 0", "quorum = 2")] {
        assert!(File::parse(intended).unwrap().warnings().is_empty());
    }
}

#[test]
fn a_content_stands_for_its_file() {
    assert_eq!(File::open(SLOW).unwrap().text, SLOW);
}

#[test]
fn a_file_says_what_it_means() {
    let described = |text| File::parse(text).unwrap().describe();
    assert!(described(BAN).contains("BANNED needs 2 or more votes, and is routine"));
    assert!(described(BAN).contains("never: 0.0.0.0/8, 10.0.0.0/8"));
    assert!(described(FLOOD).contains("a sum from 1000/s\none agent counts for at most 500/s"));
    let low = FLOOD.replace("from = 1000", "from = 400");
    assert!(described(&low).contains("decide alone") && !described(FLOOD).contains("alone"));
    assert!(described(DOWN).contains("\n  DOWN needs 2 or more votes\n"));
    assert!(
        described(SLOW)
            .contains("FAST needs a median below 200 ms\n  SLOW needs a median from 200 ms")
    );
}

#[test]
fn the_question_is_not_one_of_the_rules() {
    use engine::scenario::Scenario as _;

    use crate::{FromFile, Rules};

    let rules = |text: &str| Rules::from(File::parse(text).unwrap());
    let reworded = DOWN.replace("Is this site down?", "Can customers reach us?");
    assert_eq!(
        FromFile::meaning(&rules(DOWN)),
        FromFile::meaning(&rules(&reworded))
    );
    assert_eq!(
        FromFile::new(rules(&reworded)).question(),
        Some("Can customers reach us?")
    );
}
