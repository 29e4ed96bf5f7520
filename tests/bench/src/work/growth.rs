//! Measures how the cost of a report changes with the number of agents, objects and partitions.
//!
//! If there are more agents, there are fewer objects, so that the number of votes is always a million. The cases with
//! many objects use the smallest possible `--memory-mb`, so that the store is more than ten times as large as the
//! memory. All objects exist before the measurement begins. Kafka Streams is left out where it would need most of an
//! hour.

use anyhow::Result;
use engine::runtime::store::memory::MIN_MIB;

use super::drain::Plan;
use crate::load::{Load, Order};
use crate::run::Run;
use crate::systems::{OURS, Variant};

const VOTES: u64 = 1_000_000;
const REPORTS: u64 = 1_000_000;

/// Number of agents that report on each object, with the name of the case.
pub const AGENTS: [(usize, &str); 3] = [
    (10, "10 agents"),
    (100, "100 agents"),
    (1_000, "1,000 agents"),
];
/// Number of objects, with the name of the case.
pub const OBJECTS: [(u64, &str); 4] = [
    (100_000, "100,000 objects"),
    (1_000_000, "1,000,000 objects"),
    (10_000_000, "10,000,000 objects"),
    (20_000_000, "20,000,000 objects"),
];
/// Number of partitions, with the name of the case.
pub const PARTITIONS: [(u32, &str); 3] = [
    (1, "1 partition"),
    (8, "8 partitions"),
    (64, "64 partitions"),
];

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 300.0;

/// Name in results of a system with the smallest possible memory.
pub(crate) fn small(system: &str) -> String {
    format!("{system}, {MIN_MIB} MiB")
}

/// Measures shared-state in all cases, and Kafka Streams in those that do not take too long.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let (ours, streams) = (Variant::ours(), Variant::streams());
    let small = Variant {
        name: small(OURS),
        ..Variant::ours().with("memory-mb", &MIN_MIB.to_string())
    };
    for round in 1..=run.rounds {
        for (agents, case) in AGENTS {
            let votes = run.scaled(VOTES);
            let objects = usize::try_from(votes)? / agents;
            let load = Load::uniform(run.scaled(REPORTS), objects.max(1), agents);
            // Let each agent report on each object before the measurement begins.
            let before = Load {
                order: Order::Sweep,
                reports: votes,
                ..load.clone()
            };
            let variants: &[_] = if agents == 1_000 {
                &[&ours]
            } else {
                &[&ours, &streams]
            };
            for &variant in variants {
                let plan = Plan::new(variant, &load).after(before.clone());
                let measuring = plan.drain(run.lab);
                run.step(("growth", case, round), variant, 25.0, measuring)
                    .await?;
            }
        }
        for (objects, case) in OBJECTS {
            // The largest case takes minutes. Measure it only in the first round.
            if objects > 10 * REPORTS && round > 1 {
                continue;
            }
            let before = Load::sweep(run.objects(objects));
            let load = Load::uniform(run.scaled(REPORTS), run.objects(objects), 10);
            for small in &run.with_before(&small) {
                let plan = Plan::new(small, &load).after(before.clone());
                run.step(("growth", case, round), small, 30.0, plan.drain(run.lab))
                    .await?;
            }
        }
        for (partitions, case) in PARTITIONS {
            let load = Load::uniform(run.scaled(REPORTS), run.objects(100_000), 10);
            for variant in [&ours, &streams] {
                let plan = Plan::new(variant, &load).partitions(partitions);
                run.step(("growth", case, round), variant, 15.0, plan.drain(run.lab))
                    .await?;
            }
        }
    }
    Ok(())
}
