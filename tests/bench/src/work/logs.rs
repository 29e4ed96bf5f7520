//! Measures `state-service backtest` on log files, beside jq, which only selects the same fields, and DuckDB, which counts them for
//! each site and minute. DuckDB is left out if it is not installed.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::{command, events};
use crate::run::Run;
use crate::systems::{System, Variant};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    /// Each line is an attack.
    ModSecurity,
    /// The combined format with the site. Only the lines of a crowd are attacks.
    Access,
}

/// The format and the bytes of each log, with the case's name.
const CASES: [(Format, u64, &str); 3] = [
    (Format::ModSecurity, 100_000_000, "100 MB"),
    (Format::ModSecurity, 1_000_000_000, "1 GB"),
    (Format::Access, 100_000_000, "access log, 100 MB"),
];
/// Each second has 20 lines. For one minute of each hour, all have their own attacker.
const PAUSE_MS: i64 = 50;
const LINES_IN_MINUTE: u32 = 1_200;
const LINES_IN_HOUR: u32 = 60 * LINES_IN_MINUTE;
const JQ_FILTER: &str = r#".transaction | select(any(.messages[]; .details.ruleId == "949110")) | [.unique_id, .client_ip, .request.uri, .messages[0].message]"#;
const MODSECURITY_ROWS: &str = "SELECT split_part(transaction.unique_id, ' ', 1) AS site, transaction.client_ip AS client, \
    split_part(transaction.unique_id, ' ', 2)::BIGINT // 60000 AS minute FROM read_ndjson('edge.log')";
const ACCESS_ROWS: &str = "SELECT column00 AS site, column01 AS client, date_trunc('minute', strptime(column04, '[%d/%b/%Y:%H:%M:%S')) AS minute \
    FROM read_csv('edge.log', delim = ' ', header = false, all_varchar = true)";

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 120.0;

/// A program that reads the log.
struct Reader {
    name: &'static str,
    program: PathBuf,
    arguments: Vec<String>,
    /// What it must print. Without this, it must print a line for each line of the log.
    result: Option<String>,
}

fn readers(format: Format, lines: u32) -> Result<Vec<Reader>> {
    let words = |words: &[&str]| Vec::from_iter(words.iter().map(|word| (*word).to_owned()));
    let mut all = vec![Reader {
        name: "backtest",
        program: e2e::binary("state-service")?,
        arguments: words(&["backtest", "--count-together", "edge.log"]),
        result: Some(format!(
            "threshold of 10: {}\n",
            lines.div_ceil(LINES_IN_HOUR)
        )),
    }];
    if format == Format::ModSecurity {
        all.push(Reader {
            name: "jq",
            program: "jq".into(),
            arguments: words(&["--compact-output", JQ_FILTER, "edge.log"]),
            result: None,
        });
    }
    if std::process::Command::new("duckdb")
        .arg("--version")
        .output()
        .is_ok()
    {
        let rows = if format == Format::Access {
            ACCESS_ROWS
        } else {
            MODSECURITY_ROWS
        };
        let minutes = format!(
            "SELECT count(*) AS requests, count(DISTINCT client) AS clients FROM ({rows}) GROUP BY site, minute"
        );
        let query = format!("SELECT sum(requests), max(requests), max(clients) FROM ({minutes})");
        all.push(Reader {
            name: "DuckDB",
            program: "duckdb".into(),
            arguments: words(&["-csv", "-c", &query]),
            result: Some(format!("\n{lines},")),
        });
    }
    Ok(all)
}

/// Measures each case in each round. The values of a report are those of a line here.
///
/// # Errors
/// The logs or the results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for (format, bytes, case) in CASES {
        let lab = run.lab;
        let app = lab.application("logs")?;
        let log = app.folder().join("edge.log");
        let lines = write(&log, format, run.scaled(bytes))?;
        let readers = readers(format, lines)?;
        for (round, reader) in
            (1..=run.rounds).flat_map(|round| readers.iter().map(move |one| (round, one)))
        {
            let measuring = async {
                let arguments = Vec::from_iter(reader.arguments.iter().map(String::as_str));
                let values = command::measure_any(
                    lab,
                    &app,
                    reader.program.clone(),
                    &arguments,
                    lines.into(),
                )
                .await?;
                let said = fs::read_to_string(command::log(&app))?;
                fs::remove_file(command::log(&app))?;
                let is_right = match &reader.result {
                    Some(result) => said.contains(result),
                    None => said.lines().count() >= lines as usize,
                };
                ensure!(is_right, "the result is wrong: {said:.1000}");
                Ok(values)
            };
            let variant = Variant::new(reader.name, System::Ours, &[]);
            run.step(("logs", case, round), &variant, SECONDS / 8.0, measuring)
                .await?;
        }
        fs::remove_file(log)?;
    }
    Ok(())
}

/// Returns the number of lines.
fn write(path: &Path, format: Format, bytes: u64) -> Result<u32> {
    let mut file = BufWriter::new(File::create(path)?);
    let mut written = 0;
    let mut number = 0;
    let start_ms = common::now_ms() - 86_400_000;
    while written < bytes {
        let is_crowd = number % LINES_IN_HOUR < LINES_IN_MINUTE;
        let site = format!("site-{}.example.com", if is_crowd { 0 } else { number % 5 });
        let client = if is_crowd {
            number
        } else {
            number / LINES_IN_MINUTE
        };
        let at_ms = start_ms + i64::from(number) * PAUSE_MS;
        let line = match format {
            Format::ModSecurity => events::line(&site, client, at_ms),
            Format::Access => access_line(&site, client, at_ms, if is_crowd { 403 } else { 200 })?,
        };
        file.write_all(line.as_bytes())?;
        written += line.len() as u64;
        number += 1;
    }
    file.flush()?;
    Ok(number)
}

fn access_line(site: &str, client: u32, at_ms: i64, status: u16) -> Result<String> {
    const BROWSER: &str = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/131.0.0.0 Safari/537.36";
    let address = Ipv4Addr::from(104 << 24 | client);
    let time = jiff::Timestamp::from_millisecond(at_ms)?.strftime("%d/%b/%Y:%H:%M:%S +0000");
    let item = at_ms % 4_999;
    Ok(format!(
        "{site} {address} - - [{time}] \"GET /item/{item} HTTP/1.1\" {status} 5120 \"https://{site}/\" \"{BROWSER}\"\n"
    ))
}
