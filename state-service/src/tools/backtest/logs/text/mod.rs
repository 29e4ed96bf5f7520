//! The findings as text: the answer, its incidents, the usual level, the setting to paste, and last the lines.

use std::fmt::{self, Formatter};

use common::process::text::printable;

use super::{counters::EXACT_BELOW, findings::Findings, lines::Outcome};
use crate::tools::{backtest::comparison::MAX_LISTED, offline::time};

mod answer;
mod lines;
mod setting;
mod usual;

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if let Some(change) = &self.changed_level {
            writeln!(f, "{}", printable(change))?;
        }
        answer::write_first_line(f, self)?;
        let are_lines_first = self.count(Outcome::NotUnderstood) > 0;
        if are_lines_first {
            lines::write(f, self)?;
        }
        answer::write_incidents(f, self)?;
        usual::write(f, self)?;
        setting::write(f, self)?;
        if !are_lines_first {
            lines::write(f, self)?;
        }
        for note in self.notes.iter().take(MAX_LISTED) {
            write!(f, "\n{}", printable(note))?;
        }
        Ok(())
    }
}

/// Such as `1 attacker` or `12 attackers`.
fn amount(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Like [`amount`], for a number of distinct senders.
fn estimate(count: u64, noun: &str) -> String {
    if count < EXACT_BELOW as u64 {
        return amount(count, noun);
    }
    let step = 10_u64.pow(count.ilog10() - 1);
    format!("about {}", amount((count + step / 2) / step * step, noun))
}

fn date(ms: i64) -> String {
    time(ms).chars().take("2026-01-31".len()).collect()
}
