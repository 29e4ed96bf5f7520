//! Turns the variables of `.env` into the files of an installation, and into its plan.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::{
    env_file::{Variables, regex},
    own_program::OwnProgram,
    servers::Servers,
};

mod scenario;
pub(crate) use scenario::{FIRST_SERVICE, Scenario, environment_of, prefix_of};

/// The variables that are not those of a program.
const OWN_VARIABLES: [&str; 8] = [
    "ADMIN_PASSWORD",
    "ADMIN_USER",
    "AGENT_TOKENS",
    "BUILD_PROFILE",
    "IMAGE_REPOSITORY",
    "INSTANCES",
    "PUBLIC_URL",
    "PUBLISH_AT",
];
/// With several scenarios, these need the prefix of one.
const OF_ONE_SCENARIO: [&str; 11] = [
    "APPLICATION_ID",
    "COUNT_TOGETHER",
    "EXPECT_AGENT",
    "FORGET_AFTER",
    "FRESHNESS",
    "IGNORE_RULE",
    "MAPPING",
    "QUORUM",
    "SITES",
    "VOTES_FOR",
    "WEIGHT",
];

/// The content of each file in a folder, by its path.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

pub(crate) fn text(files: &Files, name: &str) -> Option<String> {
    Some(String::from_utf8_lossy(files.get(name)?).into_owned())
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn sha256(content: impl AsRef<[u8]>) -> String {
    hex(&Sha256::digest(content))
}

/// Does a settings file take a value from the variable `name`?
pub(crate) fn refers_to(file: &str, name: &str) -> bool {
    regex(&format!(r"\$\{{(env:)?{name}[:}}]")).is_match(file)
}

/// The output of a program's `validate --json`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Description {
    application_id: String,
    variables: BTreeSet<String>,
}

impl Description {
    fn reads(&self, name: &str) -> bool {
        self.variables.contains(name) || ["HTTP_PROXY", "HTTPS_PROXY"].contains(&name)
    }
}

/// What the steps depend on, besides the containers. It has no secret.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The service of each scenario.
    pub(crate) scenarios: Vec<String>,
    /// For each service: the variables of `.env` that its program does not read.
    pub(crate) unused: BTreeMap<String, Vec<String>>,
    pub(crate) notifier_settings: String,
    /// Has the first service run another scenario until now?
    pub(crate) replaces_first: bool,
    /// The service that gets the backup.
    pub(crate) restores: Option<String>,
    /// Must that service check the backup first? The installer can only let the shipped program do so.
    pub(crate) checks_backup: bool,
}

/// The volumes outlast the containers, so they note their folder. Those without a note are recognised by an agent's token.
pub(crate) fn check_owner(variables: &Variables, previous: &Files, folder: &str) -> Result<()> {
    let Some(access) = text(previous, "access.toml") else {
        return Ok(());
    };
    let owner = text(previous, "owner");
    let owner = match owner.as_deref().map(|line| line.trim_end_matches('\n')) {
        Some(owner) if owner == folder => return Ok(()),
        None if variables
            .agents()
            .any(|(_, token)| access.contains(&sha256(token))) =>
        {
            return Ok(());
        }
        other => other.unwrap_or("another folder"),
    };
    bail!(
        "the volumes of this installation belong to {owner}. For a second one, set COMPOSE_PROJECT_NAME and PUBLISH_AT in .env. \
         To move it to this folder, run ./up.sh --take-over"
    )
}

/// The user's `own` file comes first, so that errors name its line numbers.
pub(crate) fn access_file(variables: &Variables, own: &str, password_hash: &str) -> Result<String> {
    ensure!(
        !own.lines()
            .any(|line| line.trim_start().starts_with("[tls]")),
        "config/access.toml has [tls], but the containers reach each other by HTTP: put a reverse proxy in front instead"
    );
    let admin = variables.get("ADMIN_USER");
    let mut file = format!("{own}\n[instances]\ntoken_file = \"instances.token\"\n");
    file += &format!(
        "[[users]]\nname = \"{admin}\"\nbcrypt = \"{password_hash}\"\nroles = [\"operate\"]\n"
    );
    for (name, token) in variables.agents() {
        file += &format!(
            "[[tokens]]\nname = \"{name}\"\nsha256 = \"{}\"\nroles = [\"report\"]\n",
            sha256(token)
        );
    }
    Ok(file)
}

/// A test goes to every recipient, pagers included. So it is repeated only if this has changed.
pub(crate) fn delivery_fingerprint(variables: &Variables, routes: &[u8]) -> String {
    let concerns_delivery =
        regex("^(SMTP_|NOTIFIER_(TO|FROM|ROUTES|HEARTBEAT_URL|HEARTBEAT_URL_FILE)=)");
    let lines = variables
        .0
        .iter()
        .map(|(name, value)| format!("{name}={value}\n"));
    let lines: String = lines
        .filter(|line| concerns_delivery.is_match(line))
        .collect();
    sha256([lines.as_bytes(), routes].concat()) + "\n"
}

/// The variables of `.env`, and the scenarios that they name.
pub(crate) struct Installation {
    variables: Variables,
    /// There is at least one.
    scenarios: Vec<Scenario>,
}

impl Installation {
    /// `describe` lets the state service check an entry of `SCENARIO`.
    pub(crate) fn new(
        variables: Variables,
        describe: impl Fn(&str) -> Result<Description>,
    ) -> Result<Self> {
        let entries = Vec::from_iter(variables.list("SCENARIO"));
        ensure!(!entries.is_empty(), "SCENARIO is missing");
        if let Some(name) = OF_ONE_SCENARIO
            .iter()
            .find(|name| entries.len() > 1 && variables.has(name))
        {
            bail!(
                "{name} must say which scenario it is for, such as {}{name}",
                prefix_of(entries[0])
            );
        }
        let mut scenarios: Vec<Scenario> = Vec::new();
        for entry in entries {
            let new = Scenario::new(entry, describe(entry)?, scenarios.is_empty());
            let is_same = |other: &Scenario| other.id() == new.id() || other.service == new.service;
            ensure!(
                !scenarios.iter().any(is_same),
                "SCENARIO has two scenarios with the name {}",
                new.id()
            );
            let prefix = prefix_of(entry);
            ensure!(
                OwnProgram::of(entry).is_none()
                    || variables
                        .list("SCENARIO")
                        .filter(|other| prefix_of(other) == prefix)
                        .count()
                        == 1,
                "two entries of SCENARIO end with the same name, so both would get the variables {prefix}…"
            );
            scenarios.push(new);
        }
        Ok(Self {
            variables,
            scenarios,
        })
    }

    fn ids(&self) -> Vec<&str> {
        self.scenarios.iter().map(Scenario::id).collect()
    }

    pub(crate) fn notifier_settings(&self) -> String {
        let applications = self
            .scenarios
            .iter()
            .map(|one| format!("{}=http://{}", one.id(), one.address()));
        format!(
            "applications = {}\napi-url = \"{}\"\n",
            Value::from_iter(applications),
            self.variables.get("PUBLIC_URL")
        )
    }

    /// The entries of a map in `nginx.conf`.
    pub(crate) fn upstreams(&self) -> String {
        self.scenarios
            .iter()
            .map(|one| format!("\"/scenarios/{}\" {};\n", one.id(), one.address()))
            .collect()
    }

    /// What `compose.yaml` lacks; nothing for the bundled servers and one scenario without variables of its own. JSON is valid YAML.
    pub(crate) fn compose_override(&self, is_name_taken: bool) -> Result<String> {
        let (first, variables) = (&self.scenarios[0].entry, &self.variables);
        let servers = Servers::of(variables);
        if servers.are_bundled()
            && variables.get("SCENARIO") == first
            && OwnProgram::of(first).is_none()
            && scenario::own_variables(first, variables).next().is_none()
        {
            return Ok(String::new());
        }
        let is_read = !variables.has("COMPOSE_FILE")
            || variables
                .get("COMPOSE_FILE")
                .contains("compose.override.yaml");
        ensure!(
            is_read && !is_name_taken,
            "up.sh needs compose.override.yaml for the scenarios and the servers. Name your own file mine.yaml, and add \
             COMPOSE_FILE=compose.yaml:compose.override.yaml:mine.yaml to .env"
        );
        let services = self
            .scenarios
            .iter()
            .map(|one| (&one.service, one.compose_service(variables, &self.ids())));
        let mut services = Value::from_iter(services);
        servers.apply_to(&mut services);
        Ok(format!("{:#}", json!({"services": services})))
    }

    /// With several scenarios, the `beginning` of a backup says which one it is for.
    pub(crate) fn scenario_of_backup(&self, beginning: &[u8]) -> Result<&Scenario> {
        let header = String::from_utf8_lossy(beginning).replace([' ', '\0'], "");
        let is_named =
            |one: &&Scenario| header.contains(&format!("\"application\":\"{}\"", one.id()));
        match (&self.scenarios[..], self.scenarios.iter().find(is_named)) {
            ([one], _) | (_, Some(one)) => Ok(one),
            _ => bail!(
                "the file is not a backup of any of these scenarios: {}",
                self.ids().join(", ")
            ),
        }
    }

    /// `previous` has the files of the last run.
    pub(crate) fn plan(
        &self,
        notifier: &Description,
        config: &Files,
        previous: &Files,
    ) -> Result<Plan> {
        self.check_names(notifier, config)?;
        let unused_by = |program: &Description| {
            Vec::from_iter(
                self.variables
                    .0
                    .keys()
                    .filter(|name| !program.reads(name))
                    .cloned(),
            )
        };
        let unused = self
            .scenarios
            .iter()
            .map(|one| (one.service.clone(), unused_by(&one.program)));
        Ok(Plan {
            scenarios: self
                .scenarios
                .iter()
                .map(|one| one.service.clone())
                .collect(),
            unused: unused
                .chain([("notifier".to_owned(), unused_by(notifier))])
                .collect(),
            notifier_settings: self.notifier_settings(),
            replaces_first: self.replaces_first(previous)?,
            restores: None,
            checks_backup: false,
        })
    }

    /// A misspelt variable would have no effect, and the programs cannot tell it from the rest of their environment.
    fn check_names(&self, notifier: &Description, config: &Files) -> Result<()> {
        let is_known = |name: &str| {
            OWN_VARIABLES.contains(&name)
                || name.starts_with("COMPOSE_")
                || notifier.reads(name)
                || self.scenarios.iter().any(|one| one.reads(name))
                || config
                    .values()
                    .any(|file| refers_to(&String::from_utf8_lossy(file), name))
        };
        let unknown = Vec::from_iter(
            self.variables
                .0
                .keys()
                .map(String::as_str)
                .filter(|name| !is_known(name)),
        );
        ensure!(
            unknown.is_empty(),
            "unknown variables in .env: {}; --help of state-service and notifier lists the known ones (see docs/reference/configuration.md)",
            unknown.join(" ")
        );
        Ok(())
    }

    /// Agents that report to `/v1` reach the first scenario, so it must not change by accident.
    fn replaces_first(&self, previous: &Files) -> Result<bool> {
        let settings = text(previous, "notifier.toml").unwrap_or_default();
        let Some(found) =
            regex(r#"(?m)^application(?:-id = |s = \[)"([^"=]*)"#).captures(&settings)
        else {
            return Ok(false);
        };
        let (first, ids) = (&found[1], self.ids());
        ensure!(
            !ids[1..].contains(&first),
            "keep {first} as the first in SCENARIO, because its agents may use the URLs without /scenarios/{first}"
        );
        Ok(ids[0] != first)
    }
}

#[cfg(test)]
mod tests;
