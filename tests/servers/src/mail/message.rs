//! Stores the messages that the mail catcher has accepted, in memory and as files.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use mail_parser::{HeaderValue, MessageParser};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

/// A message that the mail catcher has accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Number of the message. The first one in its folder has number 1.
    pub number: usize,
    /// Address of the sender, from `MAIL FROM`. Empty for a bounce.
    pub from: String,
    /// Addresses of the accepted recipients, from `RCPT TO`.
    pub to: Vec<String>,
    /// Name of the user who was logged in; `None` without a login.
    pub user: Option<String>,
    /// Was the connection encrypted?
    pub encrypted: bool,
    /// The whole message with its headers, without the dots that SMTP adds.
    pub raw: Vec<u8>,
    /// Path of the file with the message.
    pub file: PathBuf,
}

impl Message {
    /// The decoded value of a header. Headers with addresses or dates are returned as they are in the message.
    pub fn header(&self, name: &str) -> Option<String> {
        let message = MessageParser::default().parse(&self.raw)?;
        let header = message.headers().get(name)?;
        match header.value() {
            HeaderValue::Text(text) => Some(text.to_string()),
            _ => Some(
                String::from_utf8_lossy(header.raw_value())
                    .trim()
                    .to_owned(),
            ),
        }
    }

    /// The decoded subject; empty if the message has none.
    pub fn subject(&self) -> String {
        self.header("Subject").unwrap_or_default()
    }

    /// The decoded text part; empty if the message has none.
    pub fn text(&self) -> String {
        let message = MessageParser::default().parse(&self.raw);
        message
            .and_then(|message| Some(message.body_text(0)?.into_owned()))
            .unwrap_or_default()
    }

    /// The decoded HTML part; empty if the message has none.
    pub fn html(&self) -> String {
        let message = MessageParser::default().parse(&self.raw);
        message
            .and_then(|message| Some(message.body_html(0)?.into_owned()))
            .unwrap_or_default()
    }
}

/// An SMTP transaction: what the client tried to send, and the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Address of the sender, from `MAIL FROM`.
    pub from: String,
    /// Addresses of the recipients that the server accepted.
    pub to: Vec<String>,
    /// Addresses of the recipients that the server refused.
    pub refused: Vec<String>,
    /// How the transaction ended.
    pub outcome: Outcome,
}

/// How an SMTP transaction ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The message was accepted. It is stored under this number.
    Accepted(usize),
    /// The server refused the transaction with this SMTP code.
    Refused(u16),
    /// The server closed the connection at the command `DATA`, before the client could send the message.
    ClosedBeforeData,
    /// The server closed the connection after it had received the message, without a reply. The message is stored under
    /// this number, or `None` if it was lost on purpose.
    ClosedAfterData(Option<usize>),
    /// The message is stored under this number, but the client disconnected before it got the reply.
    NotHeard(usize),
    /// The client gave up before the message was complete: it sent RSET or QUIT, or disconnected.
    Abandoned,
}

/// A complete message that has no number yet.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) from: String,
    pub(super) to: Vec<String>,
    pub(super) user: Option<String>,
    pub(super) encrypted: bool,
    pub(super) raw: Vec<u8>,
}

/// All accepted messages, and all SMTP transactions.
#[derive(Debug)]
pub(super) struct Store {
    folder: PathBuf,
    kept: Mutex<Kept>,
    changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Kept {
    messages: Vec<Message>,
    attempts: Vec<Attempt>,
    /// Number of the newest message. The folder can have messages of earlier runs, after which the numbers continue.
    last: usize,
}

impl Store {
    pub(super) fn open(folder: &Path) -> Result<Self> {
        let context = || format!("cannot keep mails in {}", folder.display());
        fs::create_dir_all(folder).with_context(context)?;
        let names = fs::read_dir(folder)
            .with_context(context)?
            .flatten()
            .map(|entry| entry.path());
        let numbers = names.filter(|path| path.extension().is_some_and(|ending| ending == "eml"));
        let last = numbers
            .filter_map(|path| path.file_stem()?.to_str()?.parse().ok())
            .max()
            .unwrap_or(0);
        let kept = Mutex::new(Kept {
            last,
            ..Kept::default()
        });
        Ok(Self {
            folder: folder.to_owned(),
            kept,
            changed: watch::Sender::new(()),
        })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock()
    }

    pub(super) fn messages(&self) -> Vec<Message> {
        self.kept().messages.clone()
    }

    pub(super) fn attempts(&self) -> Vec<Attempt> {
        self.kept().attempts.clone()
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Writes a message to the folder, and returns its number.
    pub(super) fn keep(&self, received: Received) -> Result<usize> {
        let mut kept = self.kept();
        let number = kept.last + 1;
        let file = self.folder.join(format!("{number:05}.eml"));
        let context = || format!("cannot write {}", file.display());
        let envelope = serde_json::json!({
            "from": received.from,
            "to": received.to,
            "user": received.user,
            "encrypted": received.encrypted,
        });
        fs::write(file.with_extension("json"), format!("{envelope:#}\n")).with_context(context)?;
        // Write the message under another name, and rename it when it is complete. So each `.eml` file is complete.
        let partial = file.with_extension("part");
        fs::write(&partial, &received.raw)
            .and_then(|()| fs::rename(&partial, &file))
            .with_context(context)?;
        let Received {
            from,
            to,
            user,
            encrypted,
            raw,
        } = received;
        kept.last = number;
        kept.messages.push(Message {
            number,
            from,
            to,
            user,
            encrypted,
            raw,
            file,
        });
        drop(kept);
        self.changed.send_replace(());
        Ok(number)
    }

    pub(super) fn record(&self, attempt: Attempt) {
        tracing::info!(from = attempt.from, to = ?attempt.to, outcome = ?attempt.outcome, "mail");
        self.kept().attempts.push(attempt);
    }
}
