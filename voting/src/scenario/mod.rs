//! Scenarios: one trusted state per object, decided by the latest report of each agent.
//!
//! A [`Scenario`] defines what a report means and how the votes decide. The engine stores the reports, keeps the tally
//! up to date, expires the votes of silent agents, applies the commands of operators, and publishes the state whenever
//! it changes. The first page of the crate `engine` has a plain majority vote.
//!
//! | Your question needs | Implement |
//! |---|---|
//! | the number of votes for each verdict | [`Scenario::decide`], with [`majority`] |
//! | who has voted, the previous verdict, or the time | [`Scenario::decide_case`] |
//! | other fields of the reports, such as a region | [`Case::findings`] or [`Case::reports`], with [`Scenario::READS_REPORTS`] |
//! | several findings of one agent | [`Scenario::finding`] |
//! | an alarm that stays until an operator releases it | [`Scenario::held_verdicts`] |
//! | records of a source topic that are not reports | [`Scenario::reports_in`] |
//! | fields of your own in each state | [`Scenario::fields`] |
//! | agents that report only trouble | [`Scenario::is_normal_without_votes`] |
//! | objects that come and go | [`Scenario::forget_after_ms`] |
//! | votes that are numbers | `type Tally = `[`Histogram`], which has an example |
//!
//! # Example
//!
//! Sensors report only trouble. A host is compromised if a sensor on the host and one in the network agree:
//!
//! ```
//! use engine::{
//!     scenario::{Case, Decision, Opinion, Scenario, majority},
//!     serde::{Deserialize, Serialize},
//!     testing::{TestDriver, rules},
//! };
//!
//! #[derive(Clone, Serialize, Deserialize)]
//! #[serde(crate = "engine::serde")]
//! struct Finding {
//!     host: String,
//!     sensor: String,
//!     at_ms: i64,
//! }
//!
//! engine::verdicts! {
//!     /// The state of a host.
//!     enum Host { Clean = "CLEAN" Normal, Compromised = "COMPROMISED" Critical }
//! }
//!
//! struct Intrusion(majority::Rules);
//!
//! impl Scenario for Intrusion {
//!     const NAME: &'static str = "intrusion";
//!     const REPORT_SCHEMA: &'static str = r#"{"type": "record", "name": "Finding", "fields": [
//!         {"name": "host", "type": "string"}, {"name": "sensor", "type": "string"}, {"name": "at_ms", "type": "long"}]}"#;
//!     type Report = Finding;
//!     type Read<'r> = Finding;
//!     type Verdict = Host;
//!     type Tally = majority::Count<Host>;
//!     type Rules = majority::Rules;
//!
//!     fn new(rules: majority::Rules) -> Self {
//!         Self(rules)
//!     }
//!
//!     fn opinion<'r>(&self, finding: &'r Finding) -> Opinion<'r, Host> {
//!         self.0.vote(&finding.host, &finding.sensor, Host::Compromised, finding.at_ms)
//!     }
//!
//!     fn freshness_ms(&self) -> i64 {
//!         self.0.freshness_ms()
//!     }
//!
//!     fn decide_case(&self, case: &Case<'_, Self>) -> Decision<Host> {
//!         let has_voted = |kind| case.votes_by_agent().any(|vote| vote.agent_id.starts_with(kind));
//!         if has_voted("edr-") && has_voted("ids-") {
//!             self.0.decide(case.tally)
//!         } else if case.tally.votes() > 0 {
//!             Decision::Verdict(Host::Clean)
//!         } else {
//!             Decision::NoQuorum
//!         }
//!     }
//!
//!     fn is_normal_without_votes(&self) -> bool {
//!         true
//!     }
//!
//!     fn forget_after_ms(&self) -> Option<i64> {
//!         Some(3_600_000)
//!     }
//! }
//!
//! let at_ms = 1_700_000_000_000;
//! let mut driver = TestDriver::new(Intrusion::new(rules::<Intrusion>(&[])), at_ms);
//! for (host, sensor, verdict) in [
//!     ("web-1", "edr-1", "CLEAN"),
//!     ("web-1", "edr-2", "CLEAN"),
//!     ("web-2", "edr-1", "CLEAN"),
//!     ("web-2", "ids-1", "COMPROMISED"),
//! ] {
//!     driver.report(host, &Finding { host: host.into(), sensor: sensor.into(), at_ms });
//!     assert_eq!(driver.state(host).unwrap().verdict, verdict);
//! }
//!
//! // Without votes, a host stays clean, and it is forgotten an hour later.
//! driver.advance_to(at_ms + 60_000);
//! assert_eq!(driver.state("web-1").unwrap().verdict, "CLEAN");
//! driver.advance_to(at_ms + 2 * 3_600_000);
//! assert!(driver.state("web-1").is_none());
//! ```

use std::borrow::Cow;

use common::schema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub mod address;
mod case;
mod foreign;
pub(crate) mod judge;
mod meaning;
mod shared_flags;
mod verdicts;
pub(crate) mod vocabulary;

#[doc(inline)]
pub use super::{
    rules::{histogram::Histogram, majority},
    votes::{AnyTally, Decision, Measurement, Opinion, Tally},
};
pub use case::{Case, FreshVote, NamedVote, Previous};
#[doc(inline)]
pub use common::schema::{FieldValue, Fields, Severity, Verdict, VoteValue};
pub use foreign::ForeignRecord;
#[doc(hidden)]
pub use foreign::Payload;
use meaning::default_meaning;
#[doc(hidden)]
pub use shared_flags::SharedFlags;

/// What the agents of a scenario vote for. Its tally decides that: `f64` with a [`Histogram`], and otherwise usually its verdicts.
pub type VoteOf<S> = <<S as Scenario>::Tally as AnyTally<<S as Scenario>::Verdict>>::Vote;

/// Implement this trait to create a shared-state service. Besides the required items, it needs either [`Self::decide`] or
/// [`Self::decide_case`].
pub trait Scenario: Sized + Send + Sync + 'static {
    /// Default application id. It is also the field `scenario` of each published state.
    const NAME: &'static str;
    /// Avro schema of [`Self::Report`].
    const REPORT_SCHEMA: &'static str;
    /// Set this to use [`Case::findings`] or [`Case::reports`]. A partition then waits for the schemas of its stored reports before it decides
    /// anything, even if the registry is down.
    const READS_REPORTS: bool = false;
    /// The report of one agent about one object.
    type Report: Serialize + DeserializeOwned + Send;
    /// A borrowed form of [`Self::Report`] for fast reading: the same fields in the order of the schema, with `&'r str`
    /// for strings. It must have all fields, because it is also used to validate a report before it is stored.
    /// [`Self::Report`] itself can be used too, at the cost of one allocation per string.
    type Read<'r>: Deserialize<'r>;
    /// The possible verdicts about an object.
    type Verdict: Verdict;
    /// A running count of the fresh votes of an object: [`majority::Count`] if agents vote for verdicts, and [`Histogram`] if
    /// they report numbers.
    type Tally: AnyTally<Self::Verdict>;
    /// The rules, which are configured with command-line flags.
    type Rules: clap::Args + Clone + std::fmt::Debug + Send + Sync;

    /// Creates the scenario with these rules.
    fn new(rules: Self::Rules) -> Self;

    /// Validates your own flags. Returns one sentence for each mistake. The service validates those of [`majority`] itself.
    fn check(_rules: &Self::Rules) -> Vec<String> {
        Vec::new()
    }

    /// A text that is equal for all spellings of the same rules, such as `60s` and `1m`, and differs for other rules. It must not
    /// have secrets. When it changes, the service decides again about all stored objects. With `None`, the service does so
    /// after each change of a flag. By default, only the types of [`majority`] have a meaning.
    #[must_use]
    fn meaning(rules: &Self::Rules) -> Option<String> {
        default_meaning(rules)
    }

    /// The question that the agents answer, such as `Is this site down?`. The page shows it in its headline.
    fn question(&self) -> Option<&str> {
        None
    }

    /// The canonical spelling of an object id. Reports and requests in any spelling then reach the same object. Applied
    /// to its own result, this function must return the same text.
    #[must_use]
    fn canonical(object_id: &str) -> Cow<'_, str> {
        Cow::Borrowed(object_id)
    }

    /// Finds the reports in a record of a source topic that has no mapping: none, one or several. A record without reports is
    /// skipped. With `None`, the default, the record is itself a report.
    ///
    /// ```
    /// use engine::{scenario::ForeignRecord, serde::Deserialize};
    ///
    /// #[derive(Deserialize)]
    /// #[serde(crate = "engine::serde")]
    /// struct Eve<'r> {
    ///     event_type: &'r str,
    ///     src_ip: Option<&'r str>,
    ///     dest_ip: Option<&'r str>,
    /// }
    ///
    /// struct Finding {
    ///     host: String,
    ///     at_ms: i64,
    /// }
    ///
    /// // The body of the method, for `type Report = Finding`.
    /// fn reports_in(record: &ForeignRecord<'_>) -> Result<Option<Vec<Finding>>, String> {
    ///     let eve: Eve = record.read()?;
    ///     if eve.event_type != "alert" {
    ///         return Ok(Some(Vec::new()));
    ///     }
    ///     let finding = |host: &str| Finding { host: host.to_owned(), at_ms: record.written_ms };
    ///     Ok(Some(eve.src_ip.into_iter().chain(eve.dest_ip).map(finding).collect()))
    /// }
    ///
    /// let alert = br#"{"event_type": "alert", "src_ip": "10.0.0.1", "dest_ip": "10.0.0.2", "proto": "TCP"}"#;
    /// assert_eq!(reports_in(&ForeignRecord::new("ids", alert, 7))?.unwrap().len(), 2);
    /// # Ok::<(), String>(())
    /// ```
    ///
    /// # Errors
    /// If the record cannot be read. It becomes a dead letter with the returned explanation.
    fn reports_in(&self, _record: &ForeignRecord<'_>) -> Result<Option<Vec<Self::Report>>, String> {
        Ok(None)
    }

    /// Checks a report before its vote counts. By default, every report is accepted.
    ///
    /// # Errors
    /// If the report is invalid. It becomes a dead letter with the returned explanation.
    fn validate(&self, _report: &Self::Read<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Checks that an object may have a verdict. If not, its reports become dead letters, it gets no override, and it is left out
    /// of the list for firewalls. By default, all objects may.
    ///
    /// # Errors
    /// Says what is wrong with the object.
    fn check_object(&self, _object_id: &str) -> Result<(), String> {
        Ok(())
    }

    /// Extracts the vote from a report. A vote with the weight 1 gets the weight that `--weight` gives its agent.
    fn opinion<'r>(&self, report: &'r Self::Read<'_>) -> Opinion<'r, VoteOf<Self>>;

    /// Names what a report is about, such as `port scan`, if an agent can have several findings at once. The report then replaces
    /// only the agent's earlier report with this name, and [`Case::findings`] has all that are current. The agent still has one
    /// vote: that of its most serious finding. A normal report ends the finding that it names, or all if it names none.
    ///
    /// Only the first 200 bytes are used. An agent can have 100 findings about an object; then the mildest and oldest gives way.
    /// A report with a `check_id` has that name instead. By default, each report replaces the agent's previous one.
    fn finding<'r>(&self, _report: &'r Self::Read<'_>) -> Option<&'r str> {
        None
    }

    /// If votes are numbers: the smallest one that reports trouble. Incidents list only the agents with such a vote, and only their
    /// measurements count. By default, each number except 0 reports trouble.
    fn trouble_from(&self) -> Option<f64> {
        None
    }

    /// What the agent measured, according to its report. While the verdict of an object is not normal, its states
    /// include the highest measured rate. Reports that vote for a normal verdict do not count for that. By default,
    /// reports measure nothing.
    fn measurement<'r>(&self, _report: &'r Self::Read<'_>) -> Measurement<'r> {
        Measurement::default()
    }

    /// The measurement of a whole object, if each agent measures only a part, such as its share of the requests. It is the
    /// peak of an incident, in which all agents with a vote take part.
    fn total(&self, _case: &Case<'_, Self>) -> Option<f64> {
        None
    }

    /// The unit of [`Measurement::rate`], such as `ms`. By default, it is per second.
    #[must_use]
    fn unit() -> &'static str {
        schema::PER_SECOND
    }

    /// How long a report counts after its observation, in ms. A status that its agent renews steadily counts until it is overdue
    /// instead.
    fn freshness_ms(&self) -> i64;

    /// Does even a steady status expire when it is as old as the freshness? By default, it does unless the freshness is the usual
    /// minute. If the user sets `--freshness`, it always does.
    fn is_freshness_a_limit(&self) -> bool {
        self.freshness_ms() != crate::votes::validity::DEFAULT_FRESHNESS_MS
    }

    /// Decides the state from the fresh votes. A scenario with neither this nor [`Self::decide_case`] does not build.
    fn decide(&self, _tally: &Self::Tally) -> Decision<Self::Verdict> {
        const { panic!("a scenario must implement `decide` or `decide_case`") }
    }

    /// Decides the state with more knowledge than the tally, such as [who has voted](Case::votes_by_agent) or the previous verdict.
    /// Implement it instead of [`Self::decide`].
    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<Self::Verdict> {
        self.decide(case.tally)
    }

    /// Says in a few words why the votes have this result, for the API, the page and mails. `verdict` is `None` if the
    /// state is undetermined. Called when a state is published or read, and not for each report. Only the first 200 bytes
    /// are used. If it panics, the state has no such text.
    fn why(&self, _case: &Case<'_, Self>, _verdict: Option<Self::Verdict>) -> Option<String> {
        None
    }

    /// Fields of your own for the state of an object, such as the team that owns it. They reach the states topic, the API, the
    /// page and all messages. Like [`Self::why`], this is called when a state is published or read, and a change of the
    /// result is not a transition. If it panics, the state has no fields.
    fn fields(&self, _object_id: &str, _case: &Case<'_, Self>) -> Fields {
        Fields::new()
    }

    /// The names of the fields whose text must stay as it was sent, such as an attacker's URL. All other texts lose the logins and
    /// queries of their URLs. A name stands both for a field of the report and for one of [`Self::fields`].
    fn verbatim_fields(&self) -> &[&'static str] {
        &[]
    }

    /// Like [`Self::verbatim_fields`], but the page and emails show these as links, for example to a sensor's console.
    fn link_fields(&self) -> &[&'static str] {
        &[]
    }

    /// Return a vote if the agents share an object's traffic, so that each sees only some of its events. Their events then count
    /// together, and each agent that takes part gives this vote. By default, each agent must reach the threshold alone.
    fn vote_of_combined_events(&self) -> Option<VoteOf<Self>> {
        None
    }

    /// The verdict of an object whose [combined events](Self::vote_of_combined_events) reach their threshold, if they need no vote.
    /// Events then stay out of the tally, and an object that has had events is normal without a quorum.
    #[doc(hidden)]
    fn verdict_of_combined_events(&self) -> Option<Self::Verdict> {
        None
    }

    /// An object is decided again after this time in ms, even without a new report. Return a time if
    /// [`Self::decide_case`] depends on [`Case::now_ms`]. An object without fresh votes is decided again only during an
    /// alarm. By default, only reports, expiries and operators cause a decision.
    fn decides_every_ms(&self) -> Option<i64> {
        None
    }

    /// Is an object normal if it has no fresh votes and the decision is [`Decision::NoQuorum`]? Return `true` if agents
    /// report only trouble, or only changes. An open alarm whose votes expire still stays open, until an agent or an operator
    /// ends it. To let silence end an alarm instead, return the normal verdict for an object without votes.
    fn is_normal_without_votes(&self) -> bool {
        false
    }

    /// An object is removed when it has had no fresh vote, override, silence or incident for this time, in ms. The flag
    /// `--forget-after` replaces this. By default, objects are kept.
    fn forget_after_ms(&self) -> Option<i64> {
        None
    }

    /// The fewest agents that can raise an alarm. The watchdog warns if fewer are alive. By default, the service finds the number
    /// by trying votes. Where that cannot work, as in a rule that reads reports, it takes `--quorum`.
    fn agents_for_alarm(&self) -> Option<usize> {
        None
    }

    /// The alarms that stay once the rule has decided them, until an operator releases them. Findings can raise such an alarm even if
    /// they arrive up to a day late. By default, no alarm is held.
    fn held_verdicts(&self) -> &[Self::Verdict] {
        &[]
    }

    /// Is each problem report a finding whose fields the rule reads? A report in JSON then needs no verdict.
    #[doc(hidden)]
    fn counts_findings(&self) -> bool {
        false
    }

    /// A hash of the values by which the rule tells findings apart, such as their tactic. At a limit, the last finding with these
    /// values stays.
    #[doc(hidden)]
    fn finding_group(&self, _report: &Self::Read<'_>) -> u64 {
        0
    }

    /// Does a decision read stored reports? A rule file says so only at run time.
    #[doc(hidden)]
    #[inline(always)]
    fn reads_reports(&self) -> bool {
        Self::READS_REPORTS || self.counts_findings()
    }

    /// The fields that a state takes from the stored reports, instead of from [`Self::fields`]. Unlike with
    /// [`Self::READS_REPORTS`], no decision waits for their schemas.
    #[doc(hidden)]
    fn report_fields(&self) -> &[&'static str] {
        &[]
    }

    /// The value that a report has for one of the [`Self::report_fields`].
    #[doc(hidden)]
    fn report_field(_report: &Self::Read<'_>, _name: &str) -> Option<FieldValue> {
        None
    }

    /// [`Self::NAME`], unless the name is known only at run time.
    #[doc(hidden)]
    #[must_use]
    fn name() -> &'static str {
        Self::NAME
    }

    /// [`Self::REPORT_SCHEMA`], unless the schema is known only at run time.
    #[doc(hidden)]
    #[must_use]
    fn report_schema() -> &'static str {
        Self::REPORT_SCHEMA
    }

    /// The content of the file that the flag `--scenario` names, if the rules come from one. It is archived with the flags.
    /// That flag must then also accept such a content instead of a name; a content has a line break.
    #[doc(hidden)]
    fn rule_file(&self) -> Option<&str> {
        None
    }

    /// The field of a report whose number is the vote, if a setting chooses it.
    #[doc(hidden)]
    #[must_use]
    fn vote_field() -> Option<&'static str> {
        None
    }
}

/// The vote in a report, if the scenario accepts the report and its object.
#[inline(always)]
#[doc(hidden)]
pub fn checked_opinion<'r, S: Scenario>(
    scenario: &S,
    report: &'r S::Read<'_>,
) -> Result<Opinion<'r, VoteOf<S>>, String> {
    scenario.validate(report)?;
    let opinion = scenario.opinion(report);
    scenario.check_object(opinion.object_id)?;
    if opinion.verdict.number().is_some_and(f64::is_nan) {
        return Err("the vote is NaN, and not a number".to_owned());
    }
    Ok(opinion)
}

/// What an agent has measured. A finding without a kind has its name instead.
#[inline(always)]
pub(crate) fn measurement<'r, S: Scenario>(
    scenario: &S,
    report: &'r S::Read<'_>,
) -> Measurement<'r> {
    let measured = scenario.measurement(report);
    let name = || scenario.finding(report).filter(|name| !name.is_empty());
    Measurement::new(measured.kind.or_else(name), measured.rate)
}

/// Does this field of a report or a state stay as it was sent?
pub fn is_kept_field(scenario: &impl Scenario, name: &str) -> bool {
    scenario.verbatim_fields().contains(&name) || scenario.link_fields().contains(&name)
}
