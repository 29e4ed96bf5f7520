//! Stores the [pinned schemas](common::avro::registry::pins) in the manifest, and compares them with the registry: before the
//! instance starts, and while it runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use anyhow::{Result, bail};
use common::{
    avro::registry::{
        Registry, RegistryError,
        pins::{PinnedSchemas, SchemaDrift},
    },
    process::config::program,
};
use streams::instance::query::Query;
use tokio::time::sleep;

use super::manifest::ManifestStore;

/// Mean time between two comparisons with the registry, in ms.
const COMPARE_INTERVAL_MS: u64 = 10_000;
/// Time between two looks for new schemas in the cache, and between two comparisons of an instance that waits to start.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After writing the manifest, an instance waits for this time until it checks that the write has lasted.
const CONFIRM_DELAY: Duration = Duration::from_secs(5);
/// Limit for the texts of the stored schemas. With JSON's escapes, the manifest stays below Kafka's default of 1 MB.
const MAX_STORED_BYTES: usize = 400 << 10;

/// Waits until the registry answers, and no pinned id is ambiguous. Passes each reason for waiting to `waiting`.
pub(super) async fn wait_until_usable(registry: &Registry, waiting: impl Fn(&str)) {
    let mut logged = String::new();
    loop {
        let drifts = registry.compare(registry.pinned_ids()).await;
        let usable = drifts.map_err(anyhow::Error::new);
        let Err(error) = usable.and_then(|drifts| refuse_ambiguous(&drifts)) else {
            return RegistryRepair::default().run(registry).await;
        };
        let why = error.to_string();
        waiting(&why);
        if why != logged {
            tracing::warn!("waiting for the schema registry: {why}");
            logged = why;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn refuse_ambiguous(drifts: &BTreeMap<u32, SchemaDrift>) -> Result<()> {
    for (id, drift) in drifts {
        if let SchemaDrift::Ambiguous(name) = drift {
            bail!(
                "schema id {id} is ambiguous: the registry has given it to {name}, but earlier records have another schema with \
                 this id. Restore the registry with its old ids. Or stop all instances, and run `{0} export state.jsonl` and \
                 `{0} import state.jsonl --replace --skip-reports`. In both cases, restart the agents that write to Kafka",
                program()
            );
        }
    }
    Ok(())
}

/// Compares the pinned schemas with the registry, and repairs what it has lost. Returns when an id has become ambiguous: the
/// instance must then stop reading records.
pub(super) async fn watch(registry: &Registry) -> anyhow::Error {
    let mut repair = RegistryRepair::after_start(registry);
    loop {
        // Applications that have started together must not refill their common registry at the same moment.
        let random = RandomState::new().hash_one(0);
        sleep(Duration::from_millis(
            COMPARE_INTERVAL_MS / 2 + random % COMPARE_INTERVAL_MS,
        ))
        .await;
        // A registry that is down changes no id.
        if sample(registry, random).await.is_err() {
            continue;
        }
        if let Err(error) = refuse_ambiguous(&registry.drifts()) {
            return error;
        }
        repair.run(registry).await;
    }
}

/// Compares the highest id that the registry had, which nearly every loss changes, and a random one. If one of them has changed,
/// compares all.
async fn sample(registry: &Registry, random: u64) -> Result<(), RegistryError> {
    let ids = registry.pinned_ids();
    let before = registry.drifts();
    let any = usize::try_from(random % ids.len().max(1) as u64).unwrap_or(0);
    let highest = ids.iter().rfind(|id| !before.contains_key(id));
    let some = ids.get(any).into_iter().chain(highest);
    registry.compare(some.copied().collect()).await?;
    if registry.drifts() != before || registry.needs_refill() {
        registry.compare(ids).await?;
    }
    Ok(())
}

/// Gets the old ids back from a registry that has lost them, or else new ones. It logs each loss and each error once.
#[derive(Default)]
struct RegistryRepair {
    reported_ids: BTreeSet<u32>,
    reported_error: Option<RegistryError>,
}

impl RegistryRepair {
    /// The start has reported the losses so far.
    fn after_start(registry: &Registry) -> Self {
        Self {
            reported_ids: registry.drifts().into_keys().collect(),
            reported_error: None,
        }
    }

    async fn run(&mut self, registry: &Registry) {
        self.report_losses(registry);
        let error = register_lost_schemas(registry).await.err();
        if let Some(error) = &error
            && self.reported_error.as_ref() != Some(error)
        {
            tracing::warn!(%error, "cannot register the lost schemas, retrying");
        }
        self.reported_error = error;
        self.reported_ids = registry.drifts().into_keys().collect();
    }

    fn report_losses(&self, registry: &Registry) {
        let lost = BTreeSet::from_iter(registry.drifts().into_keys());
        if !lost.is_subset(&self.reported_ids) {
            tracing::warn!(
                ids = ?lost,
                "the registry has lost schemas; the service uses its stored copies, but other consumers may fail"
            );
        }
    }
}

async fn register_lost_schemas(registry: &Registry) -> Result<(), RegistryError> {
    if registry.needs_refill() {
        let refilled = registry.refill().await;
        if registry.needs_refill() {
            return refilled;
        }
        let still_lost = registry.compare(registry.pinned_ids()).await?;
        if still_lost.is_empty() {
            tracing::info!("the lost schemas are registered again");
            return refilled;
        }
        tracing::info!(
            ids = ?still_lost.keys(),
            "the registry does not give out these ids again; new records get the ids that it chooses"
        );
    }
    registry.renew_ids().await
}

/// Adds each new schema to the manifest, which has the ids in `stored`. Never returns.
pub(super) async fn store(
    registry: &Registry,
    mut stored: Vec<u32>,
    manifests: ManifestStore<'_>,
    query: &Query,
) {
    loop {
        sleep(RETRY_INTERVAL).await;
        let ids = registry.pinned_ids();
        // Without Kafka, an attempt would block a thread, and so delay the end of the process.
        if ids == stored || query.view().borrow().not_ready.is_some() {
            continue;
        }
        let attempt = async {
            let mut manifest = manifests.read_existing().await?;
            manifest.check_complete()?;
            if merge(&mut manifest.schemas, registry.pinned()) {
                // Another instance may overwrite this with its own change. So only a later read confirms it.
                return manifests.write(&manifest).await;
            }
            if !ids.iter().all(|id| manifest.schemas.contains_key(id)) {
                tracing::warn!(
                    "there are too many schemas to store a copy of each; the newest ones depend on the registry"
                );
            }
            stored = ids;
            Ok(())
        };
        if let Err(error) = attempt.await {
            tracing::warn!("cannot store a copy of the schemas, retrying: {error:#}");
        }
        sleep(CONFIRM_DELAY).await;
    }
}

/// Adds the schemas with new ids as far as they fit, the service's own ones first. Returns whether it has added any.
fn merge(stored: &mut PinnedSchemas, pinned: PinnedSchemas) -> bool {
    let before = stored.len();
    let mut bytes: usize = stored.values().map(|one| one.text.len()).sum();
    let mut pinned = Vec::from_iter(pinned);
    pinned.sort_by_key(|(_, one)| one.subject.is_none());
    for (id, one) in pinned {
        if !stored.contains_key(&id) && bytes + one.text.len() <= MAX_STORED_BYTES {
            bytes += one.text.len();
            stored.insert(id, one);
        }
    }
    stored.len() > before
}

#[cfg(test)]
mod tests {
    use common::avro::registry::pins::PinnedSchema;

    use super::*;

    #[test]
    fn stored_schemas_never_change_and_have_a_bound() {
        let schema = |subject: Option<&str>, bytes| {
            PinnedSchema::new(subject.map(str::to_owned), "x".repeat(bytes))
        };
        let own = schema(Some("own"), MAX_STORED_BYTES / 2);
        let mut stored = PinnedSchemas::from([(1, schema(None, 1))]);
        let pinned = PinnedSchemas::from([
            (1, schema(None, 2)),
            (2, schema(None, MAX_STORED_BYTES / 2)),
            (3, own.clone()),
        ]);
        assert!(merge(&mut stored, pinned.clone()));
        assert!(stored == PinnedSchemas::from([(1, schema(None, 1)), (3, own)]));
        assert!(!merge(&mut stored, pinned));
    }
}
