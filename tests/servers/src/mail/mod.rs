//! A mail server for tests. It stores all mails, delivers none, and fails when a test tells it to.
//!
//! It supports SMTP (RFC 5321), STARTTLS or TLS from the start, and AUTH PLAIN and LOGIN. Each accepted message is
//! written to a file such as `00001.eml`, without the dots that SMTP adds. Its sender and recipients are in
//! `00001.json`.
//!
//! There are two ways to make it fail. A queue of [`Answer`]s has the result of each SMTP transaction (that is, of each
//! `MAIL FROM`). A set of addresses has the recipients that are always refused.

mod dots;
mod message;
mod session;
mod wire;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::message::Store;
pub use self::message::{Attempt, Message, Outcome};
use crate::tls::Certificate;

/// Options for starting a [`MailCatcher`]. By default, it has a free port, a temporary folder, no TLS and no login.
#[derive(Clone, Debug, Default)]
pub struct MailOptions {
    /// Folder for the messages. By default, they are in a temporary folder that is removed at the end.
    pub folder: Option<PathBuf>,
    /// Port on 127.0.0.1. With 0, any free port is used.
    pub port: u16,
    /// Whether and how connections are encrypted.
    pub tls: Tls,
    /// User name and password. If they are set, clients must log in before they send a message.
    pub credentials: Option<(String, String)>,
}

/// Whether and how connections are encrypted. The server creates its certificate when it starts; see
/// [`MailCatcher::ca_pem`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tls {
    /// Connections are not encrypted.
    #[default]
    None,
    /// Clients may use STARTTLS.
    Offered,
    /// Clients must use STARTTLS before they send.
    Required,
    /// Connections are encrypted from the first byte.
    Implicit,
}

/// The SMTP command that a scripted [`Answer`] refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// `MAIL FROM`, the first command of a transaction.
    Mail,
    /// Each `RCPT TO` of the transaction, so that no recipient is accepted.
    Rcpt,
    /// The end of `DATA`, after the client has sent the message.
    Data,
}

/// What the server does in one SMTP transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The message is accepted.
    Accept,
    /// The command is refused with code `451` and this text. The client may try again later.
    Temporary(At, String),
    /// The command is refused with code `550` and this text. The client must not try again.
    Permanent(At, String),
    /// The command is refused with this code and text.
    Refuse(At, u16, String),
    /// The server closes the connection at the command `DATA`, before the client can send the message.
    CloseBeforeData,
    /// The server closes the connection without a reply after it has received the whole message. The client cannot know
    /// whether the message was accepted.
    CloseAfterData {
        /// If true, the message is stored like an accepted one. If false, it is lost.
        keep: bool,
    },
    /// The message is accepted, but the client gets the reply only after this time.
    Slow(Duration),
}

/// A running mail server. When it is dropped, all its connections are closed.
#[derive(Debug)]
pub struct MailCatcher {
    address: SocketAddr,
    certificate: Option<Arc<Certificate>>,
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
    _temporary: Option<tempfile::TempDir>,
}

/// What the connections share with [`MailCatcher`].
#[derive(Debug)]
struct Shared {
    tls: Tls,
    credentials: Option<(String, String)>,
    script: Mutex<Script>,
    store: Store,
    /// Connections watch this channel. They end when [`MailCatcher`] sends a value, because it was closed or dropped.
    running: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Script {
    answers: VecDeque<Answer>,
    refused: BTreeSet<String>,
}

impl Shared {
    fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock()
    }
}

impl MailCatcher {
    /// Starts a mail server on 127.0.0.1.
    ///
    /// # Errors
    /// The port is in use, the folder cannot be created, or no certificate can be created.
    pub async fn start(options: MailOptions) -> Result<Self> {
        let (folder, temporary) = match options.folder {
            Some(folder) => (folder, None),
            None => {
                let temporary = tempfile::Builder::new()
                    .prefix("test-servers-mail-")
                    .tempdir()?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        let store = Store::open(&folder)?;
        let listener = TcpListener::bind(("127.0.0.1", options.port)).await;
        let listener =
            listener.with_context(|| format!("cannot listen on 127.0.0.1:{}", options.port))?;
        let address = listener.local_addr()?;
        let certificate = match options.tls {
            Tls::None => None,
            _ => Some(Arc::new(Certificate::make()?)),
        };
        let shared = Arc::new(Shared {
            tls: options.tls,
            credentials: options.credentials,
            script: Mutex::default(),
            store,
            running: watch::Sender::new(()),
        });
        let accepting = tokio::spawn(accept(listener, certificate.clone(), Arc::clone(&shared)));
        Ok(Self {
            address,
            certificate,
            shared,
            accepting,
            _temporary: temporary,
        })
    }

    /// The address at which the server accepts connections.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The port at which the server accepts connections.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// The certificate of the authority that has signed the server's certificate, as PEM; `None` without TLS. A client
    /// must trust it. The server's certificate is valid for `localhost` and `127.0.0.1`.
    pub fn ca_pem(&self) -> Option<&str> {
        self.certificate
            .as_ref()
            .map(|certificate| certificate.ca_pem.as_str())
    }

    /// The folder in which the messages are stored.
    pub fn folder(&self) -> &Path {
        self.shared.store.folder()
    }

    /// Adds answers to the queue. Each SMTP transaction takes one. If the queue is empty, messages are accepted.
    pub fn script(&self, answers: impl IntoIterator<Item = Answer>) {
        self.shared.script().answers.extend(answers);
    }

    /// Number of answers that are still in the queue.
    pub fn scripted(&self) -> usize {
        self.shared.script().answers.len()
    }

    /// From now on, refuses this recipient with code `550`. Other recipients of the same message are not affected.
    pub fn refuse(&self, recipient: &str) {
        self.shared
            .script()
            .refused
            .insert(recipient.to_ascii_lowercase());
    }

    /// Forgets all scripted answers and refused recipients, so that all messages are accepted.
    pub fn behave(&self) {
        *self.shared.script() = Script::default();
    }

    /// Ends all connections, and refuses new ones until [`Self::open`] is called.
    pub fn close(&mut self) {
        self.accepting.abort();
        self.shared.running.send_replace(());
    }

    /// Accepts connections again, at the same address.
    ///
    /// # Errors
    /// Another program has taken the port.
    pub async fn open(&mut self) -> Result<()> {
        let listener = TcpListener::bind(self.address).await?;
        let (certificate, shared) = (self.certificate.clone(), Arc::clone(&self.shared));
        self.accepting = tokio::spawn(accept(listener, certificate, shared));
        Ok(())
    }

    /// The messages that were accepted so far, in the order in which they came.
    pub fn messages(&self) -> Vec<Message> {
        self.shared.store.messages()
    }

    /// All SMTP transactions so far with their results, including refused and interrupted ones.
    pub fn attempts(&self) -> Vec<Attempt> {
        self.shared.store.attempts()
    }

    /// Waits for a message for which `wanted` returns true, and returns it. Earlier messages count too.
    ///
    /// # Errors
    /// No such message came within `patience`. The error lists all transactions.
    pub async fn wait_for(
        &self,
        wanted: impl Fn(&Message) -> bool,
        patience: Duration,
    ) -> Result<Message> {
        let found = self.wait_until(
            |messages| messages.iter().find(|m| wanted(m)).cloned(),
            patience,
        );
        found.await.context("the awaited mail did not come")
    }

    /// Waits until at least `count` messages were accepted since the start, and returns all of them.
    ///
    /// # Errors
    /// Fewer messages came within `patience`. The error lists all transactions.
    pub async fn wait_for_count(&self, count: usize, patience: Duration) -> Result<Vec<Message>> {
        let enough = |messages: &[Message]| (messages.len() >= count).then(|| messages.to_vec());
        self.wait_until(enough, patience)
            .await
            .with_context(|| format!("fewer than {count} mails came"))
    }

    async fn wait_until<T>(
        &self,
        found: impl Fn(&[Message]) -> Option<T>,
        patience: Duration,
    ) -> Result<T> {
        let mut changes = self.shared.store.changes();
        let search = async {
            loop {
                if let Some(found) = found(&self.messages()) {
                    return found;
                }
                if changes.changed().await.is_err() {
                    // This cannot happen, because `self` owns the sender.
                    std::future::pending::<()>().await;
                }
            }
        };
        match tokio::time::timeout(patience, search).await {
            Ok(found) => Ok(found),
            Err(_) => bail!("within {patience:?}; what came: {:#?}", self.attempts()),
        }
    }
}

impl Drop for MailCatcher {
    fn drop(&mut self) {
        self.accepting.abort();
        self.shared.running.send_replace(());
    }
}

async fn accept(listener: TcpListener, certificate: Option<Arc<Certificate>>, shared: Arc<Shared>) {
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "the mail catcher cannot accept a connection");
                tokio::task::yield_now().await;
                continue;
            }
        };
        let (shared, certificate) = (Arc::clone(&shared), certificate.clone());
        let mut end = shared.running.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                ended = session::serve(stream, certificate.as_deref(), &shared) => if let Err(error) = ended {
                    tracing::debug!(%peer, error = format!("{error:#}"), "a mail connection broke");
                },
                _ = end.changed() => {}
            }
        });
    }
}

#[cfg(test)]
mod tests;
