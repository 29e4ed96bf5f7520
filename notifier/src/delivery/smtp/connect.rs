//! Opens a connection to the mail server, up to the login. A failure names its step.

use std::{
    error::Error as _,
    io, iter,
    net::SocketAddr,
    time::{Duration, Instant},
};

use lettre::transport::smtp::{
    Error,
    client::{AsyncSmtpConnection, TlsParameters},
    extension::ClientId,
};
use tokio::{net::lookup_host, time::timeout};

use super::diagnosis::{SmtpOutcome, SmtpStep};
use crate::config::server::{Security, SmtpServer};

/// How long the steps before the login may take.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConnectTimeouts {
    /// For the TCP connection to one of the server's addresses.
    pub address: Duration,
    /// For each step. After this time, no further address is tried.
    pub step: Duration,
}

/// What is needed to reach the mail server.
pub(super) struct Connector {
    pub server: SmtpServer,
    /// `None` if connections are not encrypted.
    pub tls: Option<TlsParameters>,
    /// The client's name in EHLO.
    pub hello: ClientId,
}

impl Connector {
    pub(super) async fn open(
        &self,
        timeouts: ConnectTimeouts,
    ) -> Result<AsyncSmtpConnection, SmtpOutcome> {
        let addresses = self.resolve(timeouts.step).await?;
        let mut connection = self.greet_any(&addresses, timeouts).await?;
        if let Some(tls) = self.tls_for(Security::StartTls) {
            let started = timeout(timeouts.step, connection.starttls(tls, &self.hello)).await;
            let started = started.map_err(|_| SmtpStep::Tls.timed_out(timeouts.step))?;
            started.map_err(|error| failure_of(&error, SmtpStep::Tls))?;
        }
        Ok(connection)
    }

    fn tls_for(&self, security: Security) -> Option<TlsParameters> {
        self.tls
            .clone()
            .filter(|_| self.server.security == security)
    }

    async fn resolve(&self, within: Duration) -> Result<Vec<SocketAddr>, SmtpOutcome> {
        let host = self.server.host.as_str();
        match timeout(within, lookup_host((host, self.server.port))).await {
            Ok(Ok(addresses)) => Ok(addresses.collect()),
            Ok(Err(error)) => Err(SmtpStep::Name.failed(format!("{host}: {error}"))),
            Err(_) => Err(SmtpStep::Name.timed_out(within)),
        }
    }

    /// Greets the first address that accepts a TCP connection.
    async fn greet_any(
        &self,
        addresses: &[SocketAddr],
        timeouts: ConnectTimeouts,
    ) -> Result<AsyncSmtpConnection, SmtpOutcome> {
        let begun = Instant::now();
        let mut failure = SmtpStep::Name.failed(format!("{} has no address", self.server.host));
        for address in addresses {
            failure = match self.greet(*address, timeouts).await {
                Ok(connection) => return Ok(connection),
                Err(failure) => failure,
            };
            if failure.step != SmtpStep::Connection || begun.elapsed() >= timeouts.step {
                break;
            }
        }
        Err(failure)
    }

    /// lettre connects, makes the handshake of `smtps://`, reads the greeting and sends EHLO in one call.
    async fn greet(
        &self,
        address: SocketAddr,
        timeouts: ConnectTimeouts,
    ) -> Result<AsyncSmtpConnection, SmtpOutcome> {
        let tls = self.tls_for(Security::Tls);
        // The TCP timeout is the shorter one. So if the outer timeout ends the call, the server has accepted the connection.
        let tcp_timeout = timeouts.address.min(timeouts.step / 2);
        let greeting =
            AsyncSmtpConnection::connect_tokio1(address, Some(tcp_timeout), &self.hello, tls, None);
        match timeout(timeouts.step, greeting).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => Err(failure_of(&error, SmtpStep::Greeting)),
            Err(_) => Err(SmtpStep::Greeting.timed_out(timeouts.step)),
        }
    }
}

/// Finds the step in which a call of lettre has failed. `step` is the call's own step.
fn failure_of(error: &Error, step: SmtpStep) -> SmtpOutcome {
    // lettre has no method for this kind of error, and uses it for both TCP and TLS.
    let is_connection_error = error.to_string().starts_with("Connection error");
    for cause in iter::successors(error.source(), |cause| (*cause).source()) {
        if cause.is::<native_tls::Error>() {
            return SmtpStep::Tls.failed(cause.to_string());
        }
        if cause.is::<io::Error>() && is_connection_error && step == SmtpStep::Greeting {
            return SmtpStep::Connection.failed(cause.to_string());
        }
    }
    step.error(error)
}
