//! Finds the key under which an object is stored: the scenario's canonical spelling of its id, [without the secrets](without_secrets) of a
//! URL.

use std::borrow::Cow;

use common::schema::{
    Capability,
    urls::{has_secrets, may_have_secrets, without_secrets},
};
use streams::task::processor::{Context, Failure, Reason, Rejected};

use crate::{object::Object, scenario::Scenario};

/// The key of a new object with this id.
pub fn key_of<S: Scenario>(object_id: &str) -> Cow<'_, str> {
    match without_secrets(object_id) {
        Cow::Borrowed(id) => S::canonical(id),
        Cow::Owned(id) => S::canonical(&id).into_owned().into(),
    }
}

/// Rejects a record whose key is not a spelling of the object id in its value.
#[inline(always)]
pub(crate) fn same_key<S: Scenario>(key: &[u8], object_id: &str) -> Result<(), Rejected> {
    if key == object_id.as_bytes() {
        Ok(())
    } else {
        is_canonical_key::<S>(key, object_id)
    }
}

#[cold]
fn is_canonical_key<S: Scenario>(key: &[u8], object_id: &str) -> Result<(), Rejected> {
    if key == S::canonical(object_id).as_bytes() || key == key_of::<S>(object_id).as_bytes() {
        return Ok(());
    }
    let key = String::from_utf8_lossy(key);
    let why = format!("the key is {key:?}, the object id in the value is {object_id:?}");
    Err(Rejected::new(Reason::KeyMismatch, why))
}

/// Returns the key for a record whose own `key` shows the login or the query of a URL.
#[inline(always)]
pub(crate) fn key_without_secrets<S: Scenario>(
    key: &[u8],
    context: &Context<'_, Object<S>>,
) -> Option<Vec<u8>> {
    // The previous release would take the new key of a URL with a login for a wrong one.
    if !may_have_secrets(key) || key.contains(&b'@') && !context.all_have(Capability::NewSections) {
        return None;
    }
    let id = str::from_utf8(key).ok().filter(|id| has_secrets(id))?;
    let hidden = key_of::<S>(id);
    // Otherwise, the record would be forwarded forever.
    (!has_secrets(&hidden)).then(|| hidden.into_owned().into_bytes())
}

/// Checks the key of a command. Returns `true` if the command will be processed under another key. A command that
/// `expects_version` stays with a URL that shows its query, because the object without the query has versions of its own.
pub(crate) fn is_for_another_key<S: Scenario>(
    key: &[u8],
    object_id: &str,
    expects_version: bool,
    context: &mut Context<'_, Object<S>>,
) -> Result<bool, Failure> {
    same_key::<S>(key, object_id)?;
    if context.objects.entry(key)?.get().is_some() {
        return Ok(false);
    }
    let hidden = key_without_secrets(key, context).filter(|_| !expects_version);
    let other = hidden.or_else(|| other_spelling::<S>(key, object_id));
    let is_other = other.is_some();
    if let Some(other) = other {
        context.process_under(other);
    }
    Ok(is_other)
}

/// Returns the canonical spelling of an object id if `key` has another spelling. Call this only if no object is stored
/// under `key`, because an existing object keeps its key.
pub(crate) fn other_spelling<S: Scenario>(key: &[u8], object_id: &str) -> Option<Vec<u8>> {
    let canonical = S::canonical(object_id);
    // The canonical spelling must be its own canonical spelling. Otherwise, the record would be forwarded forever.
    let is_final = canonical.as_bytes() != key && S::canonical(&canonical) == canonical;
    let is_other = is_final && key_of::<S>(object_id).as_bytes() != key;
    is_other.then(|| canonical.into_owned().into_bytes())
}
