//! A whole soak: injects the planned faults, and checks the cluster after each round and at the end.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use e2e::api::Task;
use tokio::task::{JoinSet, LocalSet};

use crate::checker::{Checker, Class, Finding, api};
use crate::dump;
use crate::faults::Kind;
use crate::faults::disk::is_unread_damage;
use crate::faults::inject::{Done, inject};
use crate::now_ms;
use crate::options::Options;
use crate::plan::Plan;
use crate::report::{self, Report};
use crate::world::World;
use crate::{faults::outage, verify};

/// Time limit for processing all written records after the faults are over.
const REST: Duration = Duration::from_secs(60);
/// For how long faults are injected after the instance of an earlier release was upgraded.
const AFTER_UPGRADE: Duration = Duration::from_secs(20);

struct Run {
    world: Arc<World>,
    /// The checker; `None` while it is running on another thread.
    checker: Option<Checker>,
    start_ms: i64,
    done: Vec<Done>,
    findings: Vec<Finding>,
    report: Report,
}

/// Runs a soak, and returns its results, which include the findings.
///
/// # Errors
/// The soak itself has failed, for example because a server did not start.
pub async fn run(options: &Options, seed: u64) -> Result<Report> {
    println!(
        "starting {} brokers, a registry, {} instances",
        options.brokers, options.instances
    );
    let (world, checker) = World::start(options, seed).await?;
    let folder = world.app.folder().to_owned();
    println!("seed {seed}; logs and states are in {}", folder.display());
    let mut run = Run {
        world: Arc::new(world),
        checker: Some(checker),
        start_ms: now_ms(),
        done: Vec::new(),
        findings: Vec::new(),
        report: Report {
            command: options.repeated_by(seed),
            ..Report::default()
        },
    };
    // Run all faults on one thread, because the futures that wait for conditions are not `Send`. Blocking work runs on
    // other threads.
    let ran = LocalSet::new().run_until(run.all(options, seed)).await;
    run.world.probes.end();
    let report = std::mem::take(&mut run.report);
    if ran.is_err() || !run.findings.is_empty() {
        run.keep(&folder).await;
    } else if !options.keep {
        // The instances must end before their folder is removed. Dropping `run` kills them.
        drop(run);
        let removed = std::fs::remove_dir_all(&folder);
        removed.with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    ran.map(|()| report)
}

impl Run {
    async fn all(&mut self, options: &Options, seed: u64) -> Result<()> {
        let mut plan = Plan::new(seed, &options.kinds());
        let length = Duration::from_secs_f64(options.minutes * 60.0);
        let mut spent = Duration::ZERO;
        while spent < length && self.findings.is_empty() {
            let left = (length - spent).min(options.round);
            self.world.writer.go();
            if self.report.rounds % 5 == 1 {
                outage::act(&self.world, self.report.rounds % 10 == 1, options.outage).await?;
                spent += options.outage;
            }
            spent += self
                .break_things(&mut plan, left, usize::from(options.overlap))
                .await?;
            self.report.seconds = spent.as_secs();
            self.check().await?;
        }
        if self.world.earlier.is_some() && self.findings.is_empty() {
            self.world.writer.go();
            self.world.instances[0].upgrade(&self.world).await?;
            self.break_things(&mut plan, AFTER_UPGRADE, 1).await?;
            self.check().await?;
        }
        self.end().await
    }

    /// Injects faults for the time `length`, and waits until the cluster has recovered. Returns how long that took.
    async fn break_things(
        &mut self,
        plan: &mut Plan,
        length: Duration,
        overlap: usize,
    ) -> Result<Duration> {
        let start = Instant::now();
        let mut under_way = JoinSet::new();
        while start.elapsed() < length {
            let Some(step) = plan.next() else { break };
            // This pause is part of the plan. It does not wait for a condition.
            tokio::time::sleep(step.pause).await;
            // This fault pauses the writer, which the others need to see that the cluster has recovered.
            let is_alone = step.kind == Kind::LogCut;
            while under_way.len() >= if is_alone { 1 } else { overlap } {
                let done = under_way.join_next().await;
                self.told(done.context("faults are under way")??);
            }
            if is_alone {
                let done = inject(&self.world, &step).await;
                self.told(done);
                continue;
            }
            let world = Arc::clone(&self.world);
            under_way.spawn_local(async move { inject(&world, &step).await });
        }
        while let Some(done) = under_way.join_next().await {
            self.told(done?);
        }
        Ok(start.elapsed())
    }

    fn told(&mut self, done: Done) {
        println!("{}", report::line(&done, self.start_ms));
        self.report.fault(&done);
        self.done.push(done.clone());
        if let Some(why) = &done.unhealed {
            let victim = done.victim.as_deref().unwrap_or("the cluster");
            let what = format!(
                "#{} {} of {victim} did not heal: {why}",
                done.step.number, done.step.kind
            );
            self.found(vec![
                Finding::new(Class::Wrong, "healing", what).at(done.from_ms),
            ]);
        }
    }

    fn found(&mut self, findings: Vec<Finding>) {
        for finding in findings {
            println!("FOUND {finding}");
            self.report.finding(&finding, &self.done);
            self.findings.push(finding);
        }
    }

    /// Pauses writing, waits until all records are processed, and checks the cluster.
    async fn check(&mut self) -> Result<()> {
        let start = Instant::now();
        let alive = self.alive().await?;
        self.found(alive);
        let world = Arc::clone(&self.world);
        let mut checker = self.checker.take().context("the checker is at work")?;
        let round = move || {
            let written = world.writer.rest()?;
            let rested = start.elapsed();
            let found = checker.round(written, REST)?;
            anyhow::Ok((checker, found, rested))
        };
        let (mut checker, found, rested) = tokio::task::spawn_blocking(round).await??;
        self.found(found);
        let world = Arc::clone(&self.world);
        let runtime = tokio::runtime::Handle::current();
        let lists = move || {
            let found = checker.compare_lists(|| runtime.block_on(list(&world)))?;
            anyhow::Ok((checker, found))
        };
        let (checker, found) = tokio::task::spawn_blocking(lists).await??;
        let (expiries, late_ms) = checker.expiries();
        (self.report.expiries, self.report.late_ms) = (expiries, late_ms);
        self.report.records = checker.checked();
        self.report.twins = checker.twins();
        let (objects, suspended) = checker.suspended();
        self.checker = Some(checker);
        self.found(found);
        self.report.rounds += 1;
        let took = start.elapsed() - rested;
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        self.report.check_ms = self.report.check_ms.max(took_ms);
        println!(
            "round {}: {} faults, {} records, {expiries} expiries, {} findings; at rest in {:.1} s, checked in {:.1} s",
            self.report.rounds,
            self.report.faults(),
            self.report.records,
            self.findings.len(),
            rested.as_secs_f64(),
            took.as_secs_f64()
        );
        println!("{suspended} of {objects} objects are not covered since a copy was overtaken");
        Ok(())
    }

    /// Checks that all instances are running and ready.
    async fn alive(&self) -> Result<Vec<Finding>> {
        let mut findings = Vec::new();
        for instance in &self.world.instances {
            let mut service = instance.service.lock().await;
            let what = match service.ended() {
                Ok(None) => match service.ready().await {
                    Ok(()) => continue,
                    Err(error) => format!("{} is not ready: {error:#}", instance.name),
                },
                Ok(Some(code)) => format!(
                    "{} ended by itself with exit code {code}\n{}",
                    instance.name,
                    service.end_of_log()
                ),
                Err(error) => format!("{}: {error:#}", instance.name),
            };
            findings.push(Finding::new(Class::Wrong, "healing", what));
        }
        Ok(findings)
    }

    /// Checks that each standby has read the whole changelog. Nothing is being written now, so a standby that is behind
    /// is stuck.
    async fn caught_up(&self) -> Vec<Finding> {
        let look = async || {
            let cluster = self.world.cluster("").await?;
            let present = cluster.instances.iter().filter(|i| i.present).count();
            let tasks = cluster.tasks.iter();
            let behind: Vec<_> = tasks
                .filter(|task| !is_settled(task, present > 1))
                .collect();
            ensure!(!cluster.tasks.is_empty() && behind.is_empty(), "{behind:?}");
            Ok(())
        };
        let what = "every owner runs and every standby is at the changelog's end";
        match e2e::eventually(what, REST, look).await {
            Ok(()) => Vec::new(),
            Err(error) => vec![Finding::new(Class::Wrong, "standbys", error.to_string())],
        }
    }

    /// Stops all instances with SIGTERM, runs `state-service verify`, and compares the stores with the changelog.
    async fn end(&mut self) -> Result<()> {
        let mut findings = self.caught_up().await;
        for instance in &self.world.instances {
            instance.hide();
            let mut service = instance.service.lock().await;
            let what = match service.terminate().await {
                Ok(0) => continue,
                Ok(code) => format!(
                    "{} was told to end and did with exit code {code}\n{}",
                    instance.name,
                    service.end_of_log()
                ),
                Err(error) => format!("{} does not end: {error:#}", instance.name),
            };
            findings.push(Finding::new(Class::Wrong, "healing", what));
        }
        self.found(findings);
        let verified = verify::run(&self.world.app, self.world.earlier.is_some()).await?;
        self.found(verified);
        let states = self.world.state_dirs()?;
        let mut checker = self.checker.take().context("the checker is at work")?;
        let stores = move || {
            let found = checker.compare_stores(&states)?;
            anyhow::Ok((checker, found))
        };
        let (checker, mut found) = tokio::task::spawn_blocking(stores).await??;
        self.checker = Some(checker);
        found.retain(|finding| {
            let damaged = self.done.iter().filter_map(|done| done.damaged.as_ref());
            !is_unread_damage(&finding.what, damaged)
        });
        self.found(found);
        Ok(())
    }

    /// Writes everything that can help to find the cause of a failure into the folder.
    async fn keep(&self, folder: &std::path::Path) {
        let kept = dump::write(folder, &self.done, &self.findings, &self.world);
        if let Err(error) = kept {
            println!("not everything could be kept: {error:#}");
        }
        // The brokers' own folder is removed when they end.
        let kafka = self.world.kafka.lock().await;
        if let Err(error) = std::fs::rename(kafka.folder(), folder.join("kafka")) {
            println!("the logs and data of the brokers could not be kept: {error}");
        }
        println!(
            "states, logs, faults, findings and topics are kept in {}",
            folder.display()
        );
    }
}

/// Does the owner process the partition, and are all standbys up to date? If there are other instances (`others`), the
/// partition must have a standby.
fn is_settled(task: &Task, others: bool) -> bool {
    let followed = !others || !task.standbys.is_empty();
    task.running && followed && task.standbys.iter().all(|s| s.lag == Some(0))
}

/// Requests the list of objects from each instance that is not broken at the moment.
async fn list(world: &World) -> Result<Vec<api::Listed>> {
    let mut lists = Vec::new();
    for instance in &world.instances {
        let Some(api) = instance.api() else { continue };
        lists.push(api::list(&instance.name, &api).await?);
    }
    Ok(lists)
}

#[cfg(test)]
mod tests {
    use e2e::api::Standby;

    use super::*;

    #[test]
    fn a_partition_is_settled_when_its_owner_runs_and_its_standbys_lack_nothing() {
        let standby = |lag| Standby {
            instance: "i1".to_owned(),
            lag,
        };
        let cases = [
            (true, vec![standby(Some(0))], true, true),
            (false, vec![standby(Some(0))], true, false),
            (true, vec![standby(Some(1))], true, false),
            (true, vec![standby(Some(0)), standby(None)], true, false),
            // The partition has no standby. That is right only if there are no other instances.
            (true, vec![], true, false),
            (true, vec![], false, true),
        ];
        for (running, standbys, others, expected) in cases {
            let task = Task {
                partition: 0,
                owner: Some("i0".to_owned()),
                running,
                standbys,
            };
            assert_eq!(
                is_settled(&task, others),
                expected,
                "{task:?}, others: {others}"
            );
        }
    }
}
