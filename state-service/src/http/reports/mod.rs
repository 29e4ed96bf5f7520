//! Accepts reports of agents that have no Kafka client: here one about the object in the path, and many in [`batch`].

use std::time::Duration;

use axum::{
    Extension,
    extract::{
        Path, Query, State,
        rejection::{PathRejection, QueryRejection},
    },
    http::StatusCode,
    response::Response,
};
use common::{http::access::Caller, schema::InvalidCheck, wire};
use engine::{scenario::general::Scenario, worker::now_ms};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{
    App, Problem, Shared,
    body::Body,
    writes::{WriteOptions, accept, answer},
};

pub(crate) mod batch;

const CHECKS_NOT_REGISTERED: &str = "the report counts without check_id, began_at_ms and valid_until_ms, because the \
    schema registry has not accepted the schema with these fields: see the log of the service";

/// POST /v1/objects/{id}/reports: writes a report to the reports topic.
pub(crate) async fn post<S: Scenario>(
    State(shared): State<Shared<S>>,
    Extension(caller): Extension<Caller>,
    id: Result<Path<String>, PathRejection>,
    options: Result<Query<WriteOptions>, QueryRejection>,
    Body(mut fields): Body<Map<String, Value>>,
) -> Result<Response, Problem> {
    let app = shared.app()?;
    let login = caller.name.clone();
    let (id, options) = accept(&app, caller, id, options).await?;
    let given: Vec<String> = fields.keys().cloned().collect();
    complete(&mut fields, Some(&id), login.as_deref(), now_ms());
    let report = check(&app, fields, &given, login.as_deref())?;
    let object = &report.object;
    if S::canonical(object) != S::canonical(&id) {
        return Err(wrong(format!("the report is about {object:?}, not {id:?}")));
    }
    let written = app.commands.send(&id, &report.value).await;
    answer(&app, &id, written, options.wait.as_deref(), report.warning).await
}

/// A report that the scenario accepts.
struct Checked {
    object: String,
    agent: String,
    observed_at_ms: i64,
    /// The value of the record.
    value: Vec<u8>,
    /// Why the report will not count as its agent expects.
    warning: Option<String>,
}

fn wrong(why: String) -> Problem {
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, why)
}

/// Encodes and checks a report. `given` is as in [`read`], and `login` is the name of the sender.
fn check<S: Scenario>(
    app: &App<S>,
    mut fields: Map<String, Value>,
    given: &[String],
    login: Option<&str>,
) -> Result<Checked, Problem> {
    let invalid = |why: InvalidCheck| wrong(why.to_string());
    let about_check = app.codecs.checks().take(&mut fields).map_err(invalid)?;
    let report: S::Report = read(fields.into(), given)
        .map_err(|why| wrong(format!("not a report of {}: {why}", S::name())))?;
    let value = app.reports.encode(&report);
    let mut value = value.map_err(|e| wrong(e.to_string()))?;
    let checked = app.codecs.check(
        &app.scenario,
        app.reports.schema(),
        &value[wire::HEADER_LEN..],
    );
    let (object, agent, observed_at_ms) = checked.map_err(wrong)?;
    if agent.trim().is_empty() {
        return Err(wrong("agent_id must not be empty".to_owned()));
    }
    if let Some(login) = login.filter(|login| *login != agent) {
        let why = format!("{login:?} cannot report as {agent:?}");
        return Err(Problem::new(StatusCode::FORBIDDEN, why));
    }
    about_check.validate(observed_at_ms).map_err(invalid)?;
    let age_ms = now_ms().saturating_sub(observed_at_ms);
    let mut warning = match about_check.valid_until_ms {
        None => too_old(age_ms, app.scenario.freshness_ms()),
        Some(until_ms) => doubtful_validity(
            age_ms,
            until_ms.saturating_sub(observed_at_ms),
            app.max_validity_ms,
        ),
    };
    if !about_check.is_empty() {
        match app.checks_schema_id.get() {
            Some(id) => value = app.codecs.checks().append(&value, &about_check, *id),
            None => warning = Some(CHECKS_NOT_REGISTERED.to_owned()),
        }
    }
    Ok(Checked {
        object,
        agent,
        observed_at_ms,
        value,
        warning,
    })
}

/// Says that a report of this age does not count; `None` if it does.
fn too_old(age_ms: i64, freshness_ms: i64) -> Option<String> {
    (age_ms >= freshness_ms).then(|| {
        format!(
            "the report does not count: it was observed {} ago, and votes count for {} (--freshness). Check the agent's \
             clock and time zone, or leave the time out",
            shown(age_ms),
            shown(freshness_ms)
        )
    })
}

/// Says that a report of this age and validity does not count for as long as it says; `None` if it does.
fn doubtful_validity(age_ms: i64, validity_ms: i64, max_validity_ms: i64) -> Option<String> {
    if validity_ms > max_validity_ms {
        let limit = shown(max_validity_ms);
        return Some(format!(
            "the report counts for only {limit} (--max-validity), and its trouble does not end then"
        ));
    }
    (age_ms > validity_ms).then(|| {
        let ago = shown(age_ms - validity_ms);
        format!("valid_until_ms passed {ago} ago: check the agent's clock and time zone")
    })
}

fn shown(ms: i64) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(ms.unsigned_abs() / 1_000))
}

/// Adds what a report lacks: the object, the agent who has logged in, the time, and a sequence number that grows.
fn complete(
    fields: &mut Map<String, Value>,
    object: Option<&str>,
    login: Option<&str>,
    now_ms: i64,
) {
    let mut add = |name: &str, value: Value| {
        fields.entry(name).or_insert(value);
    };
    if let Some(object) = object {
        add("object_id", object.into());
    }
    if let Some(login) = login {
        add("agent_id", login.into());
    }
    add("observed_at_ms", now_ms.into());
    add("sequence", now_ms.into());
}

/// Converts JSON into a report. Refuses unknown fields that the client has sent: if `observed_at_ms` were misspelt, an
/// old report would count as a new one. `given` has the names of all fields that the client has sent.
pub(crate) fn read<R: DeserializeOwned>(mut fields: Value, given: &[String]) -> Result<R, String> {
    without_point_zero(&mut fields);
    let mut unknown = Vec::new();
    let mut note = |path: serde_ignored::Path<'_>| unknown.push(path.to_string());
    let report =
        serde_path_to_error::deserialize(serde_ignored::Deserializer::new(fields, &mut note));
    let report = report.map_err(|error| error.to_string())?;
    let is_given = |path: &String| {
        given
            .iter()
            .any(|name| path.split('.').next() == Some(name))
    };
    match unknown.iter().find(|path| is_given(path)) {
        Some(name) => Err(format!("unknown field `{name}`")),
        None => Ok(report),
    }
}

/// Makes integers of numbers such as `17.0`, which some languages write for all numbers.
fn without_point_zero(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().filter(|n| n.fract() == 0.0);
            if let Some(whole) = whole.and_then(|n| format!("{n:.0}").parse::<i64>().ok()) {
                *value = whole.into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(without_point_zero),
        Value::Object(fields) => fields.values_mut().for_each(without_point_zero),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_report_gets_only_what_it_lacks() {
        let completed = |fields: Value, login| {
            let Value::Object(mut fields) = fields else {
                panic!("no object: {fields}")
            };
            complete(&mut fields, Some("shop"), login, 7);
            Value::from(fields)
        };
        let all =
            json!({"object_id": "shop", "agent_id": "waf-1", "observed_at_ms": 7, "sequence": 7});
        assert_eq!(completed(json!({}), Some("waf-1")), all);
        assert_eq!(completed(json!({"agent_id": "waf-1"}), None), all);
        let own =
            json!({"object_id": "other", "agent_id": "a", "observed_at_ms": 1, "sequence": 2});
        assert_eq!(completed(own.clone(), Some("b")), own);
    }

    #[test]
    fn a_validity_that_is_too_long_or_over_gets_a_warning() {
        let warning = |age_ms, validity_ms| doubtful_validity(age_ms, validity_ms, 60_000);
        assert_eq!(warning(1_000, 60_000), None);
        assert!(
            warning(0, 60_001)
                .unwrap()
                .contains("only 1m (--max-validity)")
        );
        assert!(warning(9_000, 4_000).unwrap().contains("passed 5s ago"));
    }

    #[test]
    fn whole_numbers_may_have_a_point_and_a_wrong_field_is_named() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Report {
            sequence: i64,
            rate: f64,
        }
        let read = |fields| read::<Report>(fields, &[]);
        let (sequence, rate) = (1_769_860_800_000, 9.0);
        assert_eq!(
            read(json!({"sequence": 1.769_860_8e12, "rate": 9.0})),
            Ok(Report { sequence, rate })
        );
        let wrong = read(json!({"sequence": 1.5, "rate": 9})).unwrap_err();
        assert!(wrong.starts_with("sequence: invalid type"), "{wrong}");
    }

    #[test]
    fn misspelt_fields_are_named() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Report {
            agent_id: String,
        }
        let given = |fields: Value| -> Result<Report, String> {
            let names: Vec<String> = fields.as_object().unwrap().keys().cloned().collect();
            let mut fields = fields.as_object().unwrap().clone();
            // This kind of report has no field for the time.
            complete(&mut fields, Some("shop"), None, 7);
            read(fields.into(), &names)
        };
        let report = Report {
            agent_id: "a".into(),
        };
        assert_eq!(given(json!({"agent_id": "a"})), Ok(report));
        let misspelt = given(json!({"agent_id": "a", "observed_at": 1}));
        assert_eq!(misspelt, Err("unknown field `observed_at`".into()));
        assert!(
            given(json!({"agent": "a"}))
                .unwrap_err()
                .contains("agent_id")
        );
    }
}
