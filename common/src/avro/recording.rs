//! Reads recordings: reports as JSON, one on each line. A recording may also be a JSON array, in UTF-16, or compressed with
//! gzip.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use serde_json::{Map, Value};

use crate::process::text::{self, Input};

/// Maximum length of a report as JSON. That is twice the size of the largest record that Kafka accepts by default.
const MAX_LINE_BYTES: usize = 2 << 20;

/// The lines of a recording, for [`parse_line`]. Only one is in memory at a time, and a line that is too long for
/// [`parse_line`] is truncated.
///
/// # Errors
/// The recording cannot be read, or has a form that is not supported.
pub fn open(
    from: Box<dyn BufRead + Send>,
) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
    let mut from = as_lines(from)?;
    let mut is_truncated = false;
    let mut next = move || {
        if is_truncated {
            from.skip_until(b'\n')?;
        }
        let mut line = Vec::new();
        let length = (&mut from)
            .take(MAX_LINE_BYTES as u64 + 1)
            .read_until(b'\n', &mut line)?;
        line.pop_if(|last| *last == b'\n');
        is_truncated = line.len() > MAX_LINE_BYTES;
        Ok((length > 0).then_some(line))
    };
    Ok(std::iter::from_fn(move || next().transpose()))
}

/// The fields of the report on a line; `None` if the line is blank.
///
/// # Errors
/// Says what is wrong, and in which column.
pub fn parse_line(line: &[u8]) -> Result<Option<Map<String, Value>>, String> {
    if line.len() > MAX_LINE_BYTES {
        return Err(format!(
            "longer than {MAX_LINE_BYTES} bytes: each line must have one report"
        ));
    }
    // Refuse other encodings than UTF-8: guessing could change the names of sites.
    let line = str::from_utf8(line).map_err(|_| "not UTF-8: save the file as UTF-8")?;
    // Files that were joined can have a byte-order mark at the beginning of each part.
    let line = line.trim_start_matches('\u{feff}');
    match line.trim_start().chars().next() {
        None => Ok(None),
        // The line number in the error is always 1, because serde_json gets a single line.
        Some('{') => serde_json::from_str(line)
            .map_err(|e| e.to_string().replace(" at line 1 column", " at column")),
        Some(_) => Err("not a JSON object: each line must have one".to_owned()),
    }
}

/// Makes lines of JSON in UTF-8 from a recording in any form.
fn as_lines(from: Input<'static>) -> io::Result<Input<'static>> {
    let mut from = text::stream(from)?;
    let start = from.fill_buf()?.trim_ascii_start();
    // A line of a log can begin with a bracket, too. It is only a bad line.
    if !start
        .strip_prefix(b"[")
        .is_some_and(|rest| rest.trim_ascii_start().starts_with(b"{"))
    {
        return Ok(from);
    }
    from.skip_until(b'[')?;
    Ok(Box::new(BufReader::new(ArrayAsLines {
        from,
        depth: 1,
        in_string: false,
        is_escaped: false,
    })))
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

/// Puts each element of a JSON array on a line of its own. `from` begins after the opening bracket.
struct ArrayAsLines {
    from: Input<'static>,
    /// Number of open brackets and braces.
    depth: u64,
    in_string: bool,
    is_escaped: bool,
}

impl Read for ArrayAsLines {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.from.read(buffer)?;
        if length == 0 && self.depth > 0 {
            return Err(invalid("it is not a whole JSON array: the end is missing"));
        }
        for byte in &mut buffer[..length] {
            match *byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.in_string => self.is_escaped = true,
                _ if self.in_string => self.in_string = *byte != b'"',
                _ if byte.is_ascii_whitespace() => *byte = b' ',
                _ if self.depth == 0 => return Err(invalid("there is text after the JSON array")),
                b'"' => self.in_string = true,
                b',' if self.depth == 1 => *byte = b'\n',
                b']' if self.depth == 1 => (self.depth, *byte) = (0, b' '),
                b'[' | b'{' => self.depth += 1,
                b']' | b'}' => self.depth -= 1,
                _ => {}
            }
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<Map<String, Value>>, String> {
        let lines = open(Box::new(Cursor::new(bytes.to_vec()))).map_err(|e| e.to_string())?;
        lines
            .filter_map(|line| {
                line.map_err(|e| e.to_string())
                    .and_then(|line| parse_line(&line))
                    .transpose()
            })
            .collect()
    }

    #[test]
    fn recordings_of_other_programs_are_read_or_refused() {
        let plain = "{\"object_id\": \"zürich.example\"}\n\n{\"object_id\": \"b\"}\n";
        let expected = read(plain.as_bytes()).unwrap();
        assert_eq!(expected[0]["object_id"], "zürich.example");
        assert_eq!(expected.len(), 2);
        let marked = format!("\u{feff}{plain}").replace("\n\n", "\r\n\u{feff}");
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let array = format!(" [\n{}]", plain.replace("\n\n", ",\n"));
        let mut gzip = Vec::new();
        let mut encoder = flate2::read::GzEncoder::new(&utf16[..], flate2::Compression::fast());
        encoder.read_to_end(&mut gzip).unwrap();
        for bytes in [marked.as_bytes(), &utf16, array.as_bytes(), &gzip] {
            assert_eq!(read(bytes).as_ref(), Ok(&expected));
        }
        for (refused, why) in [
            (&array.as_bytes()[..20], "not a whole JSON array"),
            (b"PK\x03\x04", "unpack it first"),
            (b"{\"object_id\": \"z\xfcrich.example\"}", "not UTF-8"),
            (b"[INFO] started", "not a JSON object"),
            (b"{\"a\" 1}", "at column 6"),
        ] {
            let error = read(refused).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn a_long_line_is_refused_in_each_form_and_the_next_one_is_read() {
        let long = format!("{{\"a\": \"{}\"}}", "€".repeat(MAX_LINE_BYTES / 2));
        let (plain, array) = (format!("{long}\n{{}}"), format!("[{long}, {{}}]"));
        let marked = format!("\u{feff}{plain}");
        let utf16 = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [plain.into_bytes(), array.into_bytes(), utf16] {
            let lines: Vec<_> = open(Box::new(Cursor::new(bytes)))
                .unwrap()
                .flatten()
                .collect();
            assert_eq!((lines.len(), lines[0].len()), (2, MAX_LINE_BYTES + 1));
            assert!(parse_line(&lines[0]).unwrap_err().contains("longer than"));
            assert_eq!(parse_line(&lines[1]), Ok(Some(Map::new())));
        }
    }

    #[test]
    fn brackets_in_texts_and_surrogate_pairs_survive() {
        let report =
            serde_json::json!({"a": "\\\"],}\n\\", "b": [{}, [1, 2]], "c": "x😀".repeat(5_000)});
        let array = format!("\u{feff}[{report:#},\r\n{report}]\n");
        let utf16: Vec<u8> = array.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(
            read(&utf16),
            Ok(vec![report.as_object().unwrap().clone(); 2])
        );
    }
}
