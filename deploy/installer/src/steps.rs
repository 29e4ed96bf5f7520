//! Plans the steps from the containers that exist to those that are wanted. Compose would replace all instances of a service
//! at once, and would not notice a change in the folder `config`.

use std::{collections::BTreeMap, fmt};

use crate::{
    docker::Container,
    installation::{FIRST_SERVICE, Plan},
};

/// The services that each installation has, besides those of the scenarios.
pub(crate) const OTHER_SERVICES: [&str; 2] = ["api", "notifier"];
/// The services that compose leaves out if the team has its own.
pub(crate) const SERVERS: [&str; 2] = ["kafka", "registry"];

/// What a service should have.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) instances: usize,
    pub(crate) fingerprint: String,
}

/// Each step is a function in `deploy/compose/steps.sh`. The first one that fails ends the run.
#[derive(Debug)]
pub(crate) struct Step<'p> {
    service: String,
    action: Action<'p>,
}

#[derive(Debug)]
enum Action<'p> {
    /// Start or restart this container, unless it is ready.
    Revive(String),
    /// Stop and remove this container.
    Remove(String),
    /// Add a container, and wait until it is ready. The service then has `total` containers.
    Add { total: usize, fingerprint: &'p str },
    /// Stop the only container, and start a new one.
    Recreate { fingerprint: &'p str },
    /// Let the proxy read its routes again.
    Reload,
    /// Let the program check the backup, while its containers go on running.
    CheckBackup,
    /// Stop all containers, and import the backup.
    Restore,
    /// Wait until all containers are ready.
    Check,
    /// Silence all objects, so that the notifier does not take the stop that follows for an outage.
    BeginWork,
    /// End that silence.
    EndWork,
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let service = &self.service;
        match &self.action {
            Action::Revive(id) => write!(f, "revive {service} {id}"),
            Action::Remove(id) => write!(f, "remove {service} {id}"),
            Action::Add { total, fingerprint } => write!(f, "add {service} {fingerprint} {total}"),
            Action::Recreate { fingerprint } => write!(f, "recreate {service} {fingerprint}"),
            Action::Reload => write!(f, "reload {service}"),
            Action::CheckBackup => write!(f, "check_backup {service}"),
            Action::Restore => write!(f, "restore {service}"),
            Action::Check => write!(f, "check {service}"),
            Action::BeginWork => write!(f, "begin_work {service}"),
            Action::EndWork => write!(f, "end_work {service}"),
        }
    }
}

/// `targets` must have the scenarios of `plan`, and [`OTHER_SERVICES`].
pub(crate) fn plan<'p>(
    plan: &Plan,
    targets: &'p BTreeMap<String, Target>,
    containers: Vec<Container>,
) -> Vec<Step<'p>> {
    let mut planner = Planner {
        targets,
        containers,
        steps: Vec::new(),
    };
    if let Some(service) = plan.restores.as_ref().filter(|_| plan.checks_backup) {
        planner.push(service, Action::CheckBackup);
    }
    planner.leave_previous_servers();
    let interrupted = planner.interrupted_scenarios(plan);
    for service in &interrupted {
        planner.push(service, Action::BeginWork);
    }
    for server in SERVERS
        .into_iter()
        .filter(|name| targets.contains_key(*name))
    {
        planner.keep_single(server);
    }
    if let Some(service) = &plan.restores {
        planner.push(service, Action::Restore);
        planner.remove(|one| one.service == *service);
    }
    if plan.replaces_first {
        // Instances of two scenarios must not answer under one name. The notifier stays until its successor is ready,
        // because it also serves the other scenarios, and reports the outage if the new one does not start.
        planner.remove(|one| one.service == FIRST_SERVICE);
    }
    for service in &plan.scenarios {
        planner.roll_out(service);
    }
    for service in &interrupted {
        planner.push(service, Action::EndWork);
    }
    if planner.keep_single("api") {
        planner.push("api", Action::Reload);
    }
    planner.roll_out("notifier");
    // The topics of a scenario that has left `.env` stay.
    planner.remove(|one| {
        one.service.starts_with(FIRST_SERVICE) && !targets.contains_key(&one.service)
    });
    planner.steps
}

struct Planner<'p> {
    targets: &'p BTreeMap<String, Target>,
    /// Those that no step has dealt with yet.
    containers: Vec<Container>,
    steps: Vec<Step<'p>>,
}

impl<'p> Planner<'p> {
    fn push(&mut self, service: &str, action: Action<'p>) {
        self.steps.push(Step {
            service: service.to_owned(),
            action,
        });
    }

    /// Instances on two clusters would each have their own state, and answer under one name. So there is no rollout from one
    /// cluster to another. The notifier stops first, because it would report the stop as an outage.
    fn leave_previous_servers(&mut self) {
        self.remove(|one| one.has_other_servers && one.service == "notifier");
        self.remove(|one| one.has_other_servers);
        for server in SERVERS.into_iter().rev() {
            // Its volume stays.
            if !self.targets.contains_key(server) {
                self.remove(|one| one.service == server);
            }
        }
    }

    /// The running scenarios that will be down for a while, if a notifier would report that.
    fn interrupted_scenarios<'s>(&self, plan: &'s Plan) -> Vec<&'s String> {
        let running = |service: &'s str| {
            let all = self.containers.iter();
            all.filter(move |one| one.service == service && one.is_running)
        };
        if running("notifier").next().is_none() {
            return Vec::new();
        }
        let wanted = self.targets.get("kafka").map(|kafka| &kafka.fingerprint);
        let restarts_kafka = running("kafka").any(|one| one.fingerprint.as_ref() != wanted);
        plan.scenarios
            .iter()
            .filter(|service| restarts_kafka || plan.restores.as_ref() == Some(service))
            // Its container still serves the scenario before, whose silence nobody could end.
            .filter(|service| !plan.replaces_first || *service != FIRST_SERVICE)
            .filter(|service| running(service).next().is_some())
            .collect()
    }

    fn take(&mut self, wanted: impl Fn(&Container) -> bool) -> Vec<Container> {
        self.containers.extract_if(.., |one| wanted(one)).collect()
    }

    fn remove(&mut self, unwanted: impl Fn(&Container) -> bool) {
        for one in self.take(unwanted) {
            self.push(&one.service, Action::Remove(one.id));
        }
    }

    /// Keeps the containers that are up to date, as far as they are needed. Returns their number.
    fn revive(&mut self, service: &str) -> usize {
        let target = &self.targets[service];
        let mut kept = self.take(|one| {
            one.service == service && one.fingerprint.as_ref() == Some(&target.fingerprint)
        });
        let count = kept.len().min(target.instances);
        self.containers.extend(kept.split_off(count));
        for one in kept {
            self.push(service, Action::Revive(one.id));
        }
        count
    }

    /// For a service whose port or volume allows only one container. Returns whether that stays.
    fn keep_single(&mut self, service: &str) -> bool {
        let stays = self.revive(service) > 0;
        if !stays {
            let fingerprint = &self.targets[service].fingerprint;
            self.push(service, Action::Recreate { fingerprint });
        }
        stays
    }

    /// An outdated container stops only when its successor is ready. So if that refuses its settings, the service goes on as before.
    fn roll_out(&mut self, service: &str) {
        let Target {
            instances,
            fingerprint,
        } = &self.targets[service];
        let mut current = self.revive(service);
        // Compose would start these again.
        self.remove(|one| one.service == service && !one.is_running);
        let mut outdated = self.take(|one| one.service == service);
        while current < *instances || !outdated.is_empty() {
            if current < *instances {
                current += 1;
                self.push(
                    service,
                    Action::Add {
                        total: current + outdated.len(),
                        fingerprint,
                    },
                );
            }
            if let Some(one) = outdated.pop() {
                self.push(service, Action::Remove(one.id));
            }
        }
        // An instance may still be taking over from the last one that was removed.
        self.push(service, Action::Check);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each container is `SERVICE:ID`. Its id says whether it is `old`, `stopped`, or `elsewhere`: on other servers.
    fn steps(wanted: &Plan, instances: usize, servers: &[&str], containers: &str) -> String {
        let target = |name: &str| {
            let instances = if name == FIRST_SERVICE { instances } else { 1 };
            (
                name.to_owned(),
                Target {
                    instances,
                    fingerprint: "NEW".to_owned(),
                },
            )
        };
        let targets = OTHER_SERVICES
            .into_iter()
            .chain([FIRST_SERVICE])
            .chain(servers.iter().copied())
            .map(target)
            .collect();
        let container = |(service, id): (&str, &str)| Container {
            id: id.to_owned(),
            service: service.replace('S', FIRST_SERVICE),
            is_running: !id.contains("stopped"),
            fingerprint: (!id.contains("old")).then(|| "NEW".to_owned()),
            has_other_servers: id.contains("elsewhere"),
        };
        let containers = containers
            .split(' ')
            .filter_map(|one| one.split_once(':'))
            .map(container);
        plan(wanted, &targets, containers.collect())
            .iter()
            .map(|step| format!("  {step}\n"))
            .collect()
    }

    #[test]
    fn the_steps_are_as_checked_in() {
        let mut shown = String::new();
        for (case, instances, containers) in [
            ("a new installation", 1, ""),
            (
                "an upgrade",
                2,
                "kafka:old registry:old api:old notifier:old S:old1 S:old2",
            ),
            ("no change", 1, "+ S:stopped mine:old"),
            ("an interrupted rollout", 2, "+ S:old1 S:old-stopped S:1"),
            ("fewer instances", 1, "+ S:old1 S:old2"),
            (
                "a scenario less, an instance too many",
                1,
                "+ S:1 S:2 S-gone:3",
            ),
            ("a restore", 1, "+ S:1"),
            ("a restore for an own program", 1, "+ S:1"),
            (
                "another first scenario",
                1,
                "kafka:k registry:r api:a notifier:old S:old",
            ),
            ("a new installation on an own Kafka", 1, ""),
            (
                "a restore on an own Kafka, after the bundled one",
                1,
                "kafka:k registry:old api:a S:old-elsewhere notifier:old-elsewhere",
            ),
        ] {
            let wanted = Plan {
                scenarios: vec![FIRST_SERVICE.to_owned()],
                replaces_first: case.contains("first"),
                restores: case.contains("restore").then(|| FIRST_SERVICE.to_owned()),
                checks_backup: case.contains("own program"),
                ..Plan::default()
            };
            let containers = containers.replace('+', "kafka:k registry:r api:a notifier:n");
            let servers = if case.contains("own Kafka") {
                &["registry"][..]
            } else {
                &SERVERS
            };
            shown += &format!(
                "{case}\n{}",
                steps(&wanted, instances, servers, &containers)
            );
        }
        expect_test::expect_file!["../golden/steps.txt"].assert_eq(&shown);
    }

    #[test]
    fn a_notifier_is_removed_only_after_its_successor_is_ready() {
        for replaces_first in [false, true] {
            for restores in [None, Some(FIRST_SERVICE.to_owned())] {
                let wanted = Plan {
                    scenarios: vec![FIRST_SERVICE.to_owned()],
                    replaces_first,
                    restores,
                    ..Plan::default()
                };
                let steps = steps(&wanted, 1, &SERVERS, "kafka:old api:old notifier:old S:old");
                let (before, after) = steps.split_once("add notifier").unwrap();
                assert!(!before.contains("notifier"), "{steps}");
                assert!(after.contains("remove notifier old"), "{steps}");
            }
        }
    }
}
