//! Decides who may send which request.
//!
//! The rules are in a file, which is read again when it changes. Without a file, a service listens only on loopback, and
//! needs no login.

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::ensure;
use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use tokio_native_tls::TlsAcceptor;

use super::Problem;
use crate::process::config::secret::Secret;

mod anonymous;
mod file;

use anonymous::Anonymous;
use file::{AccessFile, FileStamp};

/// Requests to these paths need no login, so that load balancers and orchestrators can check the health.
pub(super) const OPEN: [&str; 2] = ["/livez", "/readyz"];
/// The explanation of a response 401.
const LOG_IN: &str = "log in, or send a valid token";
/// Number of passwords that are checked at the same time. Each check takes a processor for about 50 ms.
const CHECKS: usize = 1;
/// Maximum number of requests from one address whose passwords wait for a check. Otherwise, a client that guesses
/// passwords would keep all others waiting.
const MAX_WAITING: usize = 10;
/// Maximum number of logins whose passwords are remembered as checked.
const MAX_CACHED_LOGINS: usize = 1_000;
/// A valid hash. The password of an unknown user is checked against it, so that a quick refusal does not reveal which
/// users exist.
const NO_USER: &str = "$2b$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy";
/// A changed file that could not be used is tried again after this time.
const TRY_AGAIN: Duration = Duration::from_secs(2);
/// The header in which Amazon Data Firehose sends its token. It cannot send `Authorization`.
const FIREHOSE_TOKEN: &str = "x-amz-firehose-access-key";
/// The header by which browsers say which site has caused a request.
const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Where the access file is.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Access")]
#[group(skip)]
pub struct AccessArgs {
    /// TOML file with credentials, permissions and the HTTPS certificate; without it, the service listens only on loopback, and
    /// needs no login
    #[arg(long, env = "ACCESS_FILE", value_name = "FILE")]
    pub access_file: Option<PathBuf>,
}

/// What a caller may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Roles {
    /// Read states, metrics and the cluster.
    pub read: bool,
    /// Send reports.
    pub report: bool,
    /// Change objects.
    pub operate: bool,
    /// Forward requests of others: only instances of the application may do that.
    pub forward: bool,
}

impl Roles {
    /// All roles. Without an access file, every caller has them.
    pub const ALL: Self = Self {
        read: true,
        report: true,
        operate: true,
        forward: true,
    };

    /// The names of the roles that are set here. `forward` is left out, because users cannot have it.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.read, "read"),
            (self.report, "report"),
            (self.operate, "operate"),
        ];
        all.into_iter()
            .filter(|(has, _)| *has)
            .map(|(_, name)| name)
    }
}

/// Who sends a request. Handlers get it as an extension of the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// Name of the user or token; `None` for anonymous callers, and for other instances.
    pub name: Option<String>,
    /// What the caller may do.
    pub roles: Roles,
}

/// The address from which a connection comes. The server adds it to each request.
#[derive(Debug, Clone, Copy)]
pub struct Peer(pub IpAddr);

/// The current rules. Clones share them.
#[derive(Debug, Clone)]
pub struct Access(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    current: RwLock<Current>,
    /// Hashes of logins whose passwords were checked, so that only the first request of a user waits for the check.
    checked: Mutex<HashSet<[u8; 32]>>,
    checks: Arc<Semaphore>,
    /// The number of requests from each address whose passwords wait for a check.
    waiting: Mutex<HashMap<Option<IpAddr>, usize>>,
}

/// A place in the queue for password checks.
struct QueueSlot {
    shared: Arc<Shared>,
    peer: Option<IpAddr>,
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        let mut waiting = self.shared.waiting.lock();
        let number = waiting.entry(self.peer).or_default();
        *number = number.saturating_sub(1);
        if *number == 0 {
            waiting.remove(&self.peer);
        }
    }
}

/// Why the sender of a request is not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthError {
    /// The login is missing or wrong.
    Unknown,
    /// Too many passwords from this address wait for a check.
    Waiting,
    /// The request has no login, and names a host under which anonymous callers are not admitted.
    UnknownHost,
}

#[derive(Debug)]
struct Current {
    file: Arc<AccessFile>,
    /// How often a changed access file has replaced the previous rules.
    changes: u64,
    /// Why the changed access file cannot be used.
    error: Option<ReloadError>,
}

#[derive(Debug)]
struct ReloadError {
    why: String,
    /// When the access file was last changed.
    changed: Option<FileStamp>,
    at: Instant,
}

impl Shared {
    /// Must the access file be read again? After a mistake, it is read again every [`TRY_AGAIN`], even if it has not
    /// changed. The mistake may be in another file that the access file names.
    fn is_old(&self, current: &Current) -> bool {
        match &current.error {
            None => current.file.is_old(),
            Some(error) => {
                error.at.elapsed() >= TRY_AGAIN || error.changed != file::changed(&self.path)
            }
        }
    }
}

impl Access {
    /// The rules without an access file: every caller may do everything.
    #[must_use]
    pub fn open() -> Self {
        Self(None)
    }

    /// Like [`Self::read`], for a server that listens on `address`.
    ///
    /// # Errors
    /// Also fails if other machines could connect, and there is no access file.
    pub fn for_listener(args: &AccessArgs, address: SocketAddr) -> anyhow::Result<Self> {
        ensure!(
            args.access_file.is_some() || address.ip().to_canonical().is_loopback(),
            "other machines can connect to {address}, so an access file must say who may do what. Pass one as \
             --access-file (ACCESS_FILE); scripts/new-logins.sh writes one with random tokens. Or listen on 127.0.0.1:{}. \
             To allow everything without a login, write this into the file:\n\
             [anonymous]\n\
             roles = [\"report\", \"operate\"]",
            address.port()
        );
        Self::read(args)
    }

    /// Reads the access file, if there is one. Logs what is open to whom.
    ///
    /// # Errors
    /// The file cannot be read, or has a mistake.
    pub fn read(args: &AccessArgs) -> anyhow::Result<Self> {
        let Some(path) = &args.access_file else {
            tracing::info!("no access file: callers on this machine need no login");
            return Ok(Self::open());
        };
        let file = AccessFile::read(path)?;
        tell(&file, path);
        let file = Arc::new(file);
        Ok(Self(Some(Arc::new(Shared {
            path: path.clone(),
            current: RwLock::new(Current {
                file,
                changes: 0,
                error: None,
            }),
            checked: Mutex::default(),
            checks: Arc::new(Semaphore::new(CHECKS)),
            waiting: Mutex::default(),
        }))))
    }

    /// Does the server speak HTTPS?
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.file().is_some_and(|file| file.tls.is_some())
    }

    /// Accepts HTTPS connections with the current certificate; `None` if the server speaks HTTP.
    #[must_use]
    pub fn tls(&self) -> Option<TlsAcceptor> {
        Some(self.file()?.tls.as_ref()?.acceptor.clone())
    }

    /// The authorities that have signed the certificates of the instances, as PEM.
    #[must_use]
    pub fn ca(&self) -> Option<Arc<[u8]>> {
        self.file()?.tls.as_ref()?.ca.clone()
    }

    /// The token that this instance must send to others.
    #[must_use]
    pub fn instance_token(&self) -> Option<Secret> {
        self.file()?.instances.first().cloned()
    }

    /// The tokens that this instance accepts from others. There are two while the token is being changed.
    #[must_use]
    pub fn instance_tokens(&self) -> Vec<Secret> {
        self.file()
            .map_or_else(Vec::new, |file| file.instances.clone())
    }

    /// The agents for which a user or token may report besides itself. A name that ends with `*` is a prefix.
    #[must_use]
    pub fn agents_of(&self, login: &str) -> Vec<String> {
        let agents = self.file().and_then(|file| file.agents.get(login).cloned());
        agents.unwrap_or_default()
    }

    /// Returns another number after each change of the access file. A response that lasts for a long time must then
    /// end, so that its client has to log in again.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.file();
        let shared = self.0.as_ref();
        shared.map_or(0, |shared| shared.current.read().changes)
    }

    /// The current content of the access file. If it has changed, reads it again. A file with a mistake is ignored, and the
    /// previous rules stay.
    fn file(&self) -> Option<Arc<AccessFile>> {
        let shared = self.0.as_ref()?;
        let is_old = shared.is_old(&shared.current.read());
        if is_old {
            let mut current = shared.current.write();
            if shared.is_old(&current) {
                let changed = file::changed(&shared.path);
                let read = AccessFile::read(&shared.path).and_then(|file| {
                    let keeps_tls = file.tls.is_some() == current.file.tls.is_some();
                    // Other instances and proxies know the address with its scheme.
                    ensure!(keeps_tls, "[tls] can be added or removed only by a restart");
                    Ok(file)
                });
                match read {
                    Ok(file) => {
                        tell(&file, &shared.path);
                        shared.checked.lock().clear();
                        current.file = Arc::new(file);
                        current.changes += 1;
                        current.error = None;
                    }
                    Err(error) => {
                        let why = format!("{error:#}");
                        if current.error.as_ref().is_none_or(|known| known.why != why) {
                            tracing::error!(why, "the changed access file is ignored");
                        }
                        current.error = Some(ReloadError {
                            why,
                            changed,
                            at: Instant::now(),
                        });
                    }
                }
            }
        }
        Some(Arc::clone(&shared.current.read().file))
    }

    /// Finds out who sends a request.
    ///
    /// # Errors
    /// The sender is not known.
    pub async fn caller(
        &self,
        headers: &HeaderMap,
        peer: Option<IpAddr>,
    ) -> Result<Caller, AuthError> {
        let (Some(file), Some(shared)) = (self.file(), &self.0) else {
            return Anonymous::LOCAL.admit(headers);
        };
        if let Some(proxy) = &file.proxy
            && peer.is_some_and(|peer| proxy.is_at(peer))
            && let Some(name) = headers.get(&proxy.header)
        {
            if name.is_empty() {
                return Err(AuthError::Unknown);
            }
            return Ok(Caller {
                name: Some(utf8_or_latin1(name.as_bytes())),
                roles: proxy.roles,
            });
        }
        let has_login =
            headers.contains_key(header::AUTHORIZATION) || headers.contains_key(FIREHOSE_TOKEN);
        match &file.anonymous {
            // A file without logins ignores those that clients send.
            Some(anonymous) if !has_login || !file.has_logins() => anonymous.admit(headers),
            _ => shared.log_in(&file, headers, peer).await,
        }
    }

    fn has_logins(&self) -> bool {
        self.file().is_some_and(|file| file.has_logins())
    }
}

/// Decodes a login. Browsers and curl send UTF-8, but Python's `requests` and Java's `HttpClient` send Latin-1.
fn utf8_or_latin1(bytes: &[u8]) -> String {
    let latin1 = |_| bytes.iter().copied().map(char::from).collect();
    str::from_utf8(bytes).map_or_else(latin1, str::to_owned)
}

/// The usual form of a name (NFC). Some programs on macOS write `ü` as two characters.
fn composed(name: &str) -> String {
    icu_normalizer::ComposingNormalizerBorrowed::new_nfc()
        .normalize(name)
        .into_owned()
}

fn tell(file: &AccessFile, path: &Path) {
    tracing::info!(
        file = %path.display(),
        https = file.tls.is_some(),
        users = file.users.len(),
        tokens = file.tokens.len(),
        proxy = file.proxy.is_some(),
        anonymous = file.anonymous.is_some(),
        "the access file was read"
    );
    if file.instances.is_empty() && !file.anonymous.as_ref().is_some_and(Anonymous::may_forward) {
        tracing::warn!(
            "the access file has no [instances]: instances cannot forward requests to each other, and every \
             writer of the reports topic can send commands"
        );
    }
}

fn by_token(file: &AccessFile, token: &str) -> Option<Caller> {
    if file.instances.iter().any(|known| {
        // Compare hashes instead of the tokens. So the time of the comparison does not show how much of a token is
        // right.
        Sha256::digest(known.expose()) == Sha256::digest(token)
    }) {
        return Some(Caller {
            name: None,
            roles: Roles::ALL,
        });
    }
    let hash: [u8; 32] = Sha256::digest(token).into();
    let known = file.tokens.get(&hash)?;
    Some(Caller {
        name: Some(known.name.clone()),
        roles: known.roles,
    })
}

impl Shared {
    /// Checks the token or the password in the headers of a request.
    async fn log_in(
        self: &Arc<Self>,
        file: &AccessFile,
        headers: &HeaderMap,
        peer: Option<IpAddr>,
    ) -> Result<Caller, AuthError> {
        let unknown = AuthError::Unknown;
        let login = headers.get(header::AUTHORIZATION);
        if let Some(token) = headers.get(FIREHOSE_TOKEN).filter(|_| login.is_none()) {
            let token = token.to_str().map_err(|_| unknown)?;
            return by_token(file, token.trim()).ok_or(unknown);
        }
        let login = login.and_then(|login| login.to_str().ok()?.split_once(' '));
        let (scheme, login) = login.ok_or(unknown)?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return by_token(file, login.trim()).ok_or(unknown);
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return Err(unknown);
        }
        let login = utf8_or_latin1(&STANDARD.decode(login.trim()).map_err(|_| unknown)?);
        let (name, password) = login.split_once(':').ok_or(unknown)?;
        // A browser can send a token only as a password.
        if let Some(caller) =
            by_token(file, password).filter(|one| one.name.as_deref() == Some(name))
        {
            return Ok(caller);
        }
        let name = composed(name);
        let user = file.users.get(&name);
        let hash = user.map_or(NO_USER, |user| &user.bcrypt);
        let is_right = self.is_password(&login, password, hash, peer).await?;
        let user = user.filter(|_| is_right).ok_or(unknown)?;
        Ok(Caller {
            name: Some(name),
            roles: user.roles,
        })
    }

    /// A place in the queue for password checks, if this address does not have too many of them.
    fn place(self: &Arc<Self>, peer: Option<IpAddr>) -> Result<QueueSlot, AuthError> {
        let mut waiting = self.waiting.lock();
        let number = waiting.entry(peer).or_default();
        if *number >= MAX_WAITING {
            return Err(AuthError::Waiting);
        }
        *number += 1;
        Ok(QueueSlot {
            shared: Arc::clone(self),
            peer,
        })
    }

    /// Checks a password, unless the same login was checked before.
    async fn is_password(
        self: &Arc<Self>,
        login: &str,
        password: &str,
        hash: &str,
        peer: Option<IpAddr>,
    ) -> Result<bool, AuthError> {
        let mut known = Sha256::new();
        known.update(hash);
        known.update([0]);
        known.update(login);
        let known: [u8; 32] = known.finalize().into();
        if self.checked.lock().contains(&known) {
            return Ok(true);
        }
        let place = self.place(peer)?;
        let Ok(turn) = Arc::clone(&self.checks).acquire_owned().await else {
            return Ok(false);
        };
        // While this request waited, another one with the same login may have been checked.
        if self.checked.lock().contains(&known) {
            return Ok(true);
        }
        let (password, hash) = (password.to_owned(), hash.to_owned());
        // The check runs to its end even if the client disconnects. Until then, it keeps its permit and its place in
        // the queue.
        let check = move || {
            let is_right = bcrypt::verify(password, &hash).unwrap_or(false);
            if is_right {
                let mut checked = place.shared.checked.lock();
                if checked.len() >= MAX_CACHED_LOGINS {
                    checked.clear();
                }
                checked.insert(known);
            }
            drop(place);
            drop(turn);
            is_right
        };
        Ok(tokio::task::spawn_blocking(check).await.unwrap_or(false))
    }
}

/// The headers that only other instances may send.
#[derive(Debug, Clone, Copy)]
pub struct Internal(pub &'static [HeaderName]);

/// The middleware that calls [`refuse`].
pub async fn check(
    State((access, internal)): State<(Access, Internal)>,
    mut request: Request,
    next: Next,
) -> Response {
    match refuse(&access, internal, &mut request).await {
        Some(refused) => refused,
        None => next.run(request).await,
    }
}

/// Returns an error response if the sender of the request is unknown or may not send it. Otherwise returns `None`. A known
/// [`Caller`] is added to the request. Health checks are always allowed, and get no [`Caller`].
pub async fn refuse(
    access: &Access,
    internal: Internal,
    request: &mut Request,
) -> Option<Response> {
    if OPEN.contains(&request.uri().path()) {
        return None;
    }
    let peer = request.extensions().get::<Peer>().map(|peer| peer.0);
    let caller = match access.caller(request.headers(), peer).await {
        Ok(caller) => caller,
        Err(AuthError::Waiting) => {
            let why = "too many logins from this address wait for their check";
            return Some(Problem::unavailable(why).into_response());
        }
        Err(AuthError::Unknown) => return Some(ask_for_login(LOG_IN)),
        Err(AuthError::UnknownHost) => {
            let why = "without a login, use localhost or an IP address, or add this host name to `hosts` in the table \
                       [anonymous] of the access file";
            return Some(match access.has_logins() {
                true => ask_for_login(why),
                false => Problem::new(StatusCode::FORBIDDEN, why).into_response(),
            });
        }
    };
    let why = refusal(&caller, request, internal);
    if why.is_some() && caller.name.is_none() && caller.roles != Roles::ALL && access.has_logins() {
        return Some(ask_for_login(LOG_IN));
    }
    request.extensions_mut().insert(caller);
    why.map(|why| Problem::new(StatusCode::FORBIDDEN, why).into_response())
}

/// The response 401, after which a browser asks for a password.
fn ask_for_login(why: &'static str) -> Response {
    let mut response = Problem::new(StatusCode::UNAUTHORIZED, why).into_response();
    let basic = HeaderValue::from_static("Basic realm=\"shared-state\", charset=\"UTF-8\"");
    response
        .headers_mut()
        .insert(header::WWW_AUTHENTICATE, basic);
    response
}

/// Why `caller` may not send this request; `None` if it may.
fn refusal(caller: &Caller, request: &Request, internal: Internal) -> Option<&'static str> {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    let is_report = request.method() == Method::POST;
    let is_from_other_site = request
        .headers()
        .get(SITE)
        .is_some_and(|site| site == "cross-site");
    let has = |header: &HeaderName| request.headers().contains_key(header);
    match caller.roles {
        _ if !is_read && is_from_other_site => {
            Some("a page of another site has caused this request")
        }
        roles if !roles.forward && internal.0.iter().any(has) => {
            Some("only instances of the application may forward requests")
        }
        roles if is_read && !roles.read => Some("this needs the role read"),
        roles if is_report && !roles.report => Some("this needs the role report"),
        roles if !is_read && !is_report && !roles.operate => Some("this needs the role operate"),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
