//! Writes mails. The same notice and recipient always give the same bytes.
//!
//! All texts of a state come from outside. Each is cut to one line, without control characters, and escaped in HTML, so
//! that it cannot add headers or fake lines of the mail. Its URLs are [defused](agent_text).

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use lettre::{
    Address, Message,
    message::{
        Mailbox, MessageBuilder, MultiPart, SinglePart,
        header::{HeaderName, HeaderValue},
    },
};
use uuid::Uuid;

use self::wording::{MailTemplates, Wording};
use super::{
    templates::as_alarm,
    view::{TemplateData, ZonedClock},
};
use crate::{config::Config, policy::notice::Notice};

mod agent_text;

pub(crate) use agent_text::ObjectNames;
mod wording;

/// Namespace of the UUIDs in Message-IDs.
const NAMESPACE: Uuid = Uuid::from_u128(0x6d2c_1f7e_8b5a_4c39_9a0e_57d1_c2b4_e683);

/// A mail for one recipient, ready to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mail {
    /// The Message-ID, with its angle brackets.
    pub message_id: String,
    /// The subject, decoded.
    pub subject: String,
    /// The message, headers included.
    pub bytes: Vec<u8>,
}

/// Writes mails for one application.
#[derive(Debug)]
pub(crate) struct MailWriter {
    config: Config,
    templates: MailTemplates,
}

impl MailWriter {
    /// A writer of mails. Files in `--templates` replace the built-in templates.
    pub(crate) fn new(config: &Config) -> Result<Self> {
        Ok(Self {
            config: Config {
                from: config.sender(),
                ..config.clone()
            },
            templates: MailTemplates::read(config)?,
        })
    }

    /// Writes the mail about `notice` for `to`.
    pub(crate) fn write(&self, notice: &Notice, to: &Mailbox) -> Result<Mail> {
        let view = TemplateData::of(&self.config, &agent_text::defused(notice));
        self.write_view(notice, to, &view)
    }

    /// Like [`Self::write`], for a server that has refused the content of that mail.
    pub(crate) fn write_without_agent_text(
        &self,
        notice: &Notice,
        to: &Mailbox,
        names: ObjectNames,
    ) -> Result<Mail> {
        let view = TemplateData::of(&self.config, &agent_text::left_out(notice, names));
        self.write_view(
            notice,
            to,
            &view.after_refusal(|text| agent_text::defuse_urls(text, "")),
        )
    }

    fn write_view(&self, notice: &Notice, to: &Mailbox, view: &TemplateData) -> Result<Mail> {
        let mut wording = self.templates.write(view)?;
        let first_ms = *notice.threads.first().unwrap_or(&notice.at_ms);
        // Gmail and Outlook begin a new conversation for each subject.
        if notice.same_subject == Some(true) {
            let time = ZonedClock(self.config.zone(notice.time_zone.as_deref())).show(first_ms);
            wording.subject = format!("[{}] incident of {time}", self.config.application_id);
        }
        // Some providers replace the Message-ID. To keep the thread together, all mails about an incident, including
        // the first one, also refer to a common root id.
        let root = self
            .message_id(notice, to, first_ms)
            .replacen('<', "<root.", 1);
        let threads = notice.threads.iter().take(10);
        let threads: Vec<String> = threads.map(|ms| self.message_id(notice, to, *ms)).collect();
        self.build(notice, to, wording, |message| {
            let message = message.in_reply_to(threads.first().unwrap_or(&root).clone());
            message.references([vec![root], threads].concat().join(" "))
        })
    }

    /// Writes a test mail. With templates of the user, it shows them with an alarm of a sample object.
    pub(super) fn write_test(&self, notice: &Notice, to: &Mailbox) -> Result<Mail> {
        let mut wording = Wording {
            subject: "this address gets alerts".to_owned(),
            text: "This is a test of the notifier. Nothing has changed.\r\n".to_owned(),
            html: None,
        };
        if self.templates.has_own() {
            let alarm = TemplateData::of(&self.config, &as_alarm(notice));
            wording = self.templates.write_sample(alarm)?;
        }
        let id = &self.config.application_id;
        wording.subject = format!("[{id}] TEST: {}", wording.subject);
        self.build(notice, to, wording, |message| message)
    }

    /// The address of the sender.
    pub(super) fn sender(&self) -> &Address {
        &self.config.from.email
    }

    /// Identifies the notice that was written for `to` at this time. JSON separates the parts.
    fn id(&self, to: &Mailbox, at_ms: i64) -> Uuid {
        let parts = ("notice", to.email.to_string(), at_ms);
        let name = serde_json::to_vec(&(&self.config.application_id, parts));
        Uuid::new_v5(&NAMESPACE, &name.unwrap_or_default())
    }

    fn message_id(&self, notice: &Notice, to: &Mailbox, at_ms: i64) -> String {
        // A notice about outages and one about objects can have the same time.
        let kind = if notice.is_of_watchdog() {
            "outage."
        } else {
            ""
        };
        format!("<{kind}{}@{}>", self.id(to, at_ms), self.sender().domain())
    }

    /// A mail with the headers that all mails have. `add_headers` can add further ones.
    fn build(
        &self,
        notice: &Notice,
        to: &Mailbox,
        wording: Wording,
        add_headers: impl FnOnce(MessageBuilder) -> MessageBuilder,
    ) -> Result<Mail> {
        let message_id = self.message_id(notice, to, notice.at_ms);
        // The header can hold the years 1970 to 9999.
        let date_ms = notice.at_ms.clamp(0, 253_402_300_799_000).cast_unsigned();
        let message = Message::builder()
            .from(self.config.from.clone())
            .to(to.clone())
            .subject(wording.subject.clone())
            .date(SystemTime::UNIX_EPOCH + Duration::from_millis(date_ms))
            .message_id(Some(message_id.clone()));
        let message = add_headers(message);
        let text = SinglePart::plain(wording.text);
        let message = match wording.html {
            Some(html) => message.multipart(
                MultiPart::alternative()
                    .boundary(format!("=_{}", self.id(to, notice.at_ms).simple()))
                    .singlepart(text)
                    .singlepart(SinglePart::html(html)),
            ),
            None => message.singlepart(text),
        };
        let mut message = message.context("the mail cannot be written")?;
        let id = &self.config.application_id;
        let domain = self.sender().domain();
        let automatic = [
            // RFC 3834: asks for no automatic replies.
            ("Auto-Submitted", "auto-generated".to_owned()),
            // RFC 2919: lets mail programs sort these mails.
            ("List-Id", format!("<{id}.notifier.{domain}>")),
        ];
        for (name, value) in automatic
            .into_iter()
            .filter(|_| notice.auto_submitted != Some(false))
        {
            let header = HeaderValue::new(HeaderName::new_from_ascii_str(name), value);
            message.headers_mut().insert_raw(header);
        }
        Ok(Mail {
            message_id,
            subject: wording.subject,
            bytes: message.formatted(),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
