//! Finds out why a mail server has refused a command, so that `diagnosis.rs` can name the remedy.
//!
//! The step and the enhanced status code (RFC 3463) decide first. The text counts only where servers use one code for several
//! causes, such as `5.7.1`, or send none. A reply that is not understood has no cause, because a wrong remedy is worse than none.

use itertools::Itertools as _;

use super::{diagnosis::SmtpStep, reply::enhanced_status};
use crate::delivery::SendResult;

/// The cause of a server's negative reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum RefusalCause {
    NeedsEncryption,
    BadHello,
    NeedsLogin,
    BadCredentials,
    NeedsOAuth,
    NeedsAppPassword,
    SmtpLoginDisabled,
    NoMailboxPermission,
    SenderNotOwned,
    BadSender,
    UnverifiedAddress,
    NoMicrosoftConnector,
    NoGoogleRelay,
    NoRelay,
    UnknownRecipient,
    RecipientMailboxFull,
    SenderMailboxFull,
    SendingLimit,
    Temporary,
}

/// What servers write for each cause, in lower case. The order does not matter.
#[rustfmt::skip]
const PHRASES: [(RefusalCause, &[&str]); 16] = [
    (RefusalCause::NeedsEncryption, &["must issue a starttls", "starttls is required", "encryption required"]),
    (RefusalCause::BadHello, &["helo command rejected", "invalid helo name", "(ehlo)"]),
    (RefusalCause::NeedsLogin, &["client not authenticated", "client was not authenticated", "authentication required", "authentication is required"]),
    (RefusalCause::BadCredentials, &["credentials were incorrect"]),
    (RefusalCause::NeedsOAuth, &["basic authentication", "security defaults"]),
    (RefusalCause::NeedsAppPassword, &["application-specific password"]),
    (RefusalCause::SmtpLoginDisabled, &["smtpclientauthentication is disabled"]),
    (RefusalCause::NoMailboxPermission, &["mailbox logon failure"]),
    (RefusalCause::SenderNotOwned, &["sendasdenied", "not owned by user"]),
    (RefusalCause::BadSender, &["sender address rejected: domain not found", "sender address rejected: need fully-qualified", "sender address rejected: user unknown"]),
    (RefusalCause::UnverifiedAddress, &["email address is not verified"]),
    (RefusalCause::NoGoogleRelay, &["mail relay denied", "invalid credentials for relay"]),
    (RefusalCause::NoRelay, &["relay access denied", "relaying denied", "unable to relay", "relay not permitted"]),
    (RefusalCause::UnknownRecipient, &["550 user unknown", "no such user", "unrouteable address"]),
    (RefusalCause::SendingLimit, &["sending limit exceeded", "relay limit exceeded", "message quota exceeded", "sending rate exceeded", "submissionquotaexceeded"]),
    (RefusalCause::Temporary, &["greylisted", "too many login attempts"]),
];

impl RefusalCause {
    /// The cause of `reply`, which the server has sent at `step`.
    pub(super) fn of(step: SmtpStep, reply: &SendResult) -> Option<Self> {
        let text = searchable(&reply.detail);
        // Exim checks the sender only when it gets the recipient, and then repeats the words for an unknown recipient.
        if text.contains("sender verify failed") {
            return Some(Self::BadSender);
        }
        let status = enhanced_status(&reply.detail);
        status
            .and_then(|status| Self::by_status(step, status, &text))
            .or_else(|| Self::by_phrase(&text))
            .or_else(|| Self::by_basic_code(step, reply.code, status))
            .or_else(|| Self::by_missing_command(reply.code, &text))
    }

    /// `status` is the subject and the detail of the enhanced status code: `(1, 1)` for `5.1.1`.
    fn by_status(step: SmtpStep, status: (u16, u16), text: &str) -> Option<Self> {
        use SmtpStep::{Content, Login, Recipient, Sender};
        match (step, status) {
            (Sender, (1, 2 | 3)) | (_, (1, 7)) => Some(Self::BadSender),
            (Recipient | Content, (1, 1 | 2 | 3 | 6 | 10)) => Some(Self::UnknownRecipient),
            // Microsoft 365 also uses this code for the mailbox that sends.
            (Content, (2, 2)) if text.contains("submission") => {
                let is_limit = text.replace(' ', "").contains("submissionquota");
                Some(match is_limit {
                    true => Self::SendingLimit,
                    false => Self::SenderMailboxFull,
                })
            }
            (Recipient | Content, (2, 2)) => Some(Self::RecipientMailboxFull),
            (Login, (7, 8)) => Some(Self::BadCredentials),
            // The remaining codes are those of Microsoft 365.
            (_, (2, 252) | (7, 60)) => Some(Self::SenderNotOwned),
            (_, (7, 64 | 68)) => Some(Self::NoMicrosoftConnector),
            _ => None,
        }
    }

    /// `None` also if the text has the phrases of several causes. This ignores the step, because Postfix refuses a greeting or a
    /// sender only when it gets the recipient.
    fn by_phrase(text: &str) -> Option<Self> {
        PHRASES
            .iter()
            .filter(|(_, phrases)| phrases.iter().any(|phrase| text.contains(phrase)))
            .map(|(cause, _)| *cause)
            .exactly_one()
            .ok()
    }

    /// The codes of a failed login (RFC 4954, 6). Microsoft 365 sends 535 with `5.7.3` for a token that it does not accept.
    fn by_basic_code(step: SmtpStep, code: u16, status: Option<(u16, u16)>) -> Option<Self> {
        match (step, code, status) {
            (SmtpStep::Login, 535, None | Some((7, 0 | 1 | 3))) => Some(Self::BadCredentials),
            (SmtpStep::Login, 454, _) => Some(Self::Temporary),
            _ => None,
        }
    }

    /// 530 asks either for STARTTLS (RFC 3207, 4) or for a login (RFC 4954, 6), so one word tells which.
    fn by_missing_command(code: u16, text: &str) -> Option<Self> {
        match (
            code,
            text.contains("starttls"),
            text.contains("authenticat"),
        ) {
            (530, true, false) => Some(Self::NeedsEncryption),
            (530, false, true) => Some(Self::NeedsLogin),
            _ => None,
        }
    }
}

/// The reply in lower case, and without the mail addresses that it repeats, which can contain any word.
fn searchable(reply: &str) -> String {
    let words = reply.split_whitespace().filter(|word| !word.contains('@'));
    words.map(str::to_lowercase).join(" ")
}
