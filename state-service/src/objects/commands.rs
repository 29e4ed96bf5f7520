//! The commands of operators: how the arguments of a request become the record of each command.
//!
//! To offer a command in the API, add it to `operator_commands!` here, and add a route in `api/routes.rs`.

use common::schema::{self, Command, Undo};

use super::{ObjectError, ObjectResult, scenario::AnyScenario};

/// The latest end that an override, an acknowledgement or a silence can have, in ms from now: a hundred years.
pub(crate) const MAX_DURATION_MS: i64 = 36_525 * 24 * 3_600_000;

/// The `expires_in` of an override that stays until an operator ends it.
const NEVER: &str = "never";

/// What an operator sends with a command. Each command takes the arguments that it needs.
#[derive(Debug, Clone, Default)]
pub(crate) struct CommandArguments {
    pub(crate) operator: Option<String>,
    pub(crate) verdict: Option<String>,
    pub(crate) agent: Option<String>,
    pub(crate) note: Option<String>,
    /// How long the effect lasts, such as `15m`.
    pub(crate) expires_in: Option<String>,
    /// Set if the command undoes an action.
    pub(crate) undo: Option<Undo>,
}

/// A command that the API accepts.
pub(crate) trait OperatorCommand: Command + Sized + Send + Sync + 'static {
    /// Checks the arguments, and creates the record.
    fn build(
        scenario: &dyn AnyScenario,
        id: String,
        arguments: CommandArguments,
    ) -> ObjectResult<Self>;

    /// When the command was created, in ms since 1970.
    fn issued_at_ms(&self) -> i64;
}

/// Implements [`OperatorCommand`]. Each entry has the fields of the record besides `object_id`, `operator` and
/// `issued_at_ms`, made from the arguments `given`, the time `now_ms` and the `scenario`.
macro_rules! operator_commands {
    (|$given:ident, $now_ms:ident, $scenario:ident| $($command:ident { $($field:ident: $value:expr,)* })*) => {$(
        impl OperatorCommand for schema::$command {
            #[allow(unused_variables, reason = "most commands have no verdict")]
            fn build($scenario: &dyn AnyScenario, object_id: String, $given: CommandArguments) -> ObjectResult<Self> {
                let $now_ms = common::process::time::now_ms();
                let mut command = Self::default();
                (command.object_id, command.operator, command.issued_at_ms) = (object_id, $given.operator, $now_ms);
                $(command.$field = $value;)*
                Ok(command)
            }

            fn issued_at_ms(&self) -> i64 {
                self.issued_at_ms
            }
        }
    )*};
}

operator_commands! { |given, now_ms, scenario|
    SetState {
        verdict: known_verdict(scenario, given.verdict.unwrap_or_default())?,
        note: given.note,
        ends_with_incident: given.expires_in.is_none(),
        expires_at_ms: expiry(given.expires_in.filter(|text| text != NEVER), now_ms)?,
    }
    ClearOverride {}
    DeleteObject {}
    SetAcknowledgement {
        note: given.note,
        expires_at_ms: expiry(given.expires_in, now_ms)?,
    }
    ClearAcknowledgement {}
    SetSilence {
        note: given.note,
        expires_at_ms: expiry(given.expires_in, now_ms)?.ok_or_else(|| {
            ObjectError::invalid("expires_in is missing: say how long the silence lasts, for example 2h")
        })?,
    }
    ClearSilence {}
    WithdrawVote {
        agent_id: given.agent.unwrap_or_default(),
        note: given.note,
        expires_at_ms: expiry(given.expires_in, now_ms)?,
    }
}

fn known_verdict(scenario: &dyn AnyScenario, verdict: String) -> ObjectResult<String> {
    if scenario.verdict_named(&verdict).is_some() {
        return Ok(verdict);
    }
    let names: Vec<&str> = scenario
        .verdicts()
        .iter()
        .map(|verdict| verdict.name)
        .collect();
    let why = format!(
        "{verdict:?} is not a verdict; choose one of {}",
        names.join(", ")
    );
    Err(ObjectError::Invalid(why))
}

/// The time at which `expires_in` has passed, in ms since 1970.
pub(crate) fn expiry(expires_in: Option<String>, now_ms: i64) -> ObjectResult<Option<i64>> {
    let Some(text) = expires_in else {
        return Ok(None);
    };
    let lasts = common::process::time::parse_duration(&text);
    let lasts = lasts
        .map_err(|error| malformed_expiry(&text, &format!("{error}; write it as 15m or 2h")))?;
    let lasts = i64::try_from(lasts.as_millis()).ok();
    let lasts = lasts.filter(|ms| (1..=MAX_DURATION_MS).contains(ms));
    let lasts = lasts.ok_or_else(|| malformed_expiry(&text, "at least 1ms, at most 100years"))?;
    Ok(Some(now_ms.saturating_add(lasts)))
}

fn malformed_expiry(text: &str, why: &str) -> ObjectError {
    ObjectError::Malformed(format!("expires_in={text:?}: {why}"))
}
