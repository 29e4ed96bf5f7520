//! Contact points: each recipient once, with all that the routes say about how it is reached.

use std::fmt;

use super::{Address, HttpEndpoint, Receiver, routes::file::RouteSettings};

/// The kind of a recipient. It decides how notices are grouped, and what they contain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum RecipientKind {
    /// Gets grouped mails with only what has changed.
    #[default]
    Person,
    /// A webhook with a template. Gets grouped notices with only what has changed.
    Chat,
    /// A webhook without a template. Gets grouped notices with all open alerts.
    Webhook,
    /// A webhook with a template that opens, acknowledges and resolves one alert in each request.
    Pager,
    /// Gets new alerts without a delay, and all open alerts again every minute.
    Alertmanager,
}

impl RecipientKind {
    /// Do people read the messages, and not a program that keeps alerts?
    pub(crate) fn is_for_people(self) -> bool {
        matches!(self, Self::Person | Self::Chat)
    }
}

/// A service that has a built-in template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Slack,
    Mattermost,
    Teams,
    PagerDuty,
    Ntfy,
}

impl Service {
    /// Each service, by the name of its template.
    pub(crate) const ALL: [(&str, Self); 5] = [
        ("slack", Self::Slack),
        ("mattermost", Self::Mattermost),
        ("teams", Self::Teams),
        ("pagerduty", Self::PagerDuty),
        ("ntfy", Self::Ntfy),
    ];
}

/// A recipient. `Display` shows a name that has no secrets, and differs from those of the other recipients.
#[derive(Debug, Clone)]
pub(crate) struct ContactPoint {
    /// The mailbox or the URL, which can be a secret.
    pub receiver: Receiver,
    pub address: Address,
    pub kind: RecipientKind,
    /// `None` without a built-in template.
    pub service: Option<Service>,
    /// The text of a webhook's template.
    pub template: Option<String>,
    /// The name of a webhook's receiver. It can be a secret, such as the key of a pager.
    pub receiver_name: Option<String>,
    pub(super) name: String,
}

impl ContactPoint {
    /// A recipient of these routes. The first route that has a setting takes precedence.
    pub(crate) fn new(receiver: Receiver, routes: &[&RouteSettings]) -> Self {
        let is_webhook = matches!(receiver, Receiver::Http(HttpEndpoint::Webhook(_)));
        let templated = (routes.iter()).find(|route| is_webhook && route.template.is_some());
        let service = templated.and_then(|route| route.service);
        let kind = match (&receiver, templated) {
            (Receiver::Mail(_), _) => RecipientKind::Person,
            (Receiver::Http(HttpEndpoint::Alertmanager(_)), _) => RecipientKind::Alertmanager,
            (_, None) => RecipientKind::Webhook,
            (_, Some(route))
                if route.pager == Some(true) || service == Some(Service::PagerDuty) =>
            {
                RecipientKind::Pager
            }
            (_, Some(_)) => RecipientKind::Chat,
        };
        let in_routes = || routes.iter().find_map(|route| route.receiver.clone());
        Self {
            address: receiver.address(),
            kind,
            service,
            template: templated.and_then(|route| route.template.clone()),
            receiver_name: name_in_fragment(&receiver).or_else(in_routes),
            name: match routes.first().filter(|_| kind != RecipientKind::Person) {
                Some(route) => format!("{receiver} ({})", route.name),
                None => receiver.to_string(),
            },
            receiver,
        }
    }
}

impl fmt::Display for ContactPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// The name behind `#receiver=` in a URL. With it, one URL can stand for several recipients.
pub(super) fn name_in_fragment(receiver: &Receiver) -> Option<String> {
    let Receiver::Http(endpoint) = receiver else {
        return None;
    };
    let mut pairs = form_urlencoded::parse(endpoint.url().fragment()?.as_bytes());
    pairs.find_map(|(name, value)| (name == "receiver").then(|| value.into_owned()))
}
