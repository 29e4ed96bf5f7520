//! Measures fleets in which three agents report on all objects in turn, on one instance and on two.

use anyhow::Result;

use super::live::{self, FRESHNESS_S, LiveLoad, Start};
use crate::run::Run;
use crate::traffic::{Attacks, Keys};

/// Name of the main case: two instances with standbys, and transitions that are spread evenly.
pub const TWO_EVEN: &str = "two instances, even";
/// Name of the case with two instances, and transitions once a minute.
pub const TWO_WAVES: &str = "two instances, waves";
/// Name of the case with one instance, and transitions that are spread evenly.
pub const ONE_EVEN: &str = "one instance, even";
/// Name of the case with one instance, and transitions once a minute.
pub const ONE_WAVES: &str = "one instance, waves";
/// Name of the case with 200 reports a second.
pub const SMALL: &str = "small site";
/// Name of the case with ten times as many objects.
pub const LARGE: &str = "large fleet";

/// Expected duration of the large fleet, in seconds.
const LARGE_SECONDS: f64 = 150.0;
/// Expected duration of all cases for one release of shared-state, in seconds.
pub(crate) const OUR_SECONDS: f64 = 5.0 * live::OUR_SECONDS + LARGE_SECONDS;
/// Expected duration of a round, in seconds.
pub(crate) const SECONDS: f64 = OUR_SECONDS + 6.0 * live::PEER_SECONDS;

/// Measures all cases.
///
/// # Errors
/// The results cannot be written.
pub async fn run(run: &mut Run<'_>) -> Result<()> {
    let (objects, rate) = (run.scaled(200_000), run.scaled(31_000));
    let fleet = |attacks, instances| LiveLoad::new(Keys::Fleet(objects), rate, attacks, instances);
    let even = Attacks::Even(60);
    let cases = [
        (TWO_EVEN, fleet(even, 2)),
        (TWO_WAVES, fleet(Attacks::Waves, 2)),
        (ONE_EVEN, fleet(even, 1)),
        (ONE_WAVES, fleet(Attacks::Waves, 1)),
        (SMALL, LiveLoad::new(Keys::Fleet(1_300), 200, even, 1)),
    ];
    // Two cores do not bear ten times the rate. So a turn, an attack and the freshness all last ten times as long.
    let freshness_s = 10 * FRESHNESS_S;
    let large = LiveLoad {
        start: Start::Filled {
            objects: 10 * objects,
            freshness_s,
        },
        from_s: 10,
        ..LiveLoad::new(Keys::Fleet(10 * objects), rate, Attacks::Even(600), 1)
    };
    live::warm_broker(run).await;
    for round in 1..=run.rounds {
        for (case, load) in cases {
            let on_disk = (case == TWO_EVEN).then(live::streams);
            for variant in live::variants(run, round).into_iter().chain(on_disk) {
                load.step(run, ("fleet", case, round), variant).await?;
            }
        }
        let ours = live::ours().with("freshness", &format!("{freshness_s}s"));
        for variant in &run.in_turns(&ours, round) {
            let measuring = large.measure(run.lab, variant);
            run.step(("fleet", LARGE, round), variant, LARGE_SECONDS, measuring)
                .await?;
        }
    }
    Ok(())
}
