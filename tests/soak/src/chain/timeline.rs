//! Gives each observation its time, passes it to the checker, and writes the changes to a file.

use std::{collections::BTreeMap, fs::File, io::Write as _, path::Path};

use anyhow::Result;
use parking_lot::{Mutex, MutexGuard};

use super::checker::{ChainChecker, Observation};
use crate::now_ms;

pub(super) struct Timeline {
    checker: Mutex<ChainChecker>,
    file: File,
    /// The last observation of each channel and site, and of each sign of an outage.
    latest: Mutex<BTreeMap<String, Observation>>,
}

impl Timeline {
    pub(super) fn new(checker: ChainChecker, folder: &Path) -> Result<Self> {
        Ok(Self {
            checker: Mutex::new(checker),
            file: File::create(folder.join("timeline.log"))?,
            latest: Mutex::default(),
        })
    }

    pub(super) fn checker(&self) -> MutexGuard<'_, ChainChecker> {
        self.checker.lock()
    }

    pub(super) fn add(&self, observation: Observation) {
        let subject = match &observation {
            Observation::Shown(channel, site, _) => Some(format!("{channel:?} {site}")),
            Observation::Signalled(sign, _) => Some(format!("{sign:?}")),
            _ => None,
        };
        let before = subject.and_then(|key| self.latest.lock().insert(key, observation.clone()));
        if before.as_ref() != Some(&observation) {
            self.note(&format!("{observation:?}"));
            self.checker().observe(observation, now_ms());
        }
    }

    /// Writes a line that only helps to understand a finding.
    pub(super) fn note(&self, text: &str) {
        let line = format!("{:.3} {text}\n", jiff::Timestamp::now());
        drop((&self.file).write_all(line.as_bytes()));
    }
}
