//! Admits callers without a login, but only under host names that the operator controls.
//!
//! In a DNS rebinding attack, a web page points its own host name at the address of a service. The browser then lets the page
//! read and write, but still sends the page's name as `Host`.

use std::net::IpAddr;

use anyhow::ensure;
use axum::http::{HeaderMap, header, uri::Authority};

use super::{AuthError, Caller, Roles};

/// What callers without a login may do.
#[derive(Debug)]
pub(super) struct Anonymous {
    roles: Roles,
    /// The accepted host names besides `localhost` and IP addresses.
    hosts: Vec<String>,
}

impl Anonymous {
    /// The rules of a service without an access file, which listens only on loopback.
    pub(super) const LOCAL: Self = Self {
        roles: Roles::ALL,
        hosts: Vec::new(),
    };

    /// # Errors
    /// One of `hosts` is not a plain host name.
    pub(super) fn new(roles: Roles, hosts: Vec<String>) -> anyhow::Result<Self> {
        let is_usual = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        for host in &hosts {
            ensure!(
                !host.is_empty() && host.chars().all(is_usual),
                "anonymous: write {host:?} as a plain host name, such as states.example.com"
            );
        }
        Ok(Self { roles, hosts })
    }

    pub(super) fn may_forward(&self) -> bool {
        self.roles.forward
    }

    /// # Errors
    /// The request names a host that is not accepted.
    pub(super) fn admit(&self, headers: &HeaderMap) -> Result<Caller, AuthError> {
        // Browsers always send the header.
        let mut hosts = headers.get_all(header::HOST).iter();
        if !hosts.all(|host| self.accepts(host.as_bytes())) {
            return Err(AuthError::UnknownHost);
        }
        Ok(Caller {
            name: None,
            roles: self.roles,
        })
    }

    fn accepts(&self, host_and_port: &[u8]) -> bool {
        let Ok(authority) = Authority::try_from(host_and_port) else {
            return false;
        };
        let host = authority.host().trim_end_matches('.');
        let is_named = |name: &str| name.trim_end_matches('.').eq_ignore_ascii_case(host);
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || is_named("localhost")
            || self.hosts.iter().any(|name| is_named(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_localhost_addresses_and_listed_hosts_are_accepted() {
        let anonymous = Anonymous::new(Roles::ALL, vec!["States.example".to_owned()]).unwrap();
        for (host, expected) in [
            ("localhost:8080", true),
            ("LOCALHOST.", true),
            ("127.0.0.1", true),
            ("192.0.2.7:80", true),
            ("[::1]:8080", true),
            ("states.example:8443", true),
            ("other.example:8080", false),
            ("localhost.other.example", false),
            ("127.0.0.1.other.example", false),
            ("a.states.example", false),
            ("a b", false),
        ] {
            assert_eq!(anonymous.accepts(host.as_bytes()), expected, "{host}");
        }
    }

    #[test]
    fn a_listed_host_that_could_never_match_is_an_error() {
        for host in ["", "*", "*.example", "a.example:80", "http://a.example"] {
            let error = Anonymous::new(Roles::ALL, vec![host.to_owned()]).unwrap_err();
            assert!(error.to_string().contains("plain host name"), "{host}");
        }
    }
}
