//! The set-up for tests of a rule file whose sensors report only findings.

use engine::{
    scenario::Scenario as _,
    schema::{ObjectState, SetState},
    testing::TestDriver,
};
use serde_json::{Value, json};
use streams::store::{OBJECT, row_key};

use crate::{File, FromFile, Report};

pub(super) const HOST: &str = "web-1";
pub(super) const MINUTE_MS: i64 = 60_000;
pub(super) const HOUR_MS: i64 = 60 * MINUTE_MS;
pub(super) const RULES: &str = r#"
name = "hosts"
freshness = "1h"
quorum = 0
forget_after = "1m"
verdicts = [
  { name = "CLEAN", severity = "normal" },
  { name = "SUSPECT", severity = "warning", votes = 2, hold = true },
  { name = "COMPROMISED", severity = "critical", votes = 2, hold = true },
]
fields = { team = "text", reason = "text", port = "number" }
kind = "reason"
"#;

pub(super) fn scenario(rules: &str) -> FromFile {
    FromFile::new(File::parse(rules).unwrap().into())
}

pub(super) fn report(agent_id: &str, verdict: &str, at_ms: i64, mut fields: Value) -> Report {
    fields["object_id"] = HOST.into();
    fields["agent_id"] = agent_id.into();
    fields["verdict"] = verdict.into();
    fields["observed_at_ms"] = at_ms.into();
    serde_json::from_value(fields).unwrap()
}

/// One host under some rules.
pub(super) struct Host(pub(super) TestDriver<FromFile>);

impl Host {
    pub(super) fn new(rules: &str) -> Self {
        Self(TestDriver::new(scenario(rules), 1_700_000_000_000))
    }

    pub(super) fn compromised(rules: &str) -> Self {
        let mut host = Self::new(rules);
        host.both_say("COMPROMISED");
        host
    }

    /// Lets time pass. The object is then read from its row.
    pub(super) fn wait(&mut self, ms: i64) {
        self.0.advance_to(self.0.now_ms() + ms);
        self.0.commit();
        self.0.crash();
    }

    pub(super) fn say(&mut self, agent_id: &str, verdict: &str, fields: Value) {
        self.wait(1_000);
        let report = report(agent_id, verdict, self.0.now_ms(), fields);
        self.0.report(HOST, &report);
    }

    pub(super) fn both_say(&mut self, verdict: &str) {
        self.say("falco", verdict, json!({"team": "shop"}));
        self.say("wazuh", verdict, json!({}));
    }

    /// What `PUT /v1/objects/{id}` sends.
    pub(super) fn set(&mut self, verdict: &str, expires_in_ms: Option<i64>) {
        let now_ms = self.0.now_ms();
        self.0.set_state(&SetState {
            operator: Some("ann".to_owned()),
            expires_at_ms: expires_in_ms.map(|ms| now_ms + ms),
            ends_with_incident: expires_in_ms.is_none(),
            ..SetState::new(HOST, verdict, now_ms)
        });
    }

    pub(super) fn release(&mut self) {
        self.set("CLEAN", None);
    }

    pub(super) fn state(&mut self) -> ObjectState {
        self.0.state(HOST).unwrap()
    }

    pub(super) fn verdict(&mut self) -> String {
        self.state().verdict
    }

    /// The committed row.
    pub(super) fn row(&mut self) -> Vec<u8> {
        self.0.commit();
        let key = row_key(OBJECT, HOST.as_bytes());
        self.0.store().get(&key).unwrap().unwrap().to_vec()
    }

    pub(super) fn published(&mut self) -> ObjectState {
        self.0.transitions().pop().unwrap().1.unwrap()
    }
}
