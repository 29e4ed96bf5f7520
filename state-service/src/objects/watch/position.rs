//! The position of a watcher in the states topic. It is the id of each event, so a watcher can continue at any instance.

use common::kafka::reader::Positions;

/// The next offset of each partition. As text, the offsets are in hexadecimal and separated by dots.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct FeedPosition(Vec<i64>);

impl FeedPosition {
    pub(super) fn of(positions: &Positions) -> Self {
        Self(positions.values().copied().collect())
    }

    /// The next offset of this partition; 0 if the position does not have it.
    pub(super) fn offset(&self, partition: i32) -> i64 {
        let partition = usize::try_from(partition).unwrap_or(usize::MAX);
        self.0.get(partition).copied().unwrap_or_default()
    }

    /// Moves to the offset after the record at `offset`.
    pub(super) fn pass(&mut self, partition: i32, offset: i64) {
        let partition = usize::try_from(partition).unwrap_or(usize::MAX);
        if let Some(next) = self.0.get_mut(partition) {
            *next = offset + 1;
        }
    }

    /// Is this position at or after `other` in every partition?
    pub(crate) fn is_at_least(&self, other: &Self) -> bool {
        self.0.len() == other.0.len() && self.0.iter().zip(&other.0).all(|(a, b)| a >= b)
    }
}

impl std::fmt::Display for FeedPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (partition, offset) in self.0.iter().enumerate() {
            let dot = if partition == 0 { "" } else { "." };
            write!(f, "{dot}{offset:x}")?;
        }
        Ok(())
    }
}

impl std::str::FromStr for FeedPosition {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let offsets = text
            .split('.')
            .map(|offset| i64::from_str_radix(offset, 16));
        let offsets: Result<Vec<_>, _> = offsets.collect();
        match offsets {
            Ok(offsets) if offsets.iter().all(|offset| *offset >= 0) => Ok(Self(offsets)),
            _ => Err(format!("{text:?} is not the id of an event of /v1/watch")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_position_is_read_again() {
        let position = FeedPosition(vec![0, 1_000_000, i64::MAX]);
        assert_eq!(position.to_string(), "0.f4240.7fffffffffffffff");
        assert_eq!(position.to_string().parse(), Ok(position));
        for wrong in ["", "1.", ".", "x", "-1", "1,2", "8000000000000000"] {
            assert!(wrong.parse::<FeedPosition>().is_err(), "{wrong}");
        }
    }
}
