//! Cuts a log into chunks that can be read independently: one after another in little memory, or on several cores. No cut goes through a JSON value.

use std::io::{self, ErrorKind, Read};

use super::values::BatchValues;

/// The usual size of a chunk, in bytes.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of a line or a JSON value in a file, in bytes. A hook has this limit for its body.
const MAX_VALUE_BYTES: usize = 16 << 20;

/// A part of a log that has only whole lines and JSON values.
pub struct Chunk {
    /// Its bytes.
    pub text: Vec<u8>,
    /// The number of its first line. A file begins with 1.
    pub line: u64,
}

/// Reads a log chunk by chunk.
pub struct Chunks<R> {
    from: R,
    chunk_bytes: usize,
    max_value_bytes: usize,
    /// What has been read, and belongs to no chunk yet.
    rest: Vec<u8>,
    /// The number of the line in which `rest` begins.
    pub line: u64,
    /// Did the last cut go through an array?
    is_in_array: bool,
    /// Do lines end with a carriage return alone? The first bytes decide.
    has_bare_returns: Option<bool>,
    /// Set when reading has ended. An error is returned after the text before it.
    end: Option<io::Result<()>>,
}

impl<R: Read> Chunks<R> {
    /// Chunks will have about `chunk_bytes`.
    pub fn new(from: R, chunk_bytes: usize) -> Self {
        Self {
            from,
            chunk_bytes,
            max_value_bytes: MAX_VALUE_BYTES,
            rest: Vec::new(),
            line: 1,
            is_in_array: false,
            has_bare_returns: None,
            end: None,
        }
    }

    pub(crate) fn with_max_value_bytes(mut self, bytes: usize) -> Self {
        self.max_value_bytes = bytes;
        self
    }

    /// The next chunk; `None` at the end of the log.
    pub fn next_chunk(&mut self) -> io::Result<Option<Chunk>> {
        while self.end.is_none() {
            self.read_more();
            self.replace_bare_returns();
            if self.end.is_none()
                && let Some(length) = self.last_cut()
            {
                return Ok(Some(self.take(length)));
            }
            if self.rest.len() > self.max_value_bytes {
                let why = format!(
                    "a line or a JSON value has more than {} MiB: put each event on a line of its own",
                    self.max_value_bytes >> 20
                );
                self.rest.clear();
                self.end = Some(Err(io::Error::new(ErrorKind::InvalidData, why)));
            }
        }
        if !self.rest.is_empty() {
            self.is_in_array = false;
            return Ok(Some(self.take(self.rest.len())));
        }
        self.end.replace(Ok(())).transpose().map(|_| None)
    }

    /// The amount doubles while no cut is found, so that the searches for one take linear time.
    fn read_more(&mut self) {
        let wanted = self.chunk_bytes.max(self.rest.len());
        self.rest.reserve(wanted);
        match (&mut self.from)
            .take(wanted as u64)
            .read_to_end(&mut self.rest)
        {
            Ok(length) if length == wanted => {}
            ended => self.end = Some(ended.map(drop)),
        }
    }

    fn replace_bare_returns(&mut self) {
        // The last byte can be the first half of a line break of Windows.
        let text = &self.rest[..self.rest.len().saturating_sub(1)];
        if self.has_bare_returns.is_none() && memchr::memchr2(b'\r', b'\n', text).is_some() {
            self.has_bare_returns = Some(!self.rest.contains(&b'\n'));
        }
        if self.has_bare_returns == Some(true) {
            for byte in self.rest.iter_mut().filter(|byte| **byte == b'\r') {
                *byte = b'\n';
            }
        }
    }

    /// The length of the longest beginning of `rest` that has only whole lines and values.
    fn last_cut(&mut self) -> Option<usize> {
        let text = &self.rest[..];
        let mut line_ends = memchr::memrchr_iter(b'\n', text);
        if let Some(end) = line_ends.find(|end| is_outside_of_json(text, *end)) {
            self.is_in_array = false;
            return Some(end + 1);
        }
        // The values are joined, or are the elements of an array.
        let mut values = BatchValues::new(text, true);
        let mut cut = None;
        while let Some(place) = values.next().filter(|_| !values.has_met_damage()) {
            if place.end < text.len() {
                cut = Some((place.end, values.is_in_array()));
            }
        }
        let (length, is_in_array) = cut?;
        self.is_in_array = is_in_array;
        Some(length)
    }

    fn take(&mut self, length: usize) -> Chunk {
        let mut rest = Vec::with_capacity(2 * self.chunk_bytes);
        if self.is_in_array {
            rest.push(b'[');
        }
        rest.extend_from_slice(&self.rest[length..]);
        let mut text = std::mem::replace(&mut self.rest, rest);
        text.truncate(length);
        let line = self.line;
        self.line += count_lines(&text);
        Chunk { text, line }
    }
}

/// The number of line breaks in `text`.
pub fn count_lines(text: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', text).count() as u64
}

/// Within JSON, a line break always has punctuation before it or after it.
fn is_outside_of_json(text: &[u8], line_end: usize) -> bool {
    let before = &text[..line_end];
    // Of several line breaks in a row, only the first is looked at.
    let Some(last) = before
        .strip_suffix(b"\r")
        .unwrap_or(before)
        .last()
        .filter(|last| **last != b'\n')
    else {
        return false;
    };
    let last = before.trim_ascii_end().last().unwrap_or(last);
    let next = text[line_end..].trim_ascii_start().first();
    !b"{[,:".contains(last) && next.is_some_and(|next| !b"}],:".contains(next))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    /// Each value with the number of its line.
    fn values(text: &[u8], first_line: u64) -> Vec<(u64, String)> {
        let places = BatchValues::new(text, true);
        let numbered = places.map(|place| {
            let line = first_line + count_lines(&text[..place.start]);
            (line, String::from_utf8_lossy(&text[place]).into_owned())
        });
        numbered.collect()
    }

    const PARTS: [&str; 7] = [
        "{\"a\":\"}{\\\"\"}\n",
        "{\"a\":{}}",
        "{\r\n  \"a\": [\r\n    {},\r\n\r\n    {}\r\n  ]\r\n}\r\n",
        "{\n\"a\":\n{\n}\n}\n\n",
        "[\n {\"a\": 1},\n {\"b\":\n [2]}, {}\n]\n",
        "192.0.2.1 - - [31/Jan/2026:12:00:00 +0000] \"GET /a,b HTTP/1.1\" 200 1\n",
        "[31/Jan/2026] text that ends with,\n",
    ];

    proptest! {
        #[test]
        fn the_chunks_have_the_values_of_the_whole_text(parts in vec(select(&PARTS[..]), 0..12), chunk_bytes in 1..60_usize) {
            let text = parts.concat();
            let mut chunks = Chunks::new(text.as_bytes(), chunk_bytes);
            let mut found = Vec::new();
            while let Some(chunk) = chunks.next_chunk().unwrap() {
                found.extend(values(&chunk.text, chunk.line));
            }
            prop_assert_eq!(found, values(text.as_bytes(), 1));
        }
    }

    #[test]
    fn each_kind_of_line_break_gives_the_same_lines() {
        let sizes = |line_break| (1..12).map(move |chunk_bytes| (line_break, chunk_bytes));
        for (line_break, chunk_bytes) in ["\n", "\r\n", "\r"].into_iter().flat_map(sizes) {
            let text = ["one", "two", "three", ""].join(line_break);
            let mut chunks = Chunks::new(text.as_bytes(), chunk_bytes);
            let mut found = Vec::new();
            while let Some(chunk) = chunks.next_chunk().unwrap() {
                found.extend(values(&chunk.text, chunk.line));
            }
            let lines = found.iter().map(|(line, text)| (*line, text.trim()));
            assert!(
                lines.eq([(1, "one"), (2, "two"), (3, "three")]),
                "{found:?}"
            );
        }
    }

    #[test]
    fn an_endless_line_is_an_error() {
        let mut chunks = Chunks::new((&b"a\nb"[..]).chain(io::repeat(b'b')), CHUNK_BYTES);
        assert_eq!(chunks.next_chunk().unwrap().unwrap().text, b"a\n");
        let error = chunks.next_chunk().err().unwrap();
        assert!(error.to_string().contains("more than 16 MiB") && chunks.line == 2);
    }
}
