//! Writes `docs/explanations/performance.md`, its appendix and its charts from the results of a run.
//!
//! The texts are in the folder `document`. These placeholders are replaced by results: `{{software}}`, `machines`,
//! `table WORK; METRIC; …`, `systems WORK; CASE; METRIC; …` (a table of one case), `plots WORK`, `page` (the size of the
//! web page), `flames` (links to the flame graphs), `median WORK; CASE; SYSTEM; METRIC`, and
//! `compare WORK; CASE; METRIC`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::plots::PLOTS;
use crate::report::{Spread, Table};
use crate::results::{METRICS, Metric, Results};
use crate::systems::{BEFORE, OURS, STREAMS};

/// The text of the document with placeholders for the results.
const SUMMARY: &str = include_str!("document/summary.md");
/// The text of the appendix, which has all tables.
const APPENDIX: &str = include_str!("document/appendix.md");
/// Name of the document without its extension. The folder with the charts has the same name.
const NAME: &str = "performance";

/// Stands in place of a figure after a run that has measured only some kinds of work.
const NOT_MEASURED: &str = "(not measured)";

/// The flame graphs that `bench flame` draws: the file name, and the name of the system.
pub const FLAMES: [(&str, &str); 2] = [("flame-ours.svg", OURS), ("flame-streams.svg", STREAMS)];

/// Writes the document and its appendix to `folder`, and the charts to a folder next to them.
///
/// # Errors
/// A file cannot be written.
pub fn write(results: &Results, folder: &Path) -> Result<()> {
    // Only the output of `bench run` compares releases.
    let results = &mut results.clone();
    results
        .measurements
        .retain(|run| !run.variant.contains(BEFORE));
    let plots = folder.join(NAME);
    fs::create_dir_all(&plots).with_context(|| format!("cannot make {}", plots.display()))?;
    let mut drawn = Vec::new();
    for plot in PLOTS {
        if plot.draw(results, &plots)? {
            drawn.push(plot.name);
        }
    }
    for (template, ending) in [(SUMMARY, ".md"), (APPENDIX, "-appendix.md")] {
        let text = fill(template, |name| match name {
            "flames" => Ok(flames(&plots)),
            _ => part(results, &drawn, name),
        })?;
        let path = folder.join(format!("{NAME}{ending}"));
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Replaces each placeholder `{{name}}` in the template by what `part` returns for the name.
fn fill(template: &str, part: impl Fn(&str) -> Result<String>) -> Result<String> {
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{") {
        let (name, after) = after.split_once("}}").context("a {{ has no }}")?;
        text += before;
        text += &part(name.trim())?;
        rest = after;
    }
    Ok(text + rest)
}

fn part(results: &Results, drawn: &[&str], name: &str) -> Result<String> {
    let (kind, of) = name.split_once(' ').unwrap_or((name, ""));
    Ok(match kind {
        "machines" => machines(results),
        "software" => list(
            results
                .software
                .iter()
                .filter(|(name, _)| *name != OURS)
                .map(|(name, v)| format!("{name} {v}")),
        ),
        "median" => {
            let [work, case, system, metric] = arguments(of)?;
            median(results, (work, case, system), metric)?
        }
        "compare" => compare(results, arguments(of)?)?,
        "table" => table(results, of)?,
        "systems" => systems(results, of)?,
        "plots" => plots(drawn, of),
        "page" => page()?,
        _ => bail!("the template asks for {name}, which does not exist"),
    })
}

fn arguments<const N: usize>(text: &str) -> Result<[&str; N]> {
    let arguments: Vec<_> = text.split("; ").collect();
    let arguments = arguments.try_into().ok();
    arguments.with_context(|| format!("the template has {text:?} instead of {N} arguments"))
}

/// The median of a metric, in the unit and with the digits of its column in the appendix.
fn median(results: &Results, (work, case, system): (&str, &str, &str), id: &str) -> Result<String> {
    let metric = metric(id)?;
    Ok(results.median(work, case, system, id).map_or_else(
        || NOT_MEASURED.to_owned(),
        |median| format!("{:.*}", metric.digits, median / metric.unit),
    ))
}

/// Three cells of a table: the medians of shared-state and Kafka Streams, and the median of their ratios in each round.
fn compare(results: &Results, [work, case, metric]: [&str; 3]) -> Result<String> {
    let ratios = results.each_round().filter_map(|round| {
        let of = |system| round.median(work, case, system, metric);
        Some(of(OURS)? / of(STREAMS)?)
    });
    let ratio = match Spread::of(ratios) {
        Some(Spread { median, .. }) if median < 1.0 => format!("{median:.2}"),
        Some(Spread { median, .. }) => format!("{median:.1}"),
        None => NOT_MEASURED.to_owned(),
    };
    let of = |system| median(results, (work, case, system), metric);
    Ok(format!("{} | {} | {ratio}", of(OURS)?, of(STREAMS)?))
}

fn metric(id: &str) -> Result<&'static Metric> {
    let metric = METRICS.iter().find(|metric| metric.id == id);
    metric.with_context(|| format!("the template asks for the unknown metric {id}"))
}

fn list(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(", ")
}

/// A list of the machines, each with the kinds of work that were measured on it, and their numbers of rounds.
fn machines(results: &Results) -> String {
    let first = format!(
        "{} cores of an {}",
        results.machine.cores, results.machine.processor
    );
    let mut works: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for work in &results.works {
        let later = results
            .later
            .get(work)
            .and_then(|run| run.split_once(", on "));
        let runs = results.measurements.iter().filter(|run| run.work == *work);
        let rounds = runs.map(|run| run.round).max().unwrap_or(0);
        works
            .entry(later.map_or(&first, |(_, machine)| machine))
            .or_default()
            .push(format!("{work} ({rounds})"));
    }
    let mut text = String::new();
    for (machine, works) in works {
        let _ = write!(text, "\n- {machine}: {}", works.join(", "));
    }
    if (results.scale - 1.0).abs() > 1e-9 {
        let _ = write!(
            text,
            "\n- **a trial at {} of the sizes that are named**",
            results.scale
        );
    }
    for failure in &results.failures {
        let step = failure.split(" failed").next().unwrap_or(failure);
        let _ = write!(text, "\n- **no result**: {step}");
    }
    text
}

/// The medians of some metrics. `arguments` are the kind of work and the ids of the metrics. A case is named in its first row.
fn table(results: &Results, arguments: &str) -> Result<String> {
    let mut arguments = arguments.split("; ");
    let work = arguments.next().unwrap_or_default();
    let metrics = arguments.map(metric).collect::<Result<Vec<_>>>()?;
    if results.cases(work).is_empty() {
        return Ok(missing());
    }
    let mut headings = vec!["case", "system"];
    headings.extend(metrics.iter().map(|metric| metric.heading));
    let mut table = Table::new(&headings);
    for case in results.cases(work) {
        let mut label = case.to_owned();
        for system in results.variants(work, case) {
            let is_measured =
                |metric: &&Metric| results.median(work, case, system, metric.id).is_some();
            if !metrics.iter().any(is_measured) {
                continue;
            }
            let mut row = vec![std::mem::take(&mut label), system.to_owned()];
            for metric in &metrics {
                row.push(
                    median(results, (work, case, system), metric.id)?.replace(NOT_MEASURED, ""),
                );
            }
            table.row(row);
        }
    }
    Ok(table.text())
}

/// A row for each system that was measured in a case. `arguments` are the kind of work, the case and the ids of the metrics.
fn systems(results: &Results, arguments: &str) -> Result<String> {
    let mut arguments = arguments.split("; ");
    let work = arguments.next().unwrap_or_default();
    let case = arguments.next().unwrap_or_default();
    let metrics = arguments.map(metric).collect::<Result<Vec<_>>>()?;
    let mut systems = results.variants(work, case);
    systems.retain(|system| !system.contains(BEFORE));
    if systems.is_empty() {
        return Ok(format!("{NOT_MEASURED}\n"));
    }
    let mut headings = vec!["system"];
    headings.extend(metrics.iter().map(|metric| metric.heading));
    let mut table = Table::new(&headings);
    for system in systems {
        let mut row = vec![system.to_owned()];
        for metric in &metrics {
            row.push(median(results, (work, case, system), metric.id)?);
        }
        table.row(row);
    }
    Ok(table.text())
}

/// The size of all files of the web page, as the state service sends them: each one compressed.
fn page() -> Result<String> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../state-service/page");
    let mut bytes = 0;
    for file in fs::read_dir(folder).context(folder)? {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&fs::read(file?.path())?)?;
        bytes += encoder.finish()?.len();
    }
    Ok(format!("{} KB", bytes.div_ceil(1_000)))
}

fn missing() -> String {
    "Not measured.\n".to_owned()
}

/// Links to the flame graphs. They are too large to be shown on the page.
fn flames(folder: &Path) -> String {
    let there = FLAMES
        .iter()
        .filter(|(file, _)| folder.join(file).is_file());
    let lines: String = there
        .map(|(file, system)| format!("- [{system}]({NAME}/{file})\n"))
        .collect();
    if lines.is_empty() { missing() } else { lines }
}

fn plots(drawn: &[&str], work: &str) -> String {
    let own = PLOTS.iter().filter(|plot| plot.is_of(work));
    let own = own.filter(|plot| drawn.contains(&plot.name));
    let lines = own.map(|plot| {
        let name = plot.name;
        format!("[![{name}]({NAME}/{name}.svg)]({NAME}/{name}.svg)\n")
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::sample;

    #[test]
    fn the_template_is_filled() {
        let results = sample(&[("drain", "few", OURS, &[("reports_per_s", 500_000.0)])]);
        let folder = tempfile::tempdir().unwrap();
        write(&results, folder.path()).unwrap();
        let text = fs::read_to_string(folder.path().join("performance-appendix.md")).unwrap();
        assert!(!text.contains("{{"), "{text}");
        assert!(text.contains("| few "), "{text}");
        assert!(text.contains("performance/drain-wall.svg"), "{text}");
        let files = folder.path().join("performance");
        assert!(files.join("drain-wall.svg").is_file());

        // Only flame graphs that `bench flame` has drawn are linked.
        fs::write(files.join(FLAMES[0].0), "").unwrap();
        write(&results, folder.path()).unwrap();
        let text = fs::read_to_string(folder.path().join("performance-appendix.md")).unwrap();
        assert!(text.contains("(performance/flame-ours.svg)"), "{text}");
        assert!(!text.contains("flame-streams"), "{text}");
    }

    #[test]
    fn a_run_that_failed_is_named() {
        let mut results = sample(&[("drain", "few", OURS, &[("cpu_s", 1.0)])]);
        let failure = "drain, many, a, round 1 failed: the start failed:\nits log";
        results.failures.push(failure.to_owned());
        let text = machines(&results);
        let last = text.lines().last();
        assert_eq!(last, Some("- **no result**: drain, many, a, round 1"));
    }

    #[test]
    fn a_ratio_compares_the_systems_within_each_round() {
        let run = |system, values| ("drain", "few", system, values);
        let [one, two, eight] = [1.0, 2.0, 8.0].map(|value| [("cpu_s", value)]);
        let ours = [&one, &two, &eight].map(|values| run(OURS, &values[..]));
        let theirs = [&two, &eight, &one].map(|values| run(STREAMS, &values[..]));
        let mut results = sample(&[ours, theirs].concat());
        for (index, run) in results.measurements.iter_mut().enumerate() {
            run.round = index % 3;
        }
        let cells = part(&results, &[], "compare drain; few; cpu_s").unwrap();
        assert_eq!(cells, "2.0 | 2.0 | 0.50");
    }

    #[test]
    fn the_published_page_is_short_and_has_the_published_results() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/explanations");
        let results = Results::read(&folder.join("performance/results.json")).unwrap();
        let text = fill(SUMMARY, |name| part(&results, &[], name)).unwrap();
        let published = fs::read_to_string(folder.join("performance.md")).unwrap();
        assert_eq!(published, text, "run `bench document`");
        assert!(!text.contains(NOT_MEASURED), "{text}");
        assert!(text.split_whitespace().count() <= 900);
        assert!(text.lines().all(|line| line.matches('|').count() <= 6));
    }

    #[test]
    fn a_template_may_only_ask_for_what_exists() {
        let results = sample(&[("drain", "few", OURS, &[("reports_per_s", 500_000.0)])]);
        for name in ["typo", "compare drain; few", "compare drain; few; typo"] {
            assert!(part(&results, &[], name).is_err(), "{name}");
        }
    }

    #[test]
    fn the_published_appendix_is_short_and_has_one_release() {
        let text = include_str!("../../../docs/explanations/performance-appendix.md");
        assert!(text.split_whitespace().count() <= 3_100);
        assert!(!text.contains(BEFORE));
    }
}
