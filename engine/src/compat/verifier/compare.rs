//! Compares a published state with a recomputed one.

use common::schema::State;
use serde::Serialize;

/// Returns one sentence for each field that differs. The evidence and the incident are left out, because they depend on the
/// exact times at which reports were processed. `since_ms` is the beginning of the check.
pub(super) fn differences(
    published: &State,
    computed: &State,
    since_ms: i64,
    has_exclusions: bool,
) -> Vec<String> {
    fn differs<T: PartialEq + Serialize>(
        name: &str,
        published: &T,
        computed: &T,
    ) -> Option<String> {
        let json = |value| serde_json::to_string(value).unwrap_or_default();
        (published != computed)
            .then(|| format!("{name} is {}, not {}", json(published), json(computed)))
    }
    let (a, b) = (published, computed);
    // Earlier releases do not publish all fields.
    let is_new = a.verdict_since_ms.is_some();
    // An object can be silenced long before its first state.
    let is_old_silence =
        a.version == 1 && a.silence.as_ref().is_some_and(|s| s.set_at_ms < since_ms);
    // While release 0.1 is running, objects do not keep the time of their verdict.
    let keeps_time = a.verdict_since_ms.is_some_and(|at_ms| {
        at_ms != a.since_ms || a.previous_verdict.as_ref() != Some(&a.verdict)
    });
    // A withdrawal can be older than all records that were read, and only adds to the end of the reason.
    let [why, computed_why] = [a, b].map(|state| state.why.as_deref().unwrap_or_default());
    let all = [
        differs("object_id", &a.object_id, &b.object_id),
        differs("scenario", &a.scenario, &b.scenario),
        differs("verdict", &a.verdict, &b.verdict),
        differs("previous_verdict", &a.previous_verdict, &b.previous_verdict),
        differs("basis", &a.basis, &b.basis),
        differs("cause", &a.cause, &b.cause),
        differs("version", &a.version, &b.version),
        differs("override", &a.override_, &b.override_),
        differs("acknowledgement", &a.acknowledgement, &b.acknowledgement),
        differs("silence", &a.silence, &b.silence).filter(|_| !is_old_silence),
        differs("severity", &a.severity, &b.severity).filter(|_| is_new),
        differs("verdict_since_ms", &a.verdict_since_ms, &b.verdict_since_ms)
            .filter(|_| keeps_time),
        differs("why", &why, &computed_why)
            .filter(|_| !has_exclusions && !why.is_empty() && !why.starts_with(computed_why)),
    ];
    let mut found: Vec<String> = all.into_iter().flatten().collect();
    if a.votes != b.votes {
        let mut agents: Vec<&String> = a
            .votes
            .iter()
            .chain(&b.votes)
            .map(|vote| &vote.agent_id)
            .collect();
        agents.sort();
        agents.dedup();
        let before = found.len();
        for agent in agents {
            let [one, other] =
                [a, b].map(|state| state.votes.iter().find(|vote| vote.agent_id == *agent));
            found.extend(differs(&format!("the vote of {agent:?}"), &one, &other));
        }
        if found.len() == before {
            found.push("its votes are repeated, or not sorted by agent".to_owned());
        }
    }
    found
}
