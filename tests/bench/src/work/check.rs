//! Checks that shared-state and Kafka Streams publish the same states, so that the measurements compare the same work.
//!
//! Both systems read the records of an object in the same order, and no vote expires. So all fields of a state must be
//! equal, apart from the time, the severity and the evidence. The Kafka Streams application does not write the last
//! two.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use common::schema::{ObjectState, SiteAttackReport};
use serde::Serialize;

use super::waiting::all_committed;
use crate::input::{Sender, Shape};
use crate::lab::Lab;
use crate::systems::{self, System, Variant};

/// Time limit until a system has processed all reports.
const PATIENCE: Duration = Duration::from_mins(5);

/// What to check with.
#[derive(Clone, Debug, Serialize, clap::Args)]
pub struct Args {
    /// Reports to send, some of them out of order or twice
    #[arg(long, default_value_t = 200_000)]
    reports: u64,
    /// Objects that they are about
    #[arg(long, default_value_t = 5_000)]
    objects: usize,
    /// Agents that send them
    #[arg(long, default_value_t = 10)]
    agents: usize,
    /// Other seeds make other reports
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Fewer votes than this decide nothing
    #[arg(long, default_value_t = 4)]
    quorum: u32,
    /// Differences to show
    #[arg(long, default_value_t = 5)]
    show: usize,
}

/// What one system has made of the reports.
#[derive(Debug, Default, PartialEq)]
struct Outcome {
    /// All states that were published for each object, oldest first.
    transitions: BTreeMap<String, Vec<ObjectState>>,
    /// The state that the instance returns at the end for each object; `None` if it does not know the object.
    answers: BTreeMap<String, Option<ObjectState>>,
}

/// Sends the same reports to both systems, and compares the results.
///
/// # Errors
/// The results differ, or a system does not process all reports in time.
pub async fn run(lab: &Lab, args: &Args) -> Result<()> {
    let shape = Shape {
        reports: args.reports,
        objects: args.objects,
        agents: args.agents,
        seed: args.seed,
        disorder: true,
    };
    let now_ms = jiff::Timestamp::now().as_millisecond();
    let reports: Vec<_> = shape.reports(now_ms).collect();
    let quorum = args.quorum.to_string();
    let ours = [("freshness", "24h"), ("quorum", quorum.as_str())];
    let ours = Variant::new("ours", System::Ours, &ours);
    let streams = [("freshness.ms", "86400000"), ("quorum", quorum.as_str())];
    let streams = Variant::new("streams", System::Streams, &streams);
    let ours = outcome(lab, &ours, &reports).await?;
    let streams = outcome(lab, &streams, &reports).await?;
    let differences = compare(&ours, &streams);
    let count = |outcome: &Outcome| outcome.transitions.values().map(Vec::len).sum::<usize>();
    println!(
        "{} reports, {} objects: {} transitions by ours, {} by Kafka Streams; {} differences",
        reports.len(),
        ours.transitions.len(),
        count(&ours),
        count(&streams),
        differences.len()
    );
    ensure!(
        count(&ours) > 0,
        "there was nothing to compare: no transitions"
    );
    if !differences.is_empty() {
        for difference in differences.iter().take(args.show) {
            println!("{difference}\n");
        }
        bail!("they differ in {} places", differences.len());
    }
    Ok(())
}

async fn outcome(lab: &Lab, variant: &Variant, reports: &[SiteAttackReport]) -> Result<Outcome> {
    eprintln!("{}: sending {} reports", variant.name, reports.len());
    let app = lab.application(&format!("check-{}", variant.name))?;
    lab.reports_topic(&app).await?;
    let sender = Sender::to(&app).await?;
    sender.send_all(reports.iter().cloned())?;
    let mut instance = variant.start(lab, &app, "a")?;
    instance.ready().await?;
    eprintln!("{}: waiting until all are processed", variant.name);
    all_committed(&app, PATIENCE).await?;
    let mut outcome = Outcome::default();
    for (record, state) in app.topics()?.states().await? {
        let Some(state) = state else {
            bail!("{} was deleted, and nobody ordered it", record.key_text());
        };
        ensure!(record.key_text() == state.object_id, "{state:?}");
        let transitions = outcome.transitions.entry(record.key_text()).or_default();
        transitions.push(comparable(state));
    }
    eprintln!("{}: asking for every object", variant.name);
    let client = systems::client(Duration::from_secs(10))?;
    for object in outcome.transitions.keys() {
        let url = instance.state_url(object).await?;
        let state = systems::read(&client, &url).await?;
        outcome
            .answers
            .insert(object.clone(), state.map(comparable));
    }
    instance.terminate().await?;
    Ok(outcome)
}

/// Sets the fields that may differ between the systems to fixed values.
fn comparable(state: ObjectState) -> ObjectState {
    ObjectState {
        since_ms: 0,
        severity: None,
        evidence: None,
        verdict_since_ms: None,
        why: None,
        unit: None,
        incident: None,
        ..state
    }
}

/// Describes the first difference of each object for which the systems differ.
fn compare(ours: &Outcome, streams: &Outcome) -> Vec<String> {
    let objects = ours.transitions.keys().chain(streams.transitions.keys());
    let mut objects: Vec<_> = objects.collect();
    objects.sort();
    objects.dedup();
    let mut differences = Vec::new();
    for object in objects {
        let of = |outcome: &Outcome| outcome.transitions.get(object).cloned().unwrap_or_default();
        let (left, right) = (of(ours), of(streams));
        if let Some(at) = (0..left.len().max(right.len())).find(|i| left.get(*i) != right.get(*i)) {
            let (left, right) = (left.get(at), right.get(at));
            differences.push(format!(
                "transition {} of {object}:\nours    {left:?}\nstreams {right:?}",
                at + 1
            ));
            continue;
        }
        let (left, right) = (ours.answers.get(object), streams.answers.get(object));
        if left != right {
            differences.push(format!(
                "answer about {object}:\nours    {left:?}\nstreams {right:?}"
            ));
        }
    }
    differences
}

#[cfg(test)]
mod tests {
    use common::schema::{Basis, Cause};

    use super::*;

    fn state(version: i64, since_ms: i64) -> ObjectState {
        ObjectState {
            object_id: "a".into(),
            scenario: "s".into(),
            verdict: "CLEAR".into(),
            previous_verdict: None,
            basis: Basis::Votes,
            cause: Cause::Vote,
            since_ms,
            version,
            votes: Vec::new(),
            override_: None,
            severity: None,
            evidence: None,
            acknowledgement: None,
            silence: None,
            verdict_since_ms: None,
            why: None,
            unit: None,
            kept_until_ms: None,
            field_roles: None,
            reason: None,
            fields: None,
            incident: None,
        }
    }

    fn outcome(versions: &[i64], answer: i64) -> Outcome {
        let transitions = versions.iter().map(|v| comparable(state(*v, *v)));
        Outcome {
            transitions: [("a".to_owned(), transitions.collect())].into(),
            answers: [("a".to_owned(), Some(comparable(state(answer, 9))))].into(),
        }
    }

    #[test]
    fn differences_are_found_and_times_are_none() {
        let one = outcome(&[1, 2], 2);
        assert!(compare(&one, &outcome(&[1, 2], 2)).is_empty());
        for (other, what) in [
            (outcome(&[1, 3], 2), "transition 2 of a"),
            (outcome(&[1], 2), "transition 2 of a"),
            (outcome(&[1, 2, 3], 2), "transition 3 of a"),
            (outcome(&[1, 2], 3), "answer about a"),
            (Outcome::default(), "transition 1 of a"),
        ] {
            let found = compare(&one, &other);
            assert!(
                found.len() == 1 && found[0].starts_with(what),
                "{what}: {found:?}"
            );
        }
    }
}
