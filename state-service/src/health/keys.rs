//! Reads the keys for signatures: those of the agents from `--signing-keys`, and those of the instances from the access file.

use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use common::{
    http::access::Access,
    kafka::signature::{MIN_KEY_BYTES, SigningKey},
    process::{
        config::{parse_toml, secret::Secret},
        text,
    },
};
use serde_json::Value;
use voting::agents::signatures::{Keyring, SigningKeys};

/// Time between two looks at the files.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Where the keys come from.
pub(crate) struct KeyFiles {
    pub(crate) access: Access,
    /// The file with the keys of the agents; `None` if reports need no signatures.
    pub(crate) path: Option<PathBuf>,
    pub(crate) application_id: String,
}

/// The tokens of the instances, and the text of the file of the agents or why it cannot be read.
type Contents = (Vec<Secret>, Result<String, String>);

/// The keys of each agent in a file. Errors never quote a key.
fn parse(text: &str) -> anyhow::Result<BTreeMap<String, Vec<Secret>>> {
    let written: BTreeMap<String, Value> = parse_toml(text).map_err(anyhow::Error::msg)?;
    let (mut keys, mut owners) = (BTreeMap::new(), HashMap::new());
    for (agent, value) in &written {
        ensure!(
            !value.is_object(),
            "{agent:?}: put an id with a dot in quotes, and write no [tables]"
        );
        let own: &mut Vec<Secret> = keys.entry(agent.clone()).or_default();
        for key in value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice)
        {
            let Some(key) = key.as_str().filter(|key| key.len() >= MIN_KEY_BYTES) else {
                bail!(
                    "{agent:?}: a key is a text of at least {MIN_KEY_BYTES} characters, as `openssl rand -hex 32` prints it"
                );
            };
            if let Some(other) = owners.insert(key, agent).filter(|other| *other != agent) {
                bail!("{other:?} and {agent:?} have the same key, so each could vote for both");
            }
            own.push(key.parse()?);
        }
    }
    Ok(keys)
}

/// Checks the file of `--signing-keys`. Returns what is wrong with it.
pub(crate) fn check(path: &Path) -> Option<String> {
    let read = || parse(&text::read(path)?);
    Some(format!(
        "signing-keys: {}: {}",
        path.display(),
        read().err()?
    ))
}

impl KeyFiles {
    fn contents(&self) -> Contents {
        let text = self.path.as_deref().map(text::read).transpose();
        let text = text.map(Option::unwrap_or_default);
        (
            self.access.instance_tokens(),
            text.map_err(|e| e.to_string()),
        )
    }

    fn keys(&self, (tokens, text): &Contents) -> anyhow::Result<SigningKeys> {
        ensure!(
            self.path.is_none() || !tokens.is_empty(),
            "the access file needs [instances], whose token signs commands and reports by HTTP"
        );
        let agents = parse(text.as_deref().map_err(|why| anyhow!("{why}"))?)?;
        let is_token = |(_, keys): &(_, &Vec<Secret>)| keys.iter().any(|key| tokens.contains(key));
        if let Some((agent, _)) = agents.iter().find(is_token) {
            bail!("the key of {agent:?} is the token of the instances, which allows everything");
        }
        let keys = |all: &[Secret]| {
            Vec::from_iter(
                all.iter()
                    .map(|one| SigningKey::new(one, &self.application_id)),
            )
        };
        Ok(SigningKeys {
            instances: keys(tokens),
            agents: HashMap::from_iter(
                agents.iter().map(|(agent, own)| (agent.clone(), keys(own))),
            ),
            commands_from_ms: None,
        })
    }

    /// Returns the keys, and a future that never returns and replaces them when the files change.
    ///
    /// # Errors
    /// A file has a mistake.
    pub(crate) fn read(self) -> anyhow::Result<(Arc<Keyring>, impl Future<Output = ()>)> {
        let mut used = self.contents();
        let keyring = Arc::new(Keyring::new(self.keys(&used).context("signing-keys")?));
        let current = Arc::clone(&keyring);
        let watch = async move {
            let mut seen = used.clone();
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                // A file must be the same twice. A half-written one would turn good reports into dead letters.
                if std::mem::replace(&mut seen, self.contents()) != seen || seen == used {
                    continue;
                }
                used.clone_from(&seen);
                match self.keys(&used) {
                    Ok(keys) => {
                        tracing::info!(
                            agents = keys.agents.len(),
                            "the signing keys were read again"
                        );
                        let mut current = current.write();
                        current.instances = keys.instances;
                        current.agents = keys.agents;
                    }
                    Err(error) => tracing::error!(%error, "the changed signing keys are ignored"),
                }
            }
        };
        Ok((keyring, watch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_named_without_the_key() {
        let keys =
            parse("a = 'secret-0123456789'\n'b.c' = ['secret-1123456789', 'secret-2123456789']");
        assert_eq!(Vec::from_iter(keys.unwrap().values().map(Vec::len)), [1, 2]);
        for (text, why) in [
            ("a = 'secret'", "at least 16 characters"),
            ("a = 1234567890123456789", "a key is a text"),
            ("a = secret-0123456789", "line 1"),
            ("a.b = 'secret-0123456789'", "in quotes"),
            (
                "a = 'secret-0123456789'\nb = ['secret-0123456789']",
                "the same key",
            ),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("secret"), "{error}");
        }
    }
}
