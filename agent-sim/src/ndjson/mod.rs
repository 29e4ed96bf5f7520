//! Reads and writes reports as lines of JSON, and computes their new times for a replay.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use common::{
    avro::recording,
    process::{text::printable, time::other_unit},
    schema::CheckFields,
};
use serde::Serialize;

use crate::{checks, pace::Speed, profile::Profile, record::Record};

/// Parses a line of a recording; `None` if the line is blank.
///
/// # Errors
/// Says what is wrong, and in which field or column.
pub fn parse(line: &str, profile: &Arc<Profile>) -> Result<Option<Record>, String> {
    parse_with(line, profile, |_| true)
}

/// Like [`parse`], but asks `is_mistake` about each field that the schema does not have. If it returns `false`, the field
/// is left out.
///
/// # Errors
/// Says what is wrong, and in which field or column.
pub fn parse_with(
    line: &str,
    profile: &Arc<Profile>,
    is_mistake: impl FnMut(&str) -> bool,
) -> Result<Option<Record>, String> {
    parse_bytes(line.as_bytes(), profile, is_mistake)
}

/// Like [`parse_with`], for a line that may not be UTF-8.
pub(crate) fn parse_bytes(
    line: &[u8],
    profile: &Arc<Profile>,
    mut is_mistake: impl FnMut(&str) -> bool,
) -> Result<Option<Record>, String> {
    let Some(mut fields) = recording::parse_line(line)? else {
        return Ok(None);
    };
    fields.retain(|name, _| {
        profile.schema.position(name).is_some() || checks::is_field(name) || is_mistake(name)
    });
    let report = Record::from_json(profile, fields).map_err(|why| printable(&why))?;
    let time = report.observed_at_ms();
    if let Some(unit) = other_unit(time) {
        let field = &profile.schema.fields[profile.time].name;
        return Err(format!(
            "{field}: {time} seems to be in {unit}: it must be in milliseconds"
        ));
    }
    Ok(Some(report))
}

/// Formats a report as a line of JSON, without the line end.
///
/// # Errors
/// A number is infinite or NaN, which JSON cannot express.
pub fn write(report: &Record) -> serde_json::Result<String> {
    #[derive(Serialize)]
    struct Line<'r> {
        #[serde(flatten)]
        report: &'r Record,
        #[serde(flatten)]
        check: &'r CheckFields,
    }
    let check = &report.check;
    serde_json::to_string(&Line { report, check })
}

/// Computes when each report of a recording is sent, and its new time of observation. The order of the recording is
/// kept.
///
/// A report is sent at its recorded time after the first report, divided by the speed. A report that was observed
/// before its predecessor is sent directly after the predecessor. Its new time of observation is still the earlier one.
#[derive(Debug)]
pub struct Replay {
    speed: Speed,
    shift: bool,
    /// Time of observation of the first report, and the latest one so far, in ms since 1970.
    times: Option<(i64, i64)>,
    /// At maximum speed, the new times of the newest reports, by their recorded times.
    given: BTreeMap<i64, i64>,
    /// At maximum speed, the new `began_at_ms` for each recorded one.
    began: HashMap<i64, i64>,
}

/// Maximum number of reports whose new times [`Replay`] remembers at maximum speed. A report that is older than all of
/// them gets a new time directly before the oldest one.
const REMEMBERED: usize = 100_000;

impl Replay {
    /// With `shift`, the first report gets the start of the replay as its time of observation, and the others follow at
    /// the speed of the replay. Without `shift`, all reports keep their recorded times.
    #[must_use]
    pub fn new(speed: Speed, shift: bool) -> Self {
        Self {
            speed,
            shift,
            times: None,
            given: BTreeMap::new(),
            began: HashMap::new(),
        }
    }

    /// Returns when a report must be sent that was observed at the time `observed` of the recording, in ms since the
    /// start of the replay. At maximum speed, that is always 0.
    pub fn due_ms(&mut self, observed: i64) -> i64 {
        let (first, latest) = self.times.unwrap_or((observed, observed));
        let latest = latest.max(observed);
        self.times = Some((first, latest));
        match self.speed {
            Speed::Max => 0,
            Speed::Times(times) => divide(latest.saturating_sub(first), times),
        }
    }

    /// Returns the new time of observation for a report that was observed at the time `observed` of the recording. Call
    /// it after [`Self::due_ms`] for the same report.
    ///
    /// At maximum speed, the new time is `now_ms`. Only a report that is older than an earlier line of the recording
    /// gets an earlier time, so that the reports keep their order in time. At any other speed, the new times begin at
    /// `start_ms` and follow the speed of the replay.
    #[must_use]
    pub fn retimed(&mut self, observed: i64, start_ms: i64, now_ms: i64) -> i64 {
        let Some((first, latest)) = self.times.filter(|_| self.shift) else {
            return observed;
        };
        match self.speed {
            Speed::Max => {
                let given = if observed >= latest {
                    now_ms
                } else {
                    let before = self.given.range(..=observed).next_back();
                    let after = self.given.first_key_value();
                    match (before, after) {
                        (Some((_, given)), _) => given.saturating_add(1).min(now_ms),
                        (None, Some((_, given))) => given.saturating_sub(1),
                        (None, None) => now_ms,
                    }
                };
                self.given.insert(observed, given);
                if self.given.len() > REMEMBERED {
                    self.given.pop_first();
                }
                given
            }
            Speed::Times(times) => {
                let since = observed.saturating_sub(first);
                start_ms.saturating_add(divide(since, times))
            }
        }
    }

    /// Gives a report its new time of observation (see [`Self::retimed`]), and moves `began_at_ms` and `valid_until_ms`
    /// with it. Equal values of `began_at_ms` stay equal, because a later one would mean a new outage.
    ///
    /// At maximum speed, a report stays valid for as long as it was, and trouble begins with its first report.
    pub(crate) fn retime(&mut self, report: &mut Record, start_ms: i64, now_ms: i64) {
        let observed = report.observed_at_ms();
        let new_ms = self.retimed(observed, start_ms, now_ms);
        report.set_observed_at_ms(new_ms);
        report.change_check_times(|[began, until]| match self.speed {
            Speed::Max if self.shift => {
                let until = until.map(|at| new_ms.saturating_add(at.saturating_sub(observed)));
                let began = began.map(|at| *self.began.entry(at).or_insert(new_ms));
                [began.map(|at| at.min(until.unwrap_or(at))), until]
            }
            _ => [began, until].map(|at| Some(self.retimed(at?, start_ms, now_ms))),
        });
    }
}

/// Divides a time in ms. The conversion to `f64` is exact, because current times have fewer than 53 bits.
#[allow(clippy::cast_possible_truncation)]
fn divide(ms: i64, by: f64) -> i64 {
    (ms as f64 / by).floor() as i64
}

#[cfg(test)]
mod tests;
