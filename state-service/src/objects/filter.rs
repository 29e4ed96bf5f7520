//! Selects objects by their ids or by a field, for all lists.

use common::schema::{
    field_filter::FieldFilter,
    pattern::{ObjectPatterns, host_of},
};

use super::{ObjectError, ObjectResult, scenario::AnyScenario};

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

/// The parameter `field`. The default selects all objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StateFilter(Option<Box<FieldFilter>>);

impl StateFilter {
    /// The fields of a rule file are known, so a misspelt name is an error instead of an empty list.
    pub(crate) fn parse(scenario: &dyn AnyScenario, text: Option<&str>) -> ObjectResult<Self> {
        let Some(text) = text else {
            return Ok(Self::default());
        };
        let malformed = |why| ObjectError::Malformed(format!("field={text}: {why}"));
        let filter: FieldFilter = text.parse().map_err(malformed)?;
        let known = scenario.report_fields();
        if scenario.rule_file().is_none() || known.contains(&&*filter.name) {
            return Ok(Self(Some(Box::new(filter))));
        }
        Err(malformed(match known {
            [] => "the states of this rule file have no fields".to_owned(),
            _ => format!(
                "a state has no such field; choose one of {}",
                known.join(", ")
            ),
        }))
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// A row is decoded only if a filter is set. The error says why it is damaged.
    pub(super) fn has_row(
        &self,
        scenario: &dyn AnyScenario,
        id: &str,
        row: &[u8],
    ) -> Result<bool, String> {
        let Some(filter) = &self.0 else {
            return Ok(true);
        };
        let fields = scenario.field(id, row, &filter.name)?;
        Ok(fields.is_some_and(|fields| filter.matches(&fields)))
    }

    /// The parameter of the same filter, for a request to another instance.
    pub(super) fn parameter(&self) -> Option<(&str, String)> {
        self.0.as_ref().map(|filter| ("field", filter.to_string()))
    }
}
