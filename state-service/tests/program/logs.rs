//! Runs `backtest` on the logs of web servers and firewalls. No test here needs a server.

use std::{fs, io::Write as _, path::Path, process::Command};

use engine::testing::Random;
use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const SAMPLE: &str = concat!(
    include_str!("../../../examples/logs/edge-1.json"),
    include_str!("../../../examples/logs/edge-2.json")
);

const ACCESS_LOG: &str = include_str!("../../../examples/logs/access.log");

/// Whether a line of the shell succeeds, and all that it prints.
pub(super) fn run(folder: &Path, line: &str) -> (bool, String) {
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

pub(super) fn backtest(flags: &str, files: impl IntoIterator<Item: AsRef<[u8]>>) -> (bool, String) {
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

/// All that a successful run has found.
fn findings(flags: &str, files: impl IntoIterator<Item: AsRef<[u8]>>) -> Value {
    let (is_ok, printed) = backtest(&format!("--json {flags}"), files);
    assert!(is_ok, "{printed}");
    serde_json::from_str(&printed).unwrap()
}

#[test]
fn the_guide_and_the_readme_show_what_the_samples_give() {
    for page in ["docs/guides/attacks.md", "README.md"] {
        let page = fs::read_to_string(Path::new(ROOT).join(page)).unwrap();
        let mut examples = page.split("```sh\ntarget/debug/").skip(1).peekable();
        assert!(examples.peek().is_some());
        for example in examples {
            let (command, rest) = example.split_once('\n').unwrap();
            let shown = rest
                .split("```")
                .nth(2)
                .unwrap()
                .trim_start_matches("text\n");
            let (is_ok, printed) = run(ROOT.as_ref(), command);
            let is_shown = shown.split("…\n").all(|part| printed.contains(part));
            assert!(
                is_ok && shown.contains("shop.example.com had 1 ") && is_shown,
                "{printed}"
            );
        }
    }
}

#[test]
fn lines_give_the_same_findings_however_they_are_dealt_to_files() {
    let essence = |files: &[String]| {
        let mut found = findings(
            "--object shop.example.com --threshold 5,10 --requests 150",
            files,
        );
        let mut trials = found["trials"].as_array().unwrap().clone();
        trials.push(found["advice"]["trial"].take());
        let incidents = trials
            .iter()
            .flat_map(|trial| trial["incidents"].as_array().unwrap());
        let incidents = incidents.map(|one| {
            let incident = &one["incident"];
            json!([
                one["object_id"],
                one["traffic"],
                incident["began_ms"],
                incident["ended_ms"],
                incident["peak"]["kind"]
            ])
        });
        (
            Vec::from_iter(incidents),
            ["peaks", "attack_rules", "advice"].map(|name| found[name].take()),
        )
    };
    let expected = essence(&[ACCESS_LOG.to_owned(), SAMPLE.to_owned()]);
    assert_eq!(expected.0.len(), 7);
    for (seed, count) in (0..).zip([1, 2, 7, 120]) {
        let mut random = Random::new(seed);
        // Only the lines of the firewall have an id, by which a repeat is known.
        let repeated = SAMPLE
            .lines()
            .flat_map(|line| vec![line; random.pick(&[1, 1, 3])]);
        let mut lines = Vec::from_iter(repeated.chain(ACCESS_LOG.lines()));
        lines.sort_by_cached_key(|_| random.below(1_000_000));
        let numbers = Vec::from_iter(0..count);
        let mut files = vec![String::new(); count];
        for line in lines {
            files[random.pick(&numbers)].extend([random.pick(&["", "web-1  | "]), line, "\n"]);
        }
        assert_eq!(essence(&files), expected, "seed {seed}");
    }
}

#[test]
fn a_folder_is_read_with_all_files_below_it() {
    let folder = tempfile::tempdir().unwrap();
    let logs = folder.path().join("logs");
    fs::create_dir_all(logs.join("2026/01")).unwrap();
    fs::write(logs.join(".DS_Store"), "other").unwrap();
    std::os::unix::fs::symlink(&logs, logs.join("circle")).unwrap();
    for (number, line) in SAMPLE.lines().enumerate() {
        fs::write(logs.join(format!("2026/01/{number}.gz")), gzip(line)).unwrap();
    }
    let (is_ok, printed) = run(
        folder.path(),
        "state-service backtest --count-together logs logs/2026/01/0.gz",
    );
    assert!(
        is_ok && printed.contains("Lines: 40,") && printed.contains(" had 1 incident "),
        "{printed}"
    );
}

#[test]
fn a_long_log_is_sorted_and_its_examples_have_the_right_lines() {
    let line = |second: i64| {
        let rule = "x".repeat(200);
        json!({"Action": "block", "Datetime": 1_769_860_800 + second, "ClientIP": "192.0.2.1", "ClientRequestHost": "a.example", "RuleID": rule})
    };
    let newest_first = String::from_iter(
        (0..17_000)
            .rev()
            .map(|second| format!("{}\n", line(second))),
    );
    let found = findings("", [newest_first + "damaged\n"]);
    let peak = &found["peaks"][0];
    assert_eq!(
        [&peak["attackers"], &peak["requests"], &peak["events"]],
        [1, 60, 17_000]
    );
    assert_eq!(found["lines"][1]["example"], "edge-0:17001");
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
    let proxied = ACCESS_LOG.replace("198.51.100.", "10.0.0.");
    let harmless = SAMPLE.lines().nth(1).unwrap();
    let unclear = format!("{harmless}\n{}", harmless.replace("502", "403").repeat(2));
    #[rustfmt::skip]
    let cases: [(&str, &[u8], bool, &str); 14] = [
        ("--quorum 3", SAMPLE.as_bytes(), true, "leave out --quorum"),
        ("--sites example.org", SAMPLE.as_bytes(), true, "36  other sites"),
        ("--mapping coraza", SAMPLE.as_bytes(), false, "this line needs the mapping modsecurity"),
        ("--mapping prometheus", SAMPLE.as_bytes(), false, "has no [events]"),
        ("", b"--a1b2-A--\n{}", false, "no line was understood"),
        ("", b"", false, "the logs are empty"),
        ("", &packed[..packed.len() - 100], false, "edge-0 cannot be read from line"),
        ("", unclear.as_bytes(), false, "2  not understood  such as edge-0:2  status 403, but no rule is logged"),
        ("", harmless.as_bytes(), true, "No minute had enough attackers for a mail.\n"),
        ("--count-together --ignore-rule 942100", SAMPLE.as_bytes(), true, "No minute had enough attackers for a mail on"),
        ("", proxied.as_bytes(), true, "420 of 724 requests look like proxies"),
        ("--sites blog.example.com", SAMPLE.as_bytes(), true, "too short for a usual level"),
        ("--threshold 10", ACCESS_LOG.as_bytes(), true, "No minute stood out enough for a mail between"),
        ("--count-together --requests 400", ACCESS_LOG.as_bytes(), true, "A peak is near 400 requests"),
    ];
    for (flags, file, expected_ok, expected) in cases {
        let (is_ok, printed) = backtest(flags, [file]);
        assert!(
            is_ok == expected_ok && printed.contains(expected),
            "{expected}: {printed}"
        );
    }
}
