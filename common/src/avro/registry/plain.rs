//! The requests to the registry that schema_registry_converter lacks.

use reqwest::{Response, StatusCode, Url};
use serde::{Deserialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{RegistryArgs, RegistryError, TIMEOUT, base, http, urls};
use crate::process::config::secret::{self, Secret, without_login};

pub(super) struct PlainClient {
    args: RegistryArgs,
    urls: Vec<Url>,
    password: Option<Secret>,
}

impl std::fmt::Debug for PlainClient {
    /// Shows no URL, because one may have a password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PlainClient")
    }
}

impl PlainClient {
    pub(super) fn new(args: &RegistryArgs, password: Option<Secret>) -> anyhow::Result<Self> {
        Ok(Self {
            urls: urls(&args.schema_registry_url).map_err(anyhow::Error::msg)?,
            args: args.clone(),
            password,
        })
    }

    /// Asks each URL in turn until one answers. The inner error is the status with which a node has refused.
    async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, &str)],
    ) -> anyhow::Result<Result<T, StatusCode>> {
        // These requests are rare, so no client is kept.
        let client = http(&self.args, &self.urls)?.timeout(TIMEOUT).build()?;
        let (mut refusal, mut unavailable) = (None, String::new());
        for url in &self.urls {
            let request = match &self.args.schema_registry_user {
                Some(user) => {
                    let password = self.password.as_ref().map(Secret::expose);
                    let url = format!("{}/{path}", base(&without_login(url.clone())));
                    client.get(url).basic_auth(user, password)
                }
                None => client.get(format!("{}/{path}", base(url))),
            };
            let answer = request.query(query).send().await;
            match answer.and_then(Response::error_for_status) {
                Ok(answer) => return Ok(Ok(answer.json().await?)),
                Err(error) => match error.status().filter(StatusCode::is_client_error) {
                    Some(status) => refusal = Some(status),
                    None => unavailable = format!("get {path}: {:#}", anyhow::Error::new(error)),
                },
            }
        }
        Ok(Err(refusal.ok_or(RegistryError::Unavailable(unavailable))?))
    }

    /// The id of the schema with this GUID, or the status with which the registry has refused.
    pub(super) async fn id_of_guid(&self, guid: Uuid) -> anyhow::Result<Result<u32, StatusCode>> {
        #[derive(Deserialize)]
        struct ContextId {
            context: String,
            id: u32,
        }
        let path = format!("schemas/guids/{guid}/ids");
        let ids = self.get::<Vec<ContextId>>(&path, &[]).await?;
        // Ids are looked up in the default context. For an unknown GUID, the list is empty.
        Ok(ids.and_then(|ids| {
            let found = ids.iter().find(|one| one.context == ".");
            found.map(|one| one.id).ok_or(StatusCode::NOT_FOUND)
        }))
    }
}

/// Returns the full names of all records that have a schema in `topic`. The names are taken from the subjects. The list
/// is empty if the registry refuses to list its subjects.
///
/// # Errors
/// The settings are invalid. Or [`RegistryError::Unavailable`], if the registry does not answer.
pub async fn records_in(args: &RegistryArgs, topic: &str) -> anyhow::Result<Vec<String>> {
    let password = secret::read(
        args.schema_registry_password.as_ref(),
        args.schema_registry_password_file.as_deref(),
    )?;
    let prefix = format!("{topic}-");
    // Apicurio Registry ignores the prefix, and returns only 1000 subjects unless a limit is given.
    let query = [("subjectPrefix", prefix.as_str()), ("limit", "1000000")];
    let subjects = PlainClient::new(args, password)?
        .get("subjects", &query)
        .await?;
    let subjects: Vec<String> = subjects.unwrap_or_else(|status| {
        tracing::warn!(%status, "the schema registry does not list its subjects");
        Vec::new()
    });
    let names = subjects
        .iter()
        .filter_map(|name| name.strip_prefix(&prefix));
    // Names of records have no hyphen. So a name with one belongs to another topic, whose name begins with `prefix`.
    let names = names.filter(|name| !name.contains('-'));
    Ok(names.map(str::to_owned).collect())
}
