//! Whether a site was attacked, when, and by whom.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    fmt::{self, Formatter},
};

use common::{process::text::printable, schema::events::with_share};

use super::{amount, date, estimate};
use crate::tools::{
    backtest::{
        comparison::shown,
        logs::{
            counters::Counted, findings::Findings, levels::MINUTE_MS, lines::Outcome,
            player::FoundIncident, traffic::Traffic,
        },
    },
    offline::time,
};

/// The largest incidents are described, and the next ones get a line each.
const DESCRIBED: usize = 5;
const LISTED: usize = 10;

pub(super) fn write_first_line(f: &mut Formatter<'_>, findings: &Findings) -> fmt::Result {
    let time = findings.since_ms.zip(findings.until_ms);
    let when = time
        .map(|(since_ms, until_ms)| period(since_ms, until_ms))
        .unwrap_or_default();
    match findings.incidents() {
        [] => {}
        one @ [_] => return write!(f, "{}{when}.", what_was_found(one)),
        all => return write!(f, "{}{when}, the largest first.", what_was_found(all)),
    }
    match why_unknown(findings) {
        Some(why) => write!(f, "The log cannot tell whether there was an attack: {why}."),
        None if findings.has_access_log => {
            write!(f, "No minute stood out enough for a mail{when}.")
        }
        None => write!(f, "No minute had enough attackers for a mail{when}."),
    }
}

fn period(since_ms: i64, until_ms: i64) -> String {
    let [first, last] = [since_ms, until_ms].map(date);
    if first == last {
        format!(" on {first}")
    } else {
        format!(" between {first} and {last}")
    }
}

fn what_was_found(incidents: &[FoundIncident]) -> String {
    let sites = BTreeSet::from_iter(incidents.iter().map(|found| &found.object_id));
    let who = match sites.first().filter(|_| sites.len() == 1) {
        Some(site) => printable(site).to_string(),
        None => format!("{} sites", sites.len()),
    };
    format!("{who} had {}", amount(incidents.len() as u64, "incident"))
}

/// Why the log may have an attack although no incident was found.
fn why_unknown(findings: &Findings) -> Option<&'static str> {
    let is_short = findings
        .advice
        .as_ref()
        .is_some_and(|advice| advice.period_ms == MINUTE_MS);
    let has_usual_level = findings.peaks.iter().any(|site| site.usual.is_some());
    let has_read_any = findings.since_ms.is_some() || findings.count(Outcome::Harmless) > 0;
    if !findings.gaps.is_empty() {
        Some("a part of it is missing")
    } else if 10 * findings.count(Outcome::NotUnderstood) > findings.total() {
        Some("too many lines are not understood")
    } else if !has_read_any {
        Some("no line has counted")
    } else if findings.outvoted().is_some() {
        Some("only some edges have seen one")
    } else if findings.has_access_log
        && (is_short || !has_usual_level)
        && findings.given_trials().is_empty()
    {
        Some("nothing stands out, but it is too short to show the usual level")
    } else {
        None
    }
}

pub(super) fn write_incidents(f: &mut Formatter<'_>, findings: &Findings) -> fmt::Result {
    let mut incidents = Vec::from_iter(findings.incidents());
    incidents.sort_by_key(|found| Reverse(found.traffic.requests));
    let names_sites = findings.peaks.len() > 1;
    for (rank, found) in incidents.iter().take(DESCRIBED + LISTED).enumerate() {
        f.write_str(if rank <= DESCRIBED { "\n\n  " } else { "\n  " })?;
        write_headline(f, found, names_sites)?;
        if rank < DESCRIBED {
            write_shares(f, &found.traffic)?;
        } else if let Some(clients) = listed(&found.traffic.shares.clients, found.traffic.requests)
        {
            write!(f, "; from {clients}")?;
        }
    }
    if let smaller @ 1.. = incidents.len().saturating_sub(DESCRIBED + LISTED) {
        write!(f, "\n  and {smaller} smaller ones; --json lists all")?;
    }
    let names_client = |found: &&FoundIncident| !found.traffic.most_active.is_empty();
    if incidents.iter().any(names_client) {
        write!(
            f,
            "\n\nLook at a client's requests before you ban it: it may be a search engine, or one of your users."
        )?;
    }
    match findings
        .advice
        .as_ref()
        .filter(|_| findings.given_trials().is_empty())
    {
        Some(advice) if advice.smaller_bursts > 0 => {
            let bursts = amount(advice.smaller_bursts as u64, "smaller burst");
            write!(
                f,
                "\n{bursts} would not be mailed; to see more, add {}",
                printable(&advice.flags_for_bursts)
            )
        }
        _ => Ok(()),
    }
}

fn write_headline(f: &mut Formatter<'_>, found: &FoundIncident, names_site: bool) -> fmt::Result {
    let traffic = &found.traffic;
    write!(f, "{} UTC", time(found.incident.began_ms))?;
    if names_site {
        write!(f, ", at {}", printable(&found.object_id))?;
    }
    if let Some(length_ms) = traffic.length_ms {
        let minutes = (length_ms + MINUTE_MS / 2) / MINUTE_MS;
        write!(f, ", for {}", shown(minutes.max(1) * MINUTE_MS))?;
    }
    let requests = amount(traffic.requests, "request");
    match traffic.clients {
        Some(clients) => write!(
            f,
            ": {} sent {requests}, up to {} a minute",
            estimate(clients, "client"),
            traffic.peak
        ),
        None => write!(
            f,
            ": {} sent {requests}",
            estimate(traffic.attackers, "attacker")
        ),
    }
}

fn write_shares(f: &mut Formatter<'_>, traffic: &Traffic) -> fmt::Result {
    let shares = &traffic.shares;
    let crowd = || "a crowd: no client stands out".to_owned();
    // In an access log, the rule of an attack only repeats its status.
    let has_own_rules = shares.statuses.is_empty()
        || shares
            .rules
            .iter()
            .any(|rule| !rule.text.starts_with("status "));
    let rows = [
        (
            "from",
            Some(listed(&shares.clients, traffic.requests).unwrap_or_else(crowd)),
        ),
        (
            "to",
            listed(&shares.paths, shares.total).or_else(|| {
                shares
                    .paths
                    .first()
                    .map(|_| "many different paths".to_owned())
            }),
        ),
        ("status", listed(&shares.statuses, shares.total)),
        (
            "rule",
            listed(&shares.rules, shares.total).filter(|_| has_own_rules),
        ),
    ];
    for (title, list) in rows {
        if let Some(list) = list {
            write!(f, "\n    {title:6}  {list}")?;
        }
    }
    Ok(())
}

fn listed(list: &[Counted], total: u64) -> Option<String> {
    let shares = Vec::from_iter(
        list.iter()
            .filter_map(|one| with_share(&one.text, one.count, total)),
    );
    (!shares.is_empty()).then(|| printable(&shares.join(", ")).to_string())
}
