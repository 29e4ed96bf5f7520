//! Tries one mapping on one line or value.

use crate::{
    mapping::{
        ItemShape, Mapping,
        selectors::{BodyItem, ItemContext},
    },
    split::document::NodeRef,
};

/// A line or a value that may be an item.
#[derive(Clone, Copy)]
pub(super) enum Candidate<'c> {
    Json(NodeRef<'c>),
    Text(&'c str),
}

impl Candidate<'_> {
    /// Calls `read` with the item that `mapping` makes of this; `None` if the mapping does not understand it.
    pub(super) fn with_item<T>(
        self,
        mapping: &Mapping,
        context: ItemContext<'_>,
        read: impl FnOnce(&BodyItem<'_>) -> T,
    ) -> Option<T> {
        let parts;
        let value = match (self, &mapping.format.shape) {
            (Self::Json(value), ItemShape::Json | ItemShape::List(_)) => value,
            (Self::Text(line), ItemShape::Line(patterns)) => {
                parts = patterns.item(line)?;
                parts.get()
            }
            _ => return None,
        };
        let item = BodyItem::new(value, mapping, context);
        let is_complete = mapping.format.require.missing(&item).is_none();
        is_complete.then(|| read(&item))
    }

    pub(super) fn fits(self, mapping: &Mapping, context: ItemContext<'_>) -> bool {
        self.with_item(mapping, context, |_| ()).is_some()
    }

    pub(super) fn is_message_of(self, mapping: &Mapping, context: ItemContext<'_>) -> bool {
        let messages = &mapping.format.messages;
        match self {
            Self::Json(value) => {
                messages.json.holds(&BodyItem::new(value, mapping, context)) == Ok(true)
            }
            Self::Text(line) => messages.line.matches(line),
        }
    }
}
