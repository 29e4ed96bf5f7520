//! Tests where settings come from, which source takes precedence, and that all mistakes are reported together.

use std::{io::Write as _, path::PathBuf};

use clap::CommandFactory as _;

use super::*;
use crate::{avro::registry::RegistryArgs, kafka::KafkaArgs};

/// Settings like those of a real service.
#[derive(Debug, Parser)]
struct Sample {
    #[arg(long, env = "COMMON_TEST_CONFIG")]
    config: Option<PathBuf>,
    #[arg(long, env = "COMMON_TEST_QUORUM", default_value_t = 2)]
    quorum: u32,
    #[arg(long, default_value_t = 10)]
    limit: u32,
    #[arg(long)]
    name: Vec<String>,
    #[command(flatten)]
    kafka: KafkaArgs,
    #[command(flatten)]
    registry: RegistryArgs,
}

impl Validate for Sample {
    fn validate(&self) -> Vec<String> {
        let mut errors = Vec::new();
        if self.quorum == 0 {
            errors.push("quorum: must be at least 1".into());
        }
        if self.limit == 0 {
            errors.push("limit: must be at least 1".into());
        }
        errors
    }
}

fn parsed(args: &[&str]) -> Result<Sample, Vec<String>> {
    let all = ["sample"].iter().chain(args).map(Into::into).collect();
    try_parse(all).map_err(|e| match e {
        ConfigError::Invalid(errors) => errors,
        ConfigError::Clap(error) => vec![error.to_string()],
    })
}

fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file
}

#[test]
fn a_flag_wins_over_the_file_and_the_file_over_the_default() {
    let file = file("quorum = 5\nname = ['a', 'b']\nkafka.security.protocol = 'SSL'\n");
    let path = file.path().to_str().unwrap();
    let sample = parsed(&["--config", path]).unwrap();
    assert_eq!((sample.quorum, sample.limit), (5, 10));
    assert_eq!(sample.name, ["a", "b"]);
    assert_eq!(sample.kafka.kafka[0].key, "security.protocol");
    let sample = parsed(&["--config", path, "--quorum=7"]).unwrap();
    assert_eq!(sample.quorum, 7);
    assert!(sample.config.is_some());
}

#[test]
fn every_mistake_is_told_at_once() {
    let file = file("quorum = 'many'\nquorumm = 3\nkafka.group.id = 'mine'\n");
    let path = file.path().to_str().unwrap();
    let errors = parsed(&["--config", path, "--limit", "x"]).unwrap_err();
    let all = errors.join("\n");
    for expected in [
        "quorum: ",
        "no setting \"quorumm\"",
        "group.id",
        "--limit: ",
    ] {
        assert!(all.contains(expected), "{expected:?} is missing in:\n{all}");
    }
    assert_eq!(errors.len(), 4, "{all}");
}

#[test]
fn rules_over_values_are_told_at_once_too() {
    let errors = parsed(&["--quorum", "0", "--limit", "0"]).unwrap_err();
    assert_eq!(errors.len(), 2, "{errors:?}");
}

#[test]
fn a_missing_file_is_named() {
    let errors = parsed(&["--config", "/does/not/exist.toml"]).unwrap_err();
    assert!(errors[0].contains("/does/not/exist.toml"), "{errors:?}");
}

fn kafka_settings(sample: &Sample) -> Vec<(&str, &str)> {
    let settings = sample.kafka.kafka.iter();
    settings
        .map(|s| (s.key.as_str(), s.value.as_str()))
        .collect()
}

/// A password that contains the separators `;` and `=`, like those of Azure Event Hubs.
const PASSWORD: &str = "Endpoint=sb://ns.example/;SharedAccessKeyName=k;SharedAccessKey=abc=";

#[test]
fn a_value_may_have_the_separator_of_its_list() {
    let both = [("client.id", "me"), ("sasl.password", PASSWORD)];
    for quoted in [
        format!("client.id=me;\"sasl.password={PASSWORD}\""),
        format!("client.id=me;sasl.password=\"{PASSWORD}\""),
    ] {
        for args in [
            ["--kafka", &quoted],
            [&format!("--kafka={quoted}"), "--quorum=3"],
        ] {
            assert_eq!(kafka_settings(&parsed(&args).unwrap()), both, "{args:?}");
        }
    }
    let quoted = format!("\"sasl.password={PASSWORD}\"");
    let separate = parsed(&["--kafka", "client.id=me", "--kafka", &quoted]).unwrap();
    assert_eq!(kafka_settings(&separate), both);
    // In a file, a value with a separator needs no quotes.
    for text in [
        format!("[kafka]\nclient.id = 'me'\nsasl.password = '{PASSWORD}'"),
        format!("kafka = ['client.id=me', 'sasl.password={PASSWORD}']"),
        format!("kafka = 'client.id=me;\"sasl.password={PASSWORD}\"'"),
    ] {
        let file = file(&text);
        let sample = parsed(&["--config", file.path().to_str().unwrap()]).unwrap();
        assert_eq!(kafka_settings(&sample), both, "{text}");
    }
}

#[test]
fn lists_in_a_file_may_be_one_text() {
    let file = file("kafka = 'client.id=me;security.protocol=SSL'");
    let path = file.path().to_str().unwrap();
    let sample = parsed(&["--config", path]).unwrap();
    assert_eq!(kafka_settings(&sample).len(), 2);
    let sample = parsed(&["--config", path, "--kafka", "client.id=a;debug=all"]).unwrap();
    let given = [("client.id", "a"), ("debug", "all")];
    assert_eq!(kafka_settings(&sample), given);
}

#[test]
fn no_message_has_a_secret() {
    let open = file("[kafka]\nsasl.password = 'S3cret\n");
    let wrong = "kafka = ['sasl.password=x', 'S3cret']\nschema-registry-url = 'u:S3cret@host'";
    let wrong = file(wrong);
    let cases: [&[&str]; 6] = [
        &["--kafka", "sasl.password=first;S3cret"],
        &["--kafka", "sasl.password=first;S3cret=x"],
        &["--kafka", "S3cret"],
        &["--schema-registry-url", "me:S3cret@host:8081"],
        &["--config", open.path().to_str().unwrap()],
        &["--config", wrong.path().to_str().unwrap()],
    ];
    for args in cases {
        let errors = parsed(args).unwrap_err().join("\n");
        assert!(!errors.contains("S3cret"), "{args:?}: {errors}");
    }
    // A help text shows default values. It must not show those that come from the settings file.
    let file = file("kafka.sasl.password = 'S3cret'");
    let help = parsed(&["--config", file.path().to_str().unwrap(), "--help"]).unwrap_err();
    let help = &help[0];
    assert!(
        help.contains("--kafka") && !help.contains("S3cret"),
        "{help}"
    );
}

#[test]
fn files_of_other_editors_are_read() {
    let file = file("\u{feff}quorum = 5\r\nlimit = 6\r\n");
    let sample = parsed(&["--config", file.path().to_str().unwrap()]).unwrap();
    assert_eq!((sample.quorum, sample.limit), (5, 6));
}

#[test]
fn commands_can_share_a_file() {
    #[derive(Debug, Parser)]
    struct Part {
        #[arg(long)]
        config: Option<PathBuf>,
        #[arg(long, default_value_t = 10)]
        limit: u32,
    }
    impl Validate for Part {}
    let whole = Sample::command();
    let parse = |text: &str| {
        let file = file(text);
        let args = vec!["part".into(), "--config".into(), file.path().into()];
        try_parse_part::<Part>(args, Some(&whole))
    };
    let part = parse("quorum = 5\nlimit = 6\nkafka.client.id = 'me'").unwrap();
    assert!(part.config.is_some() && part.limit == 6, "{part:?}");
    let errors = format!("{:?}", parse("quorumm = 5").unwrap_err());
    assert!(errors.contains("no setting"), "{errors}");
    let flags = |line: &str| {
        try_parse_part::<Part>(line.split(' ').map(Into::into).collect(), Some(&whole))
    };
    assert_eq!(
        flags("part --quorum 5 --name=a --name b --limit 6")
            .unwrap()
            .limit,
        6
    );
    assert!(flags("part --quorumm 5").is_err());
}

#[test]
fn variables_in_a_file_are_replaced_or_refused() {
    let read = |text: &str| parsed(&["--config", file(text).path().to_str().unwrap()]);
    // Cargo sets this variable for tests.
    let sample = read("quorum = '${COMMON_TEST_UNSET:-7}'\nname = ['${CARGO_PKG_NAME}']").unwrap();
    assert_eq!((sample.quorum, sample.name), (7, vec!["common".to_owned()]));
    for (text, expected) in [
        (
            "[kafka]\nsasl.password = '${COMMON_TEST_UNSET}'",
            "line 2: the environment variable COMMON_TEST_UNSET is not set",
        ),
        ("quorum = ${QUORUM}", "put a variable in quotes"),
    ] {
        let errors = read(text).unwrap_err();
        assert!(errors[0].contains(expected), "{errors:?}");
    }
}

#[test]
fn what_was_pasted_with_a_setting_is_named() {
    for (text, expected) in [
        ("quorum\u{a0}= 3", "no-break space"),
        ("```toml\nquorum = 3\n```", "remove the lines"),
    ] {
        let error = parse_toml::<toml::Table>(text).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
