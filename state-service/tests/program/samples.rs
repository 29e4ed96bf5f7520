//! Tries mappings for source topics with `backtest` and `validate`. No test here needs a server.

use std::{fs, process::Command};

use expect_test::expect;

const RULES: &str = r#"
    name = "hosts"
    verdicts = [{ name = "CLEAN", severity = "normal" }, { name = "COMPROMISED", severity = "critical", votes = 2 }]
    fields = { team = "text" }"#;
const MAPPING: &str = r#"
    skip_if = "{{ item.level < 10 }}"
    object = "/hosts"
    time = "/at"
    fields.team = "{{ tables.teams[object] }}"
    tables.teams = { web = "shop" }"#;
const SAMPLES: &str = r#"{"level": 3, "hosts": "web"}
{
  "level": 12, "hosts": ["web", "db"], "at": "2026-01-31T12:00:00Z"
}
{"level": 12, "hosts": "web"}
"#;

/// Returns the exit code, and all output.
fn run(args: &str, samples: &[u8]) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("other")).unwrap();
    for (name, content) in [
        ("hosts.toml", RULES.as_bytes()),
        ("ids.toml", MAPPING.as_bytes()),
        ("other/ids.toml", MAPPING.as_bytes()),
        ("samples.json", samples),
    ] {
        fs::write(folder.path().join(name), content).unwrap();
    }
    let output = Command::new(env!("CARGO_BIN_EXE_state-service"))
        .args(args.split(' '))
        .arg("--scenario=hosts.toml")
        .env_clear()
        .current_dir(&folder)
        .output()
        .unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.code(), said.unwrap())
}

#[test]
fn a_backtest_shows_what_a_mapping_makes_of_each_sample() {
    let args = "backtest --mapping ids.toml samples.json";
    let (code, said) = run(args, SAMPLES.as_bytes());
    assert_eq!(code, Some(1));
    expect![[r#"
        line 1: skipped {"level":3,"hosts":"web"}
        line 2: 2026-01-31 12:00:00 UTC {"object_id":"web","agent_id":"ids","verdict":"COMPROMISED","observed_at_ms":1769860800000,"team":"shop"}
        line 2: 2026-01-31 12:00:00 UTC {"object_id":"db","agent_id":"ids","verdict":"COMPROMISED","observed_at_ms":1769860800000}
        line 5: rejected: mapping ids: no time at /at
        samples.json: records: 3, skipped: 1, rejected: 1, reports: 2
        backtest: records that would be dead letters: 1
    "#]].assert_eq(&said);

    let from_windows = format!("\u{feff}{}", SAMPLES.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(from_windows.encode_utf16().flat_map(u16::to_le_bytes));
    assert_eq!(run(args, &utf16).1, said);
    let (code, said) = run(&format!("{args} --json"), b"{\"level\": 3}");
    assert_eq!(code, Some(0));
    expect![[r#"
        {"file":"samples.json","line":1,"reports":[],"rejected":null,"unjudged":[],"warnings":[]}
    "#]]
    .assert_eq(&said);
}

#[test]
fn a_field_that_no_sample_has_is_named() {
    let (code, said) = run(
        "backtest --mapping ids.toml samples.json",
        br#"{"levle": 3, "hosts": "web", "at": "2026-01-31T12:00:00Z"}"#,
    );
    assert_eq!(code, Some(0));
    assert!(said.ends_with("no sample has: level\n"), "{said}");
}

#[test]
fn validate_says_which_mapping_is_used_where() {
    let used = "topic a is read with the mapping ids";
    for (flags, code, expected) in [
        ("--source-topic a=ids.toml", 0, used),
        ("--source-topic b,a=ids --mapping ids.toml", 0, used),
        (
            "--source-topic a --mapping ids.toml",
            0,
            "warning: no source topic uses the mapping ids",
        ),
        ("--source-topic a=ids", 2, "there is no mapping \"ids\""),
        (
            "--mapping ids.toml,other/ids.toml",
            2,
            "the first one is not used",
        ),
        (
            "--source-topic a=ids.toml --signing-keys keys.toml",
            2,
            "have no signature",
        ),
    ] {
        let (found, said) = run(&format!("validate {flags}"), b"");
        assert!(
            found == Some(code) && said.contains(expected),
            "{found:?} {said}"
        );
        assert_eq!(said.contains("warning"), expected.contains("warning"));
    }
}

#[test]
fn a_backtest_rejects_the_samples_that_the_service_would_reject() {
    let sample = |host: &str| {
        serde_json::json!({"level": 12, "hosts": host, "at": "2026-01-31T12:00:00Z"}).to_string()
    };
    for (flags, sample, expected) in [
        (
            "",
            sample(&"a".repeat(513)),
            "513 bytes, more than the 512 allowed",
        ),
        ("", sample(".."), "the object id is a dot or two"),
        (
            " --max-object-id-bytes=2",
            sample("web"),
            "3 bytes, more than the 2 allowed",
        ),
        (
            " --max-record-bytes=20",
            sample("web"),
            "more than the 20 allowed: write a shorter text",
        ),
    ] {
        let args = format!("backtest --mapping ids.toml samples.json{flags}");
        let (code, said) = run(&args, sample.as_bytes());
        assert!(
            said.starts_with("line 1: rejected: ") && said.contains(expected),
            "{said}"
        );
        assert_eq!(code, Some(1), "{said}");
    }
}
