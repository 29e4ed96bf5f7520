//! The parts of a JSON value that a mapping reads. The parser skips the rest, which is most of a sensor's record.

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReadPaths {
    All,
    /// Of an object, only these fields. Any other value is read whole.
    Fields(Vec<(String, Self)>),
}

impl ReadPaths {
    pub(crate) const NONE: Self = Self::Fields(Vec::new());

    /// Adds the whole value at this path.
    pub(crate) fn add(&mut self, path: &[String]) {
        let Some((name, rest)) = path.split_first() else {
            *self = Self::All;
            return;
        };
        let Self::Fields(fields) = self else {
            return;
        };
        let known = fields.iter().position(|(known, _)| known == name);
        let index = known.unwrap_or_else(|| {
            fields.push((name.clone(), Self::NONE));
            fields.len() - 1
        });
        fields[index].1.add(rest);
    }

    /// What is read of the field with this name; `None` if nothing is.
    #[inline]
    pub(super) fn of_field(&self, name: &str) -> Option<&Self> {
        let Self::Fields(fields) = self else {
            return Some(self);
        };
        let field = fields.iter().find(|(known, _)| known == name);
        field.map(|(_, paths)| paths)
    }
}
