//! The terms of a vote: what one agent says, how the votes are counted, and what they decide.

use common::schema::{self, Severity, Verdict, VoteValue};

/// A running count of votes, so that the cost of a report does not depend on the number of agents. Subtracting a vote
/// must undo its addition exactly.
pub trait Tally<V>: Default + Send + 'static {
    /// Counts a vote.
    fn add(&mut self, verdict: V, weight: u32);
    /// Removes a vote that was added with the same arguments.
    fn subtract(&mut self, verdict: V, weight: u32);
    /// Memory that the tally has allocated, in bytes. It counts towards the memory limit of the service.
    fn heap_bytes(&self) -> usize {
        0
    }
}

/// For scenarios that do not need a running count.
impl<V> Tally<V> for () {
    fn add(&mut self, _: V, _: u32) {}
    fn subtract(&mut self, _: V, _: u32) {}
}

/// The tally of a scenario with the verdicts `V`. It says what the agents vote for. Each [`Tally`] of the verdicts is one, and so
/// are [`Histogram`](crate::scenario::Histogram) and [`CountOf`](crate::scenario::majority::CountOf).
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a tally for the verdicts `{V}`",
    note = "use `majority::Count<{V}>` if agents vote for verdicts, or `Histogram` if they report numbers"
)]
pub trait AnyTally<V>: Send + 'static {
    /// What an agent can vote for.
    type Vote: VoteValue;
    /// A tally without votes.
    fn empty() -> Self;
    /// Counts a vote.
    fn count(&mut self, vote: Self::Vote, weight: u32);
    /// Removes a vote that was counted with the same arguments.
    fn uncount(&mut self, vote: Self::Vote, weight: u32);
    /// Memory that the tally has allocated, in bytes.
    fn allocated_bytes(&self) -> usize;
}

// The other tallies do not implement `Default`. That is how the compiler knows that this does not apply to them.
impl<V: Verdict, T: Tally<V> + Default> AnyTally<V> for T {
    type Vote = V;

    #[inline(always)]
    fn empty() -> Self {
        Self::default()
    }

    #[inline(always)]
    fn count(&mut self, vote: V, weight: u32) {
        self.add(vote, weight);
    }

    #[inline(always)]
    fn uncount(&mut self, vote: V, weight: u32) {
        self.subtract(vote, weight);
    }

    #[inline(always)]
    fn allocated_bytes(&self) -> usize {
        self.heap_bytes()
    }
}

/// The vote in a report.
#[derive(Debug, Clone, Copy)]
pub struct Opinion<'r, V> {
    /// Id of the object; must equal the record's key.
    pub object_id: &'r str,
    /// Id of the agent.
    pub agent_id: &'r str,
    /// The agent's verdict, or its number.
    pub verdict: V,
    /// The weight of the vote.
    pub weight: u32,
    /// When the agent made the observation, in ms since 1970.
    pub observed_at_ms: i64,
    /// Orders reports of the same agent with the same observation time.
    pub sequence: i64,
}

impl<'r, V> Opinion<'r, V> {
    /// Creates a vote with the weight 1 and the sequence number 0.
    #[must_use]
    pub fn new(object_id: &'r str, agent_id: &'r str, verdict: V, observed_at_ms: i64) -> Self {
        Self {
            object_id,
            agent_id,
            verdict,
            weight: 1,
            observed_at_ms,
            sequence: 0,
        }
    }

    /// Sets the weight of the vote.
    #[must_use]
    pub fn with_weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    /// Sets the sequence number, which orders reports of the same agent with the same observation time.
    #[must_use]
    pub fn with_sequence(self, sequence: i64) -> Self {
        Self { sequence, ..self }
    }
}

/// The result of the votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision<V> {
    /// The votes decide for this verdict.
    Verdict(V),
    /// No verdict: several verdicts have the same weight.
    Tie,
    /// No verdict: there are too few fresh votes.
    NoQuorum,
}

impl<V: Verdict> Decision<V> {
    /// The first normal verdict, if there is one.
    pub(crate) fn normal() -> Self {
        let normal = V::all().iter().find(|v| v.severity() == Severity::Normal);
        normal.map_or(Self::NoQuorum, |normal| Self::Verdict(*normal))
    }

    /// The verdict, if it is an alarm.
    pub(crate) fn alarm(self) -> Option<V> {
        self.parts()
            .0
            .filter(|verdict| verdict.severity() != Severity::Normal)
    }

    /// Is it a normal verdict?
    pub(crate) fn is_normal(self) -> bool {
        matches!(self, Self::Verdict(verdict) if verdict.severity() == Severity::Normal)
    }

    pub(crate) fn parts(self) -> (Option<V>, schema::Basis) {
        match self {
            Self::Verdict(verdict) => (Some(verdict), schema::Basis::Votes),
            Self::Tie => (None, schema::Basis::Tie),
            Self::NoQuorum => (None, schema::Basis::NoQuorum),
        }
    }
}

/// What an agent measured.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Measurement<'r> {
    /// What the agent has detected, for example `http-flood`. Only the first 1,000 bytes are used.
    pub kind: Option<&'r str>,
    /// The rate of what was detected, for example in requests per second.
    pub rate: Option<f64>,
}

impl<'r> Measurement<'r> {
    /// Creates a measurement.
    #[must_use]
    pub fn new(kind: Option<&'r str>, rate: Option<f64>) -> Self {
        Self { kind, rate }
    }
}
