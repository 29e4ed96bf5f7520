//! Reads the rules and mutes that instances have written to the incidents topic, and describes rules for people.

use std::collections::HashMap;

use common::{
    avro::Decoder,
    kafka::partitioner::partition_of,
    schema::{
        MUTES_IN_FORCE, MutesInForce, RULE_FILE, RULES_IN_FORCE, RULES_KEY, RuleFile, RulesInForce,
    },
};

use engine::voting::agents::mutes::Mutes;

use super::offline::OfflineApp;
use crate::incidents::rules;

/// The rules that were written since `since_ms`, the last written at the end. If a rule file is archived, the flag `scenario`
/// has its content, with the name of the file as a comment in the first line.
pub(super) fn read(application: &OfflineApp, since_ms: i64) -> anyhow::Result<Vec<RulesInForce>> {
    let of_rules = Decoder::<RulesInForce>::new(RULES_IN_FORCE)?;
    let of_files = Decoder::<RuleFile>::new(RULE_FILE)?;
    // Instances repeat their records, so each is kept only once.
    let (mut starts, mut files) = (HashMap::new(), HashMap::new());
    let mut topic = application.open(&application.names.incidents)?;
    topic.read(since_ms, |record| {
        let is_wanted = record.key.as_deref() == Some(RULES_KEY.as_bytes());
        let Some(value) = record.value.filter(|_| is_wanted) else {
            return Ok(());
        };
        if let Ok(rules) = application.decode(&of_rules, &value)? {
            let start = (rules.instance.clone(), rules.started_ms);
            starts.insert(start, ((record.timestamp_ms, record.offset), rules));
        } else if let Ok(file) = application.decode(&of_files, &value)? {
            files.insert((file.instance, file.started_ms), file.text);
        }
        Ok(())
    })?;
    for (start, (_, rules)) in &mut starts {
        for flag in &mut rules.flags {
            if let Some((name, text)) = flag.strip_prefix("scenario=").zip(files.get(start)) {
                *flag = format!("scenario=# {name}\n{text}");
            }
        }
    }
    let mut starts: Vec<_> = starts.into_values().collect();
    starts.sort_by_key(|(written, _)| *written);
    Ok(starts.into_iter().map(|(_, rules)| rules).collect())
}

/// The mutes of each of these `partitions` just after `at_ms`. A command of that moment may also be among the records from
/// `at_ms` on, and then does no harm.
pub(super) fn mutes_at(
    application: &OfflineApp,
    at_ms: i64,
    partitions: u32,
) -> anyhow::Result<Vec<Mutes>> {
    /// The clocks of the instances and the brokers can differ by this time, in ms.
    const SKEW_MS: i64 = 10_000;
    let decoder = Decoder::<MutesInForce>::new(MUTES_IN_FORCE)?;
    let mut latest = vec![MutesInForce::default(); partitions as usize];
    let mut topic = application.open(&application.names.incidents)?;
    topic.read(0, |record| {
        let is_wanted = record.key.as_deref() == Some(RULES_KEY.as_bytes());
        if let Some(value) = record.value.filter(|_| is_wanted)
            && let Ok(found) = application.decode(&decoder, &value)?
            && found.changed_ms < at_ms.saturating_add(SKEW_MS)
        {
            let known = &mut latest[partition_of(found.key.as_bytes(), partitions) as usize];
            // A repetition lacks the mutes that have expired since.
            if found.changed_ms != known.changed_ms {
                *known = found;
            }
        }
        Ok(())
    })?;
    Ok(latest.into_iter().map(Mutes::from).collect())
}

/// The name and the content of the archived file in a flag.
fn file_of(flag: &str) -> Option<(&str, &str)> {
    flag.strip_prefix("scenario=# ")?.split_once('\n')
}

/// Is the content of a rule file among these flags?
pub(super) fn has_file(flags: &[String]) -> bool {
    flags.iter().any(|flag| file_of(flag).is_some())
}

/// The [fingerprint](rules::fingerprint) of archived rules.
pub(super) fn fingerprint(flags: &[String]) -> u64 {
    rules::fingerprint(flags, flags.iter().find_map(|flag| Some(file_of(flag)?.1)))
}

/// The flags as on a command line.
pub(super) fn describe(flags: &[String]) -> String {
    let describe = |flag: &String| match file_of(flag) {
        Some((name, _)) => format!("--scenario={name} (as archived)"),
        None => format!("--{flag}"),
    };
    flags.iter().map(describe).collect::<Vec<_>>().join(" ")
}

/// The flags and the lines of an archived file that `one` has and `other` lacks; `None` if there are none.
pub(super) fn only_in(one: &[String], other: &[String]) -> Option<String> {
    let parts = |flag: &String| match file_of(flag) {
        Some((name, text)) => {
            let lines = text.lines().map(str::trim);
            let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
            let lines = lines.map(|line| format!("`{line}`"));
            [format!("--scenario={name}")]
                .into_iter()
                .chain(lines)
                .collect()
        }
        None => vec![format!("--{flag}")],
    };
    let known: Vec<String> = other.iter().flat_map(parts).collect();
    let own = one
        .iter()
        .flat_map(parts)
        .filter(|part| !known.contains(part));
    Some(own.collect::<Vec<_>>().join(" ")).filter(|own| !own.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_shown_by_its_name_and_compared_by_its_lines() {
        let flags = |text: &str| ["quorum=2".to_owned(), format!("scenario=# a.toml\n{text}")];
        let (old, new) = (flags("a = 1\nb = 2"), flags("# Why.\na = 1\n  b = 3\n"));
        assert_eq!(describe(&old), "--quorum=2 --scenario=a.toml (as archived)");
        assert_eq!(only_in(&new, &old).as_deref(), Some("`b = 3`"));
        assert_eq!(only_in(&old, &old), None);
    }
}
