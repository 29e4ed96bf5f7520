//! Checks that the lists of all instances contain the published states.

use std::collections::BTreeMap;

use anyhow::Result;
use common::schema::ObjectState;
use e2e::Api;

use super::{Class, Finding, rows::Moment};
use crate::model::Object;

const CHECK: &str = "api";

/// The list of objects that an instance has returned.
#[derive(Debug)]
pub struct Listed {
    /// Name of the instance.
    pub instance: String,
    /// States of all objects in the list, by object id.
    pub objects: BTreeMap<String, ObjectState>,
}

/// Reads the whole list of objects from an instance, page by page.
///
/// # Errors
/// The instance does not answer.
pub async fn list(instance: &str, api: &Api) -> Result<Listed> {
    let mut objects = BTreeMap::new();
    let mut query = String::new();
    loop {
        let page = api.list(&query).await?;
        let named = page.objects.into_iter().map(|o| (o.object_id.clone(), o));
        objects.extend(named);
        match page.next {
            Some(next) => query = format!("?after={next}"),
            None => break,
        }
    }
    Ok(Listed {
        instance: instance.to_owned(),
        objects,
    })
}

/// Compares a list with the objects of the model. `later` has the states that were published while the list was read.
pub fn check(
    listed: &Listed,
    objects: &BTreeMap<&str, &Object>,
    later: &BTreeMap<String, Vec<Option<ObjectState>>>,
    skip: &dyn Fn(&str) -> bool,
    moment: Moment,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let finding = |id: &str, class, what: String| {
        let what = format!("instance {} lists {id}: {what}", listed.instance);
        Finding::new(class, CHECK, what)
    };
    for (id, object) in objects {
        let since = later.get(*id).map_or(&[][..], Vec::as_slice);
        match listed.objects.get(*id) {
            None if since.contains(&None) => {}
            None => findings.push(finding(id, Class::Lost, "not at all".to_owned())),
            Some(state) => {
                let fits = is_published(object, state)
                    || since.iter().flatten().any(|later| same(later, state));
                if !fits {
                    let what = format!("as {state:?}, by the model {:?}", object.published());
                    findings.push(finding(id, Class::Wrong, what));
                } else if let Some(what) = votes_differ(object, state, moment) {
                    findings.push(finding(id, Class::Wrong, what));
                }
            }
        }
    }
    for id in listed.objects.keys() {
        let known = objects.contains_key(id.as_str()) || later.contains_key(id) || skip(id);
        if !known {
            let what = "by the model it does not exist".to_owned();
            findings.push(finding(id, Class::Wrong, what));
        }
    }
    findings
}

/// Are both states equal, apart from votes, evidence, incident, `why` and `kept_until_ms`? An instance returns the current ones, but a
/// published state has those of its transition.
fn same(published: &ObjectState, answered: &ObjectState) -> bool {
    let (votes, evidence) = (answered.votes.clone(), answered.evidence.clone());
    ObjectState {
        votes,
        evidence,
        incident: answered.incident.clone(),
        why: answered.why.clone(),
        kept_until_ms: answered.kept_until_ms,
        reason: answered.reason,
        ..published.clone()
    } == *answered
}

fn is_published(object: &Object, state: &ObjectState) -> bool {
    let found = (
        state.verdict.as_str(),
        state.previous_verdict.as_deref(),
        state.basis,
        state.cause,
        state.since_ms,
        state.version,
    );
    let published = object.published().map(|p| {
        (
            p.verdict, p.previous, p.basis, p.cause, p.since_ms, p.version,
        )
    });
    published == Some(found) && state.override_.as_ref() == object.override_()
}

/// Checks that the votes in an answer are those of some time while the list was read.
fn votes_differ(object: &Object, state: &ObjectState, moment: Moment) -> Option<String> {
    let is_right = moment
        .turning_points(object.expiries())
        .any(|at_ms| object.fresh(at_ms) == state.votes);
    (!is_right).then(|| {
        let expected = object.fresh(moment.until_ms);
        format!(
            "with the votes {:?}, by the model {expected:?}",
            state.votes
        )
    })
}

#[cfg(test)]
mod tests {
    use e2e::topics::published;

    use super::*;

    #[test]
    fn an_answer_may_have_a_newer_reason_but_no_other_transition() {
        let state = published("shop.example.com", "UNDER_ATTACK", None);
        let fits = |change: fn(&mut ObjectState)| {
            let mut answered = state.clone();
            change(&mut answered);
            same(&state, &answered)
        };
        assert!(fits(|state| state.why = Some("kept".to_owned())));
        assert!(!fits(|state| state.verdict = "CLEAR".to_owned()));
        assert!(!fits(|state| state.version += 1));
        assert!(!fits(|state| state.since_ms += 1));
    }
}
