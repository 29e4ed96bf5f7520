//! Notices in the formats of Alertmanager, so that its bridges to chats and pagers work.

use std::collections::BTreeMap;

use common::schema::{Evidence, number};
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::view::{ZonedClock, link, sentences};
use crate::{
    config::Config,
    policy::outage::OutageScope,
    policy::{
        agents,
        notice::{AlertIdentity, Notice, NoticeItem},
    },
    routing::{HttpEndpoint, Level},
};

/// Alertmanager ends an open alert if it is not sent again within this time, in ms. An outage of Kafka must not end it.
const KEPT_MS: i64 = 60 * 60 * 1_000;
/// The value of `endsAt` for an alert that has not ended.
const NO_END: &str = "0001-01-01T00:00:00Z";

/// The body of a request about `notice`. An Alertmanager gets the body for `POST /api/v2/alerts`. A webhook gets
/// what an Alertmanager would send to it, in version 4 of that format.
pub(super) fn encode(config: &Config, to: &HttpEndpoint, notice: &Notice) -> Value {
    let is_hook = matches!(to, HttpEndpoint::Webhook(_));
    let kept_ms = (!is_hook).then(|| notice.at_ms.saturating_add(KEPT_MS));
    let mut alerts = Vec::new();
    for item in &notice.items {
        // A stored notice can lack `alert`.
        let alert = item
            .alert
            .clone()
            .unwrap_or(AlertIdentity::of(&item.state.verdict));
        let ended_ms = (item.level() == Level::Normal).then_some(item.changed_ms);
        let replaced = item.replaced.clone().map(|old| (old, Some(notice.at_ms)));
        for (alert, ended_ms) in replaced.into_iter().chain([(alert, ended_ms)]) {
            let (mut body, fingerprint) = describe(config, item, alert, ended_ms.or(kept_ms));
            if is_hook {
                body["status"] = ended_ms.map_or("firing", |_| "resolved").into();
                body["fingerprint"] = fingerprint.into();
            }
            alerts.push(body);
        }
    }
    let id = &config.application_id;
    let is_firing = notice.others_open > 0 || notice.covers.iter().any(|cover| cover.is_open);
    if is_hook {
        let name = notice.items.first().map(|item| &item.state.scenario);
        // The watchdog's alerts and tests are groups of their own, so that their end does not resolve the group of the incidents.
        let (group_key, group_labels) = if notice.is_of_watchdog() {
            (
                format!("{{}}:{{watchdog={id:?}}}"),
                json!({"alertname": name}),
            )
        } else if notice.is_test() {
            (format!("{{}}:{{test={id:?}}}"), json!({"alertname": name}))
        } else {
            (
                format!("{{}}:{{application={id:?}}}"),
                json!({"alertname": name, "application": id}),
            )
        };
        json!({
            "version": "4",
            "groupKey": group_key,
            "truncatedAlerts": notice.left_out,
            "status": if is_firing { "firing" } else { "resolved" },
            "receiver": notice.receiver.clone().unwrap_or(format!("{id}.notifier")),
            "groupLabels": group_labels,
            "commonLabels": common(&alerts, "labels"),
            "commonAnnotations": common(&alerts, "annotations"),
            "externalURL": config.page_url().unwrap_or_default(),
            "alerts": alerts,
        })
    } else {
        Value::Array(alerts)
    }
}

/// An alert that ends at `ends_ms`, and its fingerprint.
fn describe(
    config: &Config,
    item: &NoticeItem,
    alert: AlertIdentity,
    ends_ms: Option<i64>,
) -> (Value, String) {
    let state = &item.state;
    let object_id = &item.state.object_id;
    let mut labels = alert.labels;
    labels.insert("alertname".to_owned(), state.scenario.clone());
    labels.insert("application".to_owned(), config.application_id.clone());
    labels.insert("object".to_owned(), object_id.clone());
    let agents = match item.votes() {
        (None, all) => all.to_string(),
        (Some(agree), all) => format!("{agree} of {all}"),
    };
    let evidence = item.evidence.as_ref();
    let rate = evidence.and_then(Evidence::measured);
    let mut annotations = BTreeMap::from([
        ("summary", Some(format!("{object_id} is {}", alert.verdict))),
        ("verdict", Some(state.verdict.clone())),
        ("agents", Some(agents)),
        ("kind", evidence.and_then(|evidence| evidence.kind.clone())),
        ("peak_rate", rate.map(number::label)),
        ("runbook_url", item.runbook.clone()),
        ("contact", item.contact.clone()),
    ]);
    if let Some(agent) = item.subject.agent() {
        labels.insert("agent".to_owned(), agent.agent_id.clone());
        let what = if alert.verdict == agents::SILENT {
            "is silent"
        } else {
            "disagrees"
        };
        let about = sentences(item, &ZonedClock(config.zone(None)));
        annotations.extend([
            ("summary", Some(format!("agent {} {what}", agent.agent_id))),
            ("description", Some(about.join(" "))),
            ("agents", None),
        ]);
    }
    if let Some(outage) = item.subject.outage() {
        if let Some(id) = outage.scope.application_id() {
            labels.insert("application".to_owned(), id.to_owned());
        }
        let about = sentences(item, &ZonedClock(config.zone(None)));
        annotations.extend([
            (
                "summary",
                Some(match outage.scope {
                    OutageScope::Disk => "a disk is almost full".to_owned(),
                    _ => format!("alerting is interrupted: {object_id}"),
                }),
            ),
            ("description", Some(about.join(" "))),
            ("agents", None),
        ]);
    }
    if let Some(warning) = item.subject.warning() {
        labels.insert(
            "application".to_owned(),
            warning.cause.application_id.clone(),
        );
        labels.insert("warning".to_owned(), warning.id());
        let about = sentences(item, &ZonedClock(config.zone(None)));
        annotations.extend([
            ("summary", about.first().cloned()),
            ("description", Some(about.join(" "))),
            ("agents", None),
        ]);
    }
    annotations.retain(|_, text| text.is_some());
    let body = json!({
        "labels": labels,
        "annotations": annotations,
        "startsAt": time(Some(item.started_ms)),
        // Alertmanager refuses an alert that ends before it begins.
        "endsAt": time(ends_ms.map(|ms| ms.max(item.started_ms))),
        "generatorURL": link(config, item).unwrap_or_default(),
    });
    (body, fingerprint(&labels))
}

/// The fingerprint that Alertmanager gives to an alert with these labels: a 64-bit FNV-1a hash of all names and values,
/// each followed by the byte 255.
fn fingerprint(labels: &BTreeMap<String, String>) -> String {
    let texts = labels.iter().flat_map(|(name, value)| [name, value]);
    let bytes = texts.flat_map(|text| text.bytes().chain([255]));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

/// The entries of the map `field` that all alerts have in common.
fn common(alerts: &[Value], field: &str) -> Map<String, Value> {
    let first = alerts.first().and_then(|alert| alert[field].as_object());
    let mut common = first.cloned().unwrap_or_default();
    common.retain(|name, text| alerts.iter().all(|alert| alert[field][name] == *text));
    common
}

fn time(ms: Option<i64>) -> String {
    let time = ms.and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| NO_END.to_owned(), |time| time.to_string())
}

#[cfg(test)]
mod tests;
