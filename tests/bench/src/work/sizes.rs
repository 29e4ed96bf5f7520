//! Measures how the cost of a report rises when the objects outgrow the memory.

use anyhow::Result;

use super::drain::Plan;
use super::live::{self, FRESHNESS_S, LiveLoad, Start};
use crate::load::Load;
use crate::run::Run;
use crate::traffic::{Attacks, Keys};

/// Numbers of objects.
const FLEETS: [u64; 6] = [100_000, 200_000, 400_000, 800_000, 2_000_000, 4_000_000];
const BACKLOGS: [u64; 2] = [100_000, 2_000_000];

/// Expected durations in seconds: of a step, and of a round.
const FLEET_SECONDS: f64 = 220.0;
const BACKLOG_SECONDS: f64 = 60.0;
pub(crate) const SECONDS: f64 = 12.0 * FLEET_SECONDS + 2.0 * BACKLOG_SECONDS;

/// Measures each size in each round.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for round in 1..=run.rounds {
        for size in BACKLOGS {
            let case = format!("backlog of {size}");
            let load = Load::uniform(run.scaled(3_000_000), run.objects(size), 10);
            for variant in &run.in_turns(&live::ours(), round) {
                let measuring = Plan::new(variant, &load).expiring().drain(run.lab);
                run.step(("sizes", &case, round), variant, BACKLOG_SECONDS, measuring)
                    .await?;
            }
        }
        for size in FLEETS {
            // Two cores do not bear a higher rate. So in a larger fleet, a turn, an attack and the freshness all last longer.
            let (objects, freshness_s) = (run.scaled(size), FRESHNESS_S * size / 200_000);
            let load = LiveLoad {
                start: Start::Filled {
                    objects,
                    freshness_s,
                },
                from_s: 10,
                // Each store is flushed at least four times.
                measured_s: 120,
                ..LiveLoad::new(
                    Keys::Fleet(objects),
                    run.scaled(31_000),
                    Attacks::Even(freshness_s),
                    1,
                )
            };
            let usual = live::ours().with("freshness", &format!("{freshness_s}s"));
            for (memory, ours) in [
                ("", usual.clone()),
                (" in 2 GiB", usual.with("memory-mb", "2048")),
            ] {
                let case = format!("fleet of {size}{memory}");
                for variant in &run.in_turns(&ours, round) {
                    run.step(
                        ("sizes", &case, round),
                        variant,
                        FLEET_SECONDS,
                        load.measure(run.lab, variant),
                    )
                    .await?;
                }
            }
        }
    }
    Ok(())
}
