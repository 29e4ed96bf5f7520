//! Explains a failed mail to the operator: how far the attempt came, and which setting to change.
//!
//! The texts of replies only choose the advice. Whether a mail is sent again depends on their codes alone (`reply.rs`).

use std::time::Duration;

use itertools::Itertools as _;
use lettre::transport::smtp::Error;

use super::{refusal::RefusalCause, reply::SmtpPhase};
use crate::{
    config::{server::Security, smtp::SmtpArgs},
    delivery::SendResult,
};

/// A step of an attempt to send a mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SmtpStep {
    /// Reading the password, or getting a token.
    Credentials,
    /// The DNS lookup.
    Name,
    Connection,
    Tls,
    /// The server's greeting, and its reply to EHLO.
    Greeting,
    Login,
    Sender,
    Recipient,
    Content,
}

/// The last step of an attempt, and its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SmtpOutcome {
    pub step: SmtpStep,
    pub answer: SendResult,
}

impl SmtpStep {
    pub(crate) fn phase(self) -> SmtpPhase {
        match self {
            Self::Recipient => SmtpPhase::Recipient,
            Self::Content => SmtpPhase::Content,
            _ => SmtpPhase::Connect,
        }
    }

    pub(super) fn with(self, answer: SendResult) -> SmtpOutcome {
        SmtpOutcome { step: self, answer }
    }

    pub(super) fn error(self, error: &Error) -> SmtpOutcome {
        self.with(self.phase().error(error))
    }

    pub(super) fn failed(self, why: String) -> SmtpOutcome {
        self.with(self.phase().no_reply(why))
    }

    pub(super) fn timed_out(self, after: Duration) -> SmtpOutcome {
        self.failed(format!("no answer within {after:?}"))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Credentials => "credentials",
            Self::Name => "name",
            Self::Connection => "connection",
            Self::Tls => "TLS",
            Self::Greeting => "greeting",
            Self::Login => "login",
            Self::Sender => "sender",
            Self::Recipient => "recipient",
            Self::Content => "content",
        }
    }

    /// The steps of an attempt with these settings, in their order.
    fn all(args: &SmtpArgs) -> Vec<Self> {
        let mut steps = vec![Self::Credentials, Self::Name, Self::Connection];
        match args.smtp_url.security {
            Security::None => steps.push(Self::Greeting),
            Security::StartTls => steps.extend([Self::Greeting, Self::Tls]),
            Security::Tls => steps.extend([Self::Tls, Self::Greeting]),
        }
        steps.extend([Self::Login, Self::Sender, Self::Recipient, Self::Content]);
        if args.smtp_user.is_none() {
            steps.retain(|step| ![Self::Credentials, Self::Login].contains(step));
        }
        steps
    }
}

/// The beginnings of the errors for a server that offers no mechanism that fits.
pub(super) const OFFERS_NO_LOGIN: &str = "the server offers no login";
pub(super) const OFFERS_ONLY: &str = "the server offers only logins with";

const USE_OAUTH: &str = "use OAuth 2 instead of the password: set --smtp-token-url, --smtp-client-id and --smtp-client-secret";

/// Remedies for errors of the token endpoint. The first entry applies of which the error contains a text, in any case.
#[rustfmt::skip]
const FOR_TOKENS: [(&[&str], &str); 9] = [
    (&["AADSTS7000222"], "the client secret has expired: create a new one, and put it into --smtp-client-secret or its file"),
    (&["AADSTS7000215"], "put the secret's Value into --smtp-client-secret, not its Secret ID"),
    (&["AADSTS700016"], "put the Application (client) ID into --smtp-client-id, and check the tenant in --smtp-token-url"),
    (&["AADSTS90002:", "AADSTS900023"], "put your Directory (tenant) ID into --smtp-token-url"),
    (&["invalid_scope"], "correct or remove --smtp-token-scope"),
    (&["invalid_grant"], "the refresh token has expired or was revoked: get a new one for --smtp-refresh-token or its file"),
    (&["unsupported_grant_type"], "check whether this provider needs --smtp-refresh-token: Google does, and Microsoft 365 does not"),
    (&["invalid_client", "unauthorized_client"], "check --smtp-client-id, and whether --smtp-client-secret is right and has not expired"),
    (&["certificate"], "put the certificate authority of the token endpoint, or of your proxy, into --smtp-ca-file"),
];

/// The same for TLS.
#[rustfmt::skip]
const FOR_TLS: [(&[&str], &str); 5] = [
    (&["wrong version number", "packet length too long"], "this port does not begin with TLS: begin --smtp-url with smtp+starttls://, or with smtp:// if the server has no encryption"),
    (&["STARTTLS is not supported", "TLS not available"], "this port offers no STARTTLS: try port 587 or smtps:// in --smtp-url, or smtp:// if the server has no encryption"),
    (&["hostname mismatch", "IP address mismatch"], "use the name of the server's certificate in --smtp-url, or in --smtp-tls-name"),
    (&["certificate has expired", "not yet valid"], "renew the server's certificate, or correct this machine's clock"),
    (&["certificate"], "put the certificate of the server's authority into --smtp-ca-file"),
];

impl SmtpOutcome {
    /// Has the server refused a mail after its content, without naming another cause?
    pub(crate) fn may_be_about_content(&self) -> bool {
        let is_refusal = self.answer.code >= 500 && !self.answer.is_general;
        self.step == SmtpStep::Content
            && is_refusal
            && RefusalCause::of(self.step, &self.answer).is_none()
    }

    /// The lines that `notifier test` prints below a failure.
    pub(crate) fn diagnosis(&self, args: &SmtpArgs) -> String {
        let steps = SmtpStep::all(args).into_iter();
        let mut passed = steps
            .take_while(|step| *step != self.step)
            .map(SmtpStep::name)
            .join(", ");
        if passed.is_empty() {
            passed.push_str("nothing");
        }
        let failed = self.step.name();
        let progress = format!("  passed: {passed}\n  failed: {failed}");
        match self.remedy(args) {
            Some(remedy) => format!("{progress}\n  remedy: {remedy}"),
            None => progress,
        }
    }

    /// What the operator can do about this failure. `None` for a reply whose cause is not known.
    pub(crate) fn remedy(&self, args: &SmtpArgs) -> Option<&'static str> {
        let table: &[_] = match self.step {
            SmtpStep::Credentials => &FOR_TOKENS,
            SmtpStep::Tls => &FOR_TLS,
            _ if self.answer.code != 0 => {
                return remedy_of_refusal(RefusalCause::of(self.step, &self.answer)?, args);
            }
            _ => &[],
        };
        let detail = self.answer.detail.to_lowercase();
        for (texts, remedy) in table {
            if texts
                .iter()
                .any(|text| detail.contains(&text.to_lowercase()))
            {
                return Some(remedy);
            }
        }
        self.remedy_of_step(args)
    }

    /// The remedy for a failure that is not a reply of the mail server.
    fn remedy_of_step(&self, args: &SmtpArgs) -> Option<&'static str> {
        Some(match self.step {
            SmtpStep::Credentials if args.oauth.smtp_token_url.is_some() => {
                "check --smtp-token-url and the secrets, and whether this machine needs HTTPS_PROXY"
            }
            SmtpStep::Credentials => {
                "check the file or the command that gives the password or the token"
            }
            SmtpStep::Name => "check the host name in --smtp-url",
            SmtpStep::Connection => {
                "check the host and the port in --smtp-url, and the firewall; many networks block port 25"
            }
            SmtpStep::Tls => {
                "check the scheme and the port in --smtp-url; the server must offer TLS 1.2 or later"
            }
            SmtpStep::Greeting if args.smtp_url.security == Security::Tls => {
                "check the port in --smtp-url; for a server that greets late on purpose, set --smtp-timeout"
            }
            SmtpStep::Greeting => {
                "if this port begins with TLS, begin --smtp-url with smtps://. Otherwise check the port; for a server that greets late on purpose, set --smtp-timeout"
            }
            SmtpStep::Login => return self.remedy_of_offer(args),
            SmtpStep::Sender | SmtpStep::Recipient | SmtpStep::Content => {
                "try again; if the failure persists, show this reply to the server's administrator"
            }
        })
    }

    /// The remedy if the server offers no login that fits the settings.
    fn remedy_of_offer(&self, args: &SmtpArgs) -> Option<&'static str> {
        let detail = &self.answer.detail;
        let remedy = if detail.starts_with(OFFERS_NO_LOGIN)
            && args.smtp_url.security == Security::None
        {
            "begin --smtp-url with smtp+starttls://, because most servers offer a login only after encryption; for a relay, remove --smtp-user and its secret"
        } else if detail.starts_with(OFFERS_NO_LOGIN) {
            "for a relay, remove --smtp-user and its secret; otherwise use the provider's submission server in --smtp-url, usually on port 587"
        } else if detail.starts_with(OFFERS_ONLY) && args.has_token() {
            "this server does not accept tokens: use --smtp-password instead, or correct --smtp-url"
        } else if detail.starts_with(OFFERS_ONLY) && detail.contains("XOAUTH2") {
            USE_OAUTH
        } else if detail.starts_with(OFFERS_ONLY) {
            "the notifier knows PLAIN, LOGIN and XOAUTH2: ask the administrator to enable one with TLS, or use a relay without --smtp-user"
        } else {
            return None;
        };
        Some(remedy)
    }
}

/// `None` if the settings already are as the remedy would say.
fn remedy_of_refusal(cause: RefusalCause, args: &SmtpArgs) -> Option<&'static str> {
    use RefusalCause as Cause;
    Some(match cause {
        Cause::NeedsEncryption if args.smtp_url.security != Security::None => return None,
        Cause::NeedsEncryption => {
            "the server requires encryption: begin --smtp-url with smtp+starttls://"
        }
        Cause::BadHello => {
            "set --smtp-hello to a name with a domain, ideally this machine's public name"
        }
        Cause::NeedsLogin if args.smtp_user.is_some() => return None,
        Cause::NeedsLogin => {
            "the server requires a login: set --smtp-user, and a password or OAuth 2"
        }
        Cause::BadCredentials if args.has_token() => {
            "the token does not allow sending as --smtp-user: check that address, and the application's permissions for the mailbox"
        }
        Cause::BadCredentials => {
            "check --smtp-user and --smtp-password; many providers issue a separate password for SMTP"
        }
        Cause::NeedsOAuth | Cause::NeedsAppPassword if args.has_token() => return None,
        Cause::NeedsOAuth => USE_OAUTH,
        Cause::NeedsAppPassword => {
            "put an app password into --smtp-password, not the account's password"
        }
        Cause::SmtpLoginDisabled => {
            "ask an administrator to enable Authenticated SMTP for the mailbox in --smtp-user"
        }
        Cause::NoMailboxPermission => {
            "give the application the permission FullAccess for the mailbox in --smtp-user, with Add-MailboxPermission, and check that mailbox's licence"
        }
        Cause::SenderNotOwned => {
            "this login may not send from that address: set --from to the login's own address"
        }
        Cause::BadSender => "set --from to an existing address of your own domain",
        Cause::UnverifiedAddress => {
            "verify the address of --from with the provider; in the sandbox of Amazon SES, also each recipient"
        }
        Cause::NoMicrosoftConnector => {
            "no connector of Microsoft 365 accepts this machine: add its public IP address to one, and use your domain in --from"
        }
        Cause::NoGoogleRelay => {
            "add this machine's public IP address to Google's SMTP relay service, and use your domain in --from"
        }
        Cause::NoRelay if args.smtp_user.is_some() => {
            "ask the server's administrator to allow this login to send to other domains"
        }
        Cause::NoRelay => {
            "the server relays only for known clients: log in with --smtp-user, or ask its administrator to allow this machine"
        }
        Cause::UnknownRecipient => "check this address in --to or --routes",
        Cause::RecipientMailboxFull => {
            "the recipient's mailbox is full: ask its owner to free up space"
        }
        Cause::SenderMailboxFull => "the mailbox in --smtp-user is full: empty its Sent folder",
        Cause::SendingLimit => {
            "the provider's sending limit is reached: wait, or ask the provider to raise it"
        }
        Cause::Temporary => "the failure is temporary: wait a few minutes, and try again",
    })
}

#[cfg(test)]
mod tests;
