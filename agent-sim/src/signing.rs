//! Signs reports, for a state service that counts only signed records.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use anyhow::{Context as _, Result, ensure};
use common::kafka::signature::{HEADER, SigningKey, read_secret};
use rdkafka::message::{Header, OwnedHeaders};

/// The keys with which reports are signed.
#[derive(Debug, Clone, clap::Args)]
#[non_exhaustive]
pub struct SigningArgs {
    /// Sign all reports with the key in this file. If it is a folder, each agent signs with its own key, which is in
    /// `<folder>/<agent id>.key`
    #[arg(
        long,
        env = "SIGNING_KEY_FILE",
        value_name = "FILE",
        help_heading = "Signatures"
    )]
    pub signing_key_file: Option<PathBuf>,
}

/// The keys of the agents. Each file is read once.
#[derive(Debug)]
pub(crate) enum Signer {
    Shared(Box<SigningKey>),
    PerAgent {
        folder: PathBuf,
        application_id: String,
        keys: Mutex<HashMap<String, SigningKey>>,
    },
}

impl SigningArgs {
    /// `None` if reports are not signed. Fails if the shared key cannot be read.
    pub(crate) fn signer(&self, application_id: &str) -> Result<Option<Signer>> {
        Ok(match &self.signing_key_file {
            None => None,
            Some(folder) if folder.is_dir() => Some(Signer::PerAgent {
                folder: folder.clone(),
                application_id: application_id.to_owned(),
                keys: Mutex::default(),
            }),
            Some(file) => Some(Signer::Shared(read_key(file, application_id)?.into())),
        })
    }
}

impl Signer {
    /// The headers of the record with this `value`. Fails if the agent has no key.
    pub(crate) fn headers(&self, agent_id: &str, value: &[u8]) -> Result<OwnedHeaders> {
        let signature = match self {
            Self::Shared(key) => key.sign(value),
            Self::PerAgent {
                folder,
                application_id,
                keys,
            } => {
                let mut keys = keys.lock().unwrap_or_else(PoisonError::into_inner);
                if !keys.contains_key(agent_id) {
                    // The ids in a recording come from outside, and must not name a file in another folder.
                    ensure!(
                        !agent_id.contains(std::path::is_separator),
                        "the agent {agent_id:?} has no key, because its id is not a file name"
                    );
                    let key = read_key(&folder.join(format!("{agent_id}.key")), application_id)
                        .with_context(|| format!("the agent {agent_id:?} has no key"))?;
                    keys.insert(agent_id.to_owned(), key);
                }
                keys[agent_id].sign(value)
            }
        };
        Ok(OwnedHeaders::new_with_capacity(1).insert(Header {
            key: HEADER,
            value: Some(&signature),
        }))
    }
}

fn read_key(file: &Path, application_id: &str) -> Result<SigningKey> {
    let secret = read_secret(file).context("--signing-key-file")?;
    Ok(SigningKey::new(&secret, application_id))
}

#[cfg(test)]
mod tests {
    use rdkafka::message::Headers as _;

    use super::*;

    #[test]
    fn a_file_signs_for_all_agents_and_a_folder_for_those_in_it() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("keys");
        std::fs::create_dir(&folder).unwrap();
        for (name, key) in [("a", "a"), ("b", "b"), ("../outside", "c")] {
            std::fs::write(folder.join(format!("{name}.key")), key.repeat(16) + "\n").unwrap();
        }
        let sign = |path: &Path, agent_id: &str| {
            let signing_key_file = Some(path.to_owned());
            let signer = SigningArgs { signing_key_file }.signer("app")?.unwrap();
            let headers = signer.headers(agent_id, b"value")?;
            assert_eq!(headers.get(0).key, "signature");
            anyhow::Ok(headers.get(0).value.unwrap().to_vec())
        };
        let by =
            |key: &str| SigningKey::new(&key.repeat(16).parse().unwrap(), "app").sign(b"value");
        assert_eq!(sign(&folder.join("a.key"), "b").unwrap(), by("a"));
        assert_eq!(sign(&folder, "a").unwrap(), by("a"));
        assert_eq!(sign(&folder, "b").unwrap(), by("b"));
        let absolute = root.path().join("outside").display().to_string();
        for (path, agent_id, why) in [
            (&folder, "c", "c.key"),
            (&folder, "../outside", "not a file name"),
            (&folder, &absolute, "not a file name"),
            (&folder.join("none"), "a", "--signing-key-file"),
        ] {
            let error = format!("{:#}", sign(path, agent_id).unwrap_err());
            assert!(error.contains(why), "{error}");
        }
    }
}
