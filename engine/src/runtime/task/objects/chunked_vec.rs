//! A vector that is stored in chunks: it grows without copying, and frees memory while it shrinks.

use std::ops::{Index, IndexMut};

/// Number of elements in a chunk.
const CHUNK: u32 = 256;

/// A vector in chunks of [`CHUNK`] elements. All chunks except the last are full.
#[derive(Debug)]
pub(super) struct ChunkedVec<T> {
    chunks: Vec<Vec<T>>,
    len: u32,
}

impl<T> ChunkedVec<T> {
    pub(super) fn new() -> Self {
        Self {
            chunks: Vec::new(),
            len: 0,
        }
    }

    pub(super) fn len(&self) -> u32 {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn push(&mut self, entry: T) {
        let (chunk, offset) = at(self.len);
        if offset == 0 {
            self.chunks.push(Vec::with_capacity(CHUNK as usize));
        }
        self.chunks[chunk].push(entry);
        self.len += 1;
    }

    /// Removes the element at `index` and puts the last element there.
    pub(super) fn swap_remove(&mut self, index: u32) -> Option<T> {
        let chunk = self.chunks.last_mut()?;
        let mut entry = chunk.pop()?;
        if chunk.is_empty() {
            self.chunks.pop();
        }
        self.len -= 1;
        if index < self.len {
            std::mem::swap(&mut self[index], &mut entry);
        }
        Some(entry)
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new();
    }
}

impl<T> Index<u32> for ChunkedVec<T> {
    type Output = T;

    fn index(&self, index: u32) -> &T {
        let (chunk, offset) = at(index);
        &self.chunks[chunk][offset]
    }
}

impl<T> IndexMut<u32> for ChunkedVec<T> {
    fn index_mut(&mut self, index: u32) -> &mut T {
        let (chunk, offset) = at(index);
        &mut self.chunks[chunk][offset]
    }
}

/// Returns the number of the chunk that has the element, and the element's index in that chunk.
fn at(index: u32) -> (usize, usize) {
    ((index / CHUNK) as usize, (index % CHUNK) as usize)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_vec(steps in proptest::collection::vec(any::<Option<u16>>(), 0..3 * CHUNK as usize)) {
            let (mut entries, mut list) = (ChunkedVec::new(), Vec::new());
            // Start with a partly filled chunk, so that the steps below cross chunk borders in both directions.
            for number in 0..156 {
                entries.push(number);
                list.push(number);
            }
            for (number, step) in steps.into_iter().enumerate() {
                match step {
                    Some(index) if !list.is_empty() => {
                        let index = usize::from(index) % list.len();
                        let removed = entries.swap_remove(u32::try_from(index).unwrap());
                        prop_assert_eq!(removed, Some(list.swap_remove(index)));
                    }
                    _ => {
                        entries.push(number);
                        list.push(number);
                    }
                }
                prop_assert_eq!(entries.len() as usize, list.len());
                prop_assert_eq!(entries.chunks.len(), list.len().div_ceil(CHUNK as usize));
            }
            for (index, number) in (0..).zip(&list) {
                prop_assert_eq!(&entries[index], number);
            }
        }
    }
}
