//! The steps of the active notifier: read, decide, store and send. [`super::work`] runs them in this order.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Result;
use common::{now_ms, process::shutdown::Shutdown};
use rdkafka::producer::Producer as _;
use tokio::sync::watch;

use super::{
    LeaderContext, LeaderMemory, POLL_TIMEOUT, agents,
    comparison::Comparison,
    cuts::{self, JournalIntegrity},
    election::LeaderElection,
    feed::StatesFeed,
    group_offsets::OffsetCommits,
    has_passed,
    journal::{Journal, JournalContent, TopicChange},
    rate_limits::{RateEvent, RateLimitMember},
    rates::LiveRates,
    related::OtherApplications,
    takeover::Takeover,
    votes::LiveVotes,
};
use crate::{
    delivery::senders::Senders,
    health::{Component, LeaderLoad},
    policy::{
        JournalRow, NotificationPolicy, agents::AgentList, conditions::WarningKind, notice::Notice,
        warning::Warning,
    },
    routing::{contact::ContactPoint, routes::RoutesWatch},
};

/// Time between two transactions that only store positions, and between two updates of the gauges.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// After the shutdown signal, how long to wait for the outcomes of the current notices.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Notices that are due, each with its recipient.
type DueNotices = Vec<(Arc<ContactPoint>, Notice)>;

/// The kind of a pass through the loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    Normal,
    /// The notifier shuts down. It only waits for the outcomes of the current notices, so that the next notifier does
    /// not repeat them.
    Draining,
    /// The last pass before the shutdown. It writes the journal even if nothing has changed.
    Last,
}

/// What a notifier has while it is the active one.
pub(super) struct ActiveNotifier<'a> {
    parts: &'a LeaderContext,
    election: &'a LeaderElection,
    senders: &'a mut Senders,
    memory: &'a mut LeaderMemory,
    rate_limits: RateLimitMember<'a>,
    /// The latest list of expected agents from the state service.
    agents: watch::Receiver<AgentList>,
    others: OtherApplications<'a>,
    rates: LiveRates<'a>,
    votes: LiveVotes<'a>,
    commits: OffsetCommits,
    policy: NotificationPolicy,
    routes: RoutesWatch,
    /// The number of partitions that the states topic had at the takeover.
    partitions: usize,
    /// The last reported load, after the time since which the policy was quiet then.
    load: (Option<i64>, LeaderLoad),
    feed: StatesFeed<'a>,
    comparison: Comparison<'a>,
    journal: Journal,
    integrity: JournalIntegrity,
    checkpointed_at: Instant,
    topics_checked_at: Instant,
    /// When the loop has noticed the shutdown signal.
    stopping_since: Option<Instant>,
}

impl<'a> ActiveNotifier<'a> {
    /// Fences the previous notifier, and continues from its journal. Blocks.
    pub(super) fn take_over(
        parts: &'a LeaderContext,
        election: &'a LeaderElection,
        senders: &'a mut Senders,
        memory: &'a mut LeaderMemory,
    ) -> Result<Self> {
        let config = &parts.config;
        let mut takeover = Takeover::open(parts, election, memory)?;
        let comparison = Comparison::new(config, &parts.access, takeover.has_gap);
        if let Some(checkpoint) = takeover.journal.checkpoint() {
            parts.checkpoints.load(&config.application_id, checkpoint);
        }
        let feed = resume_feed(parts, election, &mut takeover.stored)?;
        let mut routes = parts.routes.clone();
        let policy = restore_policy(parts, &mut routes, takeover.stored.rows, senders);
        let partitions = feed.states.partitions().len();
        report_takeover(parts, &policy, partitions);
        if has_stood_by(&takeover.journal, memory) {
            warn_of_missing_recipients(parts, policy.missing_recipients());
        }
        Ok(Self {
            parts,
            election,
            senders,
            memory,
            checkpointed_at: Instant::now(),
            topics_checked_at: Instant::now(),
            commits: OffsetCommits::new(Instant::now()),
            rates: LiveRates::new(config, &parts.access),
            votes: LiveVotes::new(config, &parts.access),
            others: OtherApplications::new(&parts.others, &parts.access),
            agents: agents::poll(config, &parts.access),
            rate_limits: parts.rate_limits.join(&config.application_id),
            policy,
            routes,
            partitions,
            load: Default::default(),
            feed,
            comparison,
            journal: takeover.journal,
            integrity: takeover.integrity,
            stopping_since: None,
        })
    }

    /// Passes the routes to the policy if their file has changed.
    fn read_routes(&mut self) {
        if self.routes.has_changed().unwrap_or(false) {
            let application_id = &self.parts.config.application_id;
            let routes = self.routes.borrow_and_update();
            self.policy
                .set_routes(routes.of_applications(&[application_id]));
        }
    }

    pub(super) fn next_pass(&mut self, shutdown: &Shutdown) -> Pass {
        if !shutdown.is_cancelled() {
            return Pass::Normal;
        }
        let since = self.stopping_since.get_or_insert_with(Instant::now);
        if self.senders.is_busy() && since.elapsed() <= GRACE_PERIOD {
            Pass::Draining
        } else {
            Pass::Last
        }
    }

    /// Passes all news to the policy: routes, states, expected agents, and the outcomes of sent notices. Returns `true`
    /// if the policy knows the latest states, so that notices can be sent.
    pub(super) fn read(&mut self, pass: Pass) -> Result<bool> {
        self.read_routes();
        let is_up_to_date = if pass == Pass::Normal {
            self.feed.read(&mut self.policy)?
        } else {
            std::thread::sleep(POLL_TIMEOUT);
            false
        };
        if is_up_to_date {
            if !self.feed.is_blocked() {
                self.parts.shared.health.set_up_to_date(Instant::now());
            }
            self.comparison.advance(&mut self.policy);
            self.read_agents();
        }
        self.read_outcomes();
        Ok(is_up_to_date)
    }

    fn read_agents(&mut self) {
        if !self.agents.has_changed().unwrap_or(false) {
            return;
        }
        let mut list = self.agents.borrow_and_update().clone();
        list.is_watched = self.reports_too_few_agents();
        for agent_id in self.policy.agents(list, now_ms()) {
            tracing::warn!(
                agent_id,
                "an agent is silent or disagrees, but no route has `agents = true`"
            );
        }
    }

    /// The watchdog has no checkpoint with `--outage-after 0s`.
    fn reports_too_few_agents(&self) -> bool {
        let config = &self.parts.config;
        let checkpoint = self.parts.checkpoints.current(&config.application_id);
        checkpoint.is_some_and(|one| one.reports_too_few_agents(&config.application_id))
    }

    /// Tells the policy what the servers have answered, and what the other applications of this process have sent.
    fn read_outcomes(&mut self) {
        while let Some(outcome) = self.senders.outcome() {
            outcome.apply(&mut self.policy);
            if let Some(until_ms) = outcome.retry_ms {
                self.rate_limits
                    .announce(&outcome.to, RateEvent::Paused { until_ms });
            }
        }
        self.rate_limits.update(&mut self.policy);
    }

    /// Asks the policy which notices are due. While the policy is behind the topic, nothing is due, because later
    /// states may make a notice wrong.
    pub(super) fn decide(&mut self, is_up_to_date: bool) -> DueNotices {
        if !is_up_to_date {
            return Vec::new();
        }
        // A service that is behind has the votes of some earlier time.
        let is_service_current = self.agents.borrow().is_current();
        let notices = self.policy.due(now_ms(), |to, notice| {
            self.rates.complete(notice);
            let all_routes = self.routes.borrow().clone();
            if is_service_current && all_routes.kind(to).is_for_people() {
                self.votes.complete(notice);
            }
            self.others.complete(notice, to, &all_routes);
        });
        for (to, _) in &notices {
            self.rate_limits
                .announce(&to.address, RateEvent::Sent { at_ms: now_ms() });
        }
        notices
    }

    /// Returns `true` once in each [`CHECKPOINT_INTERVAL`].
    pub(super) fn is_checkpoint_due(&mut self) -> bool {
        has_passed(&mut self.checkpointed_at, CHECKPOINT_INTERVAL)
    }

    /// Writes the policy's changes and the positions in the states topic to the journal, in one transaction. Positions
    /// that have moved without any other change wait for the next checkpoint.
    pub(super) fn store(&mut self, pass: Pass, is_checkpoint: bool) -> Result<()> {
        // The very first start stores nothing until it has read all old states, so that it is repeated if it is interrupted.
        if self.feed.past.is_some() {
            return Ok(());
        }
        let is_last = pass == Pass::Last;
        let outages = self
            .parts
            .checkpoints
            .current(&self.parts.config.application_id);
        let have_outages_changed = self.journal.set_checkpoint(outages);
        let are_positions_due = is_checkpoint && self.feed.has_moved;
        if self.policy.has_changed() || have_outages_changed || are_positions_due || is_last {
            self.write_journal(is_last)?;
        }
        self.senders.unstored.clear();
        // The offsets of the consumer group are only for tools that monitor its lag.
        if self
            .commits
            .is_due(Instant::now(), || self.feed.group_offsets())
            || is_last
        {
            self.election.commit(&self.feed.group_offsets());
        }
        Ok(())
    }

    fn write_journal(&mut self, is_last: bool) -> Result<()> {
        self.journal.sign(self.memory.started_ms, is_last);
        let rows = self.policy.changes();
        self.journal
            .write(rows, &self.feed.positions, &self.feed.bookmarks)?;
        self.feed.has_moved = false;
        self.memory.is_renewed = false;
        self.memory.written = self.journal.writer();
        if self.integrity == JournalIntegrity::InDoubt {
            cuts::check_broker(self.parts, &self.journal, self.memory.started_ms);
        }
        self.integrity = JournalIntegrity::Whole;
        Ok(())
    }

    /// Starts a task for each notice, and does not wait for it. A later [`Self::read`] collects the outcome.
    pub(super) fn send(&mut self, notices: DueNotices) {
        for (to, notice) in notices {
            self.senders.send(to, notice);
        }
    }

    /// Updates the gauges and `/readyz`.
    pub(super) fn report_load(&mut self) {
        let quiet_since_ms = self.policy.quiet_since_ms(now_ms());
        if quiet_since_ms.is_none() || quiet_since_ms != self.load.0 {
            self.load = (quiet_since_ms, load_of(&self.policy, self.partitions));
        }
        self.parts.shared.health.set_load(Some(self.load.1.clone()));
    }

    /// From time to time, looks for new, cut and stalled partitions of the states topic. If the whole topic was
    /// replaced, the caller must open the journal again, which discards the positions in the old topic.
    pub(super) fn check_topics(&mut self) -> Result<Option<TopicChange>> {
        let timeouts = self.parts.shared.timeouts;
        if !has_passed(&mut self.topics_checked_at, timeouts.topic_check_interval) {
            return Ok(None);
        }
        let change = self
            .journal
            .topic_change(&self.parts.topic, timeouts.topic_check);
        if change.is_none() {
            self.feed
                .states
                .check_partitions(self.journal.producer.client())?;
            self.feed.check_ends(self.election)?;
        }
        Ok(change)
    }

    /// Aborts the notices that are being sent. The next active notifier finds them in the journal.
    pub(super) fn abort_sending(&mut self) {
        self.senders.abort();
    }
}

/// Opens the states topic at the positions and bookmarks that it takes out of `stored`.
fn resume_feed<'a>(
    parts: &'a LeaderContext,
    election: &LeaderElection,
    stored: &mut JournalContent,
) -> Result<StatesFeed<'a>> {
    let mut feed = StatesFeed::open(parts, election, stored.positions.take())?;
    feed.bookmarks = std::mem::take(&mut stored.bookmarks);
    Ok(feed)
}

/// Builds the policy from the journal's rows, and from the outcomes that this process could not store any more.
fn restore_policy(
    parts: &LeaderContext,
    routes: &mut RoutesWatch,
    rows: Vec<JournalRow>,
    senders: &Senders,
) -> NotificationPolicy {
    let config = &parts.config;
    let latest = routes
        .borrow_and_update()
        .of_applications(&[&config.application_id]);
    let mut policy = NotificationPolicy::new(config.timing(), latest, rows);
    for outcome in &senders.unstored {
        outcome.apply(&mut policy);
    }
    policy
}

fn report_takeover(parts: &LeaderContext, policy: &NotificationPolicy, partitions: usize) {
    let incidents_open = policy.objects();
    tracing::info!(partitions, incidents_open, "partitions assigned");
    parts
        .shared
        .health
        .set_load(Some(load_of(policy, partitions)));
    parts.shared.health.set_ok(Component::KAFKA);
}

/// Did this process run beside the journal's last writer? Its routes may then be older. After a restart, they are the newer ones.
fn has_stood_by(journal: &Journal, memory: &LeaderMemory) -> bool {
    let is_other_writer = journal
        .writer()
        .is_some_and(|writer| writer.started_ms != memory.started_ms);
    is_other_writer
        && journal
            .last_read
            .is_some_and(|(_, written_ms)| memory.started_ms < written_ms)
}

fn warn_of_missing_recipients(parts: &LeaderContext, names: &[String]) {
    if !names.is_empty() {
        let application_id = &parts.config.application_id;
        let kind = WarningKind::RecipientsMissing;
        parts.checkpoints.warn(Warning::of_event(
            application_id,
            kind,
            names.join(", "),
            now_ms(),
        ));
    }
}

fn load_of(policy: &NotificationPolicy, partitions: usize) -> LeaderLoad {
    LeaderLoad {
        partitions,
        incidents: policy.objects(),
        waiting: policy.backlog(now_ms()).collect(),
        unrouted: policy.unrouted(),
        undelivered: policy.undelivered(now_ms()).cloned().collect(),
    }
}
