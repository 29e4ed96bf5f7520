//! The names under which a client may report.

/// A user or token of the access file.
#[derive(Debug, Clone)]
pub struct Login {
    /// The name in the access file.
    pub name: String,
    /// The further agents for which it may report. A name that ends with `*` is a prefix.
    pub agents: Vec<String>,
}

impl Login {
    /// Is the agent the login itself, or one of its further agents?
    pub fn may_report_as(&self, agent: &str) -> bool {
        agent == self.name
            || self
                .agents
                .iter()
                .any(|pattern| matches_agent(pattern, agent))
    }
}

fn matches_agent(pattern: &str, agent: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => agent.starts_with(prefix),
        None => agent == pattern,
    }
}
