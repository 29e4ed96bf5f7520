//! Registers the [pinned schemas](super::pins) again in a registry that has lost them, so that they get their old ids.
//!
//! A registry counts its ids up. So each schema gets its old id if they are registered in order, with a placeholder for each id
//! that is not pinned. That fails if the registry has counted beyond an id, or is far below it.

use std::time::Duration;

use serde_json::Value;

use super::{
    Registry, RegistryError,
    pins::{PLACEHOLDERS, PinnedSchema, PinnedSchemas, RESTORED_ID, SchemaDrift, inputs},
};

/// A registry that would need more placeholders mostly belongs to others, and is not refilled.
const MAX_PLACEHOLDERS: u32 = 64;
/// A registry is refilled only if no other program has registered a schema for this time.
const QUIET_TIME: Duration = Duration::from_secs(2);

impl Registry {
    /// Has the registry lost the highest pinned id, and may it give pinned ids to new schemas?
    #[must_use]
    pub fn needs_refill(&self) -> bool {
        let pins = self.pins.lock();
        pins.as_ref().is_some_and(|pins| pins.needs_refill)
    }

    /// Afterwards, the registry gives no pinned id to a new schema, whether or not it has the old ids back.
    pub(super) async fn refill_if_needed(&self) -> Result<(), RegistryError> {
        if !self.needs_refill() {
            return Ok(());
        }
        match self.refill().await {
            Err(error) if self.needs_refill() => Err(error),
            _ => Ok(()),
        }
    }

    /// Registers the pinned schemas again whose ids the registry has yet to give out.
    ///
    /// # Errors
    /// The registry does not answer or refuses, another program registers schemas, or too many placeholders are needed. Or the
    /// registry gives out other ids; then no further refill is needed.
    pub async fn refill(&self) -> Result<(), RegistryError> {
        let _only_one = self.refilling.lock().await;
        let pinned = self.pinned();
        let lost = self.lost_at_the_end(&pinned).await?;
        self.give_out(&lost, &pinned).await?;
        if let Some(pins) = self.pins.lock().as_mut() {
            pins.needs_refill = false;
        }
        for id in &lost {
            if self.lacks(*id).await? {
                return Err(RegistryError::Refused(format!(
                    "it does not give out the id {id} again; to read old records, other consumers need the registry with its old ids"
                )));
            }
        }
        self.restore_subjects(&pinned).await
    }

    async fn lacks(&self, id: u32) -> Result<bool, RegistryError> {
        Ok(self.drift(id).await? == Some(SchemaDrift::Missing))
    }

    /// The pinned ids after the highest one that the registry knows, in ascending order.
    async fn lost_at_the_end(&self, pinned: &PinnedSchemas) -> Result<Vec<u32>, RegistryError> {
        let mut lost = Vec::new();
        for id in pinned.keys().rev() {
            if !self.lacks(*id).await? {
                break;
            }
            lost.push(*id);
        }
        lost.reverse();
        Ok(lost)
    }

    /// Makes the registry give out the `lost` ids, as far as they are within its reach.
    async fn give_out(&self, lost: &[u32], pinned: &PinnedSchemas) -> Result<(), RegistryError> {
        let Some((first, highest)) = lost.first().zip(lost.last()) else {
            return Ok(());
        };
        // The ids were deleted one by one, and the registry has counted beyond them.
        if !self.lacks(highest + 1).await? {
            return Ok(());
        }
        let nearby = self.last_id_before(*first).await?;
        tokio::time::sleep(QUIET_TIME).await;
        let mut last = match nearby {
            Some(id) => id,
            // Only a registration shows where the registry counts.
            None => self.register_again(*first, &pinned[first]).await?,
        };
        let target = highest_within_reach(last, lost)?;
        while last < target {
            let id = last + 1;
            if self.lacks(id).await? {
                last = self.fill(id, pinned.get(&id)).await?;
            }
            if last != id && last < *highest {
                let why = "another program is registering schemas";
                return Err(RegistryError::Unavailable(why.to_owned()));
            }
        }
        Ok(())
    }

    /// The highest id below `id` that the registry knows, or 0. `None` if placeholders could not fill the gap.
    async fn last_id_before(&self, id: u32) -> Result<Option<u32>, RegistryError> {
        for earlier in (id.saturating_sub(MAX_PLACEHOLDERS + 1)..id).rev() {
            if earlier == 0 || !self.lacks(earlier).await? {
                return Ok(Some(earlier));
            }
        }
        Ok(None)
    }

    /// Makes the registry give out its next id, which should be `id`. Returns the id that it gave.
    async fn fill(&self, id: u32, pinned: Option<&PinnedSchema>) -> Result<u32, RegistryError> {
        if let Some(pinned) = pinned {
            let given = self.register_again(id, pinned).await?;
            // With a lower id, the registry has had this schema before.
            if given >= id {
                return Ok(given);
            }
        }
        let text = format!(r#"{{"type":"record","name":"{PLACEHOLDERS}.Id{id}","fields":[]}}"#);
        self.post(&format!("{PLACEHOLDERS}-{id}"), &text).await
    }

    /// Registers the schema that is pinned to `id`, or a copy if it is an input. Returns the id that the registry gave.
    async fn register_again(&self, id: u32, pinned: &PinnedSchema) -> Result<u32, RegistryError> {
        let PinnedSchema { subject, text } = pinned;
        let other = format!("sharedstate.restored-{id}");
        let is_input = self
            .known(id)
            .is_some_and(|own| inputs(&own).next().is_some());
        match restored_copy(id, text).filter(|_| is_input) {
            Some(copy) => self.post(&other, &copy).await,
            None => self.post(subject.as_ref().unwrap_or(&other), text).await,
        }
    }

    /// Writers that do not register schemas look for them under these subjects.
    async fn restore_subjects(&self, pinned: &PinnedSchemas) -> Result<(), RegistryError> {
        for PinnedSchema { subject, text } in pinned.values() {
            if let Some(subject) = subject {
                self.post(subject, text).await?;
            }
        }
        Ok(())
    }
}

/// Up to which of the `lost` ids a registry is refilled whose last id is `last`. Ids after a long gap are left out, because new
/// schemas do not get them either.
fn highest_within_reach(mut last: u32, lost: &[u32]) -> Result<u32, RegistryError> {
    let mut placeholders = 0;
    for id in lost {
        let gap = id.saturating_sub(last + 1);
        if gap > MAX_PLACEHOLDERS {
            break;
        }
        placeholders += gap;
        last = last.max(*id);
    }
    if placeholders > MAX_PLACEHOLDERS {
        let why = "it has lost too many schemas of other applications; restore it with its old ids";
        return Err(RegistryError::Refused(why.to_owned()));
    }
    Ok(last)
}

/// The schema `text`, with [`RESTORED_ID`] in its first record.
fn restored_copy(id: u32, text: &str) -> Option<String> {
    let mut schema: Value = serde_json::from_str(text).ok()?;
    let record = match &mut schema {
        Value::Array(branches) => branches.iter_mut().find_map(Value::as_object_mut),
        record => record.as_object_mut(),
    };
    record?.insert(RESTORED_ID.to_owned(), id.into());
    Some(schema.to_string())
}

#[test]
fn a_refill_ends_before_a_long_gap_and_has_a_bound() {
    for (last, lost, expected) in [
        (0, &[1, 2, 3][..], Some(3)),
        (0, &[1, 66], Some(66)),
        (0, &[1, 67], Some(1)),
        (0, &[40, 80], None),
        (300, &[5_000], Some(300)),
        (2, &[1, 2, 4], Some(4)),
        (100_001, &[1, 2], Some(100_001)),
    ] {
        assert_eq!(highest_within_reach(last, lost).ok(), expected, "{lost:?}");
    }
}
