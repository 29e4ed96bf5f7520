//! Routing: the recipients, their addresses, and the routes that select their objects and changes.

use std::{fmt, str::FromStr, sync::Arc};

use common::schema::{Fields, ObjectState, Severity, UNDETERMINED};
use lettre::{address::AddressError, message::Mailbox};
use url::{Position, Url};
use uuid::Uuid;

pub(crate) mod contact;
pub(crate) mod routes;
pub(crate) mod transition;

/// Identifies a recipient in the journal and in dead letters; see [`Receiver::address`].
pub(crate) type Address = Arc<str>;

/// The verdict of an object that was deleted.
pub(crate) const DELETED: &str = "DELETED";

/// The verdict that ends an alarm which the state service no longer knows. It is not known whether the trouble is over.
pub(crate) const STATE_LOST: &str = "STATE_LOST";

/// In the journal, in alerts and on the command line, an expected agent has this prefix before its id.
pub(crate) const AGENT_PREFIX: &str = "expected-agent:";

/// Stands for the mail server where a channel is named by the address of its recipient.
pub(crate) const MAIL_SERVER: &str = "smtp";

/// What to do about a text with several recipients.
const ONE_AT_A_TIME: &str =
    "separate recipients by commas in --to, and put each into quotes of its own in a file";

/// What routes are selected for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteTarget<'a> {
    /// An object with its id and its fields. These can change, and a route needs to match only one version of them.
    Object(&'a str, &'a [Fields]),
    Agent(&'a str),
    /// An outage of this application, or of all applications.
    Outage(Option<&'a str>),
    /// A warning of the watchdog about this application, or about all applications.
    Warning(Option<&'a str>),
}

impl<'a> RouteTarget<'a> {
    /// Reads an id that was stored or comes from outside; see [`AGENT_PREFIX`].
    pub(crate) fn parse(id: &'a str) -> Self {
        id.strip_prefix(AGENT_PREFIX)
            .map_or(Self::Object(id, &[]), Self::Agent)
    }

    /// Gives an object these versions of its fields. Other targets have none.
    pub(crate) fn with_fields(self, fields: &'a [Fields]) -> Self {
        match self {
            Self::Object(id, _) => Self::Object(id, fields),
            other => other,
        }
    }
}

/// How serious a state is, for notifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Everything is as it should be, or the object is deleted.
    Normal,
    /// The verdict is undetermined.
    Unknown,
    /// [`Severity::Warning`] or [`Severity::Critical`].
    Alarm,
}

impl Level {
    /// The level of `state`. If it has no severity, its verdict decides.
    pub(crate) fn of(state: &ObjectState) -> Self {
        match state.severity {
            Some(Severity::Normal) => Self::Normal,
            Some(Severity::Warning | Severity::Critical) => Self::Alarm,
            None => Self::named(&state.verdict),
        }
    }

    /// The level of a verdict whose severity is not known.
    pub(crate) fn named(verdict: &str) -> Self {
        match verdict {
            DELETED | STATE_LOST | "CLEAR" => Self::Normal,
            UNDETERMINED => Self::Unknown,
            _ => Self::Alarm,
        }
    }
}

/// A recipient of notices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Receiver {
    /// A person, by mail.
    Mail(Mailbox),
    /// A program, by HTTP.
    Http(HttpEndpoint),
}

/// The URL of a receiver, with the format that it accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpEndpoint {
    /// Accepts what Alertmanager sends to webhooks.
    Webhook(Url),
    /// An Alertmanager, which accepts alerts through its API.
    Alertmanager(Url),
}

impl HttpEndpoint {
    pub(crate) fn url(&self) -> &Url {
        let (Self::Webhook(url) | Self::Alertmanager(url)) = self;
        url
    }
}

impl Receiver {
    /// Identifies the receiver: a mail address in lower case, or a hash of the URL, which can be a secret.
    pub(crate) fn address(&self) -> Address {
        let (kind, url) = match self {
            Self::Mail(mailbox) => return mailbox.email.to_string().to_lowercase().into(),
            Self::Http(HttpEndpoint::Webhook(url)) => ("webhook", url),
            Self::Http(HttpEndpoint::Alertmanager(url)) => ("alertmanager", url),
        };
        let hash = Uuid::new_v5(&Uuid::NAMESPACE_URL, url.as_str().as_bytes());
        format!("{kind}:{hash}").into()
    }
}

/// For logs: shows only host and port of a URL, because the path of a webhook can be a secret.
impl fmt::Display for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = |url: &Url| url[Position::BeforeHost..Position::AfterPort].to_owned();
        match self {
            Self::Mail(mailbox) => write!(f, "{}", mailbox.email),
            Self::Http(HttpEndpoint::Webhook(url)) => write!(f, "webhook at {}", host(url)),
            Self::Http(HttpEndpoint::Alertmanager(url)) => {
                write!(f, "Alertmanager at {}", host(url))
            }
        }
    }
}

impl FromStr for Receiver {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        match text.split_once('+') {
            Some(("webhook", url)) => Ok(Self::Http(HttpEndpoint::Webhook(endpoint_url(url)?))),
            Some(("alertmanager", url)) => {
                Ok(Self::Http(HttpEndpoint::Alertmanager(endpoint_url(url)?)))
            }
            // Do not show the text, because the path of a webhook can be a secret.
            _ if text.contains("://") => {
                Err("write webhook+ or alertmanager+ before the URL, and nothing else".into())
            }
            _ => mailbox(text).map(Self::Mail).map_err(|error| {
                // This can be a mistyped URL, or the rest of one that was split at a comma.
                if text.contains(['/', '#', '?', '=']) || text.len() > 20 && !text.contains('@') {
                    "a recipient is neither a mail address nor webhook+https://HOST/PATH".into()
                } else if text.matches('@').count() > 1 {
                    format!("{text:?} has several addresses: {ONE_AT_A_TIME}")
                } else {
                    format!("{text:?} is no mail address: {error}")
                }
            }),
        }
    }
}

/// Reads the URL after `webhook+` or `alertmanager+`. Errors do not show it, because it can be a secret.
fn endpoint_url(text: &str) -> Result<Url, String> {
    // The second recipient would get nothing, and its secret would be sent to the first one.
    if has_second_recipient(text) {
        return Err(format!(
            "a URL is followed by another recipient: {ONE_AT_A_TIME}; percent-encode a password"
        ));
    }
    match text.parse::<Url>() {
        Ok(url) if matches!(url.scheme(), "http" | "https") && url.has_host() => Ok(url),
        _ => Err(
            "write webhook+https://HOST/PATH or alertmanager+https://HOST, and percent-encode a password"
                .to_owned(),
        ),
    }
}

/// Does a URL or a mail address follow the URL at the start of `text`? A list in its query belongs to the URL.
fn has_second_recipient(text: &str) -> bool {
    let is_recipient = |part: &str| part.contains('@') || part.contains("://");
    let before_query = text.split_once('?').map_or(text, |(before, _)| before);
    text.contains("webhook+http")
        || text.contains("alertmanager+http")
        || text.split_whitespace().skip(1).any(is_recipient)
        || before_query.split([',', ';']).skip(1).any(is_recipient)
}

/// Does the display name of `email` contain another address, as in `Ann <ann@example.com>; Bob`?
fn hides_address(name: &str, email: &str) -> bool {
    let is_other =
        |word: &str| word.trim_matches('@').contains('@') && !word.eq_ignore_ascii_case(email);
    let mut words = name.split(|c: char| c.is_whitespace() || ",;()'\"".contains(c));
    name.contains(['<', '>']) || words.any(is_other)
}

/// Reads `Name <address>`, or an address alone. Unlike in a mail's header, the name needs no quotes if it has a comma
/// or a dot. The domain becomes lower-case ASCII (`xn--`), so that it has one spelling, and every mail server takes it.
pub(crate) fn mailbox(text: &str) -> Result<Mailbox, AddressError> {
    let text = text.trim();
    let parts = text.strip_suffix('>').and_then(|t| t.rsplit_once('<'));
    let Mailbox { name, email } = match (text.parse(), parts) {
        (Ok(mailbox), _) => mailbox,
        (Err(_), Some((name, email))) => Mailbox::new(Some(name.trim().into()), email.parse()?),
        // lettre's parser of mailboxes knows only ASCII.
        (Err(error), None) => Mailbox::new(None, text.parse().map_err(|_| error)?),
    };
    if name.iter().any(|name| hides_address(name, email.as_ref())) {
        return Err(AddressError::InvalidInput);
    }
    let domain = idna::domain_to_ascii(email.domain()).map_err(|_| AddressError::InvalidDomain)?;
    let email = lettre::Address::new(email.user(), domain)?;
    Ok(Mailbox::new(name, email))
}

/// The address at which the state service shows an object. There, the object can be acknowledged with one click. `base` is
/// the URL of the service.
pub(crate) fn page_of(base: &str, object_id: &str) -> String {
    format!(
        "{}/#/objects/{}",
        base.trim_end_matches('/'),
        path_segment(object_id)
    )
}

/// Percent-encodes an id for the path of a URL.
pub(crate) fn path_segment(object_id: &str) -> String {
    let id: String = form_urlencoded::byte_serialize(object_id.as_bytes()).collect();
    // A plus stands for a space only in a query.
    id.replace('+', "%20")
}

#[cfg(test)]
mod tests;
