use anyhow::anyhow;

use super::*;
use crate::routing::routes::tests::parse;

/// The mistakes of a route for these `applications` that selects by `field`.
fn mistakes(field: &str, applications: &[&str]) -> String {
    let names = |names: &[&str]| Ok(Some(names.iter().map(|&name| name.to_owned()).collect()));
    let answers = [
        ("hosts", names(&["team", "site"])),
        ("plain", names(&[])),
        ("compiled", Ok(None)),
        ("stopped", Err(anyhow!("no answer"))),
    ];
    let known = KnownFields(answers.map(|(id, answer)| (id.to_owned(), answer)).into());
    let text = format!(
        "[[routes]]\nname = 'shop'\nrecipients = ['a@example.com']\n\
         fields = {{ {field} = 'shop' }}\napplications = {applications:?}"
    );
    known.mistakes(&Routes::new(parse(&text).unwrap())).concat()
}

#[test]
fn a_mistake_names_the_route_the_field_and_the_existing_fields() {
    assert_eq!(
        mistakes("taem", &["hosts", "plain"]),
        r#"route "shop" selects by the unknown field "taem": hosts has only team, site; plain has no fields"#
    );
}

#[test]
fn one_of_the_applications_of_a_route_must_have_the_field() {
    assert_eq!(mistakes("team", &["hosts", "plain"]), "");
    assert!(mistakes("team", &["plain"]).ends_with(": plain has no fields"));
}

#[test]
fn a_service_that_does_not_respond_may_have_the_field() {
    assert_eq!(mistakes("taem", &["hosts", "stopped"]), "");
}

#[test]
fn a_scenario_that_does_not_list_its_fields_hides_no_mistake() {
    assert_eq!(mistakes("taem", &["compiled"]), "");
    assert!(mistakes("taem", &["compiled", "hosts"]).ends_with("name that in `applications`"));
}
