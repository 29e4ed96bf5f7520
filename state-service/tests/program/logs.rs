//! Runs `backtest` on the logs of firewalls. No test here needs a server.

use std::{fs, io::Write as _, path::Path, process::Command};

use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const SAMPLE: &str = concat!(
    include_str!("../../../examples/logs/edge-1.json"),
    include_str!("../../../examples/logs/edge-2.json")
);

/// Whether a line of the shell succeeds, and all that it prints.
fn run(folder: &Path, line: &str) -> (bool, String) {
    let line = line.replacen("state-service", env!("CARGO_BIN_EXE_state-service"), 1);
    let output = Command::new("/bin/sh")
        .args(["-c", &line])
        .env_clear()
        .current_dir(folder)
        .output()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

fn backtest(flags: &str, files: impl IntoIterator<Item: AsRef<[u8]>>) -> (bool, String) {
    let folder = tempfile::tempdir().unwrap();
    for (number, content) in files.into_iter().enumerate() {
        fs::write(folder.path().join(format!("edge-{number}")), content).unwrap();
    }
    run(
        folder.path(),
        &format!("ulimit -n 128; state-service backtest {flags} edge-*"),
    )
}

fn gzip(text: &str) -> Vec<u8> {
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(text.as_bytes()).unwrap();
    packed.finish().unwrap()
}

#[test]
fn the_guide_and_the_readme_show_what_the_sample_gives() {
    for page in ["docs/guides/attacks.md", "README.md"] {
        let page = fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
        let (command, rest) = page[page.find("state-service backtest").unwrap()..]
            .split_once('\n')
            .unwrap();
        let shown = rest
            .split("```")
            .nth(2)
            .unwrap()
            .trim_start_matches("text")
            .trim_start_matches(['\n', '…']);
        let (is_ok, printed) = run(ROOT.as_ref(), command);
        assert!(
            is_ok && shown.contains("UNDER_ATTACK") && printed.contains(shown),
            "{printed}"
        );
    }
}

#[test]
fn the_form_of_the_files_does_not_change_the_incidents() {
    let incidents = |files: Vec<Vec<u8>>| {
        let (is_ok, printed) = backtest("--count-together --json --threshold 5,10,25", files);
        assert!(is_ok, "{printed}");
        let found: Value = serde_json::from_str(&printed).unwrap();
        let times = |one: &Value| {
            json!([
                one["object_id"],
                one["incident"]["began_ms"],
                one["incident"]["ended_ms"]
            ])
        };
        [0, 1, 2].map(|trial| {
            Vec::from_iter(
                found["trials"][trial]["incidents"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(times),
            )
        })
    };
    let expected = incidents(vec![SAMPLE.into()]);
    assert_eq!(expected.each_ref().map(Vec::len), [2, 1, 0]);
    let wrapped = String::from_iter(
        SAMPLE
            .lines()
            .rev()
            .map(|line| format!("{}\r\n\n", json!({"log": line}))),
    );
    let latin = SAMPLE
        .bytes()
        .map(|byte| if byte == b'%' { 0xe9 } else { byte });
    for files in [
        vec![gzip(SAMPLE)],
        vec![format!("\u{feff}cut off\"}}\n{wrapped}{{\"cut").into()],
        vec![latin.collect(), Vec::new()],
        SAMPLE.repeat(4).lines().map(Vec::from).collect(),
    ] {
        assert_eq!(incidents(files), expected);
    }
}

#[test]
fn no_incident_has_a_reason() {
    let packed = gzip(SAMPLE);
    let one_site = |second: i64| json!({"Action": "block", "Datetime": 1_769_860_800 + second, "ClientIP": "192.0.2.1", "ClientRequestHost": "a.example"});
    let joined = format!("{}\n", one_site(500)).repeat(20_001) + &one_site(0).to_string();
    #[rustfmt::skip]
    let cases: [(&str, &[u8], bool, &str); 8] = [
        ("", SAMPLE.as_bytes(), true, "add --count-together"),
        ("--sites example.org", SAMPLE.as_bytes(), true, "36  other sites"),
        ("--mapping coraza", SAMPLE.as_bytes(), false, "this line needs the mapping modsecurity"),
        ("--mapping prometheus", SAMPLE.as_bytes(), false, "has no [events]"),
        ("", b"--a1b2-A--\n{}", false, "no line was understood"),
        ("", b"", false, "the logs are empty"),
        ("", &packed[..packed.len() - 100], false, "edge-0 cannot be read from line"),
        ("", joined.as_bytes(), false, "1 events were too far out of order"),
    ];
    for (flags, file, expected_ok, expected) in cases {
        let (is_ok, printed) = backtest(flags, [file]);
        assert!(
            is_ok == expected_ok && printed.contains(expected),
            "{expected}: {printed}"
        );
    }
}
