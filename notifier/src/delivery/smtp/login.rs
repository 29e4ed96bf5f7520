//! Logs in to the mail server (RFC 4954).
//!
//! lettre always puts a token into the command, however long it is, and drops the reason for which a server refuses it.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use itertools::Itertools as _;
use lettre::transport::smtp::{
    client::AsyncSmtpConnection, commands::Ehlo, extension::ClientId, response::Response,
};

use super::diagnosis::{OFFERS_NO_LOGIN, OFFERS_ONLY, SmtpOutcome, SmtpStep};
use crate::{config::smtp::Login, delivery::view::one_line};

/// Maximum length of a command with its line end (RFC 5321, 4.5.3.1.4). The answer to a challenge may be longer.
const MAX_COMMAND_BYTES: usize = 512;
/// The code of a challenge.
const CHALLENGE: u16 = 334;

pub(super) async fn log_in(
    connection: &mut AsyncSmtpConnection,
    (mechanisms, credentials): Login,
    hello: &ClientId,
) -> Result<(), SmtpOutcome> {
    let Some(mechanism) = connection.server_info().get_auth_mechanism(mechanisms) else {
        return Err(SmtpStep::Login.failed(offer(connection, hello).await?));
    };
    let Ok(secret) = mechanism.response(&credentials, None) else {
        // The mechanism is LOGIN, which has no initial response.
        let reply = connection.auth(mechanisms, &credentials).await;
        return reply
            .map(drop)
            .map_err(|error| SmtpStep::Login.error(&error));
    };
    let secret = STANDARD.encode(secret);
    let mut result = authenticate(connection, &mechanism.to_string(), &secret).await;
    if let Err(refusal) = &mut result {
        // Some servers quote a command that they do not understand.
        refusal.answer.detail = refusal.answer.detail.replace(&secret, "***");
    }
    result
}

/// Says which mechanisms the server offers. This greets again, because lettre keeps only the mechanisms that it knows.
async fn offer(
    connection: &mut AsyncSmtpConnection,
    hello: &ClientId,
) -> Result<String, SmtpOutcome> {
    let reply = connection.command(Ehlo::new(hello.clone())).await;
    let reply = reply.map_err(|error| SmtpStep::Login.error(&error))?;
    let mut mechanisms = Vec::new();
    for line in reply.message() {
        let mut words = line.split([' ', '=']).filter(|word| !word.is_empty());
        if words
            .next()
            .is_some_and(|word| word.eq_ignore_ascii_case("AUTH"))
        {
            mechanisms.extend(words.map(str::to_uppercase));
        }
    }
    if mechanisms.is_empty() {
        return Ok(OFFERS_NO_LOGIN.to_owned());
    }
    let mechanisms = mechanisms.iter().unique().join(", ");
    Ok(one_line(&format!("{OFFERS_ONLY} {mechanisms}")))
}

/// `secret` is the initial response, in Base64.
async fn authenticate(
    connection: &mut AsyncSmtpConnection,
    mechanism: &str,
    secret: &str,
) -> Result<(), SmtpOutcome> {
    let command = format!("AUTH {mechanism} {secret}");
    let reply = if command.len() + "\r\n".len() <= MAX_COMMAND_BYTES {
        send(connection, &command).await?
    } else {
        send(connection, &format!("AUTH {mechanism}")).await?;
        send(connection, secret).await?
    };
    if !reply.has_code(CHALLENGE) {
        return Ok(());
    }
    // XOAUTH2 gives the reason for a refusal as a challenge. The error code follows after an empty line.
    let reason = STANDARD.decode(reply.first_word().unwrap_or_default());
    let reason = one_line(&String::from_utf8_lossy(&reason.unwrap_or_default()));
    let mut refusal = match send(connection, "").await {
        Ok(_) => SmtpStep::Login.failed("the server rejected the login".to_owned()),
        Err(refusal) => refusal,
    };
    refusal.answer.detail = format!("{} {reason}", refusal.answer.detail);
    Err(refusal)
}

async fn send(connection: &mut AsyncSmtpConnection, line: &str) -> Result<Response, SmtpOutcome> {
    let reply = connection.command(format!("{line}\r\n")).await;
    reply.map_err(|error| SmtpStep::Login.error(&error))
}
