//! Upgrades and shippers rename fields, set them to null, quote them, and wrap them in lists. A mapping must then give the same
//! result, or complain.

use std::{fs, sync::LazyLock};

use proptest::{collection::vec, prelude::*, sample::Index, test_runner::RngSeed};

use super::*;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const EXAMPLES: [&str; 4] = ["suricata", "falco", "wazuh", "wazuh5"];
const REPORT: &str = r#"{"fields": [{"name": "reason", "type": "string"}, {"name": "score", "type": "double"}, {"name": "team", "type": "string"}]}"#;

/// The fields that well-formed records can lack, so that no mapping can notice their loss.
const OPTIONAL: [(&str, &str); 13] = [
    ("alertmanager", "alertname severity"),
    ("prometheus", "alertname severity"),
    ("caddy", "client_ip headers"),
    ("coraza", "is_interrupted"),
    ("crowdsec", "scenario simulated"),
    ("crowdsec-sites", "events meta value simulated"),
    ("fail2ban", "jail"),
    (
        "json-access-log",
        "status compression http_x_forwarded_for x-forward-for x_forward_for x_forwarded_for",
    ),
    (
        "traefik",
        "ClientAddr StartUTC request_Cf-Connecting-Ip request_X-Forwarded-For",
    ),
    ("uptime-kuma", "heartbeat url"),
    ("suricata", "category"),
    ("wazuh", "mitre"),
    ("wazuh5", "mitre"),
];

static HOOKS: LazyLock<Hooks> = LazyLock::new(|| {
    let files = EXAMPLES.map(|name| format!("{ROOT}/examples/sensors/{name}.toml").into());
    let hooks = Hooks::read::<Site>(&files, REPORT).unwrap();
    hooks.with_sites(&["*".into()]).unwrap()
});

/// Each mapping for JSON, with each of its samples.
static SAMPLES: LazyLock<Vec<(&Mapping, Value)>> = LazyLock::new(|| {
    let mut all = Vec::new();
    for mapping in HOOKS
        .mappings
        .all()
        .filter(|one| one.reads_json() && one.name != "grafana")
    {
        let path = match EXAMPLES.contains(&&*mapping.name) {
            true => format!("{ROOT}/examples/sensors/samples/{}.json", mapping.name),
            false => format!("{ROOT}/tests/releases/0.10/samples/{}.txt", mapping.name),
        };
        let text = fs::read_to_string(path).unwrap();
        let records = text
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        all.extend(records.map(|record| (mapping, record)));
    }
    all
});

#[derive(Debug, Clone, Copy, PartialEq)]
enum Change {
    Rename,
    Null,
    Quote,
    Wrap,
}

const CHANGES: [Change; 4] = [Change::Rename, Change::Null, Change::Quote, Change::Wrap];

impl Change {
    fn apply(self, record: &mut Value, pointer: &str) {
        let (parent, name) = pointer.rsplit_once('/').unwrap();
        let Some(fields) = record.pointer_mut(parent).and_then(Value::as_object_mut) else {
            return;
        };
        let Some(value) = fields.remove(name) else {
            return;
        };
        let (name, value) = match self {
            Self::Rename => (format!("{name}_2"), value),
            Self::Null => (name.to_owned(), Value::Null),
            Self::Quote if value.is_number() || value.is_boolean() => {
                (name.to_owned(), value.to_string().into())
            }
            Self::Wrap if !value.is_array() && !value.is_null() => {
                (name.to_owned(), json!([value]))
            }
            Self::Quote | Self::Wrap => (name.to_owned(), value),
        };
        fields.insert(name, value);
    }
}

/// The changes that a mapping must withstand in this record.
fn changes_of(mapping: &Mapping, record: &Value) -> Vec<(String, Change)> {
    let optional = OPTIONAL.iter().filter(|(name, _)| *name == mapping.name);
    let optional = Vec::from_iter(optional.flat_map(|(_, fields)| fields.split_whitespace()));
    let pointers = fuzz::pointers(String::new(), record).into_iter();
    let mut all = Vec::new();
    for pointer in pointers {
        let name = pointer.rsplit('/').next().unwrap();
        let is_optional = optional.contains(&name);
        let loses_it = |change| match change {
            Change::Rename | Change::Null => true,
            Change::Quote => false,
            Change::Wrap => record.pointer(&pointer).unwrap().is_object(),
        };
        let applies = |change: &Change| !is_optional || !loses_it(*change);
        if mapping.field_names.contains(name) {
            all.extend(
                CHANGES
                    .into_iter()
                    .filter(applies)
                    .map(|change| (pointer.clone(), change)),
            );
        }
    }
    all
}

#[derive(Debug, Default, PartialEq)]
struct Reading {
    /// Without the optional details, which a report can lack.
    votes: Vec<String>,
    complaints: Vec<String>,
    skips: Vec<SkipCause>,
    is_sign_of_life: bool,
}

fn reading(mapping: &Mapping, record: &Value) -> Reading {
    let request = HookRequest {
        given: &serde_json::from_value(json!({"agent": "edge", "requests": 500})).unwrap(),
        login: None,
        scenario: "site-down",
        arrived_ms: NOW_MS,
        timing: EventTiming::Recorded,
    };
    let (json, mut found) = (record.to_string(), Reading::default());
    let mapped =
        HOOKS
            .without_memory()
            .votes(
                mapping,
                HookBody::Text(&json),
                &request,
                &mut |vote| match vote {
                    Ok(vote) => {
                        let event = vote
                            .event
                            .as_ref()
                            .map(|event| (event.is_attack, &event.details.key));
                        let check = vote.check().and_then(|check| check.split(' ').next());
                        found.votes.push(format!(
                            "{} {check:?} {} {} {event:?}",
                            vote.object(),
                            vote.verdict.name,
                            vote.observed_ms
                        ));
                    }
                    Err(NoVote::Refused(why)) => found.complaints.push(why),
                    Err(_) => {}
                },
            );
    found.complaints.extend(
        mapped
            .warnings
            .iter()
            .map(|(_, warning)| warning.to_string()),
    );
    found.skips = mapped
        .skips
        .counts()
        .map(|(cause, _)| cause.clone())
        .collect();
    found.is_sign_of_life = !mapped.speakers.0.is_empty();
    check_fast_path(mapping, &json, &request, &found);
    found
}

fn check_fast_path(mapping: &Mapping, json: &str, request: &HookRequest<'_>, full: &Reading) {
    let mut cache = SkipCache::default();
    let is_skipped = cache.skips(mapping, json, request);
    assert_eq!(cache.skips(mapping, json, request), is_skipped);
    let skips = Vec::from_iter(cache.senders.skips.counts());
    assert!(skips.iter().all(|(_, count)| *count == 2));
    let fast = Reading {
        skips: skips.into_iter().map(|(cause, _)| cause.clone()).collect(),
        is_sign_of_life: !cache.senders.speakers.0.is_empty(),
        ..Reading::default()
    };
    assert!(!is_skipped || fast == *full, "{json}: {fast:?} {full:?}");
}

/// `None` if the changed record gives the same votes, or gives no others and causes a complaint.
fn fault(mapping: &Mapping, record: &Value, changes: &[&(String, Change)]) -> Option<String> {
    let mut changed = record.clone();
    for (pointer, change) in changes {
        change.apply(&mut changed, pointer);
    }
    let [before, after] = [record, &changed].map(|record| reading(mapping, record));
    let complains = !after.complaints.is_empty() || !after.skips.is_empty();
    let has_no_other_vote = after.votes.iter().all(|vote| before.votes.contains(vote));
    let is_right = after.votes == before.votes || complains && has_no_other_vote;
    (!is_right).then(|| {
        format!(
            "{} {changes:?}: {:?} became {:?} {:?}",
            mapping.name, before.votes, after.votes, after.complaints
        )
    })
}

#[test]
fn each_single_change_gives_the_same_result_or_a_complaint() {
    let mut faults = Vec::new();
    for (mapping, record) in &*SAMPLES {
        let changes = changes_of(mapping, record);
        faults.extend(
            changes
                .iter()
                .filter_map(|change| fault(mapping, record, &[change])),
        );
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Two losses together can remove a field and its fallback, so only one change is more than a quote.
    #[test]
    fn so_does_a_change_among_quoted_fields(sample: Index, main: Index, others in vec(any::<Index>(), 1..8)) {
        let (mapping, record) = sample.get(&SAMPLES);
        let all = changes_of(mapping, record);
        let main = main.get(&all);
        let others = others.iter().map(|index| &index.get(&all).0).filter(|pointer| **pointer != main.0);
        let quotes = Vec::from_iter(others.map(|pointer| (pointer.clone(), Change::Quote)));
        let changes = Vec::from_iter(quotes.iter().chain([main]));
        prop_assert_eq!(fault(mapping, record, &changes), None);
    }
}

#[test]
fn no_sample_is_left_unjudged() {
    for (mapping, record) in &*SAMPLES {
        assert_eq!(reading(mapping, record).skips, [], "{record}");
    }
}

#[test]
fn the_examples_select_attacks_and_not_the_sensors_own_trouble() {
    let of_examples = SAMPLES
        .iter()
        .filter(|(mapping, _)| EXAMPLES.contains(&&*mapping.name));
    let mut found = Vec::new();
    for (mapping, record) in of_examples {
        let reading = reading(mapping, record);
        assert!(
            reading.is_sign_of_life && reading.complaints.is_empty(),
            "{record}"
        );
        found.extend(
            reading
                .votes
                .iter()
                .map(|vote| format!("{} {}", mapping.name, vote.split(' ').next().unwrap())),
        );
    }
    let expected = "falco web-1, suricata web-1, suricata web-1, suricata db-1, wazuh web-2, wazuh db-1, wazuh5 db-1";
    assert_eq!(found.join(", "), expected);
}
