//! Draws bar charts as SVG. A bar shows the median, and a line the range from the minimum to the maximum. The scale
//! ends at twice the largest median. Otherwise, a single extreme value would make all other bars short.

use std::path::Path;
use std::sync::Once;

use anyhow::{Context as _, Result, anyhow};
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};
use plotters::style::{FontStyle, register_font};

use crate::report::Spread;
use crate::results::Results;
use crate::systems::{OURS, STREAMS};
use crate::work::Work;

/// A font that is embedded, so that charts look the same on each machine. Its licence is in the same folder.
static FONT: &[u8] = include_bytes!("../font/Inter-Regular-latin.ttf");
const FAMILY: &str = "sans-serif";

const WIDTH: i32 = 960;
const BAR: i32 = 18;
const GAP: i32 = 14;
const TOP: i32 = 64;
const BOTTOM: i32 = 20;
/// Horizontal position at which the bars begin, in pixels.
const LEFT: i32 = 340;
/// Length of the longest possible bar, in pixels.
const LENGTH: i32 = 470;

const INK: RGBColor = RGBColor(31, 41, 55);
const OUR_COLOUR: RGBColor = RGBColor(37, 99, 235);
const THEIR_COLOUR: RGBColor = RGBColor(217, 119, 6);
const OTHER_COLOUR: RGBColor = RGBColor(156, 163, 175);

/// A bar chart that shows one metric of one kind of work.
#[derive(Clone, Copy, Debug)]
pub struct Plot {
    /// Name of the SVG file without its extension.
    pub name: &'static str,
    work: Work,
    metric: &'static str,
    title: &'static str,
    digits: usize,
    unit: f64,
}

const fn plot(
    name: &'static str,
    work: Work,
    metric: &'static str,
    title: &'static str,
    digits: usize,
    unit: f64,
) -> Plot {
    Plot {
        name,
        work,
        metric,
        title,
        digits,
        unit,
    }
}

/// All charts that a run draws.
pub const PLOTS: [Plot; 11] = [
    plot(
        "drain-cpu",
        Work::Drain,
        "reports_per_cpu_s",
        "Drain: 1000 reports per CPU second (more is better)",
        0,
        1e3,
    ),
    plot(
        "drain-wall",
        Work::Drain,
        "reports_per_s",
        "Drain: 1000 reports per second (more is better)",
        0,
        1e3,
    ),
    plot(
        "drain-broker",
        Work::Drain,
        "broker_cpu_s_per_million",
        "Drain: CPU seconds of the broker per million reports",
        2,
        1.0,
    ),
    plot(
        "drain-rss",
        Work::Drain,
        "peak_rss_mib",
        "Drain: peak memory, MiB",
        0,
        1.0,
    ),
    plot(
        "idle-rss",
        Work::Idle,
        "steady_rss_mib",
        "Idle: memory, MiB",
        0,
        1.0,
    ),
    plot(
        "latency-p99",
        Work::Latency,
        "p99_ms",
        "Report written to state read: p99, ms",
        0,
        1.0,
    ),
    plot(
        "latency-p50",
        Work::Latency,
        "p50_ms",
        "Report written to state read: p50, ms",
        0,
        1.0,
    ),
    plot(
        "restore",
        Work::Restore,
        "serving_ms",
        "Start to serving, seconds",
        2,
        1e3,
    ),
    plot(
        "takeover",
        Work::Takeover,
        "not_shown_ms",
        "Takeover: seconds until a report shows",
        1,
        1e3,
    ),
    plot(
        "growth",
        Work::Growth,
        "cpu_s_per_million",
        "Cost as things grow: CPU seconds per million reports",
        2,
        1.0,
    ),
    plot(
        "sizes",
        Work::Sizes,
        "cpu_s_per_million",
        "Large states: CPU seconds per million reports",
        1,
        1.0,
    ),
];

/// The bars that belong to one case, each with the name of its system.
struct Group {
    case: String,
    bars: Vec<(String, Spread)>,
}

impl Plot {
    /// Does this chart show a metric of the kind of work with this name?
    #[must_use]
    pub fn is_of(&self, work: &str) -> bool {
        self.work.name() == work
    }

    fn groups(&self, results: &Results) -> Vec<Group> {
        let work = self.work.name();
        let cases = results.cases(work).into_iter().map(|case| {
            let variants = results.variants(work, case).into_iter();
            let bars = variants.filter_map(|variant| {
                let spread = results.spread(work, case, variant, self.metric)?;
                Some((variant.to_owned(), spread.divided_by(self.unit)))
            });
            Group {
                case: case.to_owned(),
                bars: bars.collect(),
            }
        });
        cases.filter(|group| !group.bars.is_empty()).collect()
    }

    /// Draws the chart, and writes it to `folder`. Returns false if the metric was not measured.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn draw(&self, results: &Results, folder: &Path) -> Result<bool> {
        static REGISTERED: Once = Once::new();
        REGISTERED.call_once(|| {
            // This fails only if the font is invalid.
            let _ = register_font(FAMILY, FontStyle::Normal, FONT);
        });
        let groups = self.groups(results);
        if groups.is_empty() {
            return Ok(false);
        }
        let size = (WIDTH.unsigned_abs(), height(&groups).unsigned_abs());
        let path = folder.join(format!("{}.svg", self.name));
        self.onto(&SVGBackend::new(&path, size).into_drawing_area(), &groups)
            .with_context(|| format!("cannot draw {}", path.display()))?;
        Ok(true)
    }

    fn onto<B: DrawingBackend>(
        &self,
        area: &DrawingArea<B, plotters::coord::Shift>,
        groups: &[Group],
    ) -> Result<()> {
        let failed = |error: DrawingAreaErrorKind<B::ErrorType>| anyhow!("{error}");
        let text = |size: i32| (FAMILY, size).into_font().color(&INK);
        area.fill(&WHITE).map_err(failed)?;
        let title = Text::new(self.title, (20, 18), text(22));
        area.draw(&title).map_err(failed)?;
        let greatest = |of: fn(&Spread) -> f64| {
            let bars = groups.iter().flat_map(|group| &group.bars);
            bars.map(|(_, spread)| of(spread))
                .fold(f64::MIN_POSITIVE, f64::max)
        };
        let end = greatest(|spread| spread.max).min(2.0 * greatest(|spread| spread.median));
        #[allow(clippy::cast_possible_truncation)]
        let x = |value: f64| LEFT + (value.min(end) / end * f64::from(LENGTH)).round() as i32;
        let right = Pos::new(HPos::Right, VPos::Center);
        let left = Pos::new(HPos::Left, VPos::Center);
        let mut y = TOP;
        for group in groups {
            area.draw(&Text::new(group.case.as_str(), (20, y), text(16)))
                .map_err(failed)?;
            y += BAR + 4;
            for (variant, spread) in &group.bars {
                let middle = y + BAR / 2;
                let name = Text::new(variant.as_str(), (LEFT - 8, middle), text(16).pos(right));
                area.draw(&name).map_err(failed)?;
                let corners = [(LEFT, y + 1), (x(spread.median), y + BAR - 1)];
                area.draw(&Rectangle::new(corners, colour(variant).filled()))
                    .map_err(failed)?;
                let ends = vec![(x(spread.min), middle), (x(spread.max), middle)];
                area.draw(&PathElement::new(ends, INK.stroke_width(1)))
                    .map_err(failed)?;
                let mut value = format!("{:.*}", self.digits, spread.median);
                if spread.max > end {
                    value += &format!(" (up to {:.*})", self.digits, spread.max);
                }
                let at = (x(spread.max) + 8, middle);
                area.draw(&Text::new(value, at, text(16).pos(left)))
                    .map_err(failed)?;
                y += BAR + 2;
            }
            y += GAP;
        }
        area.present().map_err(failed)
    }
}

fn colour(variant: &str) -> RGBColor {
    if variant.starts_with(OURS) {
        OUR_COLOUR
    } else if variant.starts_with(STREAMS) {
        THEIR_COLOUR
    } else {
        OTHER_COLOUR
    }
}

fn height(groups: &[Group]) -> i32 {
    let group = |group: &Group| {
        let bars = i32::try_from(group.bars.len()).unwrap_or(0);
        BAR + 4 + bars * (BAR + 2) + GAP
    };
    TOP + groups.iter().map(group).sum::<i32>() + BOTTOM
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::sample;

    #[test]
    fn a_plot_is_drawn_with_its_numbers() {
        let results = sample(&[
            ("drain", "few", OURS, &[("reports_per_cpu_s", 800_000.0)]),
            ("drain", "few", STREAMS, &[("reports_per_cpu_s", 90_000.0)]),
        ]);
        let folder = tempfile::tempdir().unwrap();
        assert!(PLOTS[0].draw(&results, folder.path()).unwrap());
        let svg = std::fs::read_to_string(folder.path().join("drain-cpu.svg")).unwrap();
        for text in ["800", "90", OURS, STREAMS] {
            assert!(svg.contains(text), "{text} is missing");
        }
        assert!(!PLOTS[4].draw(&results, folder.path()).unwrap());
    }

    #[test]
    fn one_long_run_leaves_the_others_long_enough_to_compare() {
        let runs = [80.0, 100.0, 5_000.0].map(|ms| [("p99_ms", ms)]);
        let runs = runs
            .each_ref()
            .map(|run| ("latency", "often", OURS, &run[..]));
        let folder = tempfile::tempdir().unwrap();
        assert!(PLOTS[5].draw(&sample(&runs), folder.path()).unwrap());
        let svg = std::fs::read_to_string(folder.path().join("latency-p99.svg")).unwrap();
        assert!(svg.contains("100 (up to 5000)"), "{svg}");
        let half = format!(r#"width="{}""#, LENGTH / 2);
        assert!(svg.contains(&half), "{svg}");
    }
}
