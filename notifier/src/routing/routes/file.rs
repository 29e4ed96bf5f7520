//! Reads the routes file, and finds its mistakes. `routes.example.toml` shows it.
//!
//! Routes are in a TOML file of their own, because the settings file can only set flags.

use std::{collections::BTreeMap, path::Path};

use common::process::config::{parse_toml, toml_mistake};
use common::schema::pattern::ObjectPatterns;
use serde::Deserialize;

use super::{Route, by_address, fields::FieldSelector};
use crate::routing::{HttpEndpoint, Receiver, contact::Service};

/// Maximum length of a runbook or a contact, in bytes. Each object in a notice has both, and the notice must fit into a
/// Kafka record.
pub(crate) const MAX_TEXT_BYTES: usize = 1_000;
/// Maximum length of all labels of a route, in bytes. Each alert in a notice has them, too.
pub(crate) const MAX_LABELS_BYTES: usize = 500;
/// Maximum length of a template, in bytes. Each notice has it once.
const MAX_TEMPLATE_BYTES: usize = 100_000;

/// A route, as the file has it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RouteSettings {
    /// Name of the route, as `notifier routes` shows it.
    pub name: String,
    recipients: Vec<String>,
    pub(super) objects: Option<Vec<String>>,
    fields: Option<toml::Table>,
    transitions: Option<Vec<String>>,
    after: Option<String>,
    severity: Option<String>,
    /// Whether the recipients are told of expected agents; `None` for the default.
    pub agents: Option<bool>,
    /// Whether the recipients are told when alarms cannot get through; `None` for the default.
    pub outages: Option<bool>,
    /// The ids of the applications that the route is limited to.
    pub applications: Option<Vec<String>>,
    /// What to do: a text or a URL.
    pub runbook: Option<String>,
    /// Whom to ask.
    pub contact: Option<String>,
    /// Time zone of the recipients, as in `Europe/Berlin`.
    pub time_zone: Option<String>,
    /// Further labels of alerts. In a [`Route`], they include `severity` if it is set.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The field `receiver` in messages to webhooks.
    pub receiver: Option<String>,
    /// The name or the file of the template for webhooks. In a [`Route`], its text.
    pub template: Option<String>,
    /// In a [`Route`], the service of a built-in template.
    #[serde(skip)]
    pub service: Option<Service>,
    /// `true` if the template writes events for a pager.
    pub pager: Option<bool>,
    /// `false` if mails must not say that a program has sent them.
    pub auto_submitted: Option<bool>,
    /// `true` if all mails about an incident must have one subject.
    pub same_subject: Option<bool>,
}

/// Reads the routes in the file `path`.
pub(crate) fn read(path: &Path) -> Result<Vec<Route>, Vec<String>> {
    let text = common::process::text::read(path).map_err(|error| vec![error.to_string()]);
    let name = |error| format!("--routes {}: {error}", path.display());
    let routes = text.and_then(|text| parse(&text, path));
    routes.map_err(|errors| errors.into_iter().map(name).collect())
}

/// Parses the text of the routes file at `path`.
pub(super) fn parse(text: &str, path: &Path) -> Result<Vec<Route>, Vec<String>> {
    let hint = if text.contains('\u{a0}') || text.contains("```") {
        "; a text from a web page can have no-break spaces or ```, which TOML does not allow"
    } else {
        ""
    };
    let mut table: toml::Table = parse_toml(text).map_err(|why| vec![why + hint])?;
    let raw = table.remove("routes");
    let unknown = |key| format!("there is no setting {key:?}, only [[routes]]");
    let mut errors: Vec<String> = table.keys().map(unknown).collect();
    let Some(toml::Value::Array(raw)) = raw else {
        errors.push("there is no [[routes]]".to_owned());
        return Err(errors);
    };
    if raw.is_empty() {
        errors.push("there is no [[routes]]".to_owned());
    }
    let mut routes: Vec<Route> = Vec::new();
    for (value, number) in raw.into_iter().zip(1..) {
        match RouteSettings::deserialize(value) {
            Ok(settings) => {
                let name = &settings.name;
                if routes.iter().any(|route| route.settings.name == *name) {
                    errors.push(format!("route {number}: there is another named {name:?}"));
                }
                routes.push(build(settings, path, &mut errors));
            }
            Err(error) => errors.push(format!("route {number}: {}", toml_mistake(&error))),
        }
    }
    errors.is_empty().then_some(routes).ok_or(errors)
}

/// Converts a route of the file at `path`, and adds its mistakes to `errors`.
fn build(mut raw: RouteSettings, path: &Path, errors: &mut Vec<String>) -> Route {
    let name = &raw.name;
    let mut wrong = |what: &str, why: String| errors.push(format!("route {name:?}: {what}: {why}"));
    if raw.recipients.is_empty() {
        wrong("recipients", "there must be at least one".to_owned());
    }
    let recipients = by_address(parse_all(&raw.recipients, |why| wrong("recipients", why)));
    let transitions = raw.transitions.as_ref();
    let transitions = transitions.map(|texts| parse_all(texts, |why| wrong("transitions", why)));
    let after = common::process::time::parse_duration(raw.after.as_deref().unwrap_or("0s"));
    let after = after.map_err(|e| wrong("after", format!("{e}; write it as 15m or 2h")));
    for (what, text) in [("runbook", &raw.runbook), ("contact", &raw.contact)] {
        if text
            .as_ref()
            .is_some_and(|text| text.len() > MAX_TEXT_BYTES)
        {
            wrong(what, format!("more than {MAX_TEXT_BYTES} bytes"));
        }
    }
    let severity = raw.severity.take();
    if severity.is_some() && raw.labels.contains_key("severity") {
        wrong("severity", "labels has it too: remove one".to_owned());
    }
    (raw.labels).extend(severity.map(|text| ("severity".to_owned(), text)));
    if let Err(why) = check_labels(&raw.labels) {
        wrong("labels", why);
    }
    if let Some(name) = raw.template.take() {
        match template(&name, path) {
            Ok((text, service)) => (raw.template, raw.service) = (Some(text), service),
            Err(why) => wrong("template", why),
        }
        let is_webhook =
            |(_, to): &(_, Receiver)| matches!(to, Receiver::Http(HttpEndpoint::Webhook(_)));
        if !recipients.iter().any(is_webhook)
            && raw
                .recipients
                .iter()
                .all(|text| text.trim().parse::<Receiver>().is_ok())
        {
            wrong("template", "the route has no webhook".to_owned());
        }
    } else if raw.pager == Some(true) {
        wrong("pager", "the route has no template".to_owned());
    }
    let objects = raw.objects.as_ref().map(|patterns| {
        let compiled = ObjectPatterns::new(patterns).map_err(|e| wrong("objects", e.to_string()));
        compiled.unwrap_or_default()
    });
    let fields = raw.fields.as_ref().map(|table| {
        let selector = FieldSelector::parse(table).map_err(|why| wrong("fields", why));
        selector.unwrap_or_default()
    });
    Route {
        recipients,
        transitions,
        after_ms: i64::try_from(after.unwrap_or_default().as_millis()).unwrap_or(i64::MAX),
        objects,
        fields,
        settings: raw,
    }
}

/// The text of a built-in template with its service, or the text in the file `name`, which is relative to the routes file at
/// `path`.
fn template(name: &str, path: &Path) -> Result<(String, Option<Service>), String> {
    let mut built_in = Service::ALL.into_iter();
    if let Some((name, service)) = built_in.find(|(own, _)| own.eq_ignore_ascii_case(name)) {
        return Ok((format!("{{% include '{name}' %}}"), Some(service)));
    }
    if name.contains("://") {
        // Do not show the URL, which can be a secret.
        return Err("name a template here, and write the URL in recipients".to_owned());
    }
    let path = path.with_file_name(name);
    let (shown, all) = (
        path.display(),
        Service::ALL.map(|(name, _)| name).join(", "),
    );
    match common::process::text::read(&path) {
        Ok(text) if text.len() <= MAX_TEMPLATE_BYTES => Ok((text, None)),
        Ok(_) => Err(format!("{shown} has more than {MAX_TEMPLATE_BYTES} bytes")),
        Err(error) => Err(format!("{shown}: {error}; built in are {all}")),
    }
}

/// Parses all texts, and passes their mistakes to `wrong`.
fn parse_all<T: std::str::FromStr<Err = String>>(
    texts: &[String],
    mut wrong: impl FnMut(String),
) -> Vec<T> {
    let parsed = texts
        .iter()
        .map(|text| text.trim().parse().map_err(&mut wrong));
    parsed.flatten().collect()
}

/// Alertmanager refuses a message if the name of a label is not like that of a variable.
fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), String> {
    for name in labels.keys() {
        let is_legal = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if !is_legal || name.chars().next().is_none_or(|c| c.is_ascii_digit()) {
            return Err(format!("{name:?} must be a word of letters, digits and _"));
        } else if ["alertname", "application", "object"].contains(&name.as_str()) {
            return Err(format!("the notifier sets {name} itself"));
        }
    }
    let bytes: usize = labels.iter().map(|(k, v)| k.len() + v.len()).sum();
    let fits = (bytes <= MAX_LABELS_BYTES).then_some(());
    fits.ok_or_else(|| format!("more than {MAX_LABELS_BYTES} bytes"))
}
