//! Notes when this instance cannot hear agents, and shows in the metrics and the log which expected agents are silent or
//! disagree.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use common::process::time::now_ms;

use super::{AgentService, list::Agent};
use crate::metrics::{AGENT_DISAGREES, AGENT_SILENT};

/// Time between two looks at the agents.
const INTERVAL: Duration = Duration::from_secs(2);
/// A longer time between two looks means that the process was paused, or that its clock has jumped; in ms.
const MAX_PAUSE_MS: i64 = 30_000;

/// The metrics that are 1, each with its agent.
type Raised = BTreeSet<(&'static str, String)>;

/// Never returns.
pub(crate) async fn run(service: Arc<AgentService>) {
    let mut raised = Raised::new();
    let mut checked_ms = now_ms();
    loop {
        let previous_ms = std::mem::replace(&mut checked_ms, now_ms());
        note_interruption(&service, previous_ms, checked_ms);
        if !service.rules.max_absence_ms.is_empty() {
            watch_expected(&service, &mut raised).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Notes if this instance could not hear the agents between these times, so that they are not taken for silent.
fn note_interruption(service: &AgentService, previous_ms: i64, now_ms: i64) {
    let query = &service.objects.cluster.query;
    if !query.is_connected() {
        service.absences.lock().outage(previous_ms, now_ms);
    }
    // A clock that is set back counts too, so that no interruption stays in the future.
    let was_paused = (now_ms - previous_ms).abs() > MAX_PAUSE_MS;
    service.absences.lock().rewind(now_ms);
    if was_paused || !query.is_connected() || query.view().borrow().not_ready.is_some() {
        service.interrupted_ms.store(now_ms, Ordering::Relaxed);
    }
}

async fn watch_expected(service: &AgentService, raised: &mut Raised) {
    let agents = service.list(true).await.unwrap_or_default().agents;
    for agent in agents.iter().filter(|one| one.max_silence_ms.is_some()) {
        if let Some(at_ms) = agent.last_heard_ms {
            service
                .absences
                .lock()
                .heard(&agent.agent_id, at_ms.min(now_ms()));
        }
        // While an answer is not known, its metric keeps its value.
        if let Some(is_silent) = agent.silent {
            show(agent, (AGENT_SILENT, "is silent"), is_silent, raised);
        }
        if let Some(disagrees) = agent.disagrees {
            show(
                agent,
                (AGENT_DISAGREES, "disagrees with the others"),
                disagrees,
                raised,
            );
        }
    }
}

/// Sets the metric of a problem, and logs its beginning and its end.
fn show(
    agent: &Agent,
    (metric, problem): (&'static str, &str),
    has_problem: bool,
    raised: &mut Raised,
) {
    let agent_id = &agent.agent_id;
    metrics::gauge!(metric, "agent" => agent_id.clone()).set(u8::from(has_problem));
    let key = (metric, agent_id.clone());
    if !has_problem && raised.remove(&key) {
        tracing::info!(
            agent_id,
            problem,
            "the problem of an expected agent has ended"
        );
    } else if has_problem && raised.insert(key) {
        let alone = agent.alone_for_long;
        tracing::warn!(agent_id, alone, "an expected agent {problem}");
    }
}
