//! Routes: which recipients are told of which changes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use common::schema::{Fields, pattern::ObjectPatterns};
use itertools::Itertools as _;

use super::{
    Address, HttpEndpoint, Level, Receiver, RouteTarget,
    contact::{ContactPoint, RecipientKind, name_in_fragment},
    transition::TransitionPattern,
};

mod fields;
pub(crate) mod file;
mod unused_keys;

use fields::FieldSelector;
use file::RouteSettings;

/// Recipients, with the objects and changes that they are told of.
#[derive(Debug, Clone, Default)]
pub(crate) struct Route {
    /// What the file says.
    pub settings: RouteSettings,
    /// The recipients with their addresses, in the order of the file.
    recipients: Vec<(Address, Receiver)>,
    /// The changes that begin an incident for the recipients. `None`: each alarm.
    pub transitions: Option<Vec<TransitionPattern>>,
    /// Reports only incidents that were not acknowledged within this time, in ms; 0 for all incidents.
    pub after_ms: i64,
    /// `None` for all objects.
    objects: Option<ObjectPatterns>,
    /// `None` for objects with any fields.
    fields: Option<FieldSelector>,
}

impl Route {
    /// A route for all incidents of all objects.
    pub(crate) fn everything(name: &str, recipients: Vec<Receiver>) -> Self {
        let mut route = Self::default();
        (route.settings.name, route.recipients) = (name.to_owned(), by_address(recipients));
        route
    }

    /// Is `to` one of the recipients?
    pub(crate) fn has(&self, to: &str) -> bool {
        self.recipients.iter().any(|(address, _)| **address == *to)
    }

    /// Are the recipients told of expected agents? By default, those of all objects are, because an agent concerns all
    /// objects. Escalations are not, because a warning about an agent cannot be acknowledged.
    fn reports_agents(&self) -> bool {
        let has_all_objects = self.objects.is_none() && self.fields.is_none();
        (self.settings.agents).unwrap_or(has_all_objects && self.after_ms == 0)
    }

    /// Does the key `objects` allow this id?
    pub(crate) fn has_id(&self, object_id: &str) -> bool {
        self.objects
            .iter()
            .all(|objects| objects.matches(object_id))
    }

    /// The names in the key `fields`.
    pub(crate) fn field_names(&self) -> impl Iterator<Item = &str> {
        self.fields.iter().flat_map(FieldSelector::names)
    }

    /// Does the key `fields` allow one of these `versions` of an object's fields?
    fn has_fields(&self, versions: &[Fields]) -> bool {
        let selector = self.fields.as_ref();
        selector.is_none_or(|selector| versions.iter().any(|fields| selector.matches(fields)))
    }

    /// Are the recipients told when alarms cannot get through? Like a silent agent, that is a matter for the operators.
    fn reports_outages(&self) -> bool {
        self.settings.outages.unwrap_or(self.reports_agents())
    }

    /// The route without its conditions on objects and verdicts.
    fn unconditional(&self) -> Self {
        Self {
            transitions: None,
            objects: None,
            fields: None,
            ..self.clone()
        }
    }

    fn without_pagers(mut self, contacts: &BTreeMap<Address, Arc<ContactPoint>>) -> Self {
        self.recipients
            .retain(|(to, _)| contacts[to].kind != RecipientKind::Pager);
        self
    }

    /// Does the key `applications` allow this id?
    pub(crate) fn has_application(&self, id: &str) -> bool {
        (self.settings.applications.as_ref()).is_none_or(|ids| ids.iter().any(|own| own == id))
    }

    /// Is this change the beginning of an incident for the recipients? `level` is the level of the verdict `to`.
    pub(crate) fn wants(&self, from: Option<&str>, to: &str, level: Level) -> bool {
        match &self.transitions {
            None => level == Level::Alarm,
            Some(transitions) => transitions.iter().any(|t| t.matches(from, to, level)),
        }
    }
}

/// All routes. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Routes {
    all: Arc<[Route]>,
    /// The routes that report expected agents, without their conditions on objects and verdicts.
    of_agents: Arc<[Route]>,
    /// The same for outages, which are not delayed either.
    of_outages: Arc<[Route]>,
    /// Like `of_outages`, without the pagers.
    of_warnings: Arc<[Route]>,
    contacts: Arc<BTreeMap<Address, Arc<ContactPoint>>>,
}

/// Receives the new routes after each reload of the file.
pub(crate) type RoutesWatch = tokio::sync::watch::Receiver<Routes>;

impl Routes {
    /// Creates the collection of all routes.
    pub(crate) fn new(mut routes: Vec<Route>) -> Self {
        separate_receivers(&mut routes);
        let contacts = contacts(&routes);
        let mut of_agents = Vec::new();
        let mut of_outages = Vec::new();
        for route in &routes {
            // A warning rings no pager, unless its route asks for that.
            if route.settings.agents == Some(true) {
                of_agents.push(route.unconditional());
            } else if route.reports_agents() {
                of_agents.push(route.unconditional().without_pagers(&contacts));
            }
            if route.reports_outages() {
                of_outages.push(Route {
                    after_ms: 0,
                    ..route.unconditional()
                });
            }
        }
        let of_warnings = of_outages
            .iter()
            .map(|route| route.clone().without_pagers(&contacts));
        Self {
            of_agents: of_agents.into(),
            of_warnings: of_warnings.collect(),
            of_outages: of_outages.into(),
            contacts: Arc::new(contacts),
            all: routes.into(),
        }
    }

    /// The routes that apply to one of these applications. Recipients keep their addresses, names and templates.
    pub(crate) fn of_applications(&self, ids: &[impl AsRef<str>]) -> Self {
        let applies = |route: &&Route| ids.iter().any(|id| route.has_application(id.as_ref()));
        let all: Arc<[Route]> = self.all.iter().filter(applies).cloned().collect();
        let recipients = all.iter().flat_map(|route| &route.recipients);
        let contacts = recipients.map(|(to, _)| (to.clone(), Arc::clone(&self.contacts[to])));
        Self {
            contacts: Arc::new(contacts.collect()),
            of_agents: self.of_agents.iter().filter(applies).cloned().collect(),
            of_outages: self.of_outages.iter().filter(applies).cloned().collect(),
            of_warnings: self.of_warnings.iter().filter(applies).cloned().collect(),
            all,
        }
    }

    /// All routes, in the order of the file.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Route> {
        self.all.iter()
    }

    /// All recipients, in the order of their addresses.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = &Arc<ContactPoint>> {
        self.contacts.values()
    }

    /// The recipient with this address.
    pub(crate) fn contact(&self, to: &str) -> Option<&Arc<ContactPoint>> {
        self.contacts.get(to)
    }

    /// The kind of the recipient with this address; the default if there is no such recipient.
    pub(crate) fn kind(&self, to: &str) -> RecipientKind {
        self.contact(to).map(|to| to.kind).unwrap_or_default()
    }

    /// The recipients that are told of `target`, with their routes.
    pub(crate) fn recipients_of(&self, target: RouteTarget<'_>) -> BTreeMap<Address, Vec<&Route>> {
        let mut found: BTreeMap<Address, Vec<&Route>> = BTreeMap::new();
        for route in self.of_target(target) {
            for (to, _) in &route.recipients {
                found.entry(to.clone()).or_default().push(route);
            }
        }
        found
    }

    /// The routes that report `target`.
    pub(crate) fn of_target(&self, target: RouteTarget<'_>) -> impl Iterator<Item = &Route> {
        let routes = match target {
            RouteTarget::Object(..) => &self.all,
            RouteTarget::Agent(_) => &self.of_agents,
            RouteTarget::Outage(_) => &self.of_outages,
            RouteTarget::Warning(_) => &self.of_warnings,
        };
        routes.iter().filter(move |route| match target {
            RouteTarget::Object(id, fields) => route.has_id(id) && route.has_fields(fields),
            RouteTarget::Outage(Some(id)) | RouteTarget::Warning(Some(id)) => {
                route.has_application(id)
            }
            RouteTarget::Agent(_) | RouteTarget::Outage(None) | RouteTarget::Warning(None) => true,
        })
    }

    /// Adds to `matched` the values by which a route selects these `fields`, unless that route matches already. So `matched`
    /// gets at most one entry for each route.
    pub(crate) fn add_matches(&self, fields: &Fields, matched: &mut Vec<Fields>) {
        for route in self.all.iter() {
            if let Some(selector) = &route.fields
                && selector.matches(fields)
                && !route.has_fields(matched)
            {
                matched.push(selector.relevant_part(fields));
            }
        }
    }

    /// Does a route select objects by their fields?
    pub(crate) fn select_by_fields(&self) -> bool {
        self.all.iter().any(|route| route.fields.is_some())
    }

    /// The recipients that can get an alarm of some object.
    pub(crate) fn recipients_of_alarms(&self) -> impl Iterator<Item = &ContactPoint> {
        self.all
            .iter()
            .filter(|route| !route.settings.objects.as_ref().is_some_and(Vec::is_empty))
            .flat_map(|route| &route.recipients)
            .map(|(to, _)| &*self.contacts[to])
    }

    /// All routes of a recipient.
    pub(crate) fn of(&self, to: &str) -> impl Iterator<Item = &Route> {
        self.all.iter().filter(move |route| route.has(to))
    }

    /// The settings of all routes.
    pub(crate) fn settings(&self) -> impl Iterator<Item = &RouteSettings> {
        self.all.iter().map(|route| &route.settings)
    }

    /// Returns who is told of this change, with the names of the routes that cause it. `change` must be a single change
    /// such as `CLEAR -> UNDER_ATTACK`, without `*`. `level_of` returns the level of a verdict.
    pub(crate) fn explain(
        &self,
        target: RouteTarget<'_>,
        change: &TransitionPattern,
        level_of: impl Fn(&str) -> Level,
    ) -> BTreeMap<String, Vec<String>> {
        let [from, to] = change.verdicts();
        let to = to.unwrap_or_default();
        let level = level_of(to);
        // A recipient that was told of an incident is also told of its end, and, if its route has no transitions, of each
        // change until then.
        let goes_on = |route: &Route| match from.map(|from| (from, level_of(from))) {
            None | Some((_, Level::Normal)) => false,
            Some((from, before)) if level == Level::Normal => route.wants(Some(to), from, before),
            Some((_, before)) => before == Level::Alarm && route.transitions.is_none(),
        };
        let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (to_whom, routes) in self.recipients_of(target) {
            let is_telling = |route: &&&Route| route.wants(from, to, level) || goes_on(route);
            let name = |route: &&Route| {
                let (name, after) = (&route.settings.name, route.after_ms.unsigned_abs());
                let time = humantime::format_duration(Duration::from_millis(after));
                match after {
                    0 => name.clone(),
                    _ => format!("{name} (only if nobody acknowledges it within {time})"),
                }
            };
            let names: Vec<String> = routes.iter().filter(is_telling).map(name).collect();
            if !names.is_empty() {
                found.insert(self.contacts[&to_whom].to_string(), names);
            }
        }
        found
    }
}

/// Makes a recipient of its own for each further `receiver` of one URL, as `#receiver=` does. For a template, that name says
/// who gets the message, such as the team at a pager. The first one keeps the address under which the journal knows the URL.
fn separate_receivers(routes: &mut [Route]) {
    let mut first_names = BTreeMap::new();
    for route in routes {
        let Some(name) = &route.settings.receiver else {
            continue;
        };
        for (address, to) in &mut route.recipients {
            let is_first = *first_names.entry(address.clone()).or_insert(name) == name;
            if !is_first
                && route.settings.template.is_some()
                && name_in_fragment(to).is_none()
                && let Receiver::Http(HttpEndpoint::Webhook(url)) = to
            {
                let name: String = form_urlencoded::byte_serialize(name.as_bytes()).collect();
                url.set_fragment(Some(&format!("receiver={name}")));
                *address = to.address();
            }
        }
    }
}

/// The contact point of each recipient. Those that would have the same name are numbered in the order of the file.
fn contacts(routes: &[Route]) -> BTreeMap<Address, Arc<ContactPoint>> {
    let (mut contacts, mut names) = (BTreeMap::new(), BTreeMap::new());
    for (address, to) in (routes.iter().flat_map(|r| &r.recipients)).unique_by(|(a, _)| a) {
        let own = routes.iter().filter(|route| route.has(address));
        let mut contact = ContactPoint::new(to.clone(), &own.map(|r| &r.settings).collect_vec());
        let count = names.entry(contact.name.clone()).or_insert(0);
        *count += 1;
        if *count > 1 {
            contact.name = format!("{} #{count}", contact.name);
        }
        contacts.insert(address.clone(), Arc::new(contact));
    }
    contacts
}

fn by_address(receivers: Vec<Receiver>) -> Vec<(Address, Receiver)> {
    let receivers = receivers.into_iter().unique_by(Receiver::address);
    receivers.map(|to| (to.address(), to)).collect()
}

#[cfg(test)]
pub(crate) mod tests;
