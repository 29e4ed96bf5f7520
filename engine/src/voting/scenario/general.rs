//! The general form of a scenario.
//!
//! The agents of a [`Scenario`](super::Scenario) report one of its verdicts. The agents of a [`general::Scenario`]
//! may report something else, such as a severity from 0 to 10, and the scenario decides a verdict from that. Every
//! [`Scenario`](super::Scenario) is also a general one.
//!
//! For example, probes report the percentage of lost packets, and the median decides:
//!
//! ```
//! use engine::scenario::general::{Case, Decision, Histogram, Opinion, Scenario, majority};
//! # use engine::{serde::{Deserialize, Serialize}, testing::{TestDriver, rules}};
//! # #[derive(Clone, Serialize, Deserialize)]
//! # #[serde(crate = "engine::serde")]
//! # struct Report { link: String, probe: String, at_ms: i64, lost: i32 }
//! # engine::verdicts! { enum Link { Up = "UP" Normal, Down = "DOWN" Critical } }
//!
//! struct Loss(majority::Rules);
//!
//! impl Scenario for Loss {
//!     type Vote = u8;
//!     type Verdict = Link;
//!     type Tally = Histogram;
//! #   const NAME: &'static str = "loss";
//! #   const REPORT_SCHEMA: &'static str = r#"{"type": "record", "name": "Loss", "fields": [{"name": "link", "type": "string"},
//! #       {"name": "probe", "type": "string"}, {"name": "at_ms", "type": "long"}, {"name": "lost", "type": "int"}]}"#;
//! #   type Report = Report;
//! #   type Read<'r> = Report;
//! #   type Rules = majority::Rules;
//! #   fn new(rules: majority::Rules) -> Self { Self(rules) }
//! #   fn freshness_ms(&self) -> i64 { self.0.freshness_ms() }
//!     // …
//!
//!     fn opinion<'r>(&self, report: &'r Report) -> Result<Opinion<'r, u8>, String> {
//!         let lost = u8::try_from(report.lost).map_err(|_| "lost must be a percentage")?;
//!         Ok(self.0.vote(&report.link, &report.probe, lost, report.at_ms))
//!     }
//!
//!     fn decide(&self, case: &Case<'_, Self>) -> Decision<Link> {
//!         match case.tally.median() {
//!             _ if case.tally.votes() < self.0.quorum => Decision::NoQuorum,
//!             50.. => Decision::Verdict(Link::Down),
//!             _ => Decision::Verdict(Link::Up),
//!         }
//!     }
//! }
//! # let at_ms = 1_700_000_000_000;
//! # let mut driver = TestDriver::new(Loss::new(rules::<Loss>(&[])), at_ms);
//! # for (probe, lost) in [("a", 0), ("b", 70), ("c", 90)] {
//! #     driver.report("uplink", &Report { link: "uplink".into(), probe: probe.into(), at_ms, lost });
//! # }
//! # assert_eq!(driver.state("uplink").unwrap().verdict, "DOWN");
//! ```
//!
//! [`general::Scenario`]: Scenario

use std::borrow::Cow;

use serde::{Serialize, de::DeserializeOwned};

use super::{judge::Judge, meaning::default_meaning};
use crate::voting::votes::{StoredVote, Votes, checks::Checks, expiry};
// All that a general scenario needs.
pub use super::{Decision, Measurement, Opinion, Tally, address, histogram::Histogram, majority};
pub use common::schema::{FieldValue, Fields, Verdict, VoteValue};

/// A scenario whose votes can be of another type than its verdicts. Most items are the same as in
/// [`scenario::Scenario`](super::Scenario), which explains them in more detail.
pub trait Scenario: Send + Sync + 'static {
    /// Default application id. It is also the field `scenario` of each published state.
    const NAME: &'static str;
    /// Avro schema of [`Self::Report`].
    const REPORT_SCHEMA: &'static str;
    /// Set this to use [`Case::reports`].
    const READS_REPORTS: bool = false;
    /// The report of one agent about one object.
    type Report: Serialize + DeserializeOwned + Send;
    /// A borrowed form of [`Self::Report`] for fast reading, or [`Self::Report`] itself.
    type Read<'r>: serde::Deserialize<'r>;
    /// What an agent can vote for: `u8` for a number, or an enum with [`Verdict`].
    type Vote: VoteValue;
    /// The possible verdicts about an object. Operators can set them.
    type Verdict: Verdict;
    /// A running count of the fresh votes of an object. `()` if [`Self::decide`] uses [`Case::votes`] instead.
    type Tally: Tally<Self::Vote>;
    /// The rules, which are configured with command-line flags.
    type Rules: clap::Args + Clone + std::fmt::Debug + Send + Sync;

    /// [`Self::NAME`], unless the name is known only at run time.
    #[must_use]
    fn name() -> &'static str {
        Self::NAME
    }

    /// [`Self::REPORT_SCHEMA`], unless the schema is known only at run time.
    #[must_use]
    fn report_schema() -> &'static str {
        Self::REPORT_SCHEMA
    }

    /// Creates the scenario with these rules.
    fn new(rules: Self::Rules) -> Self;

    /// Validates the rules. Returns one sentence for each mistake.
    #[must_use]
    fn check(_rules: &Self::Rules) -> Vec<String> {
        Vec::new()
    }

    /// The question that the agents answer, such as `Is this site down?`. The page shows it in its headline.
    fn question(&self) -> Option<&str> {
        None
    }

    /// The content of the file that the flag `--scenario` names, if the rules come from one. It is archived with the flags.
    /// That flag must then also accept such a content instead of a name; a content has a line break.
    fn rule_file(&self) -> Option<&str> {
        None
    }

    /// A text that is equal for all spellings of the same rules, and differs for other rules. It must not have secrets.
    #[must_use]
    fn meaning(rules: &Self::Rules) -> Option<String> {
        default_meaning(rules)
    }

    /// The field of a report whose number is the vote, if a setting chooses it.
    #[doc(hidden)]
    #[must_use]
    fn vote_field() -> Option<&'static str> {
        None
    }

    /// The number in [`Self::vote_field`], as the agent has sent it.
    #[doc(hidden)]
    fn sent_number(&self, _report: &Self::Read<'_>) -> Option<f64> {
        None
    }

    /// The index of the first vote that reports trouble, if these rules disagree with [`VoteValue::is_normal`].
    #[doc(hidden)]
    fn trouble_from(&self) -> Option<u16> {
        None
    }

    /// The canonical spelling of an object id. By default, ids have only one spelling.
    #[must_use]
    fn canonical(object_id: &str) -> Cow<'_, str> {
        Cow::Borrowed(object_id)
    }

    /// Checks that an object may have a verdict. If not, it gets no override, and is left out of the list for firewalls.
    /// [`Self::opinion`] should refuse its reports, too. By default, all objects may.
    ///
    /// # Errors
    /// Says what is wrong with the object.
    fn check_object(&self, _object_id: &str) -> Result<(), String> {
        Ok(())
    }

    /// Extracts the vote from a report.
    ///
    /// # Errors
    /// If the report is invalid. It becomes a dead letter with the returned explanation.
    fn opinion<'r>(&self, report: &'r Self::Read<'_>) -> Result<Opinion<'r, Self::Vote>, String>;

    /// What the agent measured, according to its report. By default, nothing.
    fn measurement<'r>(&self, _report: &'r Self::Read<'_>) -> Measurement<'r> {
        Measurement::default()
    }

    /// The measurement of a whole object, if each agent measures only a part, such as its share of the requests. It is the
    /// peak of an incident, in which all agents with a vote take part.
    fn total(&self, _case: &Case<'_, Self>) -> Option<f64>
    where
        Self: Sized,
    {
        None
    }

    /// The unit of [`Measurement::rate`], such as `ms`. By default, it is per second.
    #[must_use]
    fn unit() -> &'static str {
        common::schema::PER_SECOND
    }

    /// How long a vote counts after its observation, in ms.
    fn freshness_ms(&self) -> i64;

    /// Decides the state.
    fn decide(&self, case: &Case<'_, Self>) -> Decision<Self::Verdict>
    where
        Self: Sized;

    /// Says in a few words why the votes have this result. `verdict` is `None` if the state is undetermined.
    fn why(&self, _case: &Case<'_, Self>, _verdict: Option<Self::Verdict>) -> Option<String>
    where
        Self: Sized,
    {
        None
    }

    /// Fields of your own for the state of an object. By default, there are none.
    fn fields(&self, _object_id: &str, _case: &Case<'_, Self>) -> Fields
    where
        Self: Sized,
    {
        Fields::new()
    }

    /// Return a vote if the agents share an object's traffic, so that each sees only some of its events. Their events then count
    /// together, and each agent that takes part gives this vote. By default, each agent must reach the threshold alone.
    fn vote_of_combined_events(&self) -> Option<Self::Vote> {
        None
    }

    /// An object is decided again after this time in ms, even without a new report. Return a time if [`Self::decide`]
    /// depends on [`Case::now_ms`]. An object without fresh votes is decided again only during an alarm. By default,
    /// only reports, expiries and operators cause a decision.
    fn decides_every_ms(&self) -> Option<i64> {
        None
    }

    /// Is an object normal if it has no fresh votes and [`Self::decide`] has no verdict for it? Return `true` if agents
    /// report only when something changes. An open alarm whose votes expire still stays open.
    fn is_normal_without_votes(&self) -> bool {
        false
    }

    /// An object is removed when it has had no fresh vote, override, silence or incident for this time, in ms. The flag
    /// `--forget-after` replaces this. By default, objects are kept.
    fn forget_after_ms(&self) -> Option<i64> {
        None
    }
}

/// What a decision is based on.
pub struct Case<'c, S: Scenario> {
    /// The running count of the fresh votes.
    pub tally: &'c S::Tally,
    /// The result of the previous decision; `None` before the first one.
    pub previous: Option<Previous<S::Verdict>>,
    /// The current time, in ms since 1970.
    pub now_ms: i64,
    pub(crate) freshness_ms: i64,
    pub(crate) votes: &'c Votes,
    pub(crate) checks: Option<&'c Checks>,
    pub(crate) judge: Judge<'c, S>,
}

/// The result of the previous decision about an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Previous<V> {
    /// The verdict; `None` if it was undetermined. It can also be the verdict that an operator has set.
    pub verdict: Option<V>,
    /// Since when the object has had this verdict, in ms since 1970.
    pub since_ms: i64,
}

/// A fresh vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreshVote<V> {
    /// What the agent has voted for.
    pub value: V,
    /// The weight of the vote.
    pub weight: u32,
    /// When the agent made the observation, in ms since 1970.
    pub observed_at_ms: i64,
}

/// A fresh vote with its agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamedVote<'c, V> {
    /// The agent.
    pub agent_id: &'c str,
    /// What the agent has voted for.
    pub value: V,
    /// The weight of the vote.
    pub weight: u32,
    /// When the agent made the observation, in ms since 1970.
    pub observed_at_ms: i64,
}

impl<'c, S: Scenario> Case<'c, S> {
    /// Was this the verdict until now?
    #[must_use]
    pub fn was(&self, verdict: S::Verdict) -> bool {
        let previous = self.previous.and_then(|previous| previous.verdict);
        previous == Some(verdict)
    }

    /// All fresh votes, sorted by agent id. The time to read them grows with the number of agents. The tally does not
    /// have this cost.
    pub fn votes(&self) -> impl Iterator<Item = FreshVote<S::Vote>> + use<'c, S> {
        self.fresh_votes().filter_map(|vote| {
            Some(FreshVote {
                value: S::Vote::from_index(vote.verdict)?,
                weight: vote.weight,
                observed_at_ms: vote.observed_at_ms,
            })
        })
    }

    /// Like [`Self::votes`], with the agent of each vote. The votes of muted agents are left out here, too.
    pub fn votes_by_agent(&self) -> impl Iterator<Item = NamedVote<'c, S::Vote>> + use<'c, S> {
        self.fresh_votes().filter_map(|vote| {
            Some(NamedVote {
                agent_id: str::from_utf8(vote.agent).ok()?,
                value: S::Vote::from_index(vote.verdict)?,
                weight: vote.weight,
                observed_at_ms: vote.observed_at_ms,
            })
        })
    }

    /// The report behind each fresh vote, sorted by agent id. Each call decodes them again. The scenario must set
    /// [`READS_REPORTS`](Scenario::READS_REPORTS), or it does not build.
    ///
    /// An agent with several checks has the report of its most serious one. These are left out:
    ///
    /// - the reports of muted agents
    /// - a report of trouble that has passed its `valid_until_ms`, or has too few events
    /// - a stored report that no longer fits [`Scenario::Report`], or that Kafka has lost
    pub fn reports(&self) -> impl Iterator<Item = S::Report> + use<'c, S> {
        const {
            assert!(
                S::READS_REPORTS,
                "to use `case.reports()`, add `const READS_REPORTS: bool = true;` to the scenario"
            );
        }
        let judge = self.judge;
        let checks = self.checks;
        let has_checks =
            move |vote: &StoredVote<'_>| checks.is_some_and(|all| all.of(vote.agent).is_some());
        self.fresh_votes()
            .filter(move |vote| !has_checks(vote) || judge.follows_report(vote))
            .filter_map(move |vote| judge.report_of(&vote))
    }

    fn fresh_votes(&self) -> impl Iterator<Item = StoredVote<'c>> + use<'c, S> {
        let checks = self.checks;
        let now_ms = self.now_ms;
        let freshness_ms = self.freshness_ms;
        let all = self.votes.iter();
        all.filter(move |vote| is_fresh(vote, checks, now_ms, freshness_ms))
    }
}

/// After a restart with a shorter freshness, a vote can still be marked as counted although it has expired. The vote of an agent
/// with checks expires with these checks instead.
#[inline]
fn is_fresh(
    vote: &StoredVote<'_>,
    checks: Option<&Checks>,
    now_ms: i64,
    freshness_ms: i64,
) -> bool {
    if !vote.counted {
        return false;
    }
    expiry(vote.observed_at_ms, freshness_ms) > now_ms
        || checks.is_some_and(|checks| checks.of(vote.agent).is_some())
}

impl<S: Scenario<Vote = u8>> Case<'_, S> {
    /// The weighted mean of all fresh votes. The value of each vote decreases evenly, and reaches 0 after the
    /// freshness of votes. Returns 0 without votes.
    #[must_use]
    pub fn fading_mean(&self) -> f64 {
        let mut sum = 0.0;
        let mut all = 0.0;
        for vote in self.votes() {
            // The clock of an agent can be ahead.
            let age_ms = (self.now_ms - vote.observed_at_ms).max(0);
            let left_ms = (self.freshness_ms - age_ms).max(0);
            // Sum whole numbers, and divide only once at the end. This keeps rounding errors small.
            sum += f64::from(vote.value) * f64::from(vote.weight) * left_ms as f64;
            all += f64::from(vote.weight) * self.freshness_ms as f64;
        }
        if all == 0.0 { 0.0 } else { sum / all }
    }
}

impl<S: super::Scenario> Scenario for S {
    const NAME: &'static str = <S as super::Scenario>::NAME;
    const REPORT_SCHEMA: &'static str = <S as super::Scenario>::REPORT_SCHEMA;
    const READS_REPORTS: bool = <S as super::Scenario>::READS_REPORTS;
    type Report = <S as super::Scenario>::Report;
    type Read<'r> = <S as super::Scenario>::Read<'r>;
    type Vote = <S as super::Scenario>::Verdict;
    type Verdict = <S as super::Scenario>::Verdict;
    type Tally = <S as super::Scenario>::Tally;
    type Rules = <S as super::Scenario>::Rules;

    fn new(rules: Self::Rules) -> Self {
        <S as super::Scenario>::new(rules)
    }

    fn check(rules: &Self::Rules) -> Vec<String> {
        <S as super::Scenario>::check(rules)
    }

    fn meaning(rules: &Self::Rules) -> Option<String> {
        <S as super::Scenario>::meaning(rules)
    }

    fn question(&self) -> Option<&str> {
        super::Scenario::question(self)
    }

    fn canonical(object_id: &str) -> Cow<'_, str> {
        <S as super::Scenario>::canonical(object_id)
    }

    fn opinion<'r>(&self, report: &'r Self::Read<'_>) -> Result<Opinion<'r, Self::Vote>, String> {
        self.validate(report)?;
        Ok(super::Scenario::opinion(self, report))
    }

    fn measurement<'r>(&self, report: &'r Self::Read<'_>) -> Measurement<'r> {
        super::Scenario::measurement(self, report)
    }

    fn freshness_ms(&self) -> i64 {
        super::Scenario::freshness_ms(self)
    }

    fn decide(&self, case: &Case<'_, Self>) -> Decision<Self::Verdict> {
        self.decide_case(case)
    }

    fn why(&self, case: &Case<'_, Self>, verdict: Option<Self::Verdict>) -> Option<String> {
        super::Scenario::why(self, case, verdict)
    }

    fn fields(&self, object_id: &str, case: &Case<'_, Self>) -> Fields {
        super::Scenario::fields(self, object_id, case)
    }

    fn vote_of_combined_events(&self) -> Option<Self::Vote> {
        super::Scenario::vote_of_combined_events(self)
    }

    fn unit() -> &'static str {
        <S as super::Scenario>::unit()
    }

    fn decides_every_ms(&self) -> Option<i64> {
        super::Scenario::decides_every_ms(self)
    }

    fn is_normal_without_votes(&self) -> bool {
        super::Scenario::is_normal_without_votes(self)
    }

    fn forget_after_ms(&self) -> Option<i64> {
        super::Scenario::forget_after_ms(self)
    }
}
