//! Reads the Avro records and the membership rows of each release.

use common::{
    avro::{Schema, wire},
    schema,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use streams::{
    membership::{InstanceRow, PlanRow},
    task::source_position::SourcePosition,
};

use crate::{Release, assert_contains, from_hex, schemas, to_json};

/// The types of the commands do not have this field of their schemas.
#[derive(Deserialize)]
struct UndoField {
    undo: Option<schema::Undo>,
}

/// Reads an Avro record into today's type for it, and returns that as JSON.
pub(crate) fn read(value: &[u8]) -> Value {
    fn read_as<T: DeserializeOwned + Serialize>(writer: &Schema, datum: &[u8]) -> Value {
        to_json(writer.read::<T>(datum).unwrap())
    }
    let (id, datum) = wire::split(value).unwrap();
    let (_, writer) = schemas().into_iter().find(|one| one.0 == id).unwrap();
    let read = match writer["name"].as_str().unwrap() {
        "ClearAcknowledgement" => read_as::<schema::ClearAcknowledgement>,
        "ClearOverride" => read_as::<schema::ClearOverride>,
        "DeadLetter" => read_as::<schema::DeadLetter>,
        "DeleteObject" => read_as::<schema::DeleteObject>,
        "IncidentEvent" => read_as::<schema::IncidentEvent>,
        "IncidentMessage" => read_as::<schema::IncidentMessage>,
        "MuteAgent" => read_as::<schema::MuteAgent>,
        "MutesInForce" => read_as::<schema::MutesInForce>,
        "RulesInForce" => read_as::<schema::RulesInForce>,
        "SetAcknowledgement" => read_as::<schema::SetAcknowledgement>,
        "SetPatternSilence" => read_as::<schema::SetPatternSilence>,
        "SetSilence" => read_as::<schema::SetSilence>,
        "SetState" => read_as::<schema::SetState>,
        "SiteAttackReport" => read_as::<schema::SiteAttackReport>,
        "SourcePosition" => read_as::<SourcePosition>,
        "State" => read_as::<schema::ObjectState>,
        "WithdrawVote" => read_as::<schema::WithdrawVote>,
        name => panic!("this test has no type for {name}"),
    };
    let writer = Schema::parse(id, &writer.to_string()).unwrap();
    let mut fields = read(&writer, datum);
    if let Some(undo) = writer.read::<UndoField>(datum).unwrap().undo {
        fields["undo"] = to_json(undo);
    }
    fields
}

#[test]
fn states_incidents_dead_letters_and_commands_keep_their_fields() {
    for release in Release(1).and_later() {
        for record in release.json("records.json").as_array().unwrap() {
            let value = record["value"].as_str().unwrap();
            assert_contains(&read(&from_hex(value)), &record["fields"], value);
        }
    }
}

#[test]
fn a_state_keeps_the_fields_of_its_scenario() {
    let state = read(&from_hex(Release(9).text("state-with-fields.txt").trim()));
    assert_eq!(
        state["fields"],
        json!({"team": "transfers", "lost_amount": 25.0})
    );
}

#[test]
fn instances_and_plans_keep_their_fields() {
    for release in Release(1).and_later() {
        for line in release.text("membership.txt").lines() {
            let (name, row) = line.split_once(' ').unwrap();
            let found = if name == "plan" {
                let PlanRow::Known(plan) = PlanRow::read(row.as_bytes()).unwrap() else {
                    panic!("the plan counts as one of a later release");
                };
                to_json(plan)
            } else {
                to_json(InstanceRow::read(row.as_bytes()).unwrap())
            };
            assert_contains(&found, &serde_json::from_str(row).unwrap(), name);
        }
    }
}
