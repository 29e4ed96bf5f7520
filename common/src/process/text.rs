//! Turns bytes into text, and makes text from outside safe to print.
//!
//! A byte-order mark selects UTF-8 or UTF-16, and is removed. Text without one is UTF-8.

use std::{
    borrow::Cow,
    io::{self, BufRead, BufReader, Read as _},
    path::Path,
};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;

/// The buffer size for a stream that is unpacked or transcoded, in bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// A stream of bytes.
pub type Input<'r> = Box<dyn BufRead + Send + 'r>;

/// Returns the content of a text file.
///
/// # Errors
/// The file cannot be read, or [`decode`] rejects it.
pub fn read(path: &Path) -> io::Result<String> {
    decode(std::fs::read(path)?).map_err(invalid)
}

/// Decodes a text in which each character matters, such as a configuration file.
///
/// # Errors
/// Names the first line that cannot be decoded, and says what to do.
pub fn decode(bytes: Vec<u8>) -> Result<String, String> {
    let (text, encoding, has_bad_bytes) = UTF_8.decode(&bytes);
    reject_unmarked_utf16(text.as_bytes())?;
    if has_bad_bytes {
        let before = text.split(char::REPLACEMENT_CHARACTER).next();
        let line = before.unwrap_or_default().split('\n').count();
        let name = encoding.name();
        return Err(format!("line {line} is not {name}: save the file as UTF-8"));
    }
    Ok(text.into_owned())
}

/// Decodes a text in which a bad byte must not cost the other lines, such as a log. Each bad byte becomes U+FFFD. Valid
/// UTF-8 is not copied.
///
/// `charset` is what the sender has declared, such as `windows-1252`. It applies only to bytes that are not valid UTF-8,
/// because many HTTP clients declare ISO-8859-1 and send UTF-8.
///
/// # Errors
/// The bytes are UTF-16 without a byte-order mark.
pub fn decode_lossy<'b>(bytes: &'b [u8], charset: Option<&str>) -> Result<Cow<'b, str>, String> {
    reject_unmarked_utf16(bytes)?;
    if let Ok(text) = str::from_utf8(bytes) {
        return Ok(text.strip_prefix('\u{feff}').unwrap_or(text).into());
    }
    let declared = charset.and_then(|name| Encoding::for_label(name.as_bytes()));
    let encoding = declared.filter(|declared| declared.is_single_byte());
    // `Encoding::decode` can allocate twice the memory that the text needs.
    let mut text = String::with_capacity(lossy_length(bytes));
    DecodeReaderBytesBuilder::new()
        .encoding(encoding.or(Some(UTF_8)))
        .bom_override(true)
        .build(bytes)
        .read_to_string(&mut text)
        .map_err(|error| error.to_string())?;
    Ok(text.into())
}

/// The maximum length of `bytes` as UTF-8, if each bad byte is replaced by a character of up to three bytes.
#[must_use]
pub fn lossy_length(bytes: &[u8]) -> usize {
    let bad_bytes: usize = bytes.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
    bytes.len() + 2 * bad_bytes
}

/// Streams the text of a large file as UTF-8, and unpacks gzip. Bytes that are not valid UTF-8 are passed on, so that the
/// caller can reject a single line. In UTF-16, a bad character becomes U+FFFD.
///
/// # Errors
/// The stream cannot be read, has another compression than gzip, or is UTF-16 without a byte-order mark.
pub fn stream(from: Input<'_>) -> io::Result<Input<'_>> {
    // Amazon Data Firehose compresses the compressed records of CloudWatch again.
    let mut from = unpacked(unpacked(from)?)?;
    if Encoding::for_bom(from.fill_buf()?).is_some() {
        let decoder = DecodeReaderBytesBuilder::new()
            .utf8_passthru(true)
            .strip_bom(true)
            .build(from);
        from = Box::new(BufReader::with_capacity(BUFFER_BYTES, decoder));
    }
    reject_unmarked_utf16(from.fill_buf()?).map_err(invalid)?;
    Ok(from)
}

fn unpacked(mut from: Input<'_>) -> io::Result<Input<'_>> {
    match from.fill_buf()? {
        start if is_gzip(start) => {
            let decoder = MultiGzDecoder::new(from);
            Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, decoder)))
        }
        [b'P', b'K', 3, 4, ..]
        | [0x28, 0xb5, 0x2f, 0xfd, ..]
        | [0xfd, b'7', b'z', ..]
        | [b'B', b'Z', b'h', ..] => Err(invalid(
            "it is compressed, but not with gzip: unpack it first".to_owned(),
        )),
        _ => Ok(from),
    }
}

/// Do these bytes begin with the magic number of gzip?
#[must_use]
pub fn is_gzip(start: &[u8]) -> bool {
    start.starts_with(&[0x1f, 0x8b])
}

/// Do these bytes begin with a byte-order mark of UTF-16?
#[must_use]
pub fn is_utf16(start: &[u8]) -> bool {
    Encoding::for_bom(start).is_some_and(|(encoding, _)| encoding != UTF_8)
}

/// ASCII text in UTF-16 is also valid UTF-8, so without this check, a parser would report a misleading syntax error.
fn reject_unmarked_utf16(start: &[u8]) -> Result<(), String> {
    match start {
        [0, 1..=255, 0, 1..=255, ..] | [1..=255, 0, 1..=255, 0, ..] => Err(
            "every second byte is zero, as in UTF-16 without a byte-order mark: convert it to UTF-8"
                .to_owned(),
        ),
        _ => Ok(()),
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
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

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name = \"Zürich 😀\"\r\n";

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    fn streamed(bytes: &[u8]) -> Result<Vec<u8>, String> {
        let mut text = Vec::new();
        let read = stream(Box::new(bytes)).and_then(|mut from| from.read_to_end(&mut text));
        read.map_err(|error| error.to_string())?;
        Ok(text)
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let marked = format!("\u{feff}{TEXT}");
        for (bytes, text) in [
            (Vec::new(), ""),
            (b"a".to_vec(), "a"),
            (TEXT.into(), TEXT),
            (marked.clone().into(), TEXT),
            (utf16(&marked, u16::to_le_bytes), TEXT),
            (utf16(&marked, u16::to_be_bytes), TEXT),
        ] {
            assert_eq!(decode(bytes.clone()).as_deref(), Ok(text), "{bytes:?}");
            assert_eq!(decode_lossy(&bytes, Some("latin1")).as_deref(), Ok(text));
            assert_eq!(streamed(&bytes), Ok(text.into()));
        }
    }

    #[test]
    fn utf16_without_a_byte_order_mark_is_rejected_by_name() {
        for bytes in [utf16(TEXT, u16::to_le_bytes), utf16(TEXT, u16::to_be_bytes)] {
            for error in [
                decode(bytes.clone()).unwrap_err(),
                decode_lossy(&bytes, None).unwrap_err(),
                streamed(&bytes).unwrap_err(),
            ] {
                assert!(error.contains("without a byte-order mark"), "{error}");
            }
        }
    }

    #[test]
    fn the_error_names_the_line_with_a_bad_byte() {
        let error = decode(b"a = 1\nb = \"Z\xfcrich\"\n".to_vec()).unwrap_err();
        assert!(error.starts_with("line 2 is not UTF-8"), "{error}");
        let error = decode(b"\xff\xfea\0b".to_vec()).unwrap_err();
        assert!(error.starts_with("line 1 is not UTF-16"), "{error}");
    }

    #[test]
    fn a_bad_byte_does_not_cost_the_other_lines() {
        let (utf8, utf16) = (b"\0a\n\xfc\nb", b"\xff\xfea\0\n\0\x00\xd8\n\0b\0");
        assert_eq!(decode_lossy(utf8, None).unwrap(), "\0a\n\u{fffd}\nb");
        assert_eq!(decode_lossy(utf16, None).unwrap(), "a\n\u{fffd}\nb");
        assert_eq!(streamed(utf8).unwrap(), utf8);
        assert_eq!(streamed(utf16).unwrap(), "a\n\u{fffd}\nb".as_bytes());
    }

    #[test]
    fn bad_bytes_are_replaced_in_one_allocation() {
        for bytes in [&b"Z\xfc"[..], b"a \xe2\x82", b"\xe2\x82\xac\x80b"] {
            let bytes = bytes.repeat(5_000);
            let text = decode_lossy(&bytes, None).unwrap().into_owned();
            assert_eq!(text, String::from_utf8_lossy(&bytes));
            assert_eq!(text.capacity(), lossy_length(&bytes));
        }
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
}
