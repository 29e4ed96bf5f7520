//! The values that were measured, with their minimum, median and maximum over several rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::machine::{Machine, Usage};
use crate::report::{Spread, Table, show};

/// The values of one measurement. The key is the id of the metric.
pub type Values = BTreeMap<String, f64>;

/// Computes the metrics of a program that has processed `reports` in `seconds`. The pair has its CPU time in seconds
/// and its peak memory in MiB. `broker` has the broker's CPU time and memory before and after.
#[must_use]
pub fn throughput(
    reports: u64,
    seconds: f64,
    (cpu_s, peak_rss_mib): (f64, u64),
    broker: Option<(Usage, Usage)>,
) -> Values {
    let million = reports as f64 / 1e6;
    let mut values = Values::from([
        ("seconds".to_owned(), seconds),
        ("reports_per_s".to_owned(), reports as f64 / seconds),
        ("cpu_s".to_owned(), cpu_s),
        ("cpu_s_per_million".to_owned(), cpu_s / million),
        ("reports_per_cpu_s".to_owned(), reports as f64 / cpu_s),
        ("peak_rss_mib".to_owned(), peak_rss_mib as f64),
    ]);
    if let Some((before, after)) = broker {
        let taken = after.cpu_s - before.cpu_s;
        values.insert("broker_cpu_s_per_million".to_owned(), taken / million);
    }
    values
}

/// A metric, and how tables show it.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Id of the metric in files with results.
    pub id: &'static str,
    /// Heading of the metric's column in tables.
    pub heading: &'static str,
    /// Number of decimal places in tables.
    pub digits: usize,
    /// In tables, values are divided by this number.
    pub unit: f64,
}

const fn metric(id: &'static str, heading: &'static str, digits: usize, unit: f64) -> Metric {
    Metric {
        id,
        heading,
        digits,
        unit,
    }
}

/// All metrics, in the order of the columns. A table only has the columns for which there are values.
pub const METRICS: &[Metric] = &[
    metric("reports_per_s", "1000 reports/s", 0, 1e3),
    metric("cpu_s_per_million", "CPU-s per million", 2, 1.0),
    metric("instructions", "1000 instructions", 0, 1e3),
    metric("warm_cpu_s_per_million", "second half of it", 2, 1.0),
    metric("reports_per_cpu_s", "1000 reports/CPU-s", 0, 1e3),
    metric(
        "broker_cpu_s_per_million",
        "broker CPU-s per million",
        2,
        1.0,
    ),
    metric("all_cpu_s_per_million", "all CPU-s per million", 1, 1.0),
    metric(
        "changelog_per_report",
        "bytes of changelog a report",
        0,
        1.0,
    ),
    metric("jit_cpu_s_per_million", "own JIT, included", 2, 1.0),
    metric(
        "broker_jit_cpu_s_per_million",
        "broker JIT, excluded",
        2,
        1.0,
    ),
    metric("from_s", "measured from second", 0, 1.0),
    metric("slowest_write_ms", "slowest write, ms", 0, 1.0),
    metric("p50_ms", "p50, ms", 1, 1.0),
    metric("p95_ms", "p95, ms", 1, 1.0),
    metric("p99_ms", "p99, ms", 1, 1.0),
    metric("p999_ms", "p99.9, ms", 1, 1.0),
    metric("requests_per_s", "requests/s", 0, 1.0),
    metric("requests_per_cpu_s", "requests/CPU-s", 0, 1.0),
    metric("changed_ms", "changed list, ms", 0, 1.0),
    metric("same_ms", "same list, ms", 1, 1.0),
    metric("not_modified_ms", "status 304, ms", 1, 1.0),
    metric("crowd_ms", "100 clients at once, ms", 0, 1.0),
    metric("quiet_alarm_ms", "slowest alarm before, ms", 0, 1.0),
    metric("slowest_alarm_ms", "slowest alarm, ms", 0, 1.0),
    metric("growth_mib", "growth of RSS, MiB", 0, 1.0),
    metric("answer_bytes", "bytes of an answer", 0, 1.0),
    metric("mails_per_s", "mails/s", 0, 1.0),
    metric("serving_ms", "serving after, ms", 0, 1.0),
    metric("after_kill_s", "serving after a kill, s", 1, 1.0),
    metric("from_nothing_s", "without its store, s", 1, 1.0),
    metric("records", "changelog records read, 1000", 0, 1e3),
    metric("records_per_s", "1000 records/s", 0, 1e3),
    metric("records_per_cpu_s", "1000 records/CPU-s", 0, 1e3),
    metric("no_answer_ms", "no answer, ms", 0, 1.0),
    metric("not_shown_ms", "report not shown, ms", 0, 1.0),
    metric("detected_ms", "detected, ms", 0, 1.0),
    metric("planned_ms", "planned, ms", 0, 1.0),
    metric("fenced_ms", "fenced, ms", 0, 1.0),
    metric("caught_up_ms", "caught up, ms", 0, 1.0),
    metric("stale_answers", "stale answers", 0, 1.0),
    metric("reads_answered", "reads answered, %", 1, 0.01),
    metric("writes_applied", "writes applied, %", 1, 0.01),
    metric("write_p50_ms", "median write, ms", 0, 1.0),
    metric("readable_s", "readable after kill -9, s", 2, 1.0),
    metric("readable_target_s", "target, s", 2, 1.0),
    metric("seconds", "wall time, s", 1, 1.0),
    metric("cpu_s", "CPU, s", 1, 1.0),
    metric("broker_cpu_s", "broker CPU, s", 1, 1.0),
    metric("core_percent", "% of a core", 1, 0.01),
    metric("broker_core_percent", "broker, % of a core", 1, 0.01),
    metric("broker_extra_percent", "of it for the instance", 1, 0.01),
    metric("own_rss_mib", "RSS without files, MiB", 0, 1.0),
    metric("stolen_percent", "taken by others, % of a core", 1, 0.01),
    metric("peak_rss_mib", "peak RSS, MiB", 0, 1.0),
    metric("steady_rss_mib", "steady RSS, MiB", 0, 1.0),
    metric("store_mib", "store, MiB", 0, 1.0),
    metric("changelog_records", "changelog records, 1000", 0, 1e3),
    metric("changelog_bytes", "bytes of one", 0, 1.0),
    metric("state_records", "states, 1000", 0, 1e3),
    metric("state_bytes", "bytes of one", 0, 1.0),
];

/// The values of one system in one case and one round.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// Name of the kind of work, such as `drain`.
    pub work: String,
    /// Name of the case, such as `100,000 objects`.
    pub case: String,
    /// Name of the measured system with its settings.
    pub variant: String,
    /// Number of the round. The first one is 1.
    pub round: usize,
    /// The measured values. The key is the id of the metric.
    pub values: Values,
}

/// Name of a measurement, as `--match` sees it. The text of a failure begins with it.
pub(crate) fn step_name(work: &str, case: &str, variant: &str, round: usize) -> String {
    format!("{work}, {case}, {variant}, round {round}")
}

/// The results of one `bench run`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Results {
    /// When the run began, such as `2026-01-31T12:00:00Z`.
    pub at: String,
    /// Duration of the run in seconds, up to the last measurement.
    pub took_s: f64,
    /// The machine on which the run took place.
    pub machine: Machine,
    /// Versions of the measured software. The key is its name.
    pub software: BTreeMap<String, String>,
    /// Highest number of rounds that were requested for a kind of work.
    pub rounds: usize,
    /// Size of the run compared with a full one: 1 for a full run, less for a trial.
    pub scale: f64,
    /// Names of the kinds of work that were requested.
    pub works: Vec<String>,
    /// Settings of each measured system. The key contains the kind of work and the system, and the case if its settings
    /// differ.
    pub settings: BTreeMap<String, BTreeMap<String, String>>,
    /// All successful measurements.
    pub measurements: Vec<Measurement>,
    /// All failed measurements, each with its reason.
    pub failures: Vec<String>,
    /// Kinds of work that come from another run, with its date and machine.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub later: BTreeMap<String, String>,
}

impl Results {
    /// Reads the results of a run from a file.
    ///
    /// # Errors
    /// The file cannot be read, or has no results.
    pub fn read(path: &Path) -> Result<Self> {
        let what = || format!("cannot read {}", path.display());
        let text = fs::read_to_string(path).with_context(what)?;
        serde_json::from_str(&text).with_context(what)
    }

    /// Writes the results to a file. If the program is interrupted, the file still has its old content.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, path: &Path) -> Result<()> {
        let what = || format!("cannot write {}", path.display());
        let text = serde_json::to_string_pretty(self)?;
        let new = path.with_extension("json.new");
        fs::write(&new, text + "\n").with_context(what)?;
        fs::rename(&new, path).with_context(what)
    }

    /// Adds another part of the same run. A step that both parts have is taken from `other`.
    ///
    /// # Errors
    /// The other part had other sizes, or another processor.
    pub fn combine(&mut self, other: Self) -> Result<()> {
        ensure!(
            (other.scale - self.scale).abs() < 1e-9
                && other.machine.processor == self.machine.processor,
            "the runs differ in their scale or processor"
        );
        let name = |run: &Measurement| step_name(&run.work, &run.case, &run.variant, run.round);
        for new in other.measurements {
            let failed = format!("{} failed", name(&new));
            self.failures.retain(|text| !text.starts_with(&failed));
            self.measurements.retain(|old| name(old) != name(&new));
            if !self.works.contains(&new.work) {
                self.works.push(new.work.clone());
            }
            self.measurements.push(new);
        }
        self.rounds = self.rounds.max(other.rounds);
        self.settings.extend(other.settings);
        self.failures.extend(other.failures);
        Ok(())
    }

    /// Takes over the results and failures of a later run. If that has measured only a part of a kind of work, the rest is
    /// removed, so that no table mixes releases, methods or machines.
    ///
    /// # Errors
    /// The later run had other sizes.
    pub fn update(&mut self, mut later: Self) -> Result<()> {
        let is_trial = (later.scale - self.scale).abs() > 1e-9;
        ensure!(!is_trial, "the later run was a trial");
        later
            .works
            .retain(|work| later.measurements.iter().any(|run| run.work == *work));
        self.remove(&later.works);
        for work in &later.works {
            self.later.insert(work.clone(), later.origin(work));
            if !self.works.contains(work) {
                self.works.push(work.clone());
            }
        }
        self.measurements.extend(later.measurements);
        self.settings.extend(later.settings);
        self.failures.extend(later.failures);
        Ok(())
    }

    /// Takes over the kinds of work that only the `published` results have.
    ///
    /// # Errors
    /// The runs had different sizes.
    pub fn complete_from(&mut self, mut published: Self) -> Result<()> {
        published.remove(&self.works);
        self.update(published)
    }

    fn remove(&mut self, works: &[String]) {
        let stays = |work: &str| works.iter().all(|gone| gone != work);
        self.measurements.retain(|run| stays(&run.work));
        self.settings.retain(|key, _| stays(work_of(key)));
        self.failures.retain(|text| stays(work_of(text)));
    }

    /// When and where a kind of work was measured.
    fn origin(&self, work: &str) -> String {
        let (cores, processor) = (self.machine.cores, &self.machine.processor);
        let own = || format!("{}, on {cores} cores of an {processor}", self.day());
        self.later.get(work).cloned().unwrap_or_else(own)
    }

    /// The date on which the run began, such as `2026-01-31`.
    #[must_use]
    pub fn day(&self) -> &str {
        self.at.split('T').next().unwrap_or_default()
    }

    /// Stores the settings of a measured system. If a case has other settings than the earlier ones, its settings are
    /// stored separately.
    pub fn keep_settings(
        &mut self,
        (work, case, variant): (&str, &str, &str),
        settings: BTreeMap<String, String>,
    ) {
        let known = self.settings.get(&format!("{work}: {variant}"));
        let of = match known.is_none_or(|known| *known == settings) {
            true => work.to_owned(),
            false => format!("{work}, {case}"),
        };
        self.settings.insert(format!("{of}: {variant}"), settings);
    }

    /// Splits the results by round.
    pub fn each_round(&self) -> impl Iterator<Item = Self> {
        let rounds: BTreeSet<usize> = self.measurements.iter().map(|run| run.round).collect();
        rounds.into_iter().map(|round| {
            let runs = self.measurements.iter().filter(|run| run.round == round);
            Self {
                measurements: runs.cloned().collect(),
                ..self.clone()
            }
        })
    }

    /// The measurements of one system in one case of a kind of work, from all rounds.
    pub fn runs<'r>(
        &'r self,
        work: &'r str,
        case: &'r str,
        variant: &'r str,
    ) -> impl Iterator<Item = &'r Measurement> {
        self.measurements
            .iter()
            .filter(move |run| run.work == work && run.case == case && run.variant == variant)
    }

    /// Minimum, median and maximum of a metric over all rounds; `None` if it was not measured.
    #[must_use]
    pub fn spread(&self, work: &str, case: &str, variant: &str, id: &str) -> Option<Spread> {
        let runs = self.runs(work, case, variant);
        Spread::of(runs.filter_map(|run| run.values.get(id).copied()))
    }

    /// The median of a metric over all rounds; `None` if it was not measured.
    #[must_use]
    pub fn median(&self, work: &str, case: &str, variant: &str, id: &str) -> Option<f64> {
        Some(self.spread(work, case, variant, id)?.median)
    }

    /// The cases of a kind of work, in the order in which they were first measured.
    #[must_use]
    pub fn cases(&self, work: &str) -> Vec<&str> {
        let runs = self.measurements.iter().filter(|run| run.work == work);
        in_order(runs.map(|run| run.case.as_str()))
    }

    /// The systems that were measured in a case, in the order in which they were first measured.
    #[must_use]
    pub fn variants(&self, work: &str, case: &str) -> Vec<&str> {
        let of_case = |run: &&Measurement| run.work == work && run.case == case;
        let runs = self.measurements.iter().filter(of_case);
        in_order(runs.map(|run| run.variant.as_str()))
    }

    /// A table of one kind of work. It has a row for each system in each case.
    #[must_use]
    pub fn table(&self, work: &str) -> Table {
        let own = |run: &&Measurement| run.work == work;
        let has = |metric: &&Metric| {
            let mut runs = self.measurements.iter().filter(own);
            runs.any(|run| run.values.contains_key(metric.id))
        };
        let metrics: Vec<_> = METRICS.iter().filter(has).collect();
        let mut headings = vec!["case", "system"];
        headings.extend(metrics.iter().map(|metric| metric.heading));
        let mut table = Table::new(&headings);
        for case in self.cases(work) {
            for variant in self.variants(work, case) {
                let mut row = vec![case.to_owned(), variant.to_owned()];
                row.extend(metrics.iter().map(|metric| {
                    let spread = self.spread(work, case, variant, metric.id);
                    show(
                        spread.map(|spread| spread.divided_by(metric.unit)),
                        metric.digits,
                    )
                }));
                table.row(row);
            }
        }
        table
    }
}

/// The kind of work with which a key of the settings, or a failure, begins.
fn work_of(text: &str) -> &str {
    text.split([',', ':']).next().unwrap_or_default()
}

fn in_order<'t>(names: impl Iterator<Item = &'t str>) -> Vec<&'t str> {
    let mut found = Vec::new();
    for name in names {
        if !found.contains(&name) {
            found.push(name);
        }
    }
    found
}

/// Kind of work, case, system and values of a measurement in a test.
#[cfg(test)]
type Sample<'s> = (&'s str, &'s str, &'s str, &'s [(&'s str, f64)]);

/// Creates results for a test.
#[cfg(test)]
pub(crate) fn sample(runs: &[Sample<'_>]) -> Results {
    Results {
        at: "2026-01-01T00:00:00Z".into(),
        took_s: 60.0,
        machine: Machine::this(),
        software: BTreeMap::new(),
        rounds: 1,
        scale: 1.0,
        works: in_order(runs.iter().map(|run| run.0))
            .iter()
            .map(|&work| work.to_owned())
            .collect(),
        settings: BTreeMap::new(),
        measurements: runs
            .iter()
            .map(|(work, case, variant, values)| Measurement {
                work: (*work).into(),
                case: (*case).into(),
                variant: (*variant).into(),
                round: 1,
                values: values.iter().map(|(id, v)| ((*id).into(), *v)).collect(),
            })
            .collect(),
        failures: Vec::new(),
        later: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_run_replaces_what_it_has_measured() {
        let value = |results: &Results, work| results.median(work, "few", "a", "p50_ms");
        let run = |work, value| sample(&[(work, "few", "a", &[("p50_ms", value)])]);
        let mut results = run("drain", 1.0);
        results.rounds = 3;
        results.update(run("requests", 2.0)).unwrap();
        let mut later = run("requests", 3.0);
        later.at = "2026-01-02T00:00:00Z".into();
        results.update(later.clone()).unwrap();
        assert_eq!(value(&results, "drain"), Some(1.0));
        assert_eq!(value(&results, "requests"), Some(3.0));
        assert!(results.later["requests"].starts_with("2026-01-02, on "));
        assert_eq!(results.works, ["drain", "requests"]);
        later.scale = 0.1;
        assert!(results.update(later).is_err());
    }

    #[test]
    fn a_whole_run_keeps_the_published_work_that_is_not_part_of_it() {
        let run = |work, case| sample(&[(work, case, "a", &[("cpu_s", 1.0)])]);
        let (mut published, mut sizes) = (run("drain", "old"), run("sizes", "old"));
        sizes.machine.processor = "older processor".into();
        published.update(sizes).unwrap();
        let mut results = run("drain", "new");
        results.complete_from(published).unwrap();
        assert_eq!(results.cases("drain"), ["new"]);
        assert_eq!(results.cases("sizes"), ["old"]);
        assert!(results.origin("sizes").ends_with("older processor"));
        assert!(!results.later.contains_key("drain"));
    }

    #[test]
    fn the_parts_of_a_run_replace_all_older_cases_of_their_work() {
        let run = |case| sample(&[("fleet", case, "a", &[("cpu_s", 1.0)])]);
        let (mut results, mut later) = (run("old"), run("first"));
        for case in ["second", "third"] {
            later
                .failures
                .push(format!("{} failed", step_name("fleet", case, "a", 1)));
        }
        later.combine(run("second")).unwrap();
        results.update(later).unwrap();
        assert_eq!(results.cases("fleet"), ["first", "second"]);
        assert_eq!(results.failures, ["fleet, third, a, round 1 failed"]);
    }

    #[test]
    fn a_table_has_a_row_for_each_variant_and_the_columns_that_were_measured() {
        let results = sample(&[
            ("drain", "few", "a", &[("reports_per_s", 1_000_000.0)]),
            ("drain", "few", "b", &[("cpu_s_per_million", 10.5)]),
            ("drain", "few", "a", &[("reports_per_s", 3_000_000.0)]),
            ("other", "x", "a", &[("p50_ms", 1.0)]),
        ]);
        let text = results.table("drain").text();
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 4, "{text}");
        assert!(
            lines[0].contains("1000 reports/s") && !lines[0].contains("p50"),
            "{text}"
        );
        assert!(lines[2].contains("1000 / 2000 / 3000"), "{text}");
        assert!(lines[3].contains("10.50"), "{text}");
    }

    #[test]
    fn a_case_with_settings_of_its_own_has_them_told() {
        let mut results = sample(&[]);
        for (case, value) in [
            ("slow", "1"),
            ("fast", "2"),
            ("slow", "1"),
            ("as slow", "1"),
        ] {
            let settings = [("threads".to_owned(), value.to_owned())].into();
            results.keep_settings(("drain", case, "a"), settings);
        }
        let told = results.settings.iter();
        let told: Vec<_> = told
            .map(|(of, s)| (of.as_str(), s["threads"].as_str()))
            .collect();
        assert_eq!(told, [("drain, fast: a", "2"), ("drain: a", "1")]);
    }

    #[test]
    fn results_come_back_from_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("results.json");
        // With an inexact parser, the last digit of this number would change.
        let results = sample(&[("drain", "few", "a", &[("cpu_s", 13.549_999_999_999_999)])]);
        results.write(&path).unwrap();
        let read = Results::read(&path).unwrap();
        assert_eq!(read.measurements, results.measurements);
        assert!(Results::read(folder.path()).is_err());
    }
}
