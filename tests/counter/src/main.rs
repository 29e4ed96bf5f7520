//! Counts the calls of each user in a log of JSON without keys. Any record that is lost or repeated shows in the counts.

use engine::{
    clap,
    serde::{Deserialize, Serialize},
    service::{
        Context, Encoder, Event, Failure, JsonValue, NamedStore, Processor, Reason, Rejected,
        Service, Write,
    },
};

/// The calls of a user, by their number modulo 3.
const PARTS: NamedStore<i64> = NamedStore::new("parts");

#[derive(Default, Deserialize)]
#[serde(crate = "engine::serde", default)]
struct Call {
    user: String,
    /// Makes the value this much larger, in bytes.
    grow: usize,
    /// Sets a timer this long after the call.
    idle_ms: Option<i64>,
    /// Also writes a value under another key, as services had to do before there were named stores.
    also: Option<String>,
    panics: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(crate = "engine::serde", default)]
struct User {
    calls: i64,
    /// The sum of the rows in the named store.
    stored_calls: i64,
    last_call_ms: i64,
    idle_at_ms: Option<i64>,
    idle_since_ms: Option<i64>,
    padding: String,
}

impl JsonValue for User {
    fn timer_ms(&self) -> Option<i64> {
        self.idle_at_ms
    }
}

#[derive(Debug, Clone, clap::Args)]
struct Settings {
    /// What a call adds
    #[arg(long, default_value_t = 1)]
    weight: i64,
}

struct Counter(i64, Encoder<User>);

impl Processor for Counter {
    type Value = User;

    const RAW_RECORDS: bool = true;

    fn process(&mut self, event: Event<'_>, task: &mut Context<'_, User>) -> Result<(), Failure> {
        let record = match event {
            Event::Raw(record) => record,
            Event::Timer { key, due_ms } => {
                let user = task.objects.entry(key)?.get_mut();
                if let Some(user) = user.filter(|user| user.idle_at_ms == Some(due_ms)) {
                    (user.idle_at_ms, user.idle_since_ms) = (None, Some(task.now_ms));
                    task.outputs.emit(key, Some(&self.1.encode(user)?));
                }
                return Ok(());
            }
            _ => return Ok(()),
        };
        let (call, at_ms) = (record.json::<Call>()?, task.record_time_ms());
        let key = call.user.as_bytes();
        if record.key != Some(&call.user) {
            task.process_under(key.to_vec());
            return Ok(());
        }
        if let Some(other) = call.also {
            task.objects
                .entry(other.as_bytes())?
                .get_mut_or(User::default);
        }
        let user = task.objects.entry(key)?.get_mut_or(User::default);
        (user.calls, user.last_call_ms) = (user.calls + self.0, at_ms);
        user.padding += &"x".repeat(call.grow);
        let (mut parts, part) = (task.stores.open(&PARTS, key), (user.calls % 3).to_string());
        parts.put(&part, &(parts.get(&part)?.unwrap_or(0) + self.0))?;
        user.stored_calls = parts
            .scan("")
            .map(|row| row.map(|(_, calls)| calls))
            .sum::<Result<_, _>>()?;
        assert!(!call.panics, "the call asks for it");
        if let Some(due_ms) = call.idle_ms.map(|idle_ms| task.now_ms + idle_ms) {
            if let Some(before_ms) = user.idle_at_ms.replace(due_ms) {
                task.timers.cancel(key, before_ms);
            }
            task.timers.set(key, due_ms);
        }
        task.outputs.emit(key, Some(&self.1.encode(user)?));
        Ok(())
    }
}

impl Service for Counter {
    const NAME: &'static str = "counter";
    const VALUE_SCHEMA: &'static str = r#"{"type": "record", "name": "User", "fields": [
        {"name": "calls", "type": "long"}, {"name": "stored_calls", "type": "long"}, {"name": "last_call_ms", "type": "long"},
        {"name": "idle_at_ms", "type": ["null", "long"]}, {"name": "idle_since_ms", "type": ["null", "long"]},
        {"name": "padding", "type": "string"}]}"#;
    type Settings = Settings;

    fn new(settings: &Settings, users: Encoder<User>) -> Self {
        Self(settings.weight, users)
    }

    fn on_write(
        &mut self,
        write: Write<'_, User>,
        _: &mut Context<'_, User>,
    ) -> Result<(), Failure> {
        match write.value {
            Some(user) if user.calls < 0 => {
                Err(Rejected::new(Reason::Refused, "calls cannot be negative").into())
            }
            _ => Ok(()),
        }
    }
}

fn main() -> std::process::ExitCode {
    state_service::processor::main::<Counter>()
}
