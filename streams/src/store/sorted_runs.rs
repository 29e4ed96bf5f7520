//! The second half of an external merge sort: keeps sorted runs in a temporary file, and merges them each time they are read.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BinaryHeap, binary_heap::PeekMut},
    fs::File,
    io::{self, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
};

use serde::{Serialize, de::DeserializeOwned};

/// How much of a run is read at a time, in bytes.
const READ_BYTES: u64 = 32 << 10;

/// Records in the order of their keys. Each key comes before the length of its bytes.
pub struct Run<K> {
    first: Option<K>,
    bytes: Vec<u8>,
}

impl<K: Copy + Serialize> Run<K> {
    /// Encodes records, which must be sorted. They take about `capacity` bytes.
    ///
    /// # Errors
    /// A key cannot be encoded.
    pub fn of<'b>(
        records: impl Iterator<Item = (K, &'b [u8])>,
        capacity: usize,
    ) -> io::Result<Self> {
        let mut first = None;
        let mut bytes = Vec::with_capacity(capacity);
        for (key, record) in records {
            first.get_or_insert(key);
            postcard::to_extend(&(key, record.len()), &mut bytes).map_err(io::Error::other)?;
            bytes.extend_from_slice(record);
        }
        Ok(Self { first, bytes })
    }
}

/// Any number of runs.
pub struct SortedRuns<K> {
    file: Option<File>,
    /// The first key of each run in the file, and its place.
    in_file: Vec<(K, Range<u64>)>,
    in_memory: Option<Run<K>>,
}

impl<K: Copy + Ord + DeserializeOwned> SortedRuns<K> {
    /// Uses the empty `file`. Without one, the first run that is written creates it in the folder for temporary files.
    #[must_use]
    pub fn new(file: Option<File>) -> Self {
        Self {
            file,
            in_file: Vec::new(),
            in_memory: None,
        }
    }

    /// # Errors
    /// The file cannot be written.
    pub fn write(&mut self, run: &Run<K>) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile()?),
        };
        file.write_all(&run.bytes)?;
        let start = self.in_file.last().map_or(0, |(_, place)| place.end);
        let place = start..start + run.bytes.len() as u64;
        self.in_file.extend(run.first.map(|first| (first, place)));
        Ok(())
    }

    /// Adds the last run, which stays in memory.
    pub fn finish(&mut self, run: Run<K>) {
        self.in_memory = Some(run);
    }

    /// Passes all records to `visit`, in the order of their keys. A run takes memory only between its first key and its last.
    ///
    /// # Errors
    /// The file cannot be read, or `visit` has failed.
    pub fn for_each(
        &self,
        mut visit: impl FnMut(K, &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let in_file = self.in_file.iter();
        let in_file = in_file.map(|(first, place)| (*first, Cursor::new(&[], place.clone())));
        let in_memory = self.in_memory.iter();
        let in_memory =
            in_memory.filter_map(|run| Some((run.first?, Cursor::new(&run.bytes, 0..0))));
        let (firsts, mut cursors): (Vec<_>, Vec<_>) = in_file.chain(in_memory).unzip();
        let mut next_keys = BinaryHeap::from_iter(firsts.into_iter().zip(0..).map(Reverse));
        while let Some(mut top) = next_keys.peek_mut() {
            let Reverse((key, run)) = &mut *top;
            let cursor: &mut Cursor<'_> = &mut cursors[*run];
            // A run that has not begun has no current record.
            if let Some(place) = cursor.current.take() {
                visit(*key, &cursor.buffer[place])?;
            }
            match cursor.advance(self.file.as_ref())? {
                Some(next) => *key = next,
                None => drop(PeekMut::pop(top)),
            }
        }
        Ok(())
    }
}

/// Reads one run.
struct Cursor<'r> {
    buffer: Cow<'r, [u8]>,
    /// Where the current record is in the buffer, and where the next one begins.
    current: Option<Range<usize>>,
    next: usize,
    /// The part of the file that is not in the buffer yet.
    unread: Range<u64>,
}

impl<'r> Cursor<'r> {
    fn new(buffer: &'r [u8], unread: Range<u64>) -> Self {
        Self {
            buffer: buffer.into(),
            current: None,
            next: 0,
            unread,
        }
    }

    /// Makes the next record the current one, and returns its key.
    fn advance<K: DeserializeOwned>(&mut self, file: Option<&File>) -> anyhow::Result<Option<K>> {
        loop {
            let head = postcard::take_from_bytes::<(K, usize)>(&self.buffer[self.next..]);
            if let Ok(((key, length), rest)) = head
                && length <= rest.len()
            {
                let start = self.buffer.len() - rest.len();
                self.next = start + length;
                self.current = Some(start..self.next);
                return Ok(Some(key));
            }
            let Some(file) = file.filter(|_| !self.unread.is_empty()) else {
                *self = Self::new(&[], 0..0);
                return Ok(None);
            };
            self.refill(file)?;
        }
    }

    fn refill(&mut self, file: &File) -> anyhow::Result<()> {
        let buffer = self.buffer.to_mut();
        buffer.drain(..std::mem::take(&mut self.next));
        let kept = buffer.len();
        let length = READ_BYTES.min(self.unread.end - self.unread.start);
        buffer.resize(kept + usize::try_from(length)?, 0);
        file.read_exact_at(&mut buffer[kept..], self.unread.start)?;
        self.unread.start += length;
        Ok(())
    }
}
