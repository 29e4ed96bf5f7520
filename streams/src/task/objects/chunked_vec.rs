//! A vector that is stored in chunks: it grows without copying, and frees memory while it shrinks.

use std::ops::{Index, IndexMut};

/// Maximum size of a chunk, in bytes. mimalloc rounds a larger allocation up to a multiple of this size.
const CHUNK_BYTES: usize = 64 << 10;

/// A vector in chunks of equal size. All chunks except the last are full.
#[derive(Debug)]
pub(super) struct ChunkedVec<T> {
    chunks: Vec<Vec<T>>,
    len: u32,
}

impl<T> ChunkedVec<T> {
    /// Number of elements in a chunk.
    const CHUNK: usize = match CHUNK_BYTES / size_of::<T>() {
        0 => 1,
        elements => elements,
    };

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
        let (chunk, offset) = Self::at(self.len);
        if offset == 0 {
            self.chunks.push(Vec::with_capacity(Self::CHUNK));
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

    /// Returns the number of the chunk that has the element, and the element's index in that chunk.
    fn at(index: u32) -> (usize, usize) {
        (index as usize / Self::CHUNK, index as usize % Self::CHUNK)
    }
}

impl<T> Index<u32> for ChunkedVec<T> {
    type Output = T;

    fn index(&self, index: u32) -> &T {
        let (chunk, offset) = Self::at(index);
        &self.chunks[chunk][offset]
    }
}

impl<T> IndexMut<u32> for ChunkedVec<T> {
    fn index_mut(&mut self, index: u32) -> &mut T {
        let (chunk, offset) = Self::at(index);
        &mut self.chunks[chunk][offset]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CHUNK: usize = ChunkedVec::<usize>::CHUNK;

    #[test]
    fn a_chunk_fills_a_block_of_the_allocator() {
        fn assert_fills<const SIZE: usize>() {
            let mut entries = ChunkedVec::new();
            entries.push([0_u8; SIZE]);
            let bytes = entries.chunks[0].capacity() * SIZE;
            assert!(
                bytes <= 64 << 10 && bytes + SIZE > 64 << 10,
                "{SIZE}: {bytes}"
            );
        }
        assert_fills::<288>();
        assert_fills::<256>();
        assert_fills::<40>();
        assert_eq!(ChunkedVec::<[u8; 100_000]>::CHUNK, 1);
    }

    proptest! {
        #[test]
        fn behaves_like_a_vec(steps in proptest::collection::vec(any::<Option<u16>>(), 0..200)) {
            let (mut entries, mut list) = (ChunkedVec::new(), Vec::new());
            // Start with an almost full chunk, so that the steps below cross its border in both directions.
            for number in 0..CHUNK - 2 {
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
                prop_assert_eq!(entries.chunks.len(), list.len().div_ceil(CHUNK));
            }
            for (index, number) in (0..).zip(&list) {
                prop_assert_eq!(&entries[index], number);
            }
        }
    }
}
