//! What to paste into the service, and what other thresholds would have raised.

use std::fmt::{self, Formatter};

use common::process::text::printable;

use super::amount;
use crate::tools::backtest::logs::{advice::Advice, findings::Findings};

pub(super) fn write(f: &mut Formatter<'_>, findings: &Findings) -> fmt::Result {
    let Some(advice) = &findings.advice else {
        return Ok(());
    };
    let given = findings.given_trials();
    for (index, trial) in given.iter().enumerate() {
        let start = if index == 0 { "\n\n" } else { "\n" };
        write!(
            f,
            "{start}With {}: {}",
            printable(&trial.flags()),
            incidents(trial.incidents.len())
        )?;
    }
    write!(f, "\n\nTo be mailed next time, send the log to")?;
    write_hooks(f, &advice.hooks)?;
    if !given.is_empty() && advice.quieter.is_none() {
        write!(
            f,
            "\nThat would have raised {}.",
            incidents(advice.trial.incidents.len())
        )?;
    }
    write_limits(f, advice)
}

fn write_limits(f: &mut Formatter<'_>, advice: &Advice) -> fmt::Result {
    if let Some(quieter) = &advice.quieter {
        let often = incidents(advice.trial.incidents.len());
        write!(
            f,
            "\nThat would mail often: {often} in this log. This is quieter, with {}, but misses a large one:",
            quieter.incidents
        )?;
        write_hooks(f, &quieter.hooks)?;
    }
    if advice.is_capped() {
        write!(
            f,
            "\nNo higher threshold for attackers is possible. Leave out the rules that ordinary visitors match."
        )?;
    }
    Ok(())
}

fn write_hooks(f: &mut Formatter<'_>, hooks: &[String]) -> fmt::Result {
    hooks
        .iter()
        .try_for_each(|hook| write!(f, "\n  {}", printable(hook)))
}

fn incidents(count: usize) -> String {
    amount(count as u64, "incident")
}
