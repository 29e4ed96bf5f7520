//! Reads text files in the encodings that editors use: UTF-8 with or without a byte-order mark, and UTF-16, which some
//! Windows programs write. Also makes texts from outside safe to print.

use std::{io, path::Path};

/// Returns the content of a text file.
///
/// # Errors
/// The file cannot be read, or its encoding is neither UTF-8 nor UTF-16. The error names the first line that is not
/// UTF-8.
pub fn read(path: &Path) -> io::Result<String> {
    decode(std::fs::read(path)?).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

/// Replaces the characters of a text from outside that control a terminal, break a line, or change its direction.
#[must_use]
pub fn printable(text: &str) -> String {
    let is_harmful = |c: char| {
        c.is_control()
            || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    text.replace(is_harmful, "\u{fffd}")
}

/// Do these first bytes of a file belong to a text in UTF-16?
#[must_use]
pub fn is_utf16(start: &[u8]) -> bool {
    // If there is no byte-order mark, one of the first two bytes is 0, because nearly all texts begin with an ASCII
    // character.
    matches!(
        start,
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=255, ..] | [1..=255, 0, ..]
    )
}

/// Decodes a text in UTF-8 or UTF-16, and removes its byte-order mark.
///
/// # Errors
/// Returns a sentence that says what is wrong and what to do.
pub fn decode(bytes: Vec<u8>) -> Result<String, String> {
    let text = match bytes.as_slice() {
        start if !is_utf16(start) => String::from_utf8(bytes).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = valid.iter().filter(|byte| **byte == b'\n').count() + 1;
            format!("line {line} is not UTF-8: save the file as UTF-8")
        })?,
        [0xfe, ..] | [0, ..] => utf16(&bytes, u16::from_be_bytes)?,
        _ => utf16(&bytes, u16::from_le_bytes)?,
    };
    Ok(match text.strip_prefix('\u{feff}') {
        Some(rest) => rest.to_owned(),
        None => text,
    })
}

pub(crate) fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (units, rest) = bytes.as_chunks();
    let units: Vec<u16> = units.iter().copied().map(unit).collect();
    let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
    text.ok_or_else(|| "it is damaged UTF-16: save the file as UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_programs_write() {
        let text = "name = \"Zürich\"\r\n";
        let units = || text.encode_utf16();
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", little.as_slice()].concat(),
            [b"\xfe\xff", big.as_slice()].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(bytes.clone()).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
        assert_eq!(decode(b"a".to_vec()).as_deref(), Ok("a"));
    }

    #[test]
    fn only_harmful_characters_are_replaced() {
        let shown = printable("\u{1b}[31m\u{9b}\n\u{202e}\u{2066}\u{200f}");
        assert_eq!(shown.replace('\u{fffd}', "?"), "?[31m?????");
        assert_eq!(
            printable("Zürich שלום 👩\u{200d}💻"),
            "Zürich שלום 👩\u{200d}💻"
        );
    }

    #[test]
    fn names_the_line_in_another_encoding() {
        let error = decode(b"a = 1\nb = \"Z\xfcrich\"\n".to_vec()).unwrap_err();
        assert!(error.starts_with("line 2 is not UTF-8"), "{error}");
        let error = decode(b"\xff\xfea\0b".to_vec()).unwrap_err();
        assert!(error.contains("UTF-16"), "{error}");
    }
}
