//! A `bench run`: its options, its progress and its results so far.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::Result;

use crate::lab::Lab;
use crate::machine::Machine;
use crate::progress::Progress;
use crate::results::{Measurement, Results, Values, step_name};
use crate::systems::{BEFORE, OURS, Variant};

/// A `bench run` that is in progress.
pub struct Run<'l> {
    /// The servers, and the installed Kafka Streams application.
    pub lab: &'l Lab,
    /// Number of rounds of the current kind of work. Each system is measured once in each.
    pub rounds: usize,
    /// The state service of an earlier release, which is measured beside ours.
    pub before: Option<&'static str>,
    /// Unless this is empty, a measurement is skipped if its name has none of these texts.
    pub matching: Vec<String>,
    scale: f64,
    progress: Progress,
    results: Results,
    file: PathBuf,
    started: Instant,
}

impl<'l> Run<'l> {
    /// Creates a run that writes its results to `file`. `expected_s` is its expected duration in seconds.
    #[must_use]
    pub fn new(
        lab: &'l Lab,
        works: Vec<String>,
        rounds: usize,
        scale: f64,
        expected_s: f64,
        file: PathBuf,
    ) -> Self {
        Self {
            lab,
            rounds,
            before: None,
            matching: Vec::new(),
            scale,
            progress: Progress::of(expected_s),
            results: Results {
                at: jiff::Timestamp::now().to_string(),
                took_s: 0.0,
                machine: Machine::this(),
                software: lab.software(),
                rounds,
                scale,
                works,
                settings: BTreeMap::new(),
                measurements: Vec::new(),
                failures: Vec::new(),
                later: BTreeMap::new(),
            },
            file,
            started: Instant::now(),
        }
    }

    /// Returns the number of reports or objects for this run. `full` is the number in a full run.
    #[must_use]
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    pub fn scaled(&self, full: u64) -> u64 {
        ((full as f64 * self.scale) as u64).max(100)
    }

    /// Like [`Self::scaled`], for code that needs a `usize`.
    #[must_use]
    pub fn objects(&self, full: u64) -> usize {
        usize::try_from(self.scaled(full)).unwrap_or(usize::MAX)
    }

    /// A variant of shared-state, and the same for the earlier release if there is one.
    #[must_use]
    pub fn with_before(&self, ours: &Variant) -> Vec<Variant> {
        let name = match ours.name.strip_prefix(OURS) {
            Some(rest) => format!("{BEFORE}{rest}"),
            None => format!("{}, {BEFORE}", ours.name),
        };
        let before = self.before.map(|program| Variant {
            name,
            program,
            ..ours.clone()
        });
        [ours.clone()].into_iter().chain(before).collect()
    }

    /// Like [`Self::with_before`], in the order for this round. The first one meets a broker that is still busy with the
    /// previous measurement, so they take turns.
    #[must_use]
    pub fn in_turns(&self, ours: &Variant, round: usize) -> Vec<Variant> {
        let mut both = self.with_before(ours);
        if round.is_multiple_of(2) {
            both.reverse();
        }
        both
    }

    /// Shows what the run is doing now.
    pub fn now(&self, what: &str) {
        self.progress.now(what);
    }

    /// Notes that a preparation is done. `seconds` is its expected duration.
    pub fn passed(&self, seconds: f64) {
        self.progress.passed(seconds);
    }

    /// Runs a measurement, and stores its values. `seconds` is its expected duration. If the measurement fails, the
    /// error is stored and this returns `None`, so that the run can continue.
    ///
    /// # Errors
    /// The results cannot be written.
    pub async fn step(
        &mut self,
        (work, case, round): (&str, &str, usize),
        variant: &Variant,
        seconds: f64,
        measuring: impl Future<Output = Result<Values>>,
    ) -> Result<Option<Values>> {
        let name = step_name(work, case, &variant.name, round);
        if !self.matching.is_empty() && !self.matching.iter().any(|text| name.contains(text)) {
            self.progress.skip(seconds);
            return Ok(None);
        }
        self.progress.now(&name);
        let at = (work, case, variant.name.as_str());
        self.results.keep_settings(at, variant.all_settings());
        let measured = measuring.await;
        let text = match &measured {
            Ok(values) => format!("{name}: {}", headline(values)),
            Err(error) => format!("{name} failed: {error:#}"),
        };
        self.progress.done(&text, seconds);
        let values = match measured {
            Ok(values) => {
                self.results.measurements.push(Measurement {
                    work: work.to_owned(),
                    case: case.to_owned(),
                    variant: variant.name.clone(),
                    round,
                    values: values.clone(),
                });
                Some(values)
            }
            Err(_) => {
                self.results.failures.push(text);
                None
            }
        };
        self.results.took_s = self.started.elapsed().as_secs_f64();
        self.results.write(&self.file)?;
        Ok(values)
    }

    /// Ends the run, and returns its results.
    #[must_use]
    pub fn results(self) -> Results {
        self.results
    }
}

/// Joins the values of a measurement to one line.
fn headline(values: &Values) -> String {
    let metrics = crate::results::METRICS.iter();
    let found = metrics.filter_map(|metric| {
        let value = values.get(metric.id)? / metric.unit;
        Some(format!("{} {value:.*}", metric.heading, metric.digits))
    });
    found.collect::<Vec<_>>().join("; ")
}
