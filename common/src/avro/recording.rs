//! Reads recordings: reports as JSON, one on each line. A recording may also be a JSON array, in UTF-16, or compressed with
//! gzip.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read as _};

use flate2::bufread::MultiGzDecoder;
use serde_json::{Map, Value};

use crate::process::text;

/// The lines of a recording, for [`parse_line`].
///
/// # Errors
/// The recording cannot be read, or has a form that is not supported.
pub fn open(
    from: Box<dyn BufRead + Send>,
) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
    Ok(as_lines(from)?.split(b'\n'))
}

/// The fields of the report on a line; `None` if the line is blank.
///
/// # Errors
/// Says what is wrong, and in which column.
pub fn parse_line(line: &[u8]) -> Result<Option<Map<String, Value>>, String> {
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
fn as_lines(mut from: Box<dyn BufRead + Send>) -> io::Result<Box<dyn BufRead + Send>> {
    let invalid = |why: String| io::Error::new(ErrorKind::InvalidData, why);
    match from.fill_buf()? {
        [0x1f, 0x8b, ..] => from = Box::new(BufReader::new(MultiGzDecoder::new(from))),
        [b'P', b'K', 3, 4, ..]
        | [0x28, 0xb5, 0x2f, 0xfd, ..]
        | [0xfd, b'7', b'z', ..]
        | [b'B', b'Z', b'h', ..] => {
            return Err(invalid(
                "it is compressed, but not with gzip: unpack it first".to_owned(),
            ));
        }
        _ => {}
    }
    let mut from = in_utf8(from)?;
    let start = from.fill_buf()?.trim_ascii_start();
    // A line of a log can begin with a bracket, too. It is only a bad line.
    if !start
        .strip_prefix(b"[")
        .is_some_and(|rest| rest.trim_ascii_start().starts_with(b"{"))
    {
        return Ok(from);
    }
    let reports: Vec<Value> = serde_json::from_reader(from)
        .map_err(|e| invalid(format!("it is not a whole JSON array: {e}")))?;
    let lines: String = reports
        .iter()
        .map(|report| report.to_string() + "\n")
        .collect();
    Ok(Box::new(Cursor::new(lines)))
}

/// Removes a byte-order mark, and converts UTF-16 to UTF-8. Windows PowerShell writes UTF-16 when output is redirected
/// to a file.
fn in_utf8(mut from: Box<dyn BufRead + Send>) -> io::Result<Box<dyn BufRead + Send>> {
    const MARK: &[u8] = "\u{feff}".as_bytes();
    let start = from.fill_buf()?;
    if start.starts_with(MARK) {
        from.consume(MARK.len());
    } else if text::is_utf16(start) {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let text =
            text::decode(bytes).map_err(|why| io::Error::new(ErrorKind::InvalidData, why))?;
        return Ok(Box::new(Cursor::new(text)));
    }
    Ok(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<Map<String, Value>>, String> {
        let lines = open(Box::new(Cursor::new(bytes.to_vec()))).map_err(|e| e.to_string())?;
        lines
            .filter_map(|line| parse_line(&line.unwrap()).transpose())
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
}
