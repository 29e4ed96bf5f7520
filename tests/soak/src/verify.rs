//! Runs `state-service verify` as a user would: on the topics of the soak, and on copies with mistakes.

use anyhow::Result;
use common::{
    avro::{Decoder, wire},
    kafka::{KafkaArgs, RecordWriter},
    schema::{INCIDENT_EVENT, IncidentEvent, ObjectState, STATE},
};
use e2e::Application;
use rdkafka::producer::FutureRecord;
use serde::{Serialize, de::DeserializeOwned};

use crate::checker::{Class, Finding};

/// The mistakes that are planted, each in another record.
const IN_STATES: [fn(&mut ObjectState); 10] = [
    |state| state.verdict.push('X'),
    |state| state.previous_verdict = Some("X".to_owned()),
    |state| state.since_ms += 1,
    |state| state.since_ms -= 1,
    |state| state.version += 1,
    |state| state.verdict_since_ms = Some(1),
    |state| state.why = Some("X".to_owned()),
    |state| state.object_id.push('x'),
    |state| state.scenario.push('x'),
    |state| state.unit = Some("X".to_owned()),
];
const IN_EVENTS: [fn(&mut IncidentEvent); 10] = [
    |event| event.at_ms += 1,
    |event| event.operator = Some("X".to_owned()),
    |event| event.incident.id.push('0'),
    |event| event.incident.verdict.push('X'),
    |event| event.incident.began_ms -= 1,
    |event| event.incident.ended_ms = Some(1),
    |event| event.incident.over_ms = Some(1),
    |event| event.incident.phase_since_ms += 1,
    |event| event.incident.pause_count += 1,
    |event| event.incident.agents.push("X".to_owned()),
];

/// `verify` must confirm all that was published, unless its reports were cut off, and must confirm no planted mistake.
/// Beside an earlier release, which decides by other rules, it must only find no difference.
pub(crate) async fn run(app: &Application, has_earlier_release: bool) -> Result<Vec<Finding>> {
    let verify = async |more: &[&str]| {
        let skew = format!("--max-skew={}ms", crate::world::MAX_SKEW.as_millis());
        let arguments = [&["verify", "--since", "7d", &skew], more].concat();
        let (code, said) = app.command("state-service", &arguments).await?;
        println!("verify: {said}");
        anyhow::Ok((code, said))
    };
    let (code, said) = verify(&[]).await?;
    let mut unchecked = said.lines().filter(|line| line.starts_with("Not checked"));
    let is_excused = |line: &str| {
        line.contains("topic was cut") || has_earlier_release && line.contains("earlier release")
    };
    if code != Some(0) || !unchecked.all(is_excused) {
        return Ok(vec![Finding::new(Class::Wrong, "verify", said)]);
    }
    if has_earlier_release {
        return Ok(Vec::new());
    }
    let names = app.names();
    let (states, in_states) = copy(app, &names.states, STATE, &IN_STATES).await?;
    let (incidents, in_events) = copy(app, &names.incidents, INCIDENT_EVENT, &IN_EVENTS).await?;
    let (_, of_copy) =
        verify(&["--states-topic", &states, "--incidents-topic", &incidents]).await?;
    let (planted, found) = (in_states + in_events, count(&of_copy, "Differences: "));
    println!("verify has found {found} of {planted} planted mistakes");
    // A mistake can be among the few records whose reports were cut off.
    let hidden = count(&of_copy, "Not checked: ").min(planted / 10);
    let is_right = (planted - hidden..=planted).contains(&found);
    Ok(Vec::from_iter(
        (!is_right).then(|| Finding::new(Class::Wrong, "verify", of_copy)),
    ))
}

/// The sum of the numbers after `label`.
fn count(said: &str, label: &str) -> usize {
    let number = |line: &str| {
        line.strip_prefix(label)?
            .split(',')
            .next()?
            .parse::<usize>()
            .ok()
    };
    said.lines().filter_map(number).sum()
}

/// Copies a topic, with the `mistakes` spread evenly over its records of `schema`. Returns the name of the copy, and the number
/// of mistakes in it.
async fn copy<T: Serialize + DeserializeOwned>(
    app: &Application,
    topic: &str,
    schema: &'static str,
    mistakes: &[fn(&mut T)],
) -> Result<(String, usize)> {
    let (topics, name) = (app.topics()?, format!("{topic}-copy"));
    topics
        .create(&name, topics.ends(topic).await?.len().try_into()?)
        .await?;
    let writer = topics.registry().register(topic, schema).await?;
    let encoder = topics.registry().encoder(topic, schema).await;
    let mut records = topics.read(topic).await?;
    let values = records
        .iter_mut()
        .filter_map(|record| record.value.as_mut());
    let values = Vec::from_iter(values.filter(|value| value.starts_with(&wire::header(writer.id))));
    let (step, planted) = (
        (values.len() / mistakes.len()).max(1),
        values.len().min(mistakes.len()),
    );
    for (value, mistake) in values
        .into_iter()
        .skip(step / 2)
        .step_by(step)
        .zip(mistakes)
    {
        let mut decoded = Decoder::<T>::new(schema)?.decode(&writer, &value[wire::HEADER_LEN..])?;
        mistake(&mut decoded);
        *value = encoder.encode(&decoded)?;
    }
    let kafka = KafkaArgs {
        bootstrap_servers: app.bootstrap().to_owned(),
        kafka: Vec::new(),
    };
    let producer = RecordWriter::new(&kafka.producer("copy"))?;
    for some in records.chunks(10_000) {
        let writes = some.iter().map(|record| FutureRecord {
            topic: &name,
            partition: Some(record.partition),
            payload: record.value.as_deref(),
            key: record
                .key
                .as_deref()
                .and_then(|key| str::from_utf8(key).ok()),
            timestamp: record.timestamp_ms,
            headers: None,
        });
        for written in producer.write_all(writes).await {
            written?;
        }
    }
    Ok((name, planted))
}
