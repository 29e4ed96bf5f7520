//! Tests acknowledgements and silences of objects through the REST API.

use anyhow::{Result, ensure};
use common::schema::{Severity, SiteAttackVerdict::UnderAttack};
use e2e::{Api, TIMEOUT, run_test, until};
use reqwest::Method;
use serde_json::{Value, json};

use crate::report;

const SITE: &str = "shop.example.com";
const QUIET: &str = "quiet.example.com";

/// Sends a request that changes an object, and waits until it is applied. Returns the status, and the detail if it is
/// an error.
async fn write(
    api: &Api,
    method: Method,
    what: &str,
    body: Option<Value>,
) -> Result<(u16, String)> {
    let path = format!("/v1/objects/{what}?wait=10s");
    let answer = api.request(method, &path, body.as_ref()).await?;
    let detail = answer.body["detail"].as_str().unwrap_or_default();
    Ok((answer.status.as_u16(), detail.to_owned()))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_acknowledges_and_silences_an_object() -> Result<()> {
    run_test("notes", async |app| {
        let flags = [("quorum", "1"), ("freshness", "1h")];
        let a = app.state_service("a", &flags)?;
        let b = app.state_service("b", &flags)?;
        a.ready().await?;
        b.ready().await?;
        let (a, b) = (a.api().await?, b.api().await?);
        let acknowledgement = format!("{SITE}/acknowledgement");
        let silence = format!("{SITE}/silence");

        // An object can be silenced before its first report, for example during maintenance. It has no state then.
        let body = json!({"operator": "ann", "note": "maintenance", "expires_in": "1h"});
        let written = write(&a, Method::PUT, &silence, Some(body)).await?;
        ensure!(written.0 == 200, "{written:?}");
        ensure!(b.get(SITE).await?.is_none() && b.list("").await?.objects.is_empty());
        let (status, why) = write(&a, Method::PUT, &acknowledgement, Some(json!({}))).await?;
        ensure!(
            status == 422 && why.contains("nothing-to-acknowledge"),
            "{status} {why}"
        );

        let topics = app.topics()?;
        topics
            .report(&report(SITE, "waf-1", UnderAttack, 1))
            .await?;
        let look = async || b.get(SITE).await;
        let state = until("the report counts", TIMEOUT, look, Option::is_some).await?;
        let state = state.unwrap_or_else(|| unreachable!("it is there"));
        ensure!(state.severity == Some(Severity::Critical), "{state:?}");
        ensure!(state.evidence.is_some_and(|e| e.peak_rate == Some(900)));
        let note = state.silence.and_then(|silence| silence.note);
        ensure!(note.as_deref() == Some("maintenance"));

        // The other instance must return the acknowledgement and the silence, for the single object and in the list.
        let body = json!({"operator": "ann", "note": "on it"});
        let written = write(&a, Method::PUT, &acknowledgement, Some(body)).await?;
        ensure!(written.0 == 200, "{written:?}");
        let state = b.state(SITE).await?;
        let operator = state
            .acknowledgement
            .as_ref()
            .and_then(|a| a.operator.as_deref());
        ensure!(
            operator == Some("ann") && state.silence.is_some(),
            "{state:?}"
        );
        ensure!(b.list("").await?.objects == [state]);
        for what in [&acknowledgement, &silence] {
            let written = write(&b, Method::DELETE, what, None).await?;
            ensure!(written.0 == 200, "{written:?}");
        }
        let state = a.state(SITE).await?;
        ensure!(state.acknowledgement.is_none() && state.silence.is_none());

        // The state must be published again when the silence expires.
        let body = json!({"expires_in": "300ms"});
        write(&b, Method::PUT, &silence, Some(body)).await?;
        let look = async || topics.states_of(SITE).await;
        let states = until("the silence expires", TIMEOUT, look, |states| {
            states.len() == 6
        })
        .await?;
        let silenced = states.iter().flatten().map(|state| state.silence.is_some());
        let silenced: Vec<bool> = silenced.collect();
        ensure!(
            silenced == [true, true, true, false, true, false],
            "{silenced:?}"
        );

        let bad = [
            (format!("{QUIET}/silence"), json!({}), 422),
            (
                format!("{QUIET}/silence"),
                json!({"expires_in": "soon"}),
                400,
            ),
            (
                format!("{QUIET}/silence"),
                json!({"expires_in": "1h", "verdict": "CLEAR"}),
                422,
            ),
            (format!("{QUIET}/acknowledgement"), json!({"until": 1}), 422),
        ];
        for (what, body, expected) in bad {
            let (status, why) = write(&a, Method::PUT, &what, Some(body)).await?;
            ensure!(
                status == expected && why.len() > 5,
                "{what}: {status} {why}"
            );
        }
        Ok(())
    })
    .await
}
