//! Runs the program with settings and recordings that it could misread. No test here needs a server.

use std::{fs, io::Write as _, process::Command};

/// Returns the exit code and the output. The program runs in a folder that has `file` under the name `file`.
fn run(args: &[&str], file: &(impl AsRef<[u8]> + ?Sized)) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("file"), file).unwrap();
    fs::write(folder.path().join("reports"), report("shop", NOON_MS)).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_state-service"));
    let output = command
        .args(args)
        .env_clear()
        .current_dir(&folder)
        .output()
        .unwrap();
    (
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

const NOON_MS: i64 = 1_769_860_800_000;

fn report(object: &str, at_ms: i64) -> String {
    let report = serde_json::json!({"object_id": object, "agent_id": "a", "verdict": "UNDER_ATTACK", "observed_at_ms": at_ms, "sequence": 1});
    format!("{report}\n")
}

#[test]
fn ambiguous_settings_are_refused() {
    for (flag, why) in [
        ("--expect-agent=berlin=5M", "m for minutes"),
        ("--freshness=5M", "m for minutes"),
        ("--expect-agent=berlin=5m paris=5m", "with commas"),
        ("--weight=berlin=2 paris=2", "write agent=weight"),
    ] {
        // The second mistake keeps the service from starting if the first one is overlooked.
        let (code, said) = run(&[flag, "--quorum=many"], "");
        assert!(code == Some(2) && said.contains(why), "{flag}: {said}");
    }
}

#[test]
fn the_built_in_scenario_can_be_named() {
    for args in [
        &[
            "backtest",
            "--recording=reports",
            "--scenario",
            "site-attack",
        ][..],
        &["backtest", "--recording=reports", "--config=file"],
        &["--scenario=site-attack", "--version"],
        &["check", "site-attack"],
    ] {
        let (code, said) = run(args, "scenario = 'site-attack'");
        assert_eq!(code, Some(0), "{args:?}: {said}");
    }
}

#[test]
fn a_backtest_has_the_limits_of_the_service() {
    let backtest = |flag, reports: String| {
        run(
            &["backtest", "--recording=file", "--quorum=1", flag],
            &reports,
        )
    };
    for at_ms in [i64::MAX, i64::MAX - 1, i64::MIN] {
        let (code, said) = backtest("--json", report("shop", NOON_MS) + &report("shop", at_ms));
        assert!(
            code == Some(1) && said.contains("line 2: the time"),
            "{said}"
        );
    }
    let (code, said) = backtest("--until=9223372036854775807", report("shop", NOON_MS));
    assert_eq!(code, Some(0), "{said}");
    for (length, counts) in [(512, true), (513, false)] {
        let id = "x".repeat(length);
        let (_, said) = backtest(
            "--json",
            report(&id, NOON_MS) + &report("shop", NOON_MS + 1_000),
        );
        assert_eq!(said.contains(&id), counts, "{said}");
    }
}

/// The file is what release 0.5 has written. It must never be changed.
#[test]
fn an_export_is_read_as_people_save_it_and_a_bad_line_is_named() {
    let file = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/golden/export-1.jsonl"
    ))
    .unwrap();
    let lines = Vec::from_iter(file.lines());
    let body = lines[..lines.len() - 1].join("\n");
    let edited = |old: &str, new: &str| body.replacen(old, new, 1) + "\n{\"end\":{}}";
    let partition = lines
        .iter()
        .rfind(|line| line.starts_with("{\"partition"))
        .unwrap();
    for (text, why) in [
        (file.clone(), "is complete"),
        (
            format!("\u{feff}{}", file.replace('\n', " \r\n\r\n")),
            "is complete",
        ),
        (edited(lines[2], ""), "is complete"),
        (file.replace(lines[2], ""), "changed after the export"),
        (file.replace("ann", "bob"), "changed after the export"),
        (body.clone(), "its last line is missing"),
        (body[..body.len() - 9].to_owned(), "the line is cut off"),
        (file.repeat(2), "has data after its last line"),
        (String::new(), "it is empty"),
        (report("shop", NOON_MS), "does not begin with the header"),
        (edited("\"format\":1", "\"format\":3"), "it has format 3"),
        (
            edited("\"scenario\":\"", "\"scenario\":\"x"),
            "is of the scenario",
        ),
        (edited(lines[1], ""), "no earlier line has the schema"),
        (edited(partition, ""), "lacks the line of partition"),
        (
            edited(lines[2], &[lines[2]; 2].join("\n")),
            "line 3: a later line has the object",
        ),
        (edited("\"timer_ms\"", "\"timer\""), "line 3: unknown field"),
        (
            edited("\"vote\":\"", "\"vote\":\"X"),
            "the rules have no verdict X",
        ),
        (edited("\"avro\":\"", "\"avro\":\"!"), "line 3: object"),
    ] {
        let (code, said) = run(&["import", "--check", "file"], &text);
        assert!(
            said.contains(why) && code == Some((why != "is complete").into()),
            "{why}: {said}"
        );
    }
}

/// The file is what release 0.6 has written. It must never be changed.
#[test]
fn an_export_survives_jq_and_gzip() {
    fn as_doubles(value: &mut serde_json::Value) {
        match value {
            serde_json::Value::Number(number) => {
                *number = number.as_f64().unwrap().to_string().parse().unwrap();
            }
            serde_json::Value::Array(all) => all.iter_mut().for_each(as_doubles),
            serde_json::Value::Object(all) => all.values_mut().for_each(as_doubles),
            _ => {}
        }
    }
    let file = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/golden/export-2.jsonl"
    ))
    .unwrap();
    let indented = String::from_iter(file.lines().map(|line| {
        let mut line = serde_json::from_str(line).unwrap();
        as_doubles(&mut line);
        line.sort_all_objects();
        format!("{line:#}\n")
    }));
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(file.as_bytes()).unwrap();
    let gzip = gzip.finish().unwrap();
    for (bytes, why) in [
        (file.as_bytes(), "is complete"),
        (indented.as_bytes(), "is complete"),
        (
            indented.replace("\"ann\"", "\"bob\"").as_bytes(),
            "changed after the export",
        ),
        (&gzip, "is complete"),
        (&gzip[..gzip.len() - 50], ", line "),
    ] {
        let (code, said) = run(&["import", "--check", "file"], bytes);
        assert!(
            said.contains(why) && code == Some((why != "is complete").into()),
            "{why}: {said}"
        );
    }
}

#[test]
fn validate_reads_the_files_of_the_settings_without_kafka() {
    for (flag, file, expected_code, expected) in [
        ("--config=file", "quorum = 3", 0, "the settings are valid"),
        (
            "--config=file",
            "",
            0,
            "DescribeConfigs on topic site-attack.reports",
        ),
        (
            "--json",
            "",
            0,
            r#"{"application_id":"site-attack","variables":["#,
        ),
        ("--config=file", "quorom = 3", 2, "quorom"),
        ("--access-file=file", "[[user]]", 2, "line 1"),
        ("--mapping=missing.toml", "", 2, "missing.toml"),
        ("--scenario=file", "name = 1", 2, "line 1"),
    ] {
        let (code, said) = run(&["validate", flag], file);
        assert!(
            code == Some(expected_code) && said.contains(expected),
            "{flag}: {code:?} {said}"
        );
    }
}
