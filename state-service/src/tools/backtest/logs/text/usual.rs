//! What the sites are like without an incident.

use std::{
    cmp::Reverse,
    fmt::{self, Formatter},
};

use common::process::text::printable;

use super::{amount, date, estimate};
use crate::tools::backtest::logs::{
    advice::Advice,
    findings::Findings,
    levels::{DAY_MS, HOUR_MS, Peak, PeriodPeak},
};

const LISTED_SITES: usize = 5;
const LISTED_RULES: usize = 5;
const CHARTED_DAYS: usize = 7;
/// The length of the longest bar, in characters.
const BAR_WIDTH: u64 = 20;

pub(super) fn write(f: &mut Formatter<'_>, findings: &Findings) -> fmt::Result {
    match &findings.peaks[..] {
        [] => {}
        [site] => write_site(f, site, findings)?,
        _ => write_sites(f, findings)?,
    }
    if !findings.standouts.is_empty() {
        write!(
            f,
            "\n\nThe most requested paths and the most active clients of the whole log:"
        )?;
    }
    for line in &findings.standouts {
        write!(f, "\n  {}", printable(line))?;
    }
    write_rules(f, findings)
}

/// Such as `the busiest minute of a day`.
fn busiest_minute(findings: &Findings) -> &'static str {
    match findings.advice.as_ref().map(|advice| advice.period_ms) {
        Some(DAY_MS) => "the busiest minute of a day",
        Some(HOUR_MS) => "the busiest minute of an hour",
        _ => "a minute",
    }
}

/// What the usual number of requests does not count.
fn left_out(findings: &Findings) -> &'static str {
    if findings.has_access_log {
        ", without static files and scans"
    } else {
        ""
    }
}

fn write_site(f: &mut Formatter<'_>, site: &Peak, findings: &Findings) -> fmt::Result {
    let highest = amount(site.pages, "request");
    match site.usual {
        Some(usual) => write!(
            f,
            "\n\nUsually, {} has {}{}. The most were {}.",
            busiest_minute(findings),
            amount(usual.pages, "request"),
            left_out(findings),
            site.pages
        )?,
        None => write!(
            f,
            "\n\nThe busiest minute has {highest}. The log is too short for a usual level, so a fixed one has counted."
        )?,
    }
    if site.days.len() > 2 {
        write_chart(f, &site.days)?;
    }
    Ok(())
}

fn write_sites(f: &mut Formatter<'_>, findings: &Findings) -> fmt::Result {
    let mut sites = Vec::from_iter(&findings.peaks);
    sites.sort_by_key(|site| Reverse(site.pages));
    let rest = if findings.has_access_log {
        ", without static files"
    } else {
        ""
    };
    write!(
        f,
        "\n\nRequests in {}{rest}:\n  {:>7}  {:>7}",
        busiest_minute(findings),
        "usually",
        "at most"
    )?;
    for site in sites.iter().take(LISTED_SITES) {
        let usual = site
            .usual
            .map_or("unknown".to_owned(), |usual| usual.pages.to_string());
        write!(
            f,
            "\n  {usual:>7}  {:>7}  {}",
            site.pages,
            printable(&site.object_id)
        )?;
    }
    write_further(f, sites.len().saturating_sub(LISTED_SITES))
}

fn write_further(f: &mut Formatter<'_>, count: usize) -> fmt::Result {
    match count {
        0 => Ok(()),
        _ => write!(f, "\n  and {count} more; --json lists all"),
    }
}

/// Draws the busiest days.
fn write_chart(f: &mut Formatter<'_>, days: &[PeriodPeak]) -> fmt::Result {
    let title = if days.len() > CHARTED_DAYS {
        "top days"
    } else {
        "peaks"
    };
    let mut days = Vec::from_iter(days);
    days.sort_by_key(|day| Reverse(day.pages));
    days.truncate(CHARTED_DAYS);
    days.sort_by_key(|day| day.since_ms);
    let most_pages = days.iter().map(|day| day.pages).max().unwrap_or(0);
    write!(f, "\n  {title:10}  {:>9}  {:>8}", "attackers", "requests")?;
    for day in days {
        let bar = bar(day.pages, most_pages);
        write!(
            f,
            "\n  {}  {:>9}  {:>8} {bar}",
            date(day.since_ms),
            day.attackers,
            day.pages
        )?;
    }
    Ok(())
}

/// Any number above 0 gets a bar.
fn bar(number: u64, highest: u64) -> String {
    let length = (number * BAR_WIDTH).div_ceil(highest.max(1));
    (0..length).map(|_| '#').collect()
}

/// The rules matter only if attackers have raised an incident, or their threshold.
fn write_rules(f: &mut Formatter<'_>, findings: &Findings) -> fmt::Result {
    let has_attack = findings
        .incidents()
        .iter()
        .any(|found| found.traffic.clients.is_none());
    let is_capped = findings.advice.as_ref().is_some_and(Advice::is_capped);
    let rules = &findings.attack_rules;
    if rules.is_empty() || findings.has_access_log && !has_attack && !is_capped {
        return Ok(());
    }
    write!(f, "\n\nRules of the attacks; --ignore-rule leaves one out")?;
    for share in rules.iter().take(LISTED_RULES) {
        let attackers = estimate(share.attackers, "attacker");
        write!(
            f,
            "\n  {}: {attackers}, {}",
            printable(&share.rule),
            amount(share.requests, "request")
        )?;
    }
    write_further(f, rules.len().saturating_sub(LISTED_RULES))
}
