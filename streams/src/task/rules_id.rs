//! Identifies the settings that decide about the outputs of a processor.

/// Each commit stores both fingerprints. 0 means that one is not known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RulesId {
    /// The fingerprint of the flags and the file as they were written. The rules are archived under it.
    pub spelling: u64,
    /// Of the parsed values. It may change with the release.
    pub meaning: u64,
}

impl RulesId {
    /// Joins both fingerprints.
    #[must_use]
    pub fn new(spelling: u64, meaning: u64) -> Self {
        Self { spelling, meaning }
    }

    /// The default stands for unknown rules.
    #[must_use]
    pub fn is_known(self) -> bool {
        self != Self::default()
    }

    /// One equal fingerprint is enough. `None` if the two have no kind of fingerprint in common.
    #[must_use]
    pub fn is_same_as(self, other: Self) -> Option<bool> {
        are_equal(self.spelling, other.spelling).max(are_equal(self.meaning, other.meaning))
    }
}

/// `None` if one of the hashes is unknown, which is stored as 0.
fn are_equal(own: u64, other: u64) -> Option<bool> {
    (own != 0 && other != 0).then_some(own == other)
}

#[test]
fn rules_are_the_same_if_their_spelling_or_their_meaning_is() {
    for (spelling, meaning, is_same) in [
        (1, 0, Some(true)),
        (1, 9, Some(true)),
        (9, 2, Some(true)),
        (0, 2, Some(true)),
        (9, 0, Some(false)),
        (0, 9, Some(false)),
        (9, 9, Some(false)),
        (0, 0, None),
    ] {
        let other = RulesId::new(spelling, meaning);
        assert_eq!(RulesId::new(1, 2).is_same_as(other), is_same, "{other:?}");
    }
}
