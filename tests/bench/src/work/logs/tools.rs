//! The general tools that `backtest` is compared with. jq only selects the fields of the attacks, and DuckDB counts the requests and
//! clients of each site and minute.

use super::cases::Log;
use super::lines::Format;

pub(crate) const DUCKDB: &str = "DuckDB";

/// A command that reads a log.
pub(super) struct Tool {
    pub(super) name: &'static str,
    pub(super) program: &'static str,
    pub(super) arguments: Vec<String>,
    /// A text that it must print.
    pub(super) result: String,
}

/// The tools that can read this format.
pub(super) fn all(format: Format, log: &Log) -> Vec<Tool> {
    jq(format, log)
        .into_iter()
        .chain([duckdb(format, log)])
        .collect()
}

fn jq(format: Format, log: &Log) -> Option<Tool> {
    let filter = match format {
        Format::ModSecurity => {
            r#".transaction | select(any(.messages[]; .details.ruleId == "949110")) | [.unique_id, .client_ip, .request.uri, .messages[0].message]"#
        }
        Format::AwsWaf => {
            r#"select(.action == "BLOCK") | [.timestamp, .httpRequest.headers[0].value, .httpRequest.clientIp, .httpRequest.uri, .terminatingRuleId]"#
        }
        Format::Cloudflare => {
            r#"select(.SecurityAction == "block") | [.EdgeStartTimestamp, .ClientRequestHost, .ClientIP, .ClientRequestPath, .SecurityRuleDescription]"#
        }
        Format::Combined | Format::CombinedWithSite => return None,
    };
    let mut arguments = vec!["--compact-output".to_owned(), filter.to_owned()];
    arguments.extend_from_slice(&log.files);
    Some(Tool {
        name: "jq",
        program: "jq",
        arguments,
        result: "site-0.example.com".to_owned(),
    })
}

fn duckdb(format: Format, log: &Log) -> Tool {
    let columns = match format {
        Format::ModSecurity => {
            "split_part(transaction.unique_id, ' ', 1), transaction.client_ip, split_part(transaction.unique_id, ' ', 2)::BIGINT // 60000"
        }
        Format::AwsWaf => "httpRequest.headers[1].value, httpRequest.clientIp, timestamp // 60000",
        Format::Cloudflare => "ClientRequestHost, ClientIP, EdgeStartTimestamp // 60000000000",
        Format::Combined => "'', #1, date_trunc('minute', strptime(#4, '[%d/%b/%Y:%H:%M:%S'))",
        Format::CombinedWithSite => {
            "#1, #2, date_trunc('minute', strptime(#5, '[%d/%b/%Y:%H:%M:%S'))"
        }
    };
    let files = format!("['{}']", log.files.join("', '"));
    let source = match format {
        Format::Combined | Format::CombinedWithSite => {
            format!("read_csv({files}, delim = ' ', header = false, all_varchar = true)")
        }
        _ => format!("read_ndjson({files})"),
    };
    let query = format!(
        "WITH lines(site, client, minute) AS (SELECT {columns} FROM {source}), \
         minutes AS (SELECT count(*) AS requests, count(DISTINCT client) AS clients FROM lines GROUP BY site, minute) \
         SELECT sum(requests), max(requests), max(clients) FROM minutes"
    );
    Tool {
        name: DUCKDB,
        program: "duckdb",
        arguments: vec!["-csv".to_owned(), "-c".to_owned(), query],
        result: format!("\n{},", log.lines),
    }
}
