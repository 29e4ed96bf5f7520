//! The performance targets, and whether they are met. Each ratio compares both systems in the same round, because the
//! machine can be slower in another round.

use crate::report::{Spread, Table};
use crate::results::Results;
use crate::systems::{BEFORE, OURS, STREAMS, STREAMS_IN_MEMORY};
use crate::work::logs::{cases, tools::DUCKDB};
use crate::work::sizes::{LARGE_MIB, LARGEST_MIB};
use crate::work::{
    comparison, distance, drain, events, export, fleet, growth, idle, instructions, latency,
    notifier, posts, requests, restore, sensors, sizes, takeover, uneven,
};

const MAX_SHARE_OF_BEFORE: f64 = 1.05;

const CPU: &str = "cpu_s_per_million";
const WARM_CPU: &str = "warm_cpu_s_per_million";

/// What a measured number must fulfil.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bound {
    /// The number must be at least this.
    AtLeast(f64),
    /// The number must be at most this.
    AtMost(f64),
    /// The number must be less than this.
    Below(f64),
}

impl Bound {
    /// Returns whether the number fulfils this condition.
    #[must_use]
    pub fn keeps(self, number: f64) -> bool {
        match self {
            Self::AtLeast(bound) => number >= bound,
            Self::AtMost(bound) => number <= bound,
            Self::Below(bound) => number < bound,
        }
    }

    fn text(self) -> String {
        match self {
            Self::AtLeast(bound) => format!("at least {bound}"),
            Self::AtMost(bound) => format!("at most {bound}"),
            Self::Below(bound) => format!("below {bound}"),
        }
    }
}

/// A performance target. Most of them compare shared-state with Kafka Streams.
#[derive(Clone, Copy)]
pub struct Target {
    /// Name of the target. A run prints it with the measured number.
    pub id: &'static str,
    /// Says what is measured.
    pub what: &'static str,
    /// What the measured number must fulfil.
    pub bound: Bound,
    /// Computes the number from the results of one round. `None` if a measurement is missing.
    number: fn(&Results) -> Option<f64>,
}

impl Target {
    /// Name of the kind of work that must be measured for this target.
    fn work(&self) -> &'static str {
        match self.id.split_once('-') {
            Some(("start", _)) => "restore",
            Some((work, _)) => work,
            None => self.id,
        }
    }

    /// The numbers of all rounds. The median decides whether the target is met. Returns `None` if nothing was measured.
    #[must_use]
    pub fn numbers(&self, results: &Results) -> Option<Spread> {
        let numbers = results
            .each_round()
            .filter_map(|round| (self.number)(&round));
        Spread::of(numbers.filter(|number| number.is_finite()))
    }
}

const fn target(
    id: &'static str,
    what: &'static str,
    bound: Bound,
    number: fn(&Results) -> Option<f64>,
) -> Target {
    Target {
        id,
        what,
        bound,
        number,
    }
}

/// The median of shared-state, divided by that of Kafka Streams.
fn times(results: &Results, work: &str, case: &str, metric: &str) -> Option<f64> {
    let of = |variant| results.median(work, case, variant, metric);
    Some(of(OURS)? / of(STREAMS)?)
}

/// The median of shared-state, divided by that of the earlier release.
fn share(results: &Results, work: &str, case: &str, metric: &str) -> Option<f64> {
    let of = |variant| results.median(work, case, variant, metric);
    Some(of(OURS)? / of(BEFORE)?)
}

/// The CPU time of Kafka Streams in memory, divided by that of shared-state.
fn lead(results: &Results, work: &str, case: &str) -> Option<f64> {
    let of = |variant| results.median(work, case, variant, CPU);
    Some(of(STREAMS_IN_MEMORY)? / of(OURS)?)
}

fn restored(results: &Results, metric: &str) -> Option<f64> {
    let case = restore::Store::None.case(restore::SIZES[1].1);
    times(results, "restore", &case, metric)
}

/// The larger number of the two commands. `number` gets a metric for the small state and for the large one.
fn of_exports(results: &Results, metric: &str, number: fn(f64, f64) -> f64) -> Option<f64> {
    let [export, import] = export::COMMANDS.map(|(command, _)| {
        let [few, many] = export::SIZES
            .map(|(_, size)| results.median("export", &format!("{size}, {command}"), OURS, metric));
        Some(number(few?, many?))
    });
    Some(export?.max(import?))
}

/// All targets, in the order in which a run prints them. The shares of the earlier release are set for 0.9.
pub const TARGETS: &[Target] = &[
    target(
        "fleet-one-lead",
        "live fleet on one instance: CPU time of Kafka Streams in memory, as a multiple of ours",
        Bound::AtLeast(2.0),
        |r| lead(r, "fleet", fleet::ONE_EVEN),
    ),
    target(
        "fleet-two-lead",
        "the same on two instances with standbys",
        Bound::AtLeast(2.0),
        |r| lead(r, "fleet", fleet::TWO_EVEN),
    ),
    target(
        "source-lead",
        "the same for a source topic",
        Bound::AtLeast(2.0),
        |r| lead(r, "source", drain::FEW_FRESH),
    ),
    target(
        "uneven-expiry-lead",
        "the same for a mass expiry",
        Bound::AtLeast(1.0),
        |r| lead(r, "uneven", uneven::MASS_EXPIRY),
    ),
    target(
        "posts-alertmanager",
        "one report in a request, 32 connections: CPU time as a share of an Alertmanager",
        Bound::AtMost(1.0),
        |r| {
            let of = |variant| r.median("posts", posts::SINGLE[2].name, variant, CPU);
            Some(of(OURS)? / of(posts::ALERTMANAGER)?)
        },
    ),
    target(
        "posts-32-before",
        "the same as a share of the earlier release",
        Bound::AtMost(0.6),
        |r| share(r, "posts", posts::SINGLE[2].name, CPU),
    ),
    target(
        "posts-4-before",
        "the same with 4 connections",
        Bound::AtMost(0.75),
        |r| share(r, "posts", posts::SINGLE[1].name, CPU),
    ),
    target(
        "posts-1-before",
        "the same with 1 connection",
        Bound::AtMost(0.6),
        |r| share(r, "posts", posts::SINGLE[0].name, CPU),
    ),
    target(
        "posts-responses-before",
        "responses on that connection, as a multiple of the earlier release",
        Bound::AtLeast(4.0),
        |r| share(r, "posts", posts::SINGLE[0].name, "requests_per_s"),
    ),
    target(
        "notifier-idle",
        "CPU time of an idle notifier with 50,000 open alarms, as a multiple of that with 500",
        Bound::AtMost(1.5),
        |r| {
            let of = |(case, _)| r.median("notifier", case, notifier::NAME, "core_percent");
            Some(of(notifier::IDLE[1])? / of(notifier::IDLE[0])?)
        },
    ),
    target(
        "drain-100k-cpu",
        "drain of 100,000 objects, reports per CPU second",
        Bound::AtLeast(10.0),
        |r| times(r, "drain", drain::FEW, "reports_per_cpu_s"),
    ),
    target(
        "drain-100k-cpu-warm",
        "the same against the second half of Kafka Streams' drain",
        Bound::AtLeast(6.0),
        |r| {
            let streams = r.median("drain", drain::FEW, STREAMS, "warm_cpu_s_per_million")?;
            Some(streams / r.median("drain", drain::FEW, OURS, "cpu_s_per_million")?)
        },
    ),
    target(
        "drain-2m-cpu",
        "drain of 2,000,000 objects, reports per CPU second",
        Bound::AtLeast(6.0),
        |r| times(r, "drain", drain::MANY, "reports_per_cpu_s"),
    ),
    target(
        "drain-2m-cpu-memory",
        "the same against the second half of Kafka Streams in memory",
        Bound::AtLeast(3.0),
        |r| {
            let of = |variant, metric| r.median("drain", drain::MANY, variant, metric);
            Some(of(STREAMS_IN_MEMORY, "warm_cpu_s_per_million")? / of(OURS, CPU)?)
        },
    ),
    target(
        "drain-100k-wall",
        "drain of 100,000 objects, reports per second",
        Bound::AtLeast(7.0),
        |r| times(r, "drain", drain::FEW, "reports_per_s"),
    ),
    target(
        "drain-peak-rss",
        "peak memory of that drain",
        Bound::AtMost(0.25),
        |r| times(r, "drain", drain::FEW, "peak_rss_mib"),
    ),
    target(
        "idle-rss",
        "memory of an idle instance",
        Bound::AtMost(0.2),
        |r| {
            // Mapped files count only in results that do not tell them apart.
            let of = |metric| times(r, "idle", idle::CASE, metric);
            of("own_rss_mib").or_else(|| of("steady_rss_mib"))
        },
    ),
    target(
        "drain-broker-cpu",
        "CPU of the broker per million reports of that drain",
        Bound::AtMost(0.5),
        |r| times(r, "drain", drain::FEW, "broker_cpu_s_per_million"),
    ),
    target(
        "latency-100ms-p99",
        "report to state, p99, committing every 100 ms",
        Bound::AtMost(0.75),
        |r| times(r, "latency", latency::CASES[0].name, "p99_ms"),
    ),
    target(
        "latency-10ms-p99-ms",
        "report to state, p99 in ms, committing every 10 ms",
        Bound::Below(45.0),
        |r| r.median("latency", latency::CASES[1].name, OURS, "p99_ms"),
    ),
    target(
        "restore-2m-cpu",
        "restore of 2,000,000 objects from nothing, changelog records per CPU second",
        Bound::AtLeast(3.3),
        |r| restored(r, "records_per_cpu_s"),
    ),
    target(
        "restore-2m-wall",
        "the same, changelog records per second",
        Bound::AtLeast(3.5),
        |r| restored(r, "records_per_s"),
    ),
    target(
        "start-100k",
        "start with its own store to serving, 100,000 objects",
        Bound::AtMost(0.25),
        |r| started(r, restore::SIZES[0].1),
    ),
    target(
        "start-2m",
        "start with its own store to serving, 2,000,000 objects",
        Bound::AtMost(0.25),
        |r| started(r, restore::SIZES[1].1),
    ),
    target(
        "takeover-read-s",
        "takeover with a standby, defaults: seconds without an answer",
        Bound::AtMost(3.0),
        |r| Some(r.median("takeover", takeover::CASE, takeover::OURS, "no_answer_ms")? / 1e3),
    ),
    target(
        "takeover-write-s",
        "takeover with a standby, defaults: seconds until a report shows",
        Bound::AtMost(3.0),
        |r| Some(r.median("takeover", takeover::CASE, takeover::OURS, "not_shown_ms")? / 1e3),
    ),
    target(
        "distance-unanswered",
        "up to 250 ms from Kafka: % of reads or writes that fail, at worst",
        Bound::AtMost(0.0),
        |r| {
            distance::worst(r, |of| {
                Some(100.0 * (1.0 - of("reads_answered")?.min(of("writes_applied")?)))
            })
        },
    ),
    target(
        "distance-takeover",
        "the same: takeover as a multiple of 2.5 s plus ten round trips, at worst",
        Bound::AtMost(1.0),
        |r| distance::worst(r, |of| Some(of("readable_s")? / of("readable_target_s")?)),
    ),
    target(
        "growth-agents",
        "cost per report with 1,000 agents of an object, as a multiple of that with 10",
        Bound::Below(2.0),
        |r| {
            let cost = |case| r.median("growth", case, OURS, "cpu_s_per_million");
            Some(cost(growth::AGENTS[1].1)? / cost(growth::AGENTS[0].1)?)
        },
    ),
    target(
        "requests-owner",
        "reads at the owner per CPU second, as a multiple of a bare axum server",
        Bound::AtLeast(0.6),
        |r| answered(r, requests::OWNER),
    ),
    target(
        "requests-forwarded",
        "the same for reads at another instance, with the CPU time of both",
        Bound::AtLeast(0.25),
        |r| answered(r, requests::FORWARDED),
    ),
    target(
        "uneven-write-ms",
        "slowest write during a mass expiry, in ms",
        Bound::Below(200.0),
        |r| r.median("uneven", uneven::MASS_EXPIRY, OURS, "slowest_write_ms"),
    ),
    target(
        "distance-write",
        "round trips of a write, 100 ms from Kafka",
        Bound::AtMost(5.5),
        |r| Some(r.median("distance", &distance::case(100), OURS, "write_p50_ms")? / 100.0),
    ),
    target(
        "latency-100ms-p95",
        "report to state, p95, with the default commit interval",
        Bound::AtMost(1.0),
        |r| times(r, "latency", latency::CASES[0].name, "p95_ms"),
    ),
    target(
        "sensors-cpu",
        "JSON of three sensors: CPU time for a record, as a share of Kafka Streams with its faster heap",
        Bound::AtMost(0.5),
        |r| Some(of_sensors(r, OURS, CPU)? / least_of_heaps(r, CPU)?),
    ),
    target(
        "sensors-cpu-warm",
        "the same in the second half, when the JVM is warm",
        Bound::AtMost(0.5),
        |r| Some(of_sensors(r, OURS, WARM_CPU)? / least_of_heaps(r, WARM_CPU)?),
    ),
    target(
        "sensors-memory",
        "peak memory, as a share of Kafka Streams with the smaller heap that runs at full speed",
        Bound::AtMost(0.333),
        |r| {
            let of = |variant| of_sensors(r, variant, "peak_rss_mib");
            Some(of(OURS)? / of(smallest_fast_heap(r)?)?)
        },
    ),
    target(
        "comparison-memory",
        "comparison of 10,000,000 objects in one partition: peak memory, as a share of --memory-mb",
        Bound::AtMost(1.0),
        |r| {
            let peak_mib = r.median("comparison", comparison::CASE, OURS, "peak_rss_mib")?;
            Some(peak_mib / comparison::MEMORY_MB as f64)
        },
    ),
    target(
        "export-growth",
        "export and import: CPU time for each of 2,000,000 objects against 200,000, the worse of the two",
        Bound::AtMost(1.5),
        |r| of_exports(r, CPU, |few, many| many / few),
    ),
    target(
        "export-memory",
        "their peak memory, as a share of --memory-mb",
        Bound::AtMost(1.0),
        |r| {
            of_exports(r, "peak_rss_mib", |few, many| {
                few.max(many) / f64::from(export::MEMORY_MB)
            })
        },
    ),
    target(
        "events-growth",
        "events about one site: CPU time for each of 100,000 against 10,000",
        Bound::AtMost(2.0),
        |r| of_events(r, CPU),
    ),
    target(
        "events-memory",
        "the same for the peak memory",
        Bound::AtMost(1.1),
        |r| of_events(r, "peak_rss_mib"),
    ),
    target(
        "logs-edges",
        "instructions for a line with 64 edges, as a multiple of 2 edges",
        Bound::AtMost(2.0),
        |r| {
            of_logs(
                r,
                cases::MANY_EDGES,
                cases::MODSECURITY,
                instructions::METRIC,
            )
        },
    ),
    target(
        "logs-duckdb",
        "CPU time for an access log, as a multiple of DuckDB",
        Bound::AtMost(2.0),
        |r| {
            let of = |variant| r.median("logs", cases::ACCESS, variant, CPU);
            Some(of(OURS)? / of(DUCKDB)?)
        },
    ),
    target(
        "logs-memory",
        "peak memory for 1 GB of ModSecurity's log against 100 MB",
        Bound::AtMost(1.2),
        |r| of_logs(r, cases::LONG, cases::MODSECURITY, "peak_rss_mib"),
    ),
    target(
        "logs-access-memory",
        "the same for an access log",
        Bound::AtMost(1.2),
        |r| of_logs(r, cases::LONG_ACCESS, cases::ACCESS, "peak_rss_mib"),
    ),
    target(
        "sizes-2m-peer",
        "CPU of a fleet of 2,000,000 objects against Kafka Streams in memory, without its compiler",
        Bound::Below(1.0),
        |r| fleet_against_peer(r, sizes::LARGE, LARGE_MIB),
    ),
    target(
        "sizes-4m-peer",
        "the same with 4,000,000",
        Bound::Below(1.0),
        |r| fleet_against_peer(r, sizes::LARGEST, LARGEST_MIB),
    ),
];

fn fleet_against_peer(results: &Results, case: &str, memory_mib: u32) -> Option<f64> {
    let ours = results.median("sizes", case, &sizes::name_in(OURS, memory_mib), CPU)?;
    let peer = |metric| results.median("sizes", case, STREAMS_IN_MEMORY, metric);
    Some(ours / (peer(CPU)? - peer("jit_cpu_s_per_million").unwrap_or(0.0)))
}

fn of_sensors(results: &Results, variant: &str, metric: &str) -> Option<f64> {
    results.median("sensors", sensors::CASE, variant, metric)
}

/// The lowest value that Kafka Streams has with one of its heaps.
fn least_of_heaps(results: &Results, metric: &str) -> Option<f64> {
    let values = sensors::HEAPS.iter();
    let values = values.filter_map(|(name, _)| of_sensors(results, name, metric));
    values.reduce(f64::min)
}

/// The variant of Kafka Streams with the smallest heap that costs at most 10 % more CPU time than the fastest one.
fn smallest_fast_heap(results: &Results) -> Option<&'static str> {
    let limit = 1.1 * least_of_heaps(results, WARM_CPU)?;
    let mut names = sensors::HEAPS.iter().map(|(name, _)| *name);
    names.find(|name| of_sensors(results, name, WARM_CPU).is_some_and(|cpu| cpu <= limit))
}

/// A metric with many events, against a tenth of them.
fn of_events(results: &Results, metric: &str) -> Option<f64> {
    let [few, many] = events::SIZES.map(|(_, case)| results.median("events", case, OURS, metric));
    Some(many? / few?)
}

/// A metric of a backtest in one case, against another case.
fn of_logs(results: &Results, case: &str, other: &str, metric: &str) -> Option<f64> {
    let of = |case| results.median("logs", case, OURS, metric);
    Some(of(case)? / of(other)?)
}

fn answered(results: &Results, case: &str) -> Option<f64> {
    let of = |case, variant| results.median("requests", case, variant, "requests_per_cpu_s");
    Some(of(case, OURS)? / of(requests::OWNER, requests::AXUM)?)
}

fn started(results: &Results, size: &str) -> Option<f64> {
    let case = restore::Store::Own.case(size);
    times(results, "restore", &case, "serving_ms")
}

/// A table of all targets that were measured.
#[must_use]
pub fn table(results: &Results) -> Table {
    let mut table = Table::new(&["", "target", "measured", ""]);
    for target in TARGETS {
        let Some(numbers) = target.numbers(results) else {
            continue;
        };
        let met = if target.bound.keeps(numbers.median) {
            "met"
        } else {
            "**not met**"
        };
        table.row(vec![
            target.what.to_owned(),
            target.bound.text(),
            numbers.show(3),
            met.to_owned(),
        ]);
    }
    table
}

/// For each row that the earlier release has too, the share of its CPU time. It should be at most 1.05.
#[must_use]
pub fn against_before(results: &Results) -> Table {
    let mut table = Table::new(&["work", "case", "CPU time against the earlier release", ""]);
    for work in &results.works {
        for case in results.cases(work) {
            let rounds = results.each_round();
            let Some(shares) = Spread::of(rounds.filter_map(|r| share(&r, work, case, CPU))) else {
                continue;
            };
            let is_slower = shares.median > MAX_SHARE_OF_BEFORE;
            let remark = if is_slower { "**slower**" } else { "" };
            table.row(
                [work, case, &shares.show(2), remark]
                    .map(str::to_owned)
                    .to_vec(),
            );
        }
    }
    table
}

/// For each target that was requested, a line `ratio ID NUMBER` that other programs can read. The number is `nan` if
/// the measurement failed.
#[must_use]
pub fn lines(results: &Results) -> Vec<String> {
    let asked = |target: &&Target| results.works.iter().any(|work| work == target.work());
    let line = |target: &Target| match target.numbers(results) {
        Some(numbers) => format!("ratio {} {:.3}", target.id, numbers.median),
        None => format!("ratio {} nan", target.id),
    };
    TARGETS.iter().filter(asked).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{Measurement, sample};

    #[test]
    fn numbers_are_those_of_the_rounds() {
        let fast = [("reports_per_cpu_s", 700.0), ("cpu_s_per_million", 1.0)];
        let slow = [
            ("reports_per_cpu_s", 100.0),
            ("warm_cpu_s_per_million", 5.5),
        ];
        let results = sample(&[
            ("drain", drain::FEW, OURS, &fast),
            ("drain", drain::FEW, STREAMS, &slow),
        ]);
        let lines = lines(&results);
        assert_eq!(
            lines,
            [
                "ratio drain-100k-cpu 7.000",
                "ratio drain-100k-cpu-warm 5.500",
                // This target was requested, but not measured.
                "ratio drain-2m-cpu nan",
                "ratio drain-2m-cpu-memory nan",
                "ratio drain-100k-wall nan",
                "ratio drain-peak-rss nan",
                "ratio drain-broker-cpu nan",
            ]
        );
        let text = table(&results).text();
        assert_eq!(text.matches("**not met**").count(), 2, "{text}");
    }

    /// The ratio is computed in each round, and the median of the ratios counts. The medians of both systems come from
    /// different rounds here, and would give a ratio of 9.
    #[test]
    fn a_machine_that_is_faster_in_a_round_is_so_for_both() {
        let mut results = sample(&[]);
        for (round, ours, streams) in [(1, 400.0, 50.0), (2, 900.0, 150.0), (3, 1_000.0, 100.0)] {
            let cpu = |number| [("reports_per_cpu_s", number)];
            let (ours, streams) = (cpu(ours), cpu(streams));
            let ran = sample(&[
                ("drain", drain::FEW, OURS, &ours),
                ("drain", drain::FEW, STREAMS, &streams),
            ]);
            let ran = ran.measurements.into_iter();
            results
                .measurements
                .extend(ran.map(|run| Measurement { round, ..run }));
        }
        let target = TARGETS.iter().find(|target| target.id == "drain-100k-cpu");
        let numbers = target.unwrap().numbers(&results).unwrap();
        assert_eq!(numbers.show(1), "6.0 / 8.0 / 10.0");
    }

    #[test]
    fn sensors_are_compared_with_the_smallest_heap_that_is_fast() {
        let [(small, _), (large, _)] = sensors::HEAPS;
        let values = |cpu, mib| [(CPU, cpu), (WARM_CPU, cpu), ("peak_rss_mib", mib)];
        for (small_cpu, memory) in [(4.2, "0.500"), (5.0, "0.250")] {
            let results = sample(&[
                ("sensors", sensors::CASE, OURS, &values(1.0, 100.0)),
                ("sensors", sensors::CASE, small, &values(small_cpu, 200.0)),
                ("sensors", sensors::CASE, large, &values(4.0, 400.0)),
            ]);
            let expected = [
                "ratio sensors-cpu 0.250".to_owned(),
                "ratio sensors-cpu-warm 0.250".to_owned(),
                format!("ratio sensors-memory {memory}"),
            ];
            assert_eq!(lines(&results), expected);
        }
    }

    #[test]
    fn a_row_that_is_slower_than_the_earlier_release_is_marked() {
        for (ours, is_slower) in [(2.08, false), (2.12, true)] {
            let results = sample(&[
                ("drain", drain::FEW, OURS, &[(CPU, ours)]),
                ("drain", drain::FEW, BEFORE, &[(CPU, 2.0)]),
            ]);
            let text = against_before(&results).text();
            assert!(text.contains(drain::FEW), "{text}");
            assert_eq!(text.contains("slower"), is_slower, "{text}");
        }
    }

    #[test]
    fn bounds() {
        assert!(Bound::AtLeast(7.0).keeps(7.0) && !Bound::AtLeast(7.0).keeps(6.9));
        assert!(Bound::AtMost(0.2).keeps(0.2) && !Bound::AtMost(0.2).keeps(0.3));
        assert!(Bound::Below(2.0).keeps(1.9) && !Bound::Below(2.0).keeps(2.0));
    }
}
