//! Tests which alarms count as undelivered, and which recipients as missing after a takeover.

use super::*;

const PAGER: &str = "[[routes]]\nname = 'pager'\ntemplate = 'pagerduty'\nrecipients = ['webhook+http://pager.example']";

impl World {
    fn is_undelivered(&self) -> bool {
        self.policy.undelivered(self.now_ms).count() > 0
    }

    /// Gives the recipients these answers, in the order of their addresses.
    fn answer_with(&mut self, answers: &[Delivery]) {
        let addresses = self.routes.contacts().map(|to| to.address.clone());
        self.answers = addresses.zip(answers.iter().copied()).collect();
    }
}

#[test]
fn an_alarm_is_undelivered_if_no_recipient_has_accepted_it() {
    use Delivery::{Accepted, Refused, Rejected, Retry, Unknown};
    let unrouted = format!("{OPS}objects = ['blog']");
    for (routes, answers, expected) in [
        (OPS, &[Accepted][..], false),
        (OPS, &[Refused], true),
        (OPS, &[Retry], true),
        (OPS, &[Unknown], true),
        (PAGER, &[Rejected], true),
        (PAGER, &[Accepted], false),
        (BOTH, &[Refused, Accepted], false),
        (BOTH, &[Refused, Retry], true),
        // The escalation is not due yet.
        (ESCALATION, &[Accepted, Accepted, Refused], true),
        (&unrouted, &[Refused], false),
    ] {
        let mut world = World::new(routes);
        world.answer_with(answers);
        world.verdict("shop", "UNDER_ATTACK");
        world.until(5);
        assert!(!world.is_undelivered());
        world.until(100);
        assert_eq!(world.is_undelivered(), expected, "{routes} {answers:?}");
        world.restart();
        world.until(200);
        assert_eq!(world.is_undelivered(), expected, "{routes} {answers:?}");
    }
}

#[test]
fn a_refused_alarm_stays_undelivered_until_somebody_knows_or_it_ends() {
    let remedies: [fn(&mut World); 4] = [
        |world| world.verdict("shop", "CLEAR"),
        |world| {
            world.change("shop", |state| {
                state.acknowledgement = Some(acknowledgement());
            });
        },
        |world| world.set_routes(BOTH),
        // The next reminder is accepted.
        |world| world.answers.clear(),
    ];
    for remedy in remedies {
        let mut world = World::new(OPS);
        world.answer_with(&[Delivery::Refused]);
        world.verdict("shop", "UNDER_ATTACK");
        world.until(4_000);
        assert!(world.is_undelivered());
        remedy(&mut world);
        world.until(8_000);
        assert!(!world.is_undelivered());
    }
}

#[test]
fn a_refused_reminder_does_not_take_back_the_alarm() {
    let mut world = World::new(OPS);
    world.verdict("shop", "UNDER_ATTACK");
    world.until(100);
    world.answer_with(&[Delivery::Refused]);
    world.until(8_000);
    assert!(!world.is_undelivered());
}

#[test]
fn a_recipient_is_missing_once_unless_a_reload_has_removed_it() {
    let one = BOTH.replace(", \"b@example.com\"", "");
    for (is_reloaded, expected) in [(false, &["b@example.com"][..]), (true, &[])] {
        let mut world = World::new(BOTH);
        if is_reloaded {
            world.set_routes(&one);
        }
        world.commit();
        world.routes = Routes::new(routes::tests::parse(&one).unwrap());
        world.restart();
        assert_eq!(world.policy.missing_recipients(), expected);
        world.commit();
        world.restart();
        assert!(world.policy.missing_recipients().is_empty());
    }
}
