//! The address of a mail server, and the encryption of its connections.

use std::str::FromStr;

use url::{Host, Url};

/// How a connection is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Security {
    /// Not encrypted.
    None,
    /// With STARTTLS, which the server must offer.
    StartTls,
    /// From the first byte on.
    Tls,
}

/// A mail server's address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SmtpServer {
    /// Host name or IP address.
    pub host: String,
    /// TCP port of the mail server.
    pub port: u16,
    /// How connections to the server are encrypted.
    pub security: Security,
}

impl SmtpServer {
    /// Is the mail server on this machine?
    pub(crate) fn is_local(&self) -> bool {
        let ip = self.host.parse::<std::net::IpAddr>();
        self.host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
    }

    /// Says so if the scheme is not the one that the port has by convention (RFC 8314). A server can differ from that, so it
    /// is not an error.
    pub(crate) fn scheme_mismatch(&self) -> Option<String> {
        let port = self.port;
        let usual = match (port, self.security) {
            (465 | 2465, Security::None | Security::StartTls) => "smtps://",
            (25 | 587 | 2587, Security::Tls) => "smtp+starttls://",
            _ => return None,
        };
        Some(format!(
            "--smtp-url: port {port} almost always needs {usual}; `notifier test` shows whether this scheme works"
        ))
    }
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

impl FromStr for SmtpServer {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = |why: &str| {
            format!("{why}: write smtp://HOST:25, smtp+starttls://HOST:587 or smtps://HOST:465")
        };
        let url: Url = text
            .parse()
            .map_err(|e| wrong(&format!("not a URL ({e})")))?;
        let (security, port) = match url.scheme() {
            "smtp" => (Security::None, 25),
            "smtp+starttls" => (Security::StartTls, 587),
            "smtps" => (Security::Tls, 465),
            _ => return Err(wrong("unknown scheme")),
        };
        if text.contains('@') {
            return Err("user and password belong to --smtp-user and --smtp-password-file".into());
        }
        // An IPv6 address is in brackets, as in `[::1]:25`.
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port().unwrap_or(port);
        if host.is_empty() || port == 0 || url.path().len() > 1 || url.query().is_some() {
            return Err(wrong("invalid host or port"));
        }
        Ok(Self {
            host: host.to_owned(),
            port,
            security,
        })
    }
}

#[cfg(test)]
mod tests;
