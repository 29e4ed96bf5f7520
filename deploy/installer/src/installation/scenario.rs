//! One entry of `SCENARIO`: its variables, and its service in compose.

use serde_json::{Value, json};

use super::Description;
use crate::{env_file::Variables, own_program::OwnProgram};

/// The service of the first scenario. The names of the others begin with it.
pub(crate) const FIRST_SERVICE: &str = "state-service";

pub(crate) struct Scenario {
    /// As `.env` names it.
    pub(crate) entry: String,
    pub(crate) service: String,
    pub(super) program: Description,
    port: u32,
}

/// The variables of the scenario `site-down`, `site-down.toml` or `image:site-down:1.0` begin with `SITE_DOWN__`.
pub(crate) fn prefix_of(entry: &str) -> String {
    let name = match OwnProgram::of(entry) {
        Some(program) => program.name(),
        None => entry.rsplit('/').next().unwrap_or(entry),
    };
    let bytes = name.strip_suffix(".toml").unwrap_or(name).bytes();
    let letter = |byte: u8| {
        if byte.is_ascii_alphanumeric() {
            byte.to_ascii_uppercase().into()
        } else {
            '_'
        }
    };
    String::from_iter(bytes.map(letter)) + "__"
}

/// The variables for this scenario alone: the name that the program reads, and the name in `.env`.
pub(super) fn own_variables<'v>(
    entry: &str,
    all: &'v Variables,
) -> impl Iterator<Item = (&'v str, &'v str)> {
    let prefix = prefix_of(entry);
    all.0
        .keys()
        .filter_map(move |name| Some((name.strip_prefix(&prefix)?, name.as_str())))
}

/// What the containers of a scenario get in addition to `.env`.
pub(crate) fn environment_of<'v>(
    entry: &'v str,
    all: &'v Variables,
) -> impl Iterator<Item = (&'v str, &'v str)> {
    let own = own_variables(entry, all).map(|(short, long)| (short, all.get(long)));
    own.chain([("SCENARIO", entry)])
}

impl Scenario {
    pub(super) fn new(entry: &str, mut program: Description, is_first: bool) -> Self {
        // The program reads this before its other settings.
        program.variables.insert("SCENARIO".to_owned());
        let id = program.application_id.to_lowercase();
        let (service, port) = if is_first {
            (FIRST_SERVICE.to_owned(), 8080)
        } else {
            // Docker reuses the address of a stopped container. With a port of its own, a scenario never gets the requests for
            // another one.
            (
                format!("{FIRST_SERVICE}-{}", id.replace('.', "-")),
                10_000 + cksum(&format!("{id}\n")) % 20_000,
            )
        };
        Self {
            entry: entry.to_owned(),
            service,
            program,
            port,
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.program.application_id
    }

    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.service, self.port)
    }

    /// Does the variable with this name in `.env` have an effect on the scenario?
    pub(super) fn reads(&self, name: &str) -> bool {
        self.program
            .reads(name.strip_prefix(&prefix_of(&self.entry)).unwrap_or(name))
    }

    /// Refers to the variables instead of copying them, because they can be secrets.
    pub(super) fn compose_service(&self, variables: &Variables, all_ids: &[&str]) -> Value {
        let mut service = json!({"environment": {
            "SCENARIO": self.entry.replace('$', "$$"),
            "LISTEN": format!("[::]:{}", self.port),
            "INSTALLED_SCENARIOS": all_ids.join(","),
            "NOTIFIER_URL": format!("http://notifier:8090/applications/{}", self.id()),
        }});
        if let Some(program) = OwnProgram::of(&self.entry) {
            service["build"] = program.compose_build();
            service["environment"]["SCENARIO"] = "".into();
        }
        for (short, long) in own_variables(&self.entry, variables) {
            service["environment"][short] = format!("${{{long}}}").into();
        }
        if self.service != FIRST_SERVICE {
            service["extends"] = json!({"file": "compose.yaml", "service": FIRST_SERVICE});
        }
        service
    }
}

/// The checksum of POSIX `cksum`. Running installations have their ports from it.
fn cksum(text: &str) -> u32 {
    let length = text.len().to_le_bytes();
    let digits = length
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1);
    let shift = |crc: u32, _| (crc << 1) ^ ((crc >> 31) * 0x04c1_1db7);
    !text
        .as_bytes()
        .iter()
        .chain(&length[..digits])
        .fold(0, |crc, byte| {
            (0..8).fold(crc ^ (u32::from(*byte) << 24), shift)
        })
}
