//! Passes on what the notifier says about mails that wait and about routes, so that the page can show it.

use std::time::Duration;

use axum::{
    Json,
    extract::State,
    http::{Method, StatusCode},
};
use common::{http::Problem, process::config::secret::without_login};
use reqwest::Url;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::{
    context::{ApiContext, ScenarioApp},
    error::ApiResult,
    extract::Params,
};
use crate::cluster::client::with_scheme;

/// Timeout of a request to a notifier.
const NOTIFIER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request for the routes of an object waits for its state.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);

/// GET /v1/notices: the answer of the active notifier.
pub(super) async fn notices(
    State(context): State<ApiContext<ScenarioApp>>,
) -> ApiResult<Json<Value>> {
    ask(&context, "/v1/notices", |answer| {
        answer["is_active"] == true
    })
    .await
}

/// Query parameters of a request for the routes of an object.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RoutesOptions {
    object: String,
}

/// GET /v1/notices/routes?object=ID: the runbooks and contacts of an object, from any notifier.
pub(super) async fn routes(
    State(context): State<ApiContext<ScenarioApp>>,
    about: ApiResult<Params<RoutesOptions>>,
) -> ApiResult<Json<Value>> {
    let Params(about) =
        about.map_err(|_| Problem::bad_request("name the object: ?object=shop.example.com"))?;
    let fields = fields_as_json(&context, &about.object).await;
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("object", &about.object)
        .extend_pairs(fields.map(|json| ("fields", json)))
        .finish();
    ask(&context, &format!("/v1/notices/routes?{query}"), |_| true).await
}

/// The fields of an object's state, by which routes can select it. `None` if they cannot be read in time, because the runbooks
/// of the other routes are still useful.
async fn fields_as_json(context: &ApiContext<ScenarioApp>, object_id: &str) -> Option<String> {
    let app = context.app().ok()?;
    let read = tokio::time::timeout(STATE_TIMEOUT, app.objects.current_state(object_id));
    let state = read.await.ok()?.ok()??;
    serde_json::to_string(&state.fields?).ok()
}

/// Asks one notifier after the other, until an answer `is_wanted`.
async fn ask(
    context: &ApiContext<ScenarioApp>,
    path: &str,
    is_wanted: fn(&Value) -> bool,
) -> ApiResult<Json<Value>> {
    let app = context.app()?;
    if app.notifier_urls.is_empty() {
        let why = "no notifier is known; set --notifier-url";
        return Err(Problem::new(StatusCode::NOT_FOUND, why));
    }
    let has_tls = context.access.has_tls();
    let client = &app.objects.cluster.client;
    let scheme = if has_tls { "https" } else { "http" };
    let mut others = Vec::new();
    for url in &app.notifier_urls {
        let url = with_scheme(url.trim_end_matches('/'), scheme);
        let shown = shown(&url);
        let answer = async {
            let request = client.request(Method::GET, format!("{url}{path}"));
            let answer = request.await?.timeout(NOTIFIER_TIMEOUT).send().await?;
            answer.error_for_status()?.json::<Value>().await
        };
        match answer.await {
            Ok(answer) if is_wanted(&answer) => return Ok(Json(answer)),
            Ok(_) => others.push(format!("{shown} stands by")),
            Err(error) if error.status() == Some(StatusCode::UNAUTHORIZED) => {
                others.push(format!(
                    "{shown} does not know this instance; the access files of both need the same [instances]"
                ));
            }
            Err(error) => {
                tracing::debug!(%error, shown, "a notifier did not answer");
                others.push(format!("{shown} does not answer"));
            }
        }
    }
    Err(Problem::unavailable(format!(
        "no notifier is active: {}",
        others.join(", ")
    )))
}

/// Removes the login from the URL of a notifier, because error messages show the URL to all clients with read access.
fn shown(url: &str) -> String {
    let url = Url::parse(url).map(without_login);
    let url = url.as_ref().map_or("an invalid URL", Url::as_str);
    url.trim_end_matches('/').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_password_is_shown() {
        let cases = [
            ("http://notifier:8090", "http://notifier:8090"),
            ("https://me:secret@notifier/a", "https://notifier/a"),
            ("http://me:secret@", "an invalid URL"),
        ];
        for (url, expected) in cases {
            assert_eq!(shown(url), expected);
        }
    }
}
