//! The lines in `state-service/mappings/samples`, whose README has the format.

use std::{fs, path::Path};

use super::{delivery::wrapped_twice, firewalls::ours, *};
use crate::mapping::Kind;

struct Sample {
    line: String,
    result: String,
}

fn samples_of(mapping: &Mapping) -> Vec<Sample> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../state-service/mappings/samples");
    let text = fs::read_to_string(folder.join(format!("{}.txt", mapping.name))).unwrap_or_default();
    let is_comment = |line: &str| line.is_empty() || line.starts_with("# ");
    let lines = Vec::from_iter(text.lines().filter(|line| !is_comment(line)));
    let sample = |pair: &[&str]| Sample {
        line: pair[0].to_owned(),
        result: pair[1].strip_prefix("=> ").expect(pair[0]).to_owned(),
    };
    lines.chunks(2).map(sample).collect()
}

fn result_of(vote: Result<Vote, NoVote>) -> String {
    let vote = match vote {
        Ok(vote) => vote,
        Err(NoVote::Message) => return "message".to_owned(),
        Err(why) => return format!("{why:?}"),
    };
    let time = jiff::Timestamp::from_millisecond(vote.observed_ms).unwrap();
    let site = vote.object().to_owned();
    let details = vote.event.unwrap().details;
    let client = details.key.unwrap();
    let path = details.path.filter(|path| !path.is_empty());
    let path = path.as_deref().unwrap_or("-");
    let attack = details.rule.map(|rule| format!(" attack: {rule}"));
    format!(
        "{time} {site} {client} {path}{}",
        attack.unwrap_or_default()
    )
}

/// The results of `body` by the hook, and by a backtest that has to find the mapping.
fn both_results(
    all: &Hooks,
    mapping: &Mapping,
    body: &str,
    time: Option<&str>,
) -> [Vec<String>; 2] {
    let mut given: HookOptions =
        serde_json::from_value(json!({"agent": "edge", "requests": 500})).unwrap();
    given.unnamed_object = Some("-".to_owned());
    let time = time.and_then(|time| time.parse::<jiff::Timestamp>().ok());
    let request = HookRequest {
        given: &given,
        login: None,
        scenario: "site-down",
        arrived_ms: time.map_or(NOW_MS, jiff::Timestamp::as_millisecond),
        timing: EventTiming::Live,
    };
    let mut by_hook = Vec::new();
    all.votes(mapping, HookBody::Text(body), &request, &mut |vote| {
        by_hook.push(result_of(vote));
    });
    let mut by_backtest = Vec::new();
    all.read_log(None, body, &request, &mut |line| {
        let recognised = line.mapping.unwrap_or(mapping);
        assert_eq!(recognised.name, mapping.name, "{body}");
        by_backtest.push(result_of(line.vote));
    });
    [by_hook, by_backtest]
}

#[test]
fn each_sample_has_its_result_in_each_wrapper() {
    let all = ours();
    let mut wrong = Vec::new();
    for mapping in all.mappings.all() {
        for Sample { line, result } in samples_of(mapping) {
            let time = result.split(' ').next();
            let mut bodies = wrapped_twice(&line).into_iter();
            wrong.extend(bodies.find_map(|body| {
                let found = both_results(&all, mapping, &body, time);
                let is_right = found.iter().all(|results| *results == [&*result; 2]);
                (!is_right).then(|| format!("{body}\nexpected {result}\nfound {found:?}\n"))
            }));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_access_log_has_samples() {
    for mapping in ours().mappings.all() {
        let has_status = matches!(&mapping.kind, Kind::Events(rule) if rule.status.is_some());
        assert!(
            !has_status || !samples_of(mapping).is_empty(),
            "write mappings/samples/{}.txt",
            mapping.name
        );
    }
}
