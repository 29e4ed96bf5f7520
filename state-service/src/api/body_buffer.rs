//! The memory that a body arrives in.
//!
//! The allocator keeps freed memory for a while, so a stream of large bodies would take several times what the budget counts.
//! A large body therefore has pages of its own, which return to the kernel as soon as it is dropped.

use std::{io, ops::Deref};

use memmap2::MmapMut;

/// Up to this size, a body is on the heap. That saves its page faults.
const MAX_HEAP_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) enum BodyBuffer {
    Heap(Vec<u8>),
    Mapped { pages: MmapMut, length: usize },
}

impl Default for BodyBuffer {
    fn default() -> Self {
        Self::Heap(Vec::new())
    }
}

impl BodyBuffer {
    pub(super) fn capacity(&self) -> usize {
        match self {
            Self::Heap(bytes) => bytes.capacity(),
            Self::Mapped { pages, .. } => pages.len(),
        }
    }

    /// Moves the content to a buffer with this larger `capacity`. Fails if the kernel has no memory.
    pub(super) fn grow(&mut self, capacity: usize) -> io::Result<()> {
        let mut larger = if capacity <= MAX_HEAP_BYTES {
            Self::Heap(Vec::with_capacity(capacity))
        } else {
            let pages = MmapMut::map_anon(capacity)?;
            Self::Mapped { pages, length: 0 }
        };
        larger.append(self);
        *self = larger;
        Ok(())
    }

    /// The buffer must have the capacity for `chunk`.
    pub(super) fn append(&mut self, chunk: &[u8]) {
        match self {
            Self::Heap(bytes) => bytes.extend_from_slice(chunk),
            Self::Mapped { pages, length } => {
                pages[*length..][..chunk.len()].copy_from_slice(chunk);
                *length += chunk.len();
            }
        }
    }
}

impl Deref for BodyBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Mapped { pages, length } => &pages[..*length],
        }
    }
}

impl AsRef<[u8]> for BodyBuffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_stays_the_same_while_the_buffer_grows_out_of_the_heap() {
        let mut buffer = BodyBuffer::default();
        let mut expected = Vec::new();
        for byte in 0..20 {
            let chunk = vec![byte; 50_001];
            expected.extend_from_slice(&chunk);
            if expected.len() > buffer.capacity() {
                buffer.grow(expected.len().next_power_of_two()).unwrap();
            }
            buffer.append(&chunk);
            assert!(*buffer == *expected, "{byte}");
            let is_mapped = matches!(buffer, BodyBuffer::Mapped { .. });
            assert_eq!(is_mapped, expected.len() > MAX_HEAP_BYTES, "{byte}");
        }
    }

    #[test]
    fn a_buffer_that_cannot_grow_keeps_its_content() {
        let mut buffer = BodyBuffer::Heap(b"{}".to_vec());
        assert!(buffer.grow(usize::MAX / 4).is_err());
        assert_eq!(&*buffer, b"{}");
    }
}
