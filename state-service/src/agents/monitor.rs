//! Watches the expected agents, and shows in the metrics and the log which ones are silent or disagree.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use common::process::time::now_ms;
use engine::scenario::general::Scenario;

use super::AgentService;
use crate::metrics::{AGENT_DISAGREES, AGENT_SILENT};

/// Time between two looks at the agents.
const INTERVAL: Duration = Duration::from_secs(2);

/// Never returns, unless no agents are expected.
pub(crate) async fn run<S: Scenario>(service: Arc<AgentService<S>>) {
    let query = &service.objects.cluster.query;
    let mut raised = BTreeSet::new();
    let mut checked_ms = now_ms();
    while !service.rules.max_silence_ms.is_empty() {
        let previous_ms = std::mem::replace(&mut checked_ms, now_ms());
        if !query.is_connected() {
            service.silences.lock().outage(previous_ms, checked_ms);
        }
        if !query.is_connected() || query.view().borrow().not_ready.is_some() {
            service.interrupted_ms.store(checked_ms, Ordering::Relaxed);
        }
        let agents = service.list(true).await.unwrap_or_default().agents;
        for agent in agents.iter().filter(|one| one.max_silence_ms.is_some()) {
            let agent_id = &agent.agent_id;
            if let Some(at_ms) = agent.last_heard_ms {
                service.silences.lock().heard(agent_id, at_ms);
            }
            for (metric, is, problem) in [
                (AGENT_SILENT, agent.silent, "is silent"),
                (
                    AGENT_DISAGREES,
                    agent.disagrees,
                    "disagrees with the others",
                ),
            ] {
                // While the answer is not known, the metric keeps its value.
                let Some(is) = is else { continue };
                metrics::gauge!(metric, "agent" => agent_id.clone()).set(u8::from(is));
                let key = (metric, agent_id.clone());
                if !is && raised.remove(&key) {
                    tracing::info!(
                        agent_id,
                        problem,
                        "the problem of an expected agent has ended"
                    );
                } else if is && raised.insert(key) {
                    let alone = agent.alone_for_long;
                    tracing::warn!(agent_id, alone, "an expected agent {problem}");
                }
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
