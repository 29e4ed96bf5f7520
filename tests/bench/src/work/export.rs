//! Measures `state-service export` and `import`. Their cost for each object should not grow with the number of objects.

use anyhow::Result;

use super::{command, restore::Prepared};
use crate::run::Run;
use crate::systems::Variant;
use crate::topic;

/// Number of objects in each case, with the case's name.
pub const SIZES: [(u64, &str); 2] = [
    (200_000, "200,000 objects"),
    (2_000_000, "2,000,000 objects"),
];
/// The commands, each with its further arguments.
pub const COMMANDS: [(&str, &[&str]); 2] = [("export", &[]), ("import", &["--replace"])];
/// The commands get this `--memory-mb`.
pub const MEMORY_MB: u32 = 160;

/// Expected duration in seconds: first of the preparation, then of each round.
pub(crate) const SECONDS: (f64, f64) = (120.0, 180.0);

/// Exports the state of each size, and imports it again. The values of a report are those of an object here.
///
/// # Errors
/// The state cannot be prepared, or the results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    for size in SIZES {
        for variant in run.with_before(&Variant::ours()) {
            measure(run, &variant, size).await?;
        }
    }
    Ok(())
}

async fn measure(run: &mut Run<'_>, variant: &Variant, (objects, size): (u64, &str)) -> Result<()> {
    let memory = format!("--memory-mb={MEMORY_MB}");
    run.now(&format!("export, {size}: filling"));
    let objects = run.objects(objects);
    let app = Prepared::new(run.lab, variant.clone(), objects).await?.app;
    run.passed(SECONDS.0 / 2.0);
    for round in 1..=run.rounds {
        for (name, more) in COMMANDS {
            let arguments = [
                &[name, "state.jsonl", &memory, "--max-rate=100000000"],
                more,
            ]
            .concat();
            let measuring =
                command::measure(run.lab, &app, variant.program, &arguments, objects as u64);
            run.step(
                ("export", &format!("{size}, {name}"), round),
                variant,
                SECONDS.1 / 4.0,
                measuring,
            )
            .await?;
        }
    }
    topic::delete_all(&app).await
}
