//! Checks the values in `.env` as far as that needs none of the programs. They check the rest themselves.

use std::{collections::BTreeSet, io::ErrorKind, net::SocketAddr};

use crate::{
    env_file::{EnvFile, regex},
    installation::prefix_of,
    own_program::OwnProgram,
    servers::{KAFKA, REGISTRY},
};

const SHIPPED: [&str; 5] = [
    "site-down",
    "site-attack",
    "site-flood",
    "site-slow",
    "address-ban",
];
const FILE_NAMES: [&str; 7] = [
    "NOTIFIER_ROUTES",
    "SMTP_CA_FILE",
    "SMTP_CLIENT_SECRET_FILE",
    "SMTP_PASSWORD_FILE",
    "SMTP_REFRESH_TOKEN_FILE",
    "SMTP_TOKEN_FILE",
    "NOTIFIER_WEBHOOK_CA_FILE",
];
/// The installation sets these itself.
const RESERVED: &str = "ACCESS_FILE ADDRESS_HEADER ADVERTISE CONFIG INSTALLED_INSTANCES INSTALLED_SCENARIOS INSTANCE_ID \
    LISTEN NOTIFIER_API_URL NOTIFIER_APPLICATIONS NOTIFIER_CONFIG NOTIFIER_LISTEN NOTIFIER_SERVICE_URL NOTIFIER_URL \
    STATE_DIR";
/// In a container, these hosts are the container itself.
const LOOPBACK: &str = r"(localhost|127\.[0-9.]+|\[::1\])";
const LOGIN: &str = "[A-Za-z0-9][A-Za-z0-9._@-]*";

/// Tries to read a file in `config`.
type Open = dyn Fn(&str) -> Result<(), ErrorKind>;

/// Returns the names of the variables with spaces between them, and a further line for each own program. Otherwise, returns all errors.
pub(crate) fn check(content: &[u8], open: &Open) -> Result<String, Vec<String>> {
    let mut file = EnvFile::parse(content).map_err(|error| vec![error])?;
    file.check_files(open);
    file.check_own_programs();
    file.check_containers();
    file.check_servers();
    file.check_mail();
    file.check_logins();
    file.check_reserved();
    if !file.errors.is_empty() {
        return Err(file.errors);
    }
    let names = Vec::from_iter(file.variables.0.keys().map(String::as_str));
    let mut lines = vec![names.join(" ")];
    for entry in file.variables.list("SCENARIO") {
        lines.extend(OwnProgram::of(entry).map(|program| program.line(&prefix_of(entry))));
    }
    Ok(lines.join("\n"))
}

fn matching(pattern: &str) -> impl Fn(&str) -> bool + use<> {
    let regex = regex(pattern);
    move |value| regex.is_match(value)
}

impl EnvFile {
    fn require(&mut self, name: &str, advice: &str) {
        if !self.variables.has(name) && !self.unreadable.iter().any(|other| other == name) {
            self.errors.push(format!("{name} is missing: {advice}"));
        }
    }

    fn allow_valid(&mut self, name: &str, is_valid: impl Fn(&str) -> bool, advice: &str) {
        if self.variables.has(name) && !is_valid(self.variables.get(name)) {
            self.errors.push(format!("{name} is wrong: {advice}"));
        }
    }

    fn require_valid(&mut self, name: &str, is_valid: impl Fn(&str) -> bool, advice: &str) {
        self.require(name, advice);
        self.allow_valid(name, is_valid, advice);
    }

    fn check_files(&mut self, open: &Open) {
        let shipped = SHIPPED.join(", ");
        let advice = format!(
            "write one or more of {shipped}, or the names of rule files in the folder config"
        );
        self.require_valid("SCENARIO", matching(r"[^,\s]"), &advice);
        let rules = self
            .variables
            .list("SCENARIO")
            .filter(|entry| !SHIPPED.contains(entry) && OwnProgram::of(entry).is_none());
        let files = rules
            .map(|entry| ("SCENARIO", entry))
            .chain(FILE_NAMES.map(|name| (name, self.variables.get(name))));
        for (name, file) in files.filter(|(_, file)| !file.is_empty()) {
            self.errors.extend(open(file).err().map(|error| match (error, name) {
                (ErrorKind::PermissionDenied, _) => format!("the containers cannot read config/{file}: let the group 10001 read it"),
                (_, "SCENARIO") => format!("an entry of SCENARIO is neither {shipped}, nor the name of a file in the folder config; separate entries by commas. For a program of your own, write folder:PATH or image:NAME"),
                _ => format!("{name} is not the name of a file in the folder config"),
            }));
        }
    }

    fn check_own_programs(&mut self) {
        let is_name = matching("^[A-Za-z][A-Za-z0-9._-]*$");
        let mut programs = self.variables.list("SCENARIO").filter_map(OwnProgram::of);
        if programs.any(|program| !is_name(program.name())) {
            let advice = "end each folder: and image: with a name that begins with a letter, such as folder:../../../intrusion";
            self.errors.push(format!("SCENARIO is wrong: {advice}"));
        }
    }

    fn check_containers(&mut self) {
        self.require_valid(
            "PUBLIC_URL",
            matching(r"^https?://[\]\[\w.:-]+/?$"),
            "write a URL without a path, such as https://vote.example.com",
        );
        self.allow_valid(
            "PUBLISH_AT",
            |value| value.parse::<SocketAddr>().is_ok(),
            "write an IP address and a port up to 65535, such as 127.0.0.1:8080",
        );
        self.allow_valid(
            "BUILD_PROFILE",
            matching("^(release|first-look)$"),
            "write release or first-look",
        );
        self.allow_valid(
            "INSTANCES",
            matching("^[1-9]$"),
            "write a number from 1 to 9",
        );
    }

    fn check_servers(&mut self) {
        let broker = r" *[\]\[\w.:-]+:[0-9]+ *";
        self.allow_valid(
            KAFKA,
            matching(&format!("^{broker}(,{broker})*$")),
            "write HOST:PORT for each broker, separated by commas",
        );
        self.allow_valid(
            REGISTRY,
            matching(r"^https?://[^@\s]+$"),
            "write a URL such as https://schemas.example.com; a login belongs in SCHEMA_REGISTRY_USER and SCHEMA_REGISTRY_PASSWORD",
        );
        let is_loopback = matching(&format!("(^|,|://) *{LOOPBACK}(:|/|$)"));
        for name in [KAFKA, REGISTRY] {
            let advice = "it names the container itself; for a server on this machine, write host.docker.internal";
            self.allow_valid(name, |value| !is_loopback(value), advice);
            let of_one = self.variables.0.keys();
            for long in of_one.filter(|long| long.ends_with(&format!("__{name}"))) {
                self.errors.push(format!(
                    "{long} is wrong: all scenarios share their servers, so write {name}"
                ));
            }
        }
    }

    fn check_mail(&mut self) {
        let variables = self.variables.clone();
        let (has_routes, has_recipients) = (
            variables.has("NOTIFIER_ROUTES"),
            variables.has("NOTIFIER_TO"),
        );
        if !has_routes {
            self.require("NOTIFIER_TO", "write the recipients, separated by commas");
            if !has_recipients
                || !variables
                    .list("NOTIFIER_TO")
                    .all(matching(r"^(webhook|alertmanager)\+"))
            {
                self.require(
                    "SMTP_URL",
                    "write the mail server, such as smtp+starttls://mail.example.com:587",
                );
            }
        }
        self.allow_valid(
            "SMTP_URL",
            matching(r"^(smtp|smtps|smtp\+starttls)://."),
            "begin it with smtp+starttls://, smtps:// or smtp://",
        );
        let is_loopback = matching(&format!("://{LOOPBACK}(:|/|$)"));
        self.allow_valid("SMTP_URL", |url| !is_loopback(url), "it names the container itself; for a mail server on this machine, write host.docker.internal");
        let sends_mail = !has_routes && !has_recipients || variables.has("SMTP_URL");
        // A login that is an address is the default sender.
        if sends_mail && !variables.get("SMTP_USER").contains('@') {
            self.require(
                "NOTIFIER_FROM",
                "write the sender, such as alerts@example.com",
            );
        }
        if variables.has("SMTP_PASSWORD") {
            self.require("SMTP_USER", "SMTP_PASSWORD needs a user");
        }
        let other_logins = [
            "SMTP_PASSWORD_FILE",
            "SMTP_TOKEN_FILE",
            "SMTP_TOKEN_COMMAND",
            "SMTP_TOKEN_URL",
            "SMTP_CLIENT_ID",
        ];
        if variables.has("SMTP_USER") && !other_logins.iter().any(|name| variables.has(name)) {
            self.require(
                "SMTP_PASSWORD",
                "SMTP_USER needs a password, or SMTP_TOKEN_URL",
            );
        }
    }

    fn check_logins(&mut self) {
        self.require_valid(
            "ADMIN_USER",
            matching(&format!("^{LOGIN}$")),
            "write a name of letters, digits and . _ @ -",
        );
        // bcrypt ignores all that follows the first 72 bytes.
        self.require_valid(
            "ADMIN_PASSWORD",
            |value| (12..=72).contains(&value.len()),
            "write a password of 12 to 72 bytes",
        );
        let is_agent = matching(&format!(r"^[ \t]*{LOGIN}:[\w.~+/=-]{{16,}}[ \t]*$"));
        self.require_valid("AGENT_TOKENS", |value| value.split(',').all(&is_agent),
            "write NAME:TOKEN for each agent, separated by commas; a token needs at least 16 letters or digits");
        let mut tokens = BTreeSet::new();
        if !self
            .variables
            .agents()
            .all(|(_, token)| tokens.insert(token))
        {
            self.errors.push(
                "AGENT_TOKENS has the same token twice: the two agents would have only one vote"
                    .to_owned(),
            );
        }
    }

    fn check_reserved(&mut self) {
        let is_reserved = |name| RESERVED.split(' ').any(|reserved| reserved == name);
        for (name, value) in &self.variables.0 {
            let is_refused = match name.rsplit_once("__") {
                Some((_, own)) => own == "SCENARIO" || is_reserved(own),
                None => is_reserved(name) && !value.is_empty(),
            };
            if is_refused {
                self.errors.push(format!(
                    "{name} is set by the installation itself: remove it"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests;
