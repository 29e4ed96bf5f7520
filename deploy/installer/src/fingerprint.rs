//! Decides what the containers of a service depend on, so that a change replaces only those that it concerns.
//!
//! Each program gets all variables of `.env`, and the whole folder `config`. A file counts if the settings of the service
//! mention it or its folder, also through other files. A variable counts if the program or one of these files reads it.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::{
    docker::DockerFacts,
    installation::{Files, Plan, refers_to, sha256, text},
    steps::{OTHER_SERVICES, SERVERS, Target},
};

/// The target of each service that compose knows.
pub(crate) fn targets(
    plan: &Plan,
    docker: &DockerFacts,
    config: &Files,
) -> Result<BTreeMap<String, Target>> {
    let services = docker.compose["services"]
        .as_object()
        .context("compose lists no services")?;
    for name in plan
        .scenarios
        .iter()
        .map(String::as_str)
        .chain(OTHER_SERVICES)
        .chain(
            SERVERS
                .into_iter()
                .filter(|name| services.contains_key(*name)),
        )
    {
        ensure!(
            services.contains_key(name),
            "compose has no service {name}: check COMPOSE_FILE"
        );
        ensure!(
            docker.image_of(name).is_some(),
            "Docker has no image of the service {name}"
        );
    }
    let target = |(name, service): (&String, &Value)| {
        let generated = (name == "notifier").then_some(&plan.notifier_settings);
        let all = json!([
            inputs(service, plan.unused.get(name), config),
            generated,
            docker.image_of(name)
        ]);
        let replicas = service["deploy"]["replicas"]
            .as_u64()
            .and_then(|count| count.try_into().ok());
        (
            name.clone(),
            Target {
                instances: replicas.unwrap_or(1),
                fingerprint: sha256(all.to_string()),
            },
        )
    };
    Ok(services.iter().map(target).collect())
}

/// `unused` is `None` for a service that gets neither `.env` nor `config`.
fn inputs(service: &Value, unused: Option<&Vec<String>>, config: &Files) -> Value {
    let mut service = service.clone();
    // The image stands for this.
    service["build"].take();
    let Some(unused) = unused else { return service };
    let environment = service["environment"].as_object_mut();
    let mut variables = environment.map_or_else(Vec::new, |all| {
        unused
            .iter()
            .filter_map(|name| all.shift_remove_entry(name))
            .collect()
    });
    // The programs apply a new access file without a restart, but not its variables.
    let mut files = Vec::from_iter(config.iter().filter(|(path, _)| *path != "access.toml"));
    let mut unread = vec![
        service.to_string(),
        text(config, "access.toml").unwrap_or_default(),
    ];
    let mut mentioned = BTreeMap::new();
    while let Some(text) = unread.pop() {
        for (path, content) in files.extract_if(.., |(path, _)| {
            path.split('/').any(|part| text.contains(part))
        }) {
            unread.push(String::from_utf8_lossy(content).into_owned());
            mentioned.insert(path.clone(), sha256(content));
        }
        for (name, value) in variables.extract_if(.., |(name, _)| refers_to(&text, name)) {
            unread.push(value.to_string());
            mentioned.insert(name, value.to_string());
        }
    }
    json!([service, mentioned])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The inputs of a state service and of the notifier, after an edit of this file or variable.
    fn after_edit(edited: &str) -> [Value; 2] {
        let edit = |(name, value): (&str, &str)| {
            (
                name.to_owned(),
                format!("{value}{}", if name == edited { " " } else { "" }),
            )
        };
        let files = [
            ("rules.toml", ""),
            ("falco.toml", "tables = 'inventory.toml'"),
            ("inventory.toml", ""),
            ("routes.toml", "key = '${KEY}'\ntemplate = 'chat.j2'"),
            ("chat.j2", ""),
            ("mails/subject", ""),
            ("access.toml", "${HASH}"),
            ("notes.txt", ""),
        ];
        let variables = [
            ("SCENARIO", "rules.toml"),
            ("SOURCE_TOPIC", "falco=falco.toml"),
            ("ROUTES", "routes.toml"),
            ("TEMPLATES", "mails"),
            ("KEY", ""),
            ("HASH", ""),
            ("TOKENS", ""),
            ("LOG", ""),
        ];
        let files = Files::from(
            files
                .map(edit)
                .map(|(name, text)| (name, text.into_bytes())),
        );
        let service = json!({"environment": Value::from_iter(variables.map(edit))});
        [
            "ROUTES TEMPLATES KEY HASH TOKENS",
            "SCENARIO SOURCE_TOPIC KEY HASH TOKENS",
        ]
        .map(|unused| {
            inputs(
                &service,
                Some(&unused.split(' ').map(str::to_owned).collect()),
                &files,
            )
        })
    }

    #[test]
    fn an_edit_concerns_only_the_services_that_read_it() {
        for (edits, expected) in [
            (
                "rules.toml falco.toml inventory.toml SCENARIO",
                [true, false],
            ),
            (
                "routes.toml chat.j2 mails/subject ROUTES KEY",
                [false, true],
            ),
            ("LOG HASH", [true, true]),
            ("access.toml notes.txt TOKENS", [false, false]),
        ] {
            for edited in edits.split(' ') {
                let (before, after) = (after_edit(""), after_edit(edited));
                assert_eq!(
                    [0, 1].map(|at| before[at] != after[at]),
                    expected,
                    "{edited}"
                );
            }
        }
    }
}
