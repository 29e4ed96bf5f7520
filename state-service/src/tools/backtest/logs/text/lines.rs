//! What has become of the lines.

use std::fmt::{self, Formatter};

use common::process::text::printable;

use crate::tools::backtest::logs::{findings::Findings, lines::Outcome};

pub(super) fn write(f: &mut Formatter<'_>, findings: &Findings) -> fmt::Result {
    let total = findings.total().to_string();
    write!(f, "\n\nLines: {total}")?;
    for (index, name) in findings.mappings.iter().enumerate() {
        write!(
            f,
            "{} {name}",
            if index == 0 { ", read as" } else { " and" }
        )?;
    }
    let has_counted = |outcome| matches!(outcome, Outcome::Counted | Outcome::Request);
    if findings
        .lines
        .iter()
        .all(|group| has_counted(group.outcome))
    {
        return Ok(());
    }
    for group in &findings.lines {
        let what = name_of(group.outcome, findings.has_access_log);
        let example = printable(format!("{}  {}", group.example, group.detail).trim_end());
        write!(
            f,
            "\n  {:>1$}  {what:14}  such as {example}",
            group.count,
            total.len()
        )?;
    }
    Ok(())
}

fn name_of(outcome: Outcome, has_access_log: bool) -> &'static str {
    match outcome {
        Outcome::Counted if has_access_log => "refused",
        Outcome::Counted => "attacks",
        Outcome::Request => "other requests",
        Outcome::Harmless => "harmless",
        Outcome::Message => "own messages",
        Outcome::Ignored => "ignored rules",
        Outcome::OtherSite => "other sites",
        Outcome::OtherTime => "other times",
        Outcome::NotUnderstood => "not understood",
    }
}
