//! Writes mails. The same notice and recipient always give the same bytes.
//!
//! All texts of a state come from outside. Each is cut to one line, without control characters, and escaped in HTML, so
//! that it cannot add headers or fake lines of the mail.

use std::{
    path::Path,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, Result, bail};
use lettre::{
    Address, Message,
    message::{
        Mailbox, MessageBuilder, MultiPart, SinglePart,
        header::{HeaderName, HeaderValue},
    },
};
use minijinja::{Environment, value::Serde};
use uuid::Uuid;

use super::{
    templates::{built_in, samples},
    view::{TemplateData, ZonedClock},
};
use crate::{config::Config, policy::notice::Notice, routing::routes::Routes};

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
    /// The templates in `--templates`, completed by the built-in ones.
    templates: Environment<'static>,
    built_in: Environment<'static>,
}

impl MailWriter {
    /// A writer of mails. Files `mail.txt` and `mail.html` in `--templates` replace the built-in templates.
    pub(crate) fn new(config: &Config) -> Result<Self> {
        let built_in = built_in()?;
        let folder = config.templates.as_deref();
        let mut templates = built_in.clone();
        let mut has_own = false;
        for name in ["mail.txt", "mail.html"] {
            let path = folder.map(|folder| folder.join(name));
            let Some(path) = path.filter(|path| path.exists()) else {
                continue;
            };
            let shown = format!("--templates {}", path.display());
            let text = common::process::text::read(&path).with_context(|| shown.clone())?;
            templates
                .add_template_owned(name, text)
                .with_context(|| shown.clone())?;
            for sample in samples(Notice::test("", &Routes::default(), 0)) {
                let view = Serde(TemplateData::of(config, &sample));
                let written = templates.get_template(name)?.render(view);
                written.with_context(|| shown.clone())?;
            }
            has_own = true;
        }
        if let Some(folder) = folder.filter(|_| !has_own).map(Path::display) {
            bail!("--templates {folder} has neither mail.txt nor mail.html");
        }
        Ok(Self {
            config: Config {
                from: config.sender(),
                ..config.clone()
            },
            templates,
            built_in,
        })
    }

    /// Writes a text with a template. If the user's template fails, the built-in one replaces it, because the message must
    /// not be lost.
    fn render(&self, name: &str, view: &TemplateData) -> Result<String> {
        let rendered = render_with(&self.templates, name, view).or_else(|error| {
            tracing::error!("--templates: {name} fails, using the built-in one: {error:#}");
            render_with(&self.built_in, name, view)
        });
        rendered.with_context(|| format!("template {name}"))
    }

    /// Writes the mail about `notice` for `to`.
    pub(crate) fn write(&self, notice: &Notice, to: &Mailbox) -> Result<Mail> {
        let view = TemplateData::of(&self.config, notice);
        let boundary = format!("=_{}", self.id(to, notice.at_ms).simple());
        let body = MultiPart::alternative()
            .boundary(boundary)
            .singlepart(SinglePart::plain(self.render("mail.txt", &view)?))
            .singlepart(SinglePart::html(self.render("mail.html", &view)?));
        let first_ms = *notice.threads.first().unwrap_or(&notice.at_ms);
        let mut subject = view.subject;
        // Gmail and Outlook begin a new conversation for each subject.
        if notice.same_subject == Some(true) {
            let time = ZonedClock(self.config.zone(notice.time_zone.as_deref())).show(first_ms);
            subject = format!("[{}] incident of {time}", self.config.application_id);
        }
        // Some providers replace the Message-ID. To keep the thread together, all mails about an incident, including
        // the first one, also refer to a common root id.
        let root = self
            .message_id(notice, to, first_ms)
            .replacen('<', "<root.", 1);
        let threads = notice.threads.iter().take(10);
        let threads: Vec<String> = threads.map(|ms| self.message_id(notice, to, *ms)).collect();
        self.build(notice, to, subject, |message| {
            let message = message.in_reply_to(threads.first().unwrap_or(&root).clone());
            message
                .references([vec![root], threads].concat().join(" "))
                .multipart(body)
        })
    }

    /// Writes a test mail, which is about no object.
    pub(super) fn write_test(&self, notice: &Notice, to: &Mailbox) -> Result<Mail> {
        let id = &self.config.application_id;
        let subject = format!("[{id}] TEST: this address gets alerts");
        let text = "This is a test of the notifier. Nothing has changed.\r\n";
        self.build(notice, to, subject, |message| message.body(text.to_owned()))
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

    /// A mail with the headers that all mails have. `finish` adds its body.
    fn build(
        &self,
        notice: &Notice,
        to: &Mailbox,
        subject: String,
        finish: impl FnOnce(MessageBuilder) -> Result<Message, lettre::error::Error>,
    ) -> Result<Mail> {
        let message_id = self.message_id(notice, to, notice.at_ms);
        // The header can hold the years 1970 to 9999.
        let date_ms = notice.at_ms.clamp(0, 253_402_300_799_000).cast_unsigned();
        let message = Message::builder()
            .from(self.config.from.clone())
            .to(to.clone())
            .subject(subject.clone())
            .date(SystemTime::UNIX_EPOCH + Duration::from_millis(date_ms))
            .message_id(Some(message_id.clone()));
        let mut message = finish(message).context("the mail cannot be written")?;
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
            subject,
            bytes: message.formatted(),
        })
    }
}

fn render_with(
    templates: &Environment<'_>,
    name: &str,
    view: &TemplateData,
) -> Result<String, minijinja::Error> {
    templates.get_template(name)?.render(Serde(view))
}

#[cfg(test)]
pub(crate) mod tests;
