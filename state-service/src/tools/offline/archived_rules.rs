//! Reads the rules and mutes that instances have written to the incidents topic.

use std::collections::HashMap;

use common::{
    avro::Decoder,
    kafka::partitioner::partition_of,
    schema::{
        MUTES_IN_FORCE, MutesInForce, RULE_FILE, RULES_IN_FORCE, RULES_KEY, RuleFile, RulesInForce,
    },
};
use voting::agents::mutes::Mutes;

use super::OfflineApp;
use crate::objects::incidents::rule_set::RuleSet;

/// The rules with which an instance has started.
pub(crate) struct ArchivedRules {
    pub(crate) instance: String,
    pub(crate) started_ms: i64,
    pub(crate) rules: RuleSet,
}

/// The rules that were written since `since_ms`, the last written at the end.
pub(crate) fn read(application: &OfflineApp, since_ms: i64) -> anyhow::Result<Vec<ArchivedRules>> {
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
    let mut starts = Vec::from_iter(starts);
    starts.sort_by_key(|(_, (written, _))| *written);
    let starts = starts.into_iter().map(|(start, (_, rules))| ArchivedRules {
        instance: rules.instance,
        started_ms: rules.started_ms,
        rules: RuleSet {
            flags: rules.flags,
            file: files.remove(&start),
        },
    });
    Ok(starts.collect())
}

/// The mutes of each of these `partitions` just after `at_ms`. A command of that moment may also be among the records from
/// `at_ms` on, and then does no harm.
pub(crate) fn mutes_at(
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
