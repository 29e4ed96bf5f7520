//! Selects objects by their ids, for all lists.

use common::schema::pattern::{ObjectPatterns, host_of};

use super::{ObjectError, ObjectResult};

/// The parameters `match` and `search`. The default selects all objects.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdFilter {
    pattern: Option<(String, Box<ObjectPatterns>)>,
    /// In lower case.
    search: Option<String>,
}

impl IdFilter {
    pub(crate) fn parse(pattern: Option<String>, search: Option<String>) -> ObjectResult<Self> {
        let compiled = pattern
            .as_ref()
            .map(|text| ObjectPatterns::new([text]))
            .transpose();
        let compiled = compiled.map_err(|why| ObjectError::Malformed(format!("match: {why}")))?;
        Ok(Self {
            pattern: pattern.zip(compiled.map(Box::new)),
            search: search.map(|text| text.trim().to_lowercase()),
        })
    }

    pub(crate) fn has(&self, object_id: &str) -> bool {
        self.search
            .as_ref()
            .is_none_or(|text| contains_text(object_id, text))
            && self
                .pattern
                .as_ref()
                .is_none_or(|(_, group)| group.matches(object_id))
    }

    /// The parameters of the same filter, for a request to another instance.
    pub(super) fn parameters(&self) -> impl Iterator<Item = (&str, &String)> {
        let pattern = self.pattern.iter().map(|(text, _)| ("match", text));
        pattern.chain(self.search.iter().map(|text| ("search", text)))
    }
}

/// Is `text`, in lower case, a part of the id or of its host name in Unicode?
fn contains_text(object_id: &str, text: &str) -> bool {
    object_id.to_lowercase().contains(text)
        || object_id.contains("xn--") && host_of(object_id).is_some_and(|host| host.contains(text))
}
