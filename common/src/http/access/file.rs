//! The access file: who may do what, and the server's certificate.

use std::{
    collections::HashMap,
    net::IpAddr,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use anyhow::{Context as _, bail, ensure};
use axum::http::HeaderName;
use ipnet::IpNet;
use serde::Deserialize;
use tokio_native_tls::{TlsAcceptor, native_tls};

use super::{Anonymous, Roles, composed};
use crate::{
    kafka::signature::read_secret,
    process::{
        config::{parse_toml, secret::Secret},
        pem, text,
    },
};

/// The access file as people write it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    tls: Option<RawTls>,
    #[serde(default)]
    users: Vec<RawUser>,
    #[serde(default)]
    tokens: Vec<RawToken>,
    proxy: Option<RawProxy>,
    instances: Option<RawInstances>,
    anonymous: Option<RawAnonymous>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawTls {
    certificate: PathBuf,
    key: PathBuf,
    ca: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawUser {
    name: String,
    bcrypt: String,
    roles: Vec<Role>,
    #[serde(default)]
    agents: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawToken {
    name: String,
    sha256: String,
    roles: Vec<Role>,
    #[serde(default)]
    agents: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawProxy {
    header: String,
    addresses: Vec<String>,
    roles: Vec<Role>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawInstances {
    token_file: PathBuf,
    second_token_file: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawAnonymous {
    roles: Vec<Role>,
    #[serde(default)]
    hosts: Vec<String>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Read,
    Report,
    Operate,
}

/// The content of an access file, checked.
#[derive(Debug)]
pub(super) struct AccessFile {
    pub(super) tls: Option<Tls>,
    /// By name.
    pub(super) users: HashMap<String, User>,
    /// By the SHA-256 of the token.
    pub(super) tokens: HashMap<[u8; 32], AccessToken>,
    pub(super) proxy: Option<Proxy>,
    pub(super) anonymous: Option<Anonymous>,
    /// The tokens by which instances recognise each other. An instance sends the first one.
    pub(super) instances: Vec<Secret>,
    /// The further agents for which a user or token may report, by its name.
    pub(super) agents: HashMap<String, Vec<String>>,
    /// All files from which this content was read, each with its [`FileStamp`] from just before. If a stamp has changed,
    /// the files must be read again.
    files: Vec<(PathBuf, Option<FileStamp>)>,
}

/// The certificate of the server.
pub(super) struct Tls {
    pub(super) acceptor: TlsAcceptor,
    /// The authorities that have signed the certificates of the instances, as PEM.
    pub(super) ca: Option<Arc<[u8]>>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

#[derive(Debug, Clone)]
pub(super) struct User {
    pub(super) bcrypt: String,
    pub(super) roles: Roles,
}

#[derive(Debug)]
pub(super) struct AccessToken {
    pub(super) name: String,
    pub(super) roles: Roles,
}

/// A proxy that has checked the password of its users.
#[derive(Debug)]
pub(super) struct Proxy {
    /// The header that has the name of the user.
    pub(super) header: HeaderName,
    addresses: Vec<IpNet>,
    pub(super) roles: Roles,
}

impl Proxy {
    /// Does a connection from this address come from the proxy?
    pub(super) fn is_at(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.addresses
            .iter()
            .any(|network| network.contains(&address))
    }
}

/// Parses a network such as `10.0.0.0/8`, or a single address.
fn network(text: &str) -> anyhow::Result<IpNet> {
    let single = text.parse::<IpAddr>().map(IpNet::from);
    let network = single.ok().or_else(|| text.parse().ok());
    network.with_context(|| format!("{text:?} is not an address such as 10.0.0.5 or 10.0.0.0/8"))
}

fn roles(written: &[Role]) -> Roles {
    let mut roles = Roles::default();
    for role in written {
        match role {
            Role::Read => roles.read = true,
            Role::Report => roles.report = true,
            Role::Operate => (roles.read, roles.operate) = (true, true),
        }
    }
    roles
}

impl AccessFile {
    /// Reads the file at `path`, and the files that it names. Their paths are relative to its folder.
    ///
    /// # Errors
    /// A file cannot be read, or has a mistake.
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let changed = changed(path);
        let content = text::read(path);
        let content = content.with_context(|| format!("cannot read {}", path.display()))?;
        let folder = path.parent().unwrap_or(Path::new("."));
        let mut file = Self::parse(&content, folder)
            .with_context(|| format!("the access file {} is wrong", path.display()))?;
        file.files.push((path.to_owned(), changed));
        Ok(file)
    }

    /// Has one of the files changed since it was read?
    pub(super) fn is_old(&self) -> bool {
        self.files.iter().any(|(path, time)| changed(path) != *time)
    }

    /// Is there a password or a token with which a caller can log in?
    pub(super) fn has_logins(&self) -> bool {
        !(self.users.is_empty() && self.tokens.is_empty() && self.instances.is_empty())
    }

    fn parse(content: &str, folder: &Path) -> anyhow::Result<Self> {
        let written: RawFile = parse_toml(content).map_err(anyhow::Error::msg)?;
        let mut files = Vec::new();
        let mut found = |path: &Path| {
            let path = folder.join(path);
            files.push((path.clone(), changed(&path)));
            path
        };
        let tls = written.tls.map(|tls| {
            let identity =
                pem::identity(&found(&tls.certificate), &found(&tls.key)).context("tls")?;
            let ca = tls
                .ca
                .map(|ca| pem::authorities(&found(&ca)).context("tls: ca"))
                .transpose()?;
            Ok::<_, anyhow::Error>(Tls {
                acceptor: native_tls::TlsAcceptor::new(identity)?.into(),
                ca: ca.map(Arc::from),
            })
        });
        let tls = tls.transpose()?;
        let (mut users, mut agents) = (HashMap::new(), HashMap::<_, Vec<_>>::new());
        for user in written.users {
            let is_hash = user.bcrypt.parse::<bcrypt::HashParts>().is_ok();
            ensure!(
                is_hash,
                "user {}: bcrypt must be a hash, as `htpasswd -nB {}` prints it after the colon",
                user.name,
                user.name
            );
            ensure!(
                !user.name.contains(':'),
                "user {}: a name cannot have a colon",
                user.name
            );
            let of_user = agents.entry(composed(&user.name)).or_default();
            of_user.extend(user.agents);
            let checked = User {
                bcrypt: user.bcrypt,
                roles: roles(&user.roles),
            };
            if users.insert(composed(&user.name), checked).is_some() {
                bail!("user {} is there twice", user.name);
            }
        }
        let mut tokens = HashMap::new();
        for token in written.tokens {
            let hash = sha256(&token.sha256).with_context(|| {
                format!(
                    "token {}: sha256 must have 64 hexadecimal digits, as `printf %s TOKEN | sha256sum` prints them",
                    token.name
                )
            })?;
            let roles = roles(&token.roles);
            let name = token.name;
            agents.entry(name.clone()).or_default().extend(token.agents);
            tokens.insert(hash, AccessToken { name, roles });
        }
        let proxy = written.proxy.map(|proxy| {
            let addresses = proxy.addresses.iter().map(|text| network(text));
            let addresses: anyhow::Result<_> = addresses.collect();
            Ok::<_, anyhow::Error>(Proxy {
                header: proxy.header.to_ascii_lowercase().parse().with_context(|| {
                    format!("proxy: {:?} is not the name of a header", proxy.header)
                })?,
                addresses: addresses.context("proxy")?,
                roles: roles(&proxy.roles),
            })
        });
        let instances = (written.instances.iter())
            .flat_map(|raw| std::iter::once(&raw.token_file).chain(&raw.second_token_file))
            .map(|file| read_secret(&found(file)))
            .collect::<anyhow::Result<_>>()?;
        let anonymous = written.anonymous.map(|anonymous| {
            let mut roles = roles(&anonymous.roles);
            // Instances without a token are anonymous callers to each other.
            roles.forward = roles.report && roles.operate && written.instances.is_none();
            Anonymous::new(roles, anonymous.hosts)
        });
        Ok(Self {
            proxy: proxy.transpose()?,
            anonymous: anonymous.transpose()?,
            instances,
            agents,
            tls,
            users,
            tokens,
            files,
        })
    }
}

/// Differs after each change of a file, also if the new content has the same modification time.
pub(super) type FileStamp = (SystemTime, u64, u64, (i64, i64));

/// The current [`FileStamp`] of the file at `path`; `None` if there is no such file.
pub(super) fn changed(path: &Path) -> Option<FileStamp> {
    let file = std::fs::metadata(path).ok()?;
    let changed = (file.ctime(), file.ctime_nsec());
    Some((file.modified().ok()?, file.len(), file.ino(), changed))
}

fn sha256(text: &str) -> Option<[u8; 32]> {
    if text.len() != 64 || !text.is_ascii() {
        return None;
    }
    let mut hash = [0; 32];
    for (at, byte) in hash.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_has_its_addresses() {
        let cases = [
            ("10.0.0.5", "10.0.0.5", true),
            ("10.0.0.5", "10.0.0.6", false),
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.1.2.3/8", "10.255.0.1", true),
            ("0.0.0.0/0", "192.0.2.1", true),
            ("0.0.0.0/0", "2001:db8::1", false),
            ("2001:db8::/32", "2001:db8:1::1", true),
            ("::/0", "2001:db8::1", true),
        ];
        for (text, address, expected) in cases {
            let address: IpAddr = address.parse().unwrap();
            let found = network(text).unwrap().contains(&address);
            assert_eq!(found, expected, "{text} {address}");
        }
        for wrong in ["", "10.0.0", "10.0.0.0/33", "10.0.0.0/", "host"] {
            assert!(network(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        let cases = [
            (
                "[[users]]\nname = 'ann'\nbcrypt = 'secret'\nroles = []",
                "htpasswd -nB ann",
            ),
            (
                "[[tokens]]\nname = 'a'\nsha256 = 'ab'\nroles = []",
                "64 hexadecimal digits",
            ),
            (
                "[[tokens]]\nname = 'a'\nsha256 = 'ab'\nroles = ['admin']",
                "unknown variant `admin`",
            ),
            (
                "[proxy]\nheader = 'x'\naddresses = ['proxy']\nroles = []",
                "\"proxy\" is not an address",
            ),
            ("[tls]\ncertificate = 'no.pem'\nkey = 'no.key'", "no.pem"),
            ("password = 'x'", "unknown field `password`"),
        ];
        for (content, expected) in cases {
            let found = AccessFile::parse(content, Path::new("/none"));
            let found = format!("{:#}", found.err().unwrap());
            assert!(found.contains(expected), "{content}: {found}");
        }
    }
}
