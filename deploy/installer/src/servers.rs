//! The Kafka and the schema registry that the programs use: those of the installation, or the team's own.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    env_file::Variables,
    installation::{Files, text},
};

pub(crate) const KAFKA: &str = "KAFKA_BOOTSTRAP";
pub(crate) const REGISTRY: &str = "SCHEMA_REGISTRY_URL";
/// The generated file that notes the servers of the last run.
pub(crate) const NOTE: &str = "servers.json";

/// The addresses in `compose.yaml`.
const BUNDLED_KAFKA: &str = "kafka:19092";
const BUNDLED_REGISTRY: &str = "http://registry:8080/apis/ccompat/v7";

/// Neither address has a secret, because `values` rejects a login in the registry's URL.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Servers {
    kafka: String,
    registry: String,
}

impl Servers {
    /// A variable that is not set means the bundled server.
    pub(crate) fn of(variables: &Variables) -> Self {
        let address = |name, bundled: &str| match variables.get(name) {
            "" => bundled.to_owned(),
            own => own.to_owned(),
        };
        Self {
            kafka: address(KAFKA, BUNDLED_KAFKA),
            registry: address(REGISTRY, BUNDLED_REGISTRY),
        }
    }

    fn has_own_kafka(&self) -> bool {
        self.kafka != BUNDLED_KAFKA
    }

    fn has_own_registry(&self) -> bool {
        self.registry != BUNDLED_REGISTRY
    }

    pub(crate) fn are_bundled(&self) -> bool {
        !self.has_own_kafka() && !self.has_own_registry()
    }

    /// Two lists of brokers name the same cluster if they have an address in common.
    pub(crate) fn are_same_as(&self, other: &Self) -> bool {
        let is_common = |broker: &str| {
            other
                .kafka
                .split(',')
                .any(|one| one.trim() == broker.trim())
        };
        self.kafka.split(',').any(is_common)
            && self.registry.trim_end_matches('/') == other.registry.trim_end_matches('/')
    }

    /// Fails if the last run had other servers, which still have the state. `previous` has the files of that run.
    pub(crate) fn check_unchanged(&self, previous: &Files) -> Result<()> {
        let before = match text(previous, NOTE) {
            Some(note) => serde_json::from_str(&note)?,
            None if previous.is_empty() => return Ok(()),
            // Releases that wrote no note could only use the bundled servers.
            None => Self::of(&Variables::default()),
        };
        ensure!(
            self.are_same_as(&before),
            "this installation has used the Kafka at {} and the registry at {}, but {KAFKA} and {REGISTRY} in .env now mean {} and {}. \
             The state does not move by itself: back up each scenario, and run ./up.sh --change-servers --restore FILE. \
             If the new servers already have the state, or to start without it, run ./up.sh --change-servers",
            before.kafka,
            before.registry,
            self.kafka,
            self.registry,
        );
        Ok(())
    }

    /// Changes the `services` of `compose.override.yaml`, so that they and the notifier use these servers.
    ///
    /// The addresses are copied, and not interpolated: a variable of the user's shell must not send a container to another Kafka.
    pub(crate) fn apply_to(&self, services: &mut Value) {
        if self.are_bundled() {
            return;
        }
        services["notifier"] = json!({});
        for program in services
            .as_object_mut()
            .into_iter()
            .flat_map(|all| all.values_mut())
        {
            program["environment"][KAFKA] = self.kafka.replace('$', "$$").into();
            program["environment"][REGISTRY] = self.registry.replace('$', "$$").into();
        }
        let unused = json!({"profiles": ["unused"]});
        if self.has_own_kafka() {
            services["kafka"] = unused.clone();
        }
        services["registry"] = match self.has_own_registry() {
            true => unused,
            false => registry_on_volume(),
        };
    }
}

/// Without the bundled Kafka, the registry keeps its schemas in a file. So it needs no login and no topics in the team's Kafka.
fn registry_on_volume() -> Value {
    json!({
        "environment": {
            "APICURIO_STORAGE_KIND": "sql",
            "APICURIO_DATASOURCE_URL": "jdbc:h2:file:/var/lib/shared-state/schemas;WRITE_DELAY=0",
        },
        "volumes": ["schemas:/var/lib/shared-state"],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env_file::EnvFile;

    const OWN_KAFKA: &str = "KAFKA_BOOTSTRAP=a:9093,b:9093";
    const OWN_REGISTRY: &str = "SCHEMA_REGISTRY_URL=https://schemas.example.com";

    fn servers(env: &str) -> Servers {
        Servers::of(&EnvFile::parse(env.as_bytes()).unwrap().variables)
    }

    #[test]
    fn the_bundled_addresses_are_those_of_the_compose_file() {
        let compose = include_str!("../../compose/compose.yaml");
        assert!(compose.contains(&format!("{KAFKA}: {BUNDLED_KAFKA}\n")));
        assert!(compose.contains(&format!("{REGISTRY}: {BUNDLED_REGISTRY}\n")));
    }

    #[test]
    fn other_servers_are_not_accepted_silently() {
        let noted =
            |env| Files::from([(NOTE.to_owned(), serde_json::to_vec(&servers(env)).unwrap())]);
        let without_note = Files::from([("access.toml".to_owned(), Vec::new())]);
        for (previous, now, is_accepted) in [
            (Files::new(), OWN_KAFKA, true),
            (without_note.clone(), "KAFKA_BOOTSTRAP=", true),
            (without_note, OWN_KAFKA, false),
            (noted(""), OWN_REGISTRY, false),
            (noted(OWN_KAFKA), "KAFKA_BOOTSTRAP=c:9093, b:9093", true),
            (noted(OWN_KAFKA), "KAFKA_BOOTSTRAP=c:9093", false),
            (noted(OWN_KAFKA), "", false),
        ] {
            let checked = servers(now).check_unchanged(&previous);
            assert_eq!(checked.is_ok(), is_accepted, "{now}: {checked:?}");
        }
    }

    #[test]
    fn only_the_needed_servers_run() {
        let mut shown = String::new();
        for env in [
            "",
            OWN_KAFKA,
            OWN_REGISTRY,
            &format!("{OWN_KAFKA}\n{OWN_REGISTRY}"),
        ] {
            let mut services = json!({"state-service": {}});
            servers(env).apply_to(&mut services);
            shown += &format!("--- {}\n{services:#}\n", env.replace('\n', " "));
        }
        expect_test::expect_file!["../golden/servers.txt"].assert_eq(&shown);
    }
}
