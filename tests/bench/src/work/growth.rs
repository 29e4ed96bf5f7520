//! Measures how the cost of a report changes with the number of agents, objects and partitions.
//!
//! If there are more agents, there are fewer objects, so that the number of votes is always a million. The cases with
//! many objects use the smallest possible `--memory-mb`, so that the store is more than ten times as large as the
//! memory. All objects exist before the measurement begins.

use anyhow::Result;
use streams::store::memory::MIN_MIB;

use super::drain::Plan;
use crate::load::{Load, Order};
use crate::run::Run;
use crate::systems::{OURS, Variant};

const VOTES: u64 = 1_000_000;
const REPORTS: u64 = 1_000_000;

/// Number of agents that report on each object, with the name of the case.
pub const AGENTS: [(usize, &str); 2] = [(10, "10 agents"), (1_000, "1,000 agents")];
/// Number of objects, with the name of the case.
pub const OBJECTS: [(u64, &str); 2] = [
    (100_000, "100,000 objects"),
    (10_000_000, "10,000,000 objects"),
];
/// Number of partitions, with the name of the case.
pub const PARTITIONS: [(u32, &str); 2] = [(8, "8 partitions"), (64, "64 partitions")];

/// Expected duration of a round in seconds.
pub(crate) const SECONDS: f64 = 200.0;

/// Measures shared-state in all cases.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let ours = Variant::ours();
    let small = Variant {
        name: format!("{OURS}, {MIN_MIB} MiB"),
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
            let plan = Plan::new(&ours, &load).after(before);
            run.step(("growth", case, round), &ours, 25.0, plan.drain(run.lab))
                .await?;
        }
        for (objects, case) in OBJECTS {
            let before = Load::sweep(run.objects(objects));
            let load = Load::uniform(run.scaled(REPORTS), run.objects(objects), 10);
            for small in &run.in_turns(&small, round) {
                let plan = Plan::new(small, &load).after(before.clone());
                run.step(("growth", case, round), small, 60.0, plan.drain(run.lab))
                    .await?;
            }
        }
        for (partitions, case) in PARTITIONS {
            let load = Load::uniform(run.scaled(REPORTS), run.objects(100_000), 10);
            let plan = Plan::new(&ours, &load).partitions(partitions);
            run.step(("growth", case, round), &ours, 15.0, plan.drain(run.lab))
                .await?;
        }
    }
    Ok(())
}
