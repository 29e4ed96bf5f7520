//! Checks the profile in `docs/guides/agents.md`.

use crate::{
    profile::{Profile, Settings},
    schema::Schema,
};

const PAGE: &str = include_str!("../../../docs/guides/agents.md");

/// The schema of the reports that the profile is for.
const SCHEMA: &str = include_str!("../../../scenarios/link-health/report.avsc");

#[test]
fn the_profile_in_the_manual_is_complete_and_right() {
    let profile = PAGE.split("```toml\n").nth(1).unwrap();
    let profile = profile.split("```").next().unwrap();
    let written: Settings = toml::from_str(profile).unwrap();
    let schema = Schema::parse(SCHEMA, &[]).unwrap();
    let mut complete = written.clone();
    complete.complete(&schema);
    assert_eq!(complete, written, "the example leaves out a field");
    Profile::new(schema, written).unwrap();
}
