//! Finds the keys of routes that would not do what they appear to do.
//!
//! A route can have recipients of several kinds, so a key needs only one recipient to which it applies. A recipient in
//! several routes gets one message, so these routes must agree on the form of that message.

use common::schema::pattern::likely_mistake;
use itertools::Itertools as _;

use super::{Route, Routes, file::RouteSettings};
use crate::routing::contact::{ContactPoint, RecipientKind, Service, name_in_fragment};

/// The severities of PagerDuty. Its template sends any other one as `critical`.
const PAGERDUTY_SEVERITIES: [&str; 4] = ["critical", "error", "warning", "info"];

/// A key that only some kinds of recipients use.
struct RecipientKey {
    name: &'static str,
    /// Its value in a route, as a text; `None` if the route does not set it.
    value: fn(&RouteSettings) -> Option<String>,
    applies_to: fn(&ContactPoint) -> bool,
    /// The recipients to which it applies, in words.
    users: &'static str,
    /// Can a recipient have another value in each of its routes?
    is_per_route: bool,
}

const RECIPIENT_KEYS: [RecipientKey; 7] = [
    RecipientKey {
        name: "severity or labels",
        value: |route| route.labels.values().next().cloned(),
        applies_to: gets_labels,
        users: "an Alertmanager, PagerDuty, and a webhook without a built-in template",
        is_per_route: true,
    },
    RecipientKey {
        name: "receiver",
        value: |route| route.receiver.clone(),
        applies_to: gets_receiver_name,
        users: RECEIVER_USERS,
        is_per_route: false,
    },
    RecipientKey {
        name: "template",
        value: |route| route.template.clone(),
        applies_to: has_template,
        users: "webhooks",
        is_per_route: false,
    },
    RecipientKey {
        name: "pager",
        value: |route| route.pager.map(|is_on| is_on.to_string()),
        applies_to: has_template,
        users: "webhooks with a template",
        is_per_route: false,
    },
    RecipientKey {
        name: "time_zone",
        value: |route| route.time_zone.clone(),
        applies_to: |to| is_person(to) || has_template(to),
        users: "emails, and webhooks with a template",
        is_per_route: false,
    },
    RecipientKey {
        name: "auto_submitted",
        value: |route| route.auto_submitted.map(|is_on| is_on.to_string()),
        applies_to: is_person,
        users: "emails",
        is_per_route: false,
    },
    RecipientKey {
        name: "same_subject",
        value: |route| route.same_subject.map(|is_on| is_on.to_string()),
        applies_to: is_person,
        users: "emails",
        is_per_route: false,
    },
];

const RECEIVER_USERS: &str = "PagerDuty, ntfy, and a webhook without a built-in template";

fn is_person(to: &ContactPoint) -> bool {
    to.kind == RecipientKind::Person
}

fn has_template(to: &ContactPoint) -> bool {
    to.template.is_some()
}

fn gets_labels(to: &ContactPoint) -> bool {
    !is_person(to) && matches!(to.service, None | Some(Service::PagerDuty))
}

fn gets_receiver_name(to: &ContactPoint) -> bool {
    !matches!(to.kind, RecipientKind::Person | RecipientKind::Alertmanager)
        && matches!(to.service, None | Some(Service::PagerDuty | Service::Ntfy))
}

impl Routes {
    /// A sentence for each key without its effect, which says what to write. It shows no value that can be a secret.
    pub(crate) fn unused_keys(&self) -> Vec<String> {
        let mut mistakes = Vec::new();
        for route in self.all.iter() {
            let recipients = route.recipients.iter();
            let recipients = recipients.map(|(to, _)| &*self.contacts[to]).collect_vec();
            let own = [
                unused_selectors(route),
                unlikely_patterns(&route.settings),
                keys_without_user(&route.settings, &recipients),
                overridden_keys(&route.settings, &recipients),
            ];
            let name = &route.settings.name;
            mistakes.extend(
                own.concat()
                    .iter()
                    .map(|why| format!("route {name:?}: {why}")),
            );
        }
        for to in self.contacts() {
            mistakes.extend(self.conflicts(to));
            if name_in_fragment(&to.receiver).is_some() && !gets_receiver_name(to) {
                mistakes.push(format!(
                    "{to}: #receiver= applies only to {RECEIVER_USERS}: remove it"
                ));
            }
        }
        mistakes
    }

    /// The keys for which the routes of `to` have different values. Only the first value would be used.
    fn conflicts(&self, to: &ContactPoint) -> Vec<String> {
        let mut conflicts = Vec::new();
        for key in &RECIPIENT_KEYS {
            let routes = self.of(&to.address).map(|route| &route.settings);
            let routes = routes.filter(|route| (key.value)(route).is_some());
            let routes = routes.unique_by(|route| (key.value)(route)).collect_vec();
            if let [first, second, ..] = routes[..]
                && !key.is_per_route
                && (key.applies_to)(to)
            {
                conflicts.push(format!(
                    "{to}: routes {:?} and {:?} differ in {}, but a recipient has only one value: write the same in both",
                    first.name, second.name, key.name
                ));
            }
        }
        conflicts
    }
}

/// Empty lists, and the keys that they make useless.
fn unused_selectors(route: &Route) -> Vec<String> {
    let settings = &route.settings;
    let mut mistakes = Vec::new();
    if settings.applications.as_ref().is_some_and(Vec::is_empty) {
        mistakes.push("applications is empty, so nothing matches: remove the key".to_owned());
    }
    let objects = settings.objects.as_ref().map(Vec::len);
    let transitions = route.transitions.as_ref().map(Vec::len);
    let (empty, other, other_length) = match (objects, transitions) {
        (Some(0), _) => ("objects", "transitions", transitions),
        (_, Some(0)) => ("transitions", "objects", objects),
        _ => return mistakes,
    };
    if settings.agents != Some(true) && settings.outages != Some(true) {
        mistakes.push(format!(
            "{empty} is empty, so no alarm matches: remove the key, or add `outages = true` or `agents = true`"
        ));
    }
    if other_length.is_some_and(|length| length > 0) {
        mistakes.push(format!(
            "{other} has no effect, because {empty} is empty: remove one of them"
        ));
    }
    if route.fields.is_some() {
        mistakes.push(format!(
            "fields has no effect, because {empty} is empty: remove one of them"
        ));
    }
    if route.after_ms > 0 && settings.outages == Some(true) && !route.reports_agents() {
        mistakes
            .push("after has no effect, because outages are never delayed: remove it".to_owned());
    }
    mistakes
}

fn unlikely_patterns(route: &RouteSettings) -> Vec<String> {
    let mut mistakes = Vec::new();
    for pattern in route.objects.iter().flatten() {
        if let Some(why) = likely_mistake(pattern) {
            mistakes.push(format!(
                "objects: {pattern:?} {why}. If an id really has such a character, write ? in its place"
            ));
        }
    }
    mistakes
}

/// The keys that none of the route's `recipients` uses.
fn keys_without_user(route: &RouteSettings, recipients: &[&ContactPoint]) -> Vec<String> {
    let mut mistakes = Vec::new();
    for key in &RECIPIENT_KEYS {
        if (key.value)(route).is_some() && !recipients.iter().any(|to| (key.applies_to)(to)) {
            mistakes.push(format!(
                "{} applies only to {}, and the route has no such recipient: remove it",
                key.name, key.users
            ));
        }
    }
    mistakes
}

/// The keys whose values are replaced by a URL, by an earlier route, or by the template for PagerDuty.
fn overridden_keys(route: &RouteSettings, recipients: &[&ContactPoint]) -> Vec<String> {
    let mut mistakes = Vec::new();
    if let Some(name) = &route.receiver {
        let mut in_urls = recipients.iter().map(|to| name_in_fragment(&to.receiver));
        if in_urls.all(|in_url| in_url.is_some_and(|in_url| in_url != *name)) {
            mistakes
                .push("receiver has no effect, because the URL has #receiver=: remove one of them");
        }
    }
    let is_pagerduty = |to: &&ContactPoint| to.service == Some(Service::PagerDuty);
    if route.pager == Some(false) && recipients.iter().any(is_pagerduty) {
        mistakes
            .push("pager = false has no effect, because PagerDuty is always a pager: remove it");
    }
    if route.pager == Some(true) && recipients.iter().any(|to| to.kind == RecipientKind::Chat) {
        mistakes.push("pager = true has no effect, because an earlier route has the template without it: add it there");
    }
    let labelled = recipients
        .iter()
        .copied()
        .filter(|to| gets_labels(to))
        .collect_vec();
    if let Some(severity) = route.labels.get("severity")
        && !PAGERDUTY_SEVERITIES.contains(&severity.as_str())
        && !labelled.is_empty()
        && labelled.iter().all(is_pagerduty)
    {
        mistakes.push(
            "PagerDuty would get this severity as critical: write critical, error, warning or info",
        );
    }
    mistakes.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests;
