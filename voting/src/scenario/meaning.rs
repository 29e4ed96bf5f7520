//! The default of [`Scenario::meaning`](super::Scenario::meaning).

use std::any::Any;

use super::majority::{EdgeRules, KOfN, Rules};

/// The meaning of `rules`, if they are one of the ready-made types. Commits store its hash, so the text must not change. No trait
/// can provide it, because any type can be the rules of a scenario.
pub(super) fn default_meaning(rules: &dyn Any) -> Option<String> {
    if let Some(rules) = rules.downcast_ref::<Rules>() {
        return Some(KOfN::from(rules.clone()).meaning());
    }
    if let Some(rules) = rules.downcast_ref::<KOfN>() {
        return Some(rules.meaning());
    }
    rules.downcast_ref().map(EdgeRules::meaning)
}

#[test]
fn the_ready_made_rules_keep_their_meaning() {
    let plain = Some("(60000, 2, {}, {})".to_owned());
    assert_eq!(default_meaning(&Rules::default()), plain);
    assert_eq!(default_meaning(&KOfN::default()), plain);
    let edges_that_vote = EdgeRules {
        has_quorum: true,
        ..EdgeRules::default()
    };
    assert_eq!(default_meaning(&edges_that_vote), plain);
    assert_eq!(default_meaning(&7), None);
}
