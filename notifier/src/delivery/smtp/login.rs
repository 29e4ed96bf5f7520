//! Logs in to the mail server (RFC 4954).
//!
//! lettre always puts a token into the command, however long it is, and drops the reason for which a server refuses it.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use lettre::transport::smtp::{client::AsyncSmtpConnection, response::Response};

use super::reply::SmtpPhase;
use crate::{
    config::smtp::Login,
    delivery::{SendResult, view::one_line},
};

/// Maximum length of a command with its line end (RFC 5321, 4.5.3.1.4). The answer to a challenge may be longer.
const MAX_COMMAND_BYTES: usize = 512;
/// The code of a challenge.
const CHALLENGE: u16 = 334;

pub(super) async fn log_in(
    connection: &mut AsyncSmtpConnection,
    (mechanisms, credentials): Login,
) -> Result<(), SendResult> {
    let mechanism = connection.server_info().get_auth_mechanism(mechanisms);
    let initial = mechanism.and_then(|own| Some((own, own.response(&credentials, None).ok()?)));
    let Some((mechanism, secret)) = initial else {
        // The mechanism is LOGIN, which has no initial response, or the server offers none that fits.
        let reply = connection.auth(mechanisms, &credentials).await;
        return reply.map(drop).map_err(|e| SmtpPhase::Connect.error(&e));
    };
    let secret = STANDARD.encode(secret);
    let command = format!("AUTH {mechanism} {secret}");
    let reply = if command.len() + "\r\n".len() <= MAX_COMMAND_BYTES {
        send(connection, &command).await?
    } else {
        send(connection, &format!("AUTH {mechanism}")).await?;
        send(connection, &secret).await?
    };
    if !reply.has_code(CHALLENGE) {
        return Ok(());
    }
    // XOAUTH2 gives the reason for a refusal as a challenge. The error code follows after an empty line.
    let reason = STANDARD.decode(reply.first_word().unwrap_or_default());
    let reason = one_line(&String::from_utf8_lossy(&reason.unwrap_or_default()));
    let mut refusal = match send(connection, "").await {
        Ok(_) => SmtpPhase::Connect.no_reply("the server has refused the login".to_owned()),
        Err(refusal) => refusal,
    };
    refusal.detail = format!("{} {reason}", refusal.detail);
    Err(refusal)
}

async fn send(connection: &mut AsyncSmtpConnection, line: &str) -> Result<Response, SendResult> {
    let reply = connection.command(format!("{line}\r\n")).await;
    reply.map_err(|error| SmtpPhase::Connect.error(&error))
}
