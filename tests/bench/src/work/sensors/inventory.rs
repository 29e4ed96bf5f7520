//! The invented hosts, and the files from which the two systems look them up.

use std::fmt::Write as _;

/// Number of hosts.
pub(super) const HOSTS: u32 = 5_000;
const TEAMS: u32 = 40;

/// A host, by its number below [`HOSTS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Host(pub(super) u32);

impl Host {
    pub(super) fn name(self) -> String {
        format!("node-{:04}", self.0)
    }

    pub(super) fn address(self) -> String {
        format!("10.0.{}.{}", self.0 / 250, self.0 % 250 + 1)
    }

    fn team(self) -> String {
        format!("team-{}", self.0 % TEAMS)
    }
}

/// The inventory as the tables of a mapping.
pub(super) fn as_tables() -> String {
    let (mut hosts, mut teams) = (String::new(), String::new());
    for host in (0..HOSTS).map(Host) {
        let _ = writeln!(hosts, r#""{}" = "{}""#, host.address(), host.name());
        let _ = writeln!(teams, r#"{} = "{}""#, host.name(), host.team());
    }
    format!("[hosts]\n{hosts}\n[teams]\n{teams}")
}

/// The inventory for Kafka Streams: a line for each host, with its address, name and team.
pub(super) fn as_lines() -> String {
    let mut text = String::new();
    for host in (0..HOSTS).map(Host) {
        let _ = writeln!(text, "{} {} {}", host.address(), host.name(), host.team());
    }
    text
}
