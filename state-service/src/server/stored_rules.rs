//! Decides whether an instance's rules fit the objects that are stored.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
    net::IpAddr,
    rc::Rc,
};

use anyhow::{Result, bail, ensure};
use common::{
    kafka::{
        KafkaArgs,
        reader::{TopicReader, offline_settings},
        topics::TopicNames,
    },
    process::config::program,
    schema::{Severity, Verdict as _},
};
use engine::scenario::Scenario;
use serde::{Deserialize, Serialize};
use streams::{instance::reset::running_instances, store::OBJECT, task::stores::NamedKey};
use voting::snapshot::{ExportedObject, Vocabulary, export_object};
use xxhash_rust::xxh3::xxh3_64;

use super::manifest::Manifest;

/// An IPv4 address, an IPv6 address and a name. Manifests store their spellings, so they must never change.
const SAMPLE_IDS: [&str; 3] = [
    "192.0.2.255",
    "2001:DB8:FFFF:FFFF:FFFF:FFFF:FFFF:FFFF",
    "HTTP://Shop.Example./",
];

type Canonical = fn(&str) -> Cow<'_, str>;

/// How rules spell the [`SAMPLE_IDS`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdSpelling([String; 3]);

impl IdSpelling {
    fn of(canonical: Canonical) -> Self {
        Self(SAMPLE_IDS.map(|id| canonical(id).into_owned()))
    }

    /// Do the reports that this spelling has stored under `id` still reach that object with the `new` one?
    fn reaches(&self, id: &str, new: Canonical) -> bool {
        let kind = match id.split('/').next().unwrap_or(id).parse() {
            Ok(IpAddr::V4(_)) => 0,
            Ok(IpAddr::V6(_)) => 1,
            Err(_) => 2,
        };
        let (before, after) = (&self.0[kind], new(SAMPLE_IDS[kind]));
        // Otherwise, the new spelling tells ids apart that were one object, such as the addresses of a network.
        let only_merges = new(before) == after;
        *before == after || only_merges && new(id) == id
    }
}

/// The parts of a scenario that give stored rows their meaning.
#[derive(Clone)]
pub(crate) struct StoredRules {
    vocabulary: Vocabulary,
    canonical: Canonical,
    is_alarm: fn(&str) -> Option<bool>,
}

/// A routine verdict, such as a ban, counts too. `None` if the scenario has no such verdict.
pub(crate) fn is_alarm<S: Scenario>(verdict: &str) -> Option<bool> {
    S::Verdict::named(verdict)
        .map(|verdict| verdict.severity() != Severity::Normal || verdict.is_routine())
}

impl StoredRules {
    pub(crate) fn of<S: Scenario>() -> Self {
        Self {
            vocabulary: Vocabulary::of::<S>(),
            canonical: S::canonical,
            is_alarm: is_alarm::<S>,
        }
    }

    /// Returns the manifest with these rules, or fails if a stored object does not fit them. Blocks.
    pub(super) fn adopt(
        &self,
        mut manifest: Manifest,
        kafka: &KafkaArgs,
        application_id: &str,
    ) -> Result<Manifest> {
        let spelling = IdSpelling::of(self.canonical);
        let old_spelling = manifest
            .spelling
            .replace(spelling.clone())
            .filter(|old| *old != spelling);
        let Some(old) = manifest.vocabulary.replace(self.vocabulary.clone()) else {
            return Ok(manifest);
        };
        let conflict = old.conflict_with(&self.vocabulary);
        if conflict.is_none() && old_spelling.is_none() {
            return Ok(manifest);
        }
        tracing::info!("the rules have changed; checking the stored objects");
        let has_objects = check_objects(kafka, application_id, |id, row| {
            self.conflict_in(
                &export_object(id, row, &old).ok()?,
                &old,
                old_spelling.as_ref(),
            )
        })?;
        if let Some(conflict) = conflict.filter(|_| has_objects)
            && let Some(other) = running_instances(kafka, application_id)?.first()
        {
            // That instance may still store any of the old names, so they keep their places.
            ensure!(
                self.vocabulary.conflict_with(&old).is_none(),
                "the rules do not fit what instance {other} may store: {conflict}. Stop all instances before you start one with these rules"
            );
            manifest.vocabulary = Some(old);
        }
        Ok(manifest)
    }

    /// Why an object does not fit these rules, and what to do.
    fn conflict_in(
        &self,
        object: &ExportedObject,
        old: &Vocabulary,
        spelling: Option<&IdSpelling>,
    ) -> Option<String> {
        if let Some(conflict) = object.used_part(old).conflict_with(&self.vocabulary) {
            return Some(format!(
                "{conflict}. Undo the change, or convert the objects: stop all instances, and run `{0} export state.jsonl` and \
                 `{0} import state.jsonl --replace` with the new settings",
                program()
            ));
        }
        let (id, verdict) = (&object.id, object.verdict()?);
        ((self.is_alarm)(verdict)? && !spelling?.reaches(id, self.canonical)).then(|| {
            format!(
                "{id:?} is {verdict}, and its agents could not end that, because their reports would get another id. Undo the \
                 change until such objects are normal or deleted{}",
                if (self.canonical)(id) == **id { "" } else { ", or convert them with `import --canonical-ids`" }
            )
        })
    }
}

/// Fails if the last row of any object has a `conflict`. Returns `false` if no object was ever stored.
fn check_objects(
    kafka: &KafkaArgs,
    application_id: &str,
    conflict: impl Fn(&str, &[u8]) -> Option<String>,
) -> Result<bool> {
    let mut config = offline_settings(kafka, "rules");
    // The service has the permission only for this group.
    config.set("group.id", application_id);
    let mut changelog = TopicReader::connect(&config, &TopicNames::of(application_id).changelog)?;
    let mut has_objects = false;
    for (partition, offsets) in (0_u32..).zip(changelog.offsets(0)?) {
        // Many objects have the same conflict, whose text is kept once.
        let (mut conflicts, mut texts) = (HashMap::new(), HashSet::<Rc<str>>::new());
        let mut next = offsets.start;
        // The second round finds the successors of rows that were compacted during the first one.
        for _ in 0..2 {
            let end = changelog.stable_ends()?[partition as usize];
            changelog.start([(
                partition.cast_signed(),
                std::mem::replace(&mut next, end)..end,
            )])?;
            while let Some(record) = changelog.next_record()? {
                let key = record.key.unwrap_or_default();
                let Some(id) = key
                    .strip_prefix(&[OBJECT])
                    .filter(|_| NamedKey::of(&key).is_none())
                else {
                    continue;
                };
                has_objects = true;
                conflicts.remove(&xxh3_64(id));
                if let Some(text) = record
                    .value
                    .and_then(|row| conflict(&String::from_utf8_lossy(id), &row))
                {
                    let text = texts.get(&*text).cloned().unwrap_or_else(|| text.into());
                    texts.insert(Rc::clone(&text));
                    conflicts.insert(xxh3_64(id), text);
                }
            }
        }
        if let Some(first) = conflicts.values().min() {
            bail!("the rules do not fit the stored objects: {first}");
        }
    }
    Ok(has_objects)
}

#[test]
fn reports_reach_an_object_unless_its_id_is_merged_or_split() {
    fn prefix<const BITS: u32>(id: &str) -> Cow<'_, str> {
        let (address, bits) = id.split_once('/').unwrap_or((id, "128"));
        address
            .parse()
            .map_or(id.into(), |address: std::net::Ipv6Addr| {
                let bits = BITS.min(bits.parse().unwrap());
                format!(
                    "{}/{bits}",
                    address & std::net::Ipv6Addr::from(u128::MAX << (128 - bits))
                )
                .into()
            })
    }
    let [names, sites, wide, narrow]: [Canonical; 4] = [
        |id| id.into(),
        site_attack::site::canonical,
        prefix::<56>,
        prefix::<64>,
    ];
    for (old, new, id, expected) in [
        (narrow, wide, "2001:db8::/64", false),
        (narrow, wide, "2001:db8::/56", true),
        (narrow, wide, "192.0.2.1", true),
        (wide, narrow, "2001:db8::/56", false),
        (names, sites, "shop.example", true),
        (names, sites, "http://shop.example", false),
        (sites, names, "shop.example", false),
        (names, narrow, "2001:db8::1", false),
    ] {
        assert_eq!(IdSpelling::of(old).reaches(id, new), expected, "{id}");
    }
}
