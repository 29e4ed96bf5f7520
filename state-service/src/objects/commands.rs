//! The commands of operators: how the arguments of a request become the record of each command.
//!
//! To offer a command in the API, implement [`OperatorCommand`] for its record here, and add a route in `api/routes.rs`.

use common::schema::{
    ClearAcknowledgement, ClearOverride, ClearSilence, Command, DeleteObject, SetAcknowledgement,
    SetSilence, SetState, Verdict,
};

use super::ObjectError;

/// The latest end that an override, an acknowledgement or a silence can have, in ms from now: a hundred years.
const MAX_DURATION_MS: i64 = 36_525 * 24 * 3_600_000;

/// What an operator sends with a command. Each command takes the arguments that it needs.
#[derive(Debug, Clone, Default)]
pub(crate) struct CommandArguments {
    pub(crate) operator: Option<String>,
    pub(crate) verdict: Option<String>,
    pub(crate) note: Option<String>,
    /// How long the effect lasts, such as `15m`.
    pub(crate) expires_in: Option<String>,
}

/// A command that the API accepts.
pub(crate) trait OperatorCommand: Command + Sized + Send + Sync + 'static {
    /// Does release 0.1 lack this command? Then it is refused while an instance of that release runs. If that instance
    /// owned the object, it would write a dead letter, but a waiting client would hear that the command was applied.
    const NEEDS_UPGRADE: bool = true;

    /// Checks the arguments, and creates the record. `V` is the scenario's type of verdicts.
    fn build<V: Verdict>(
        object_id: String,
        arguments: CommandArguments,
        issued_at_ms: i64,
    ) -> Result<Self, ObjectError>;
}

impl OperatorCommand for SetState {
    const NEEDS_UPGRADE: bool = false;

    fn build<V: Verdict>(
        object_id: String,
        arguments: CommandArguments,
        issued_at_ms: i64,
    ) -> Result<Self, ObjectError> {
        let verdict = arguments.verdict.unwrap_or_default();
        if V::named(&verdict).is_none() {
            let names: Vec<&str> = V::all().iter().map(|verdict| verdict.name()).collect();
            let names = names.join(", ");
            let why = format!("{verdict:?} is not a verdict; choose one of {names}");
            return Err(ObjectError::Invalid(why));
        }
        Ok(Self {
            object_id,
            verdict,
            operator: arguments.operator,
            note: arguments.note,
            expires_at_ms: expiry(arguments.expires_in, issued_at_ms)?,
            issued_at_ms,
        })
    }
}

impl OperatorCommand for SetAcknowledgement {
    fn build<V: Verdict>(
        object_id: String,
        arguments: CommandArguments,
        issued_at_ms: i64,
    ) -> Result<Self, ObjectError> {
        Ok(Self {
            object_id,
            operator: arguments.operator,
            note: arguments.note,
            expires_at_ms: expiry(arguments.expires_in, issued_at_ms)?,
            issued_at_ms,
        })
    }
}

impl OperatorCommand for SetSilence {
    fn build<V: Verdict>(
        object_id: String,
        arguments: CommandArguments,
        issued_at_ms: i64,
    ) -> Result<Self, ObjectError> {
        let missing = "expires_in is missing: say how long the silence lasts, for example 2h";
        let expires_at_ms = expiry(arguments.expires_in, issued_at_ms)?;
        Ok(Self {
            object_id,
            operator: arguments.operator,
            note: arguments.note,
            expires_at_ms: expires_at_ms.ok_or_else(|| ObjectError::invalid(missing))?,
            issued_at_ms,
        })
    }
}

/// Declares commands whose only argument is the operator.
macro_rules! without_arguments {
    ($($command:ident { needs_upgrade: $needs_upgrade:literal },)*) => {$(
        impl OperatorCommand for $command {
            const NEEDS_UPGRADE: bool = $needs_upgrade;

            fn build<V: Verdict>(
                object_id: String,
                CommandArguments { operator, .. }: CommandArguments,
                issued_at_ms: i64,
            ) -> Result<Self, ObjectError> {
                Ok(Self { object_id, operator, issued_at_ms })
            }
        }
    )*};
}

without_arguments! {
    ClearOverride { needs_upgrade: false },
    DeleteObject { needs_upgrade: false },
    ClearAcknowledgement { needs_upgrade: true },
    ClearSilence { needs_upgrade: true },
}

/// The time at which `expires_in` has passed, in ms since 1970.
fn expiry(expires_in: Option<String>, now_ms: i64) -> Result<Option<i64>, ObjectError> {
    let Some(text) = expires_in else {
        return Ok(None);
    };
    let malformed = |why: &str| ObjectError::Malformed(format!("expires_in={text:?}: {why}"));
    let lasts = humantime::parse_duration(&text);
    let lasts = lasts.map_err(|error| malformed(&format!("{error}; write it as 15m or 2h")))?;
    let lasts = i64::try_from(lasts.as_millis()).ok();
    let lasts = lasts.filter(|ms| (1..=MAX_DURATION_MS).contains(ms));
    let lasts = lasts.ok_or_else(|| malformed("at least 1ms, at most 100years"))?;
    Ok(Some(now_ms.saturating_add(lasts)))
}
