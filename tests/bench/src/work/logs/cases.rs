//! The logs that are measured.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use anyhow::Result;

use super::lines::{Format, Request, address};

pub(crate) const MODSECURITY: &str = "ModSecurity";
pub(crate) const MANY_EDGES: &str = "ModSecurity, 64 edges";
pub(crate) const MANY_SITES: &str = "ModSecurity, 10,000 sites";
pub(crate) const LONG: &str = "ModSecurity, 1 GB";
pub(crate) const AWS_WAF: &str = "AWS WAF";
pub(crate) const CLOUDFLARE: &str = "Cloudflare";
pub(crate) const ACCESS: &str = "access log";
const ACCESS_WITH_SITE: &str = "access log with sites";
pub(crate) const LONG_ACCESS: &str = "access log, 1 GB";

/// The time of the first line, in ms since 1970.
const START_MS: i64 = 1_769_860_800_000;
/// During the first seconds of each period, each attack has its own attacker, and is against one of the first sites.
const PERIOD_MS: i64 = 300_000;
const CROWD_MS: i64 = 20_000;
const ATTACKED_SITES: u32 = 5;
/// In a log of all requests, one of this many is an attack. It is prime, so that the attacks reach all sites and edges.
const LINES_FOR_ATTACK: u32 = 31;

#[derive(Clone, Copy)]
pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) format: Format,
    pub(super) bytes: u64,
    /// Time between two lines, in ms.
    pause_ms: i64,
    sites: u32,
    edges: u32,
}

const OF_FIREWALL: Case = Case {
    name: MODSECURITY,
    format: Format::ModSecurity,
    bytes: 100_000_000,
    pause_ms: 50,
    sites: ATTACKED_SITES,
    edges: 2,
};
const OF_ALL_REQUESTS: Case = Case {
    name: ACCESS,
    format: Format::Combined,
    pause_ms: 2,
    ..OF_FIREWALL
};

pub(super) const ALL: [Case; 9] = [
    OF_FIREWALL,
    Case {
        name: MANY_EDGES,
        edges: 64,
        ..OF_FIREWALL
    },
    Case {
        name: MANY_SITES,
        pause_ms: 10,
        sites: 10_000,
        ..OF_FIREWALL
    },
    Case {
        name: LONG,
        bytes: 1_000_000_000,
        ..OF_FIREWALL
    },
    Case {
        name: AWS_WAF,
        format: Format::AwsWaf,
        ..OF_ALL_REQUESTS
    },
    Case {
        name: CLOUDFLARE,
        format: Format::Cloudflare,
        ..OF_ALL_REQUESTS
    },
    OF_ALL_REQUESTS,
    Case {
        name: ACCESS_WITH_SITE,
        format: Format::CombinedWithSite,
        ..OF_ALL_REQUESTS
    },
    Case {
        name: LONG_ACCESS,
        bytes: 1_000_000_000,
        ..OF_ALL_REQUESTS
    },
];

/// A log that has been written.
pub(super) struct Log {
    /// The name of each edge's file.
    pub(super) files: Vec<String>,
    pub(super) lines: u32,
}

impl Case {
    /// A long log only shows whether the memory grows.
    pub(super) fn is_long(&self) -> bool {
        self.bytes > OF_FIREWALL.bytes
    }

    /// Writes this many bytes into `folder`. The edges take turns. The names of their files begin with `name`.
    pub(super) fn write(&self, folder: &Path, name: &str, bytes: u64) -> Result<Log> {
        let files = Vec::from_iter((1..=self.edges).map(|edge| format!("{name}-{edge}.log")));
        let mut writers = Vec::new();
        for file in &files {
            writers.push(BufWriter::new(File::create(folder.join(file))?));
        }
        let mut written = 0;
        let mut lines = 0;
        while written < bytes {
            let line = self.line(lines)?;
            writers[(lines % self.edges) as usize].write_all(line.as_bytes())?;
            written += line.len() as u64;
            lines += 1;
        }
        for writer in &mut writers {
            writer.flush()?;
        }
        Ok(Log { files, lines })
    }

    fn line(&self, number: u32) -> Result<String> {
        let elapsed_ms = i64::from(number) * self.pause_ms;
        let is_attack =
            self.format == Format::ModSecurity || number.is_multiple_of(LINES_FOR_ATTACK);
        let is_crowd = is_attack && elapsed_ms % PERIOD_MS < CROWD_MS;
        let site = number % if is_crowd { ATTACKED_SITES } else { self.sites };
        // Outside a crowd, the attacks come from three scanners.
        let is_scanner = is_attack && !is_crowd;
        let request = Request {
            number,
            site: &format!("site-{site}.example.com"),
            client: address(if is_scanner { number % 3 } else { number }),
            at_ms: START_MS + elapsed_ms,
            is_attack,
        };
        request.line(self.format)
    }
}
