//! The names of the topics of an application.

/// The topics of one application, named after its id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicNames {
    /// `<id>.reports`: the reports of agents and the commands of operators.
    pub reports: String,
    /// `<id>.states`: the output, with one record for each change of an object's state.
    pub states: String,
    /// `<id>.changelog`: internal topic with the rows of all stores. Instances restore their stores from it.
    pub changelog: String,
    /// `<id>.instances`: internal topic in which each instance says that it runs and which partitions it has.
    pub instances: String,
    /// `<id>.plans`: internal topic with the current assignment of partitions to instances.
    pub plans: String,
    /// `<id>.dead-letters`: the records of `<id>.reports` that could not be processed.
    pub dead_letters: String,
    /// `<id>.incidents`: the archive of incidents, and of the messages about them. Only scenarios have it.
    pub incidents: String,
}

impl TopicNames {
    /// The names of all topics of the application `application_id`.
    #[must_use]
    pub fn of(application_id: &str) -> Self {
        let name = |what: &str| format!("{application_id}.{what}");
        Self {
            reports: name("reports"),
            states: name("states"),
            changelog: name("changelog"),
            instances: name("instances"),
            plans: name("plans"),
            dead_letters: name("dead-letters"),
            incidents: name("incidents"),
        }
    }

    /// The topic in which a processor can keep a record of events, beside its states. Scenarios keep incidents there.
    #[must_use]
    pub fn archive(&self) -> &str {
        &self.incidents
    }
}

/// Checks an application id. All topic names begin with it, so it must consist of characters that Kafka allows in them.
///
/// # Errors
/// Returns the rule that the id breaks.
pub fn check_application_id(id: &str) -> Result<String, String> {
    let legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if id.is_empty() || id.len() > 200 || !id.chars().all(legal) {
        return Err(
            "an application id is 1 to 200 of a-z, A-Z, 0-9, '.', '_' and '-' (it starts topic names)"
                .into(),
        );
    }
    Ok(id.to_owned())
}
