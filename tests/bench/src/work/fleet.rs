//! Measures fleets in which three agents report on all objects in turn, on one instance and on two.

use anyhow::Result;

use super::live::{self, LiveLoad};
use crate::run::Run;
use crate::traffic::{Attacks, Keys};

/// Name of the main case: two instances with standbys, and transitions that are spread evenly.
pub const TWO_EVEN: &str = "two instances, even";
/// Name of the case with one instance, and transitions that are spread evenly.
pub const ONE_EVEN: &str = "one instance, even";
/// Name of the case with 200 reports a second.
pub const SMALL: &str = "small site";

/// Expected duration of all cases for one release of shared-state, in seconds.
pub(crate) const OUR_SECONDS: f64 = 3.0 * live::OUR_SECONDS;
/// Expected duration of a round, in seconds.
pub(crate) const SECONDS: f64 = OUR_SECONDS + 4.0 * live::PEER_SECONDS;

/// Measures all cases.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let (objects, rate) = (run.scaled(200_000), run.scaled(31_000));
    let even = Attacks::Even(60);
    let fleet = |instances| LiveLoad::new(Keys::Fleet(objects), rate, even, instances);
    let cases = [
        (TWO_EVEN, fleet(2)),
        (ONE_EVEN, fleet(1)),
        (SMALL, LiveLoad::new(Keys::Fleet(1_300), 200, even, 1)),
    ];
    live::warm_broker(run).await;
    for round in 1..=run.rounds {
        for (case, load) in cases {
            let on_disk = (case == TWO_EVEN).then(live::streams);
            for variant in live::variants(run, round).into_iter().chain(on_disk) {
                load.step(run, ("fleet", case, round), variant).await?;
            }
        }
    }
    Ok(())
}
