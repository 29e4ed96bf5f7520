//! Starts Postfix with a strict configuration. A client must use STARTTLS and log in. Postfix checks the client's
//! greeting, its sender address and whether it may send to other domains.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tokio::process::Command;

use crate::port::Port;
use crate::tls::Certificate;

/// Name of the only user who may log in.
const USER: &str = "alerts";
/// Password of the user `alerts`.
const PASSWORD: &str = "correct horse";

/// A running Postfix. It passes all accepted mails on to another mail server.
#[derive(Debug)]
pub struct Postfix {
    folder: TempDir,
    port: Port,
    ca_pem: String,
}

impl Postfix {
    /// Starts Postfix on a free port of 127.0.0.1. It passes accepted mails on to the mail server at `relay`.
    ///
    /// # Errors
    /// Postfix does not start. It needs root, and the programs `postfix` and `saslpasswd2`.
    pub async fn start(relay: std::net::SocketAddr) -> Result<Self> {
        let folder = tempfile::Builder::new()
            .prefix("shared-state-postfix-")
            .tempdir()?;
        let port = Port::reserve()?;
        let certificate = Certificate::make()?;
        let postfix = Self {
            folder,
            port,
            ca_pem: certificate.ca_pem,
        };
        let at = |name: &str| postfix.folder.path().join(name);
        // Postfix runs some of its programs as its `mail_owner`, who needs access to the folder.
        run("chmod", &["755", &text(postfix.folder.path())]).await?;
        for name in ["queue", "data", "sasl"] {
            fs::create_dir(at(name))?;
        }
        run("chown", &["daemon", &text(&at("data"))]).await?;
        fs::write(at("tls.pem"), certificate.key_and_chain)?;
        let database = text(&at("users"));
        let users = format!(
            "pwcheck_method: auxprop\nauxprop_plugin: sasldb\nmech_list: PLAIN LOGIN\nsasldb_path: {database}\n"
        );
        fs::write(at("sasl").join("smtpd.conf"), users)?;
        fs::write(at("password"), PASSWORD)?;
        let add = format!(
            "saslpasswd2 -p -c -f {database} -u mail.example.com {USER} < {}",
            text(&at("password"))
        );
        run("sh", &["-c", &add]).await?;
        run("chown", &["daemon", &database]).await?;
        fs::write(at("main.cf"), main_cf(postfix.folder.path(), relay))?;
        fs::write(at("master.cf"), master_cf(postfix.port.number()))?;
        run("postfix", &["-c", &text(postfix.folder.path()), "start"]).await?;
        Ok(postfix)
    }

    /// The URL of this mail server, as the notifier's flag `--smtp-url` expects it.
    pub fn url(&self) -> String {
        format!("smtp+starttls://localhost:{}", self.port.number())
    }

    /// The certificate authority that a client must trust, as PEM.
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// The user name for the login, and the path of the file with the password.
    pub fn login(&self) -> (&'static str, PathBuf) {
        (USER, self.folder.path().join("password"))
    }
}

impl Drop for Postfix {
    fn drop(&mut self) {
        let folder = text(self.folder.path());
        let stopped = std::process::Command::new("postfix")
            .args(["-c", &folder, "stop"])
            .stderr(Stdio::null())
            .status();
        if let Err(error) = stopped {
            tracing::warn!(%error, "Postfix does not stop");
        }
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

async fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output();
    let output = output.await.with_context(|| program.to_owned())?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {arguments:?}: {said}");
    Ok(())
}

fn main_cf(folder: &Path, relay: std::net::SocketAddr) -> String {
    let folder = folder.display();
    let (ip, port) = (relay.ip(), relay.port());
    format!(
        "compatibility_level = 3.6
mail_owner = daemon
setgid_group = mail
queue_directory = {folder}/queue
data_directory = {folder}/data
maillog_file = {folder}/log
maillog_file_prefixes = {folder}
inet_interfaces = 127.0.0.1
inet_protocols = ipv4
myhostname = mail.example.com
mydestination =
mynetworks =
relayhost = [{ip}]:{port}
smtp_host_lookup = native

smtpd_tls_chain_files = {folder}/tls.pem
smtpd_tls_security_level = encrypt
smtpd_tls_auth_only = yes
smtpd_sasl_auth_enable = yes
smtpd_sasl_local_domain = mail.example.com
cyrus_sasl_config_path = {folder}/sasl

smtpd_helo_required = yes
smtpd_helo_restrictions = reject_invalid_helo_hostname, reject_non_fqdn_helo_hostname
smtpd_sender_restrictions = reject_non_fqdn_sender
smtpd_relay_restrictions = permit_sasl_authenticated, reject_unauth_destination
"
    )
}

/// The content of Postfix's file `master.cf`, which lists its programs. None of them runs in a chroot.
fn master_cf(port: u16) -> String {
    format!(
        "127.0.0.1:{port} inet n - n - - smtpd
cleanup unix n - n - 0 cleanup
qmgr unix n - n 300 1 qmgr
tlsmgr unix - - n 1000? 1 tlsmgr
rewrite unix - - n - - trivial-rewrite
bounce unix - - n - 0 bounce
defer unix - - n - 0 bounce
trace unix - - n - 0 bounce
flush unix n - n 1000? 0 flush
proxymap unix - - n - - proxymap
smtp unix - - n - - smtp
relay unix - - n - - smtp
error unix - - n - - error
retry unix - - n - - error
scache unix - - n - 1 scache
anvil unix - - n - 1 anvil
postlog unix-dgram n - n - 1 postlogd
"
    )
}
