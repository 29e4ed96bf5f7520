//! Tokens for the login `OAUTHBEARER`, from a file or a command.
//!
//! All clients of a process share the token of a provider. The next token is read in the background, so a new client does
//! not wait for a slow command. No message contains a token.

use std::{collections::BTreeMap, process::Stdio, thread, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use parking_lot::{Condvar, Mutex};
use rdkafka::ClientConfig;
use rustix::process::{Pid, Signal, kill_process_group};

use super::connection_errors::{self, ConnectStep};
use crate::process::{text, time::now_ms};

/// The setting that names the provider. librdkafka leaves its meaning to the program.
const SETTING: &str = "sasl.oauthbearer.config";
/// A command that takes longer is killed.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// The supply of each provider, by the value of [`SETTING`].
static CACHE: Mutex<BTreeMap<String, CachedToken>> = Mutex::new(BTreeMap::new());
/// Signals that a provider was read.
static WAS_READ: Condvar = Condvar::new();

#[derive(Default)]
struct CachedToken {
    /// The last good token. It stays in use while the provider fails.
    token: Option<Token>,
    /// Why the last reading has failed.
    failure: Option<String>,
    /// When the provider is read again, in ms since 1970.
    due_ms: i64,
    is_reading: bool,
}

struct Token {
    text: String,
    /// When the token expires, in ms since 1970; `None` if it is not a JWT that says so.
    expires_ms: Option<i64>,
}

/// Where tokens come from.
pub enum TokenProvider {
    /// The path of a file.
    File(String),
    /// A command line of the shell, which prints a token.
    Command(String),
}

/// Does a client with these settings get its tokens from this module?
///
/// # Errors
/// The client needs tokens and has no provider, or has a provider that it would not use.
pub(super) fn is_needed(config: &ClientConfig) -> Result<bool, String> {
    let is = |key, values: &[&str]| {
        let found = config.get(key).unwrap_or_default().trim();
        values.iter().any(|value| value.eq_ignore_ascii_case(found))
    };
    let logs_in = is("security.protocol", &["sasl_ssl", "sasl_plaintext"])
        && (is("sasl.mechanism", &["oauthbearer"]) || is("sasl.mechanisms", &["oauthbearer"]));
    let is_built_in = is("sasl.oauthbearer.method", &["oidc"])
        || is("enable.sasl.oauthbearer.unsecure.jwt", &["true", "t", "1"]);
    match (
        logs_in && !is_built_in,
        config.get(SETTING).and_then(TokenProvider::parse),
    ) {
        (true, None) => Err(format!(
            "sasl.mechanism=OAUTHBEARER needs a source of tokens: set {SETTING} to file:PATH or to command:COMMAND, \
             or set sasl.oauthbearer.method=oidc"
        )),
        (false, Some(_)) => Err(format!(
            "the tokens of {SETTING} need security.protocol=SASL_SSL (or SASL_PLAINTEXT), sasl.mechanism=OAUTHBEARER, \
             and no other source of tokens"
        )),
        (is_needed, _) => Ok(is_needed),
    }
}

/// The current token of the provider that `setting` names. Waits for the provider only if there is no valid token, and the
/// provider has not failed the last time.
pub(super) fn current(setting: &str) -> Result<String, String> {
    let mut supplies = CACHE.lock();
    loop {
        let supply = supplies.entry(setting.to_owned()).or_default();
        let now_ms = now_ms();
        if !supply.is_reading && now_ms >= supply.due_ms {
            let provider = TokenProvider::parse(setting).ok_or("no source of tokens")?;
            let setting = setting.to_owned();
            let reader = thread::Builder::new().name("token".into());
            let started = reader.spawn(move || renew(setting, &provider));
            started.map_err(|error| format!("cannot start a thread: {error}"))?;
            supply.is_reading = true;
        }
        match (&supply.token, &supply.failure) {
            (Some(token), _) if token.is_valid(now_ms) => return Ok(token.text.clone()),
            (_, Some(why)) => return Err(why.clone()),
            _ => WAS_READ.wait_for(&mut supplies, Duration::from_secs(1)),
        };
    }
}

/// Reads `provider`, and updates its supply.
fn renew(setting: String, provider: &TokenProvider) {
    let read = provider.read(&format!(" ({SETTING})"));
    let mut supplies = CACHE.lock();
    let supply = supplies.entry(setting).or_default();
    supply.is_reading = false;
    supply.due_ms = now_ms() + provider.pause_ms(read.as_ref().ok(), now_ms());
    match read {
        Ok(token) => (supply.token, supply.failure) = (Some(token), None),
        Err(why) => {
            connection_errors::note(ConnectStep::Login, &why);
            if supply.failure.as_ref() != Some(&why) {
                tracing::warn!(why, "no new token for Kafka, trying again");
            }
            supply.failure = Some(why);
        }
    }
    WAS_READ.notify_all();
}

impl TokenProvider {
    fn parse(setting: &str) -> Option<Self> {
        let (kind, rest) = setting.split_once(':')?;
        match (kind.trim(), rest.trim()) {
            (_, "") => None,
            ("file", path) => Some(Self::File(path.to_owned())),
            ("command", line) => Some(Self::Command(line.to_owned())),
            _ => None,
        }
    }

    /// Reads a token now, for another login than Kafka's. Blocks.
    ///
    /// # Errors
    /// The provider fails, or has no token that is still valid.
    pub fn text(&self) -> anyhow::Result<String> {
        Ok(self.read("").map_err(anyhow::Error::msg)?.text)
    }

    /// Reads a token. An error has `setting` behind the name of the provider.
    fn read(&self, setting: &str) -> Result<Token, String> {
        // A command line can contain a secret, so messages do not show it.
        let (name, content) = match self {
            Self::File(path) => (path.as_str(), text::read(path.as_ref()).map_err(Into::into)),
            Self::Command(line) => ("the command", run(line, COMMAND_TIMEOUT)),
        };
        let token = content.and_then(|content| Token::parse(&content, now_ms()));
        token.map_err(|why| format!("no token from {name}{setting}: {why}"))
    }

    /// The time until the next reading, after this one has returned `token`.
    fn pause_ms(&self, token: Option<&Token>, now_ms: i64) -> i64 {
        match (self, token.map(|token| token.expires_ms)) {
            (Self::File(_), _) => 500,
            (Self::Command(_), None) => 5_000,
            (Self::Command(_), Some(None)) => 60_000,
            (Self::Command(_), Some(Some(end_ms))) => ((end_ms - now_ms) / 2).clamp(1_000, 300_000),
        }
    }
}

/// Runs a command line of the shell, and returns its output.
fn run(line: &str, timeout: Duration) -> anyhow::Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let output = runtime.block_on(async {
        let mut shell = tokio::process::Command::new("/bin/sh");
        // With a process group of its own, the shell can be killed together with the programs that it has started.
        shell
            .args(["-c", line])
            .process_group(0)
            .stdin(Stdio::null());
        let shell = shell
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let group = shell.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let mut output = std::pin::pin!(shell.wait_with_output());
        if let Ok(output) = tokio::time::timeout(timeout, &mut output).await {
            return Ok(output?);
        }
        // This fails only if the processes have just ended.
        let _ = group.map(|group| kill_process_group(group, Signal::KILL));
        anyhow::bail!("it has not ended within {timeout:?}")
    })?;
    let printed = text::decode(output.stdout).map_err(anyhow::Error::msg)?;
    if output.status.success() {
        return Ok(printed);
    }
    // The last line of the errors usually has the reason. Hide its words that may be a token.
    let errors = String::from_utf8_lossy(&output.stderr);
    let words = errors
        .trim()
        .lines()
        .last()
        .unwrap_or_default()
        .split_whitespace();
    let token = printed.trim();
    let is_secret = |word: &str| word.len() >= 32 || !token.is_empty() && word.contains(token);
    let words = words.map(|word| if is_secret(word) { "***" } else { word });
    anyhow::bail!(
        "{}: {}",
        output.status,
        words.take(50).collect::<Vec<_>>().join(" ")
    )
}

impl Token {
    fn parse(content: &str, now_ms: i64) -> anyhow::Result<Self> {
        let text = content.trim();
        anyhow::ensure!(!text.is_empty(), "it is empty");
        // The characters of a bearer token, by RFC 6750.
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._~+/=".contains(c);
        anyhow::ensure!(
            text.chars().all(is_allowed),
            "it must have the token alone, on one line, without quotes, JSON or the word Bearer"
        );
        let token = Self {
            text: text.to_owned(),
            expires_ms: expiry_ms(text),
        };
        anyhow::ensure!(token.is_valid(now_ms), "the token has expired");
        Ok(token)
    }

    fn is_valid(&self, now_ms: i64) -> bool {
        self.expires_ms.is_none_or(|end_ms| now_ms < end_ms)
    }
}

/// The claim `exp` of a JWT, in ms since 1970.
fn expiry_ms(token: &str) -> Option<i64> {
    let claims = token.split('.').nth(1)?.trim_end_matches('=');
    let claims: serde_json::Value =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
    let since_1970 = Duration::try_from_secs_f64(claims["exp"].as_f64()?).ok()?;
    since_1970.as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jwt(expires_s: f64) -> String {
        format!(
            "e30.{}.",
            URL_SAFE_NO_PAD.encode(format!(r#"{{"exp":{expires_s}}}"#))
        )
    }

    #[test]
    fn a_command_runs_again_before_its_token_expires() {
        let command = TokenProvider::Command(String::new());
        for (content, expected) in [
            (jwt(60.5), 30_250),
            (jwt(1.0), 1_000),
            (jwt(86_400.0), 300_000),
            (jwt(0.0), 5_000),
            (" opaque\r\n".into(), 60_000),
        ] {
            let token = Token::parse(&content, 0).ok();
            assert_eq!(command.pause_ms(token.as_ref(), 0), expected, "{content}");
        }
    }

    #[test]
    fn a_provider_that_fails_says_why_and_shows_no_token() {
        for (setting, expected) in [
            ("file:/no/such/file", "/no/such/file"),
            ("command:true", "empty"),
            ("command:echo Bearer hunter2", "token alone"),
            (
                "command:echo hunter2; echo bad hunter2 >&2; exit 3",
                "3: bad ***",
            ),
            (
                &format!("command:echo {} >&2; false", "hunter2".repeat(5)),
                "***",
            ),
            (&format!("command:echo {}", jwt(1.0)), "expired"),
        ] {
            let why = current(setting).unwrap_err();
            assert!(why.contains(expected) && !why.contains("hunter2"), "{why}");
        }
    }

    #[test]
    fn a_command_that_hangs_is_killed() {
        let error = run("echo hunter2; sleep 30", Duration::from_millis(200)).unwrap_err();
        assert_eq!(error.to_string(), "it has not ended within 200ms");
    }

    #[test]
    fn a_token_is_shared_and_outlasts_a_failure_of_its_provider() {
        // Each run of this command prints another token.
        let setting = "command:echo $$";
        let first = current(setting).unwrap();
        renew(setting.to_owned(), &TokenProvider::Command("false".into()));
        assert_eq!(current(setting), Ok(first));
    }

    #[test]
    fn a_login_by_token_needs_exactly_one_provider() {
        let (file, oidc) = ((SETTING, "file:token"), ("sasl.oauthbearer.method", "OIDC"));
        for (protocol, settings, expected) in [
            ("SASL_SSL", vec![file], Some(true)),
            ("SASL_SSL", vec![oidc], Some(false)),
            ("SASL_SSL", vec![], None),
            ("SASL_SSL", vec![(SETTING, "file:")], None),
            ("SASL_SSL", vec![file, oidc], None),
            ("SSL", vec![file], None),
            ("SSL", vec![], Some(false)),
        ] {
            let mut config = ClientConfig::new();
            config
                .set("security.protocol", protocol)
                .set("sasl.mechanism", "OAUTHBEARER");
            config.extend(
                settings
                    .iter()
                    .map(|&(key, value)| (key.into(), value.into())),
            );
            assert_eq!(is_needed(&config).ok(), expected, "{protocol} {settings:?}");
        }
    }
}
