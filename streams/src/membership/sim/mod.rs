//! A deterministic simulation of the membership protocol, in the style of `FoundationDB` and `TigerBeetle`. The real
//! `Controller` runs on up to four machines against a model of Kafka. Time is virtual, and all randomness comes from a seed.
//! Each seed draws its own group and its own faults:
//!
//! - processes: crashes, suspensions, changed numbers of workers
//! - network: round trips of 0 to 500 ms with jitter, outages, stalled readers, lost and repeated rows, late fences
//! - Kafka: quotas, transactions that time out or have an unknown outcome, ids that are forgotten after quiet weeks
//!
//! Checked at every commit: the history of each partition is linear, the newest plan lists the writer, plan numbers are
//! unique, and no other instance may still answer reads. Checked after the faults have ended: each partition runs at
//! one present owner, the partitions are balanced, standbys follow, all instances know the same plan and answer reads,
//! and this state is stable.
//!
//! Not simulated: different versions at the same time, racks, two processes with the same instance id (prevented by a
//! lock on its folder), loss of data in Kafka, and Kafka's transaction timeout after the faults have ended.
//!
//! [`Sabotage`] takes single rules out, to show that the simulation notices.
//!
//! A failing seed prints its events. `SIM_SEED` runs one seed, `SIM_SCHEDULES` sets the number of seeds, and
//! `SIM_FIRST` the first one. For long runs, use an optimised build:
//! `cargo test --config profile.dev.package.engine.opt-level=3 -p engine --lib sim -- --nocapture`.

use std::{
    env,
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

mod checks;
mod election;
mod faults;
mod heartbeats;
mod kafka;
mod process;
mod restorer;
mod worker;
mod world;

use world::{Tally, World};

/// A rule that the simulated environment breaks on purpose, to check that the simulation detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sabotage {
    /// A new worker is used before the plans are read to their end.
    NewWorkerReadsNothing,
    /// The producer that replaces a forgotten one is used before the plans are read to their end.
    NewProducerReadsNothing,
    /// A transactional id that was fenced once counts as fenced forever.
    OldFenceIsEnough,
    /// A plan lists only the last and the new owner as writers.
    LastWriterOnly,
    /// An instance reports its partitions as closed as soon as it reads the plan.
    ClosedAtOnce,
    /// An instance starts to work before its row is written.
    WorksUnannounced,
    /// A restore does not wait for open transactions.
    RestoresAmidTransactions,
    /// Kafka does not check the producer epoch of the leader.
    OldLeaderMayWrite,
    /// A new leader makes a plan before the membership topics are read to their ends.
    NewLeaderReadsNothing,
    /// The leader makes a plan before it has read its previous one.
    LeaderMissesItsPlan,
    /// A worker reports a task as closed while its commit is in flight.
    ClosesBeforeItsCommit,
    /// An instance writes its last row before its workers have ended.
    LeftTooEarly,
    /// A lease that has expired is renewed before the plans are read to their end.
    LeaseReturns,
    /// A heartbeat extends the lease only if it returns before the next one is sent.
    NewestHeartbeatOnly,
    /// The lease has the same length at any distance.
    LeaseDoesNotGrow,
    /// An instance with a longer lease counts as absent as early as any other.
    OthersIgnoreTheDistance,
    /// A worker tries again with a producer that Kafka has forgotten.
    KeepsForgottenProducer,
    /// A leader whose producer Kafka has forgotten acts as if another instance had replaced it.
    ForgottenLeaderYields,
}

/// Simulates one seed. Returns the violation and the trace if a rule was broken.
fn run(seed: u64, sabotage: Option<Sabotage>, traced: bool) -> Result<Tally, String> {
    let mut world = World::new(seed, sabotage, traced);
    world.run();
    match world.violation.take() {
        Some(violation) => Err(format!("{}\n{violation}", world.trace())),
        None => Ok(world.tally),
    }
}

/// Runs seeds on all cores. Returns the first failing seed, or the sum of all tallies.
fn hunt(seeds: Range<u64>, sabotage: Option<Sabotage>) -> Result<Tally, u64> {
    let next = AtomicU64::new(seeds.start);
    let found = AtomicU64::new(u64::MAX);
    let hunter = || {
        let mut total = Tally::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            // All seeds before a failing one are run, so that the result does not depend on the threads.
            if seed >= seeds.end || seed > found.load(Ordering::Relaxed) {
                return total;
            }
            match run(seed, sabotage, false) {
                Ok(tally) => total.add(tally),
                Err(_) => drop(found.fetch_min(seed, Ordering::Relaxed)),
            }
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let mut total = Tally::default();
    thread::scope(|scope| {
        let hunters: Vec<_> = (0..cores).map(|_| scope.spawn(hunter)).collect();
        for hunter in hunters {
            total.add(hunter.join().unwrap());
        }
    });
    match found.into_inner() {
        u64::MAX => Ok(total),
        seed => Err(seed),
    }
}

fn number(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

#[test]
fn no_seed_violates_the_rules() {
    let (first, count) = match number("SIM_SEED") {
        Some(seed) => (seed, 1),
        None => (
            number("SIM_FIRST").unwrap_or(0),
            number("SIM_SCHEDULES").unwrap_or(800),
        ),
    };
    let begun = Instant::now();
    match hunt(first..first + count, None) {
        Ok(total) => {
            let took = begun.elapsed();
            let a_second =
                Duration::from_secs(1).as_nanos() * u128::from(count) / took.as_nanos().max(1);
            println!("{count} schedules in {took:?}, {a_second} a second: {total:?}");
        }
        Err(seed) => {
            let reason = run(seed, None, true).unwrap_err();
            panic!("{reason}\nagain: SIM_SEED={seed} cargo test -p engine --lib membership::sim");
        }
    }
}

/// Each rule comes with the first seed that detected it. After a change of the model, the search continues from there, and
/// prints the new seeds.
#[test]
fn broken_rules_are_detected() {
    for (rule, first) in [
        (Sabotage::NewWorkerReadsNothing, 215),
        (Sabotage::NewProducerReadsNothing, 7_236),
        (Sabotage::OldFenceIsEnough, 44),
        (Sabotage::LastWriterOnly, 42),
        (Sabotage::ClosedAtOnce, 20),
        (Sabotage::WorksUnannounced, 342),
        (Sabotage::RestoresAmidTransactions, 63),
        (Sabotage::OldLeaderMayWrite, 0),
        (Sabotage::NewLeaderReadsNothing, 0),
        (Sabotage::LeaderMissesItsPlan, 0),
        (Sabotage::ClosesBeforeItsCommit, 184),
        (Sabotage::LeftTooEarly, 66),
        (Sabotage::LeaseReturns, 3_730),
        (Sabotage::NewestHeartbeatOnly, 2),
        (Sabotage::LeaseDoesNotGrow, 2),
        (Sabotage::OthersIgnoreTheDistance, 6),
        (Sabotage::KeepsForgottenProducer, 0),
        (Sabotage::ForgottenLeaderYields, 0),
    ] {
        let Err(seed) = hunt(first..first + 30_000, Some(rule)) else {
            panic!("{rule:?} was not detected");
        };
        assert!(
            run(seed, None, false).is_ok(),
            "seed {seed} fails with all rules"
        );
        let reason = run(seed, Some(rule), false).unwrap_err();
        println!("{rule:?}: seed {seed}: {}", reason.trim());
    }
}
