//! Splits the body of a webhook into its JSON values, without parsing them. So only one is in memory at a time, and a damaged one
//! costs no other.

use std::ops::Range;

use serde::de::IgnoredAny;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The places of the values in a body: one value, an array, a value on each line, or values in a row. Text that is not JSON
/// is a value, too. In UTF-8, each place begins and ends between two characters.
pub struct BatchValues<'b> {
    body: &'b [u8],
    at: usize,
    /// Are the elements of an array values, or the whole array?
    splits_arrays: bool,
    is_in_array: bool,
    /// Set after a damaged value. Otherwise, each damaged line could cause a search through all lines after it.
    ends_with_line: bool,
}

impl<'b> BatchValues<'b> {
    /// With `splits_arrays`, each element of an outermost array is a value.
    pub fn new(body: &'b [u8], splits_arrays: bool) -> Self {
        Self {
            body,
            at: 0,
            splits_arrays,
            is_in_array: false,
            ends_with_line: false,
        }
    }

    /// Was the last value an element of an array?
    pub(crate) fn is_in_array(&self) -> bool {
        self.is_in_array
    }

    /// Was any value so far damaged or cut off?
    pub(crate) fn has_met_damage(&self) -> bool {
        self.ends_with_line
    }

    /// The length of the value with which `rest` begins; `None` if it is cut off.
    fn length(&self, rest: &[u8]) -> Option<usize> {
        let is_nested = matches!(rest[0], b'{' | b'[');
        if !is_nested && !self.is_in_array {
            return None;
        }
        let mut depth = 0_usize;
        let mut is_in_string = false;
        let mut is_escaped = false;
        let mut previous = 0;
        for (at, &byte) in rest.iter().enumerate() {
            match byte {
                b'\n' if is_in_string || self.ends_with_line || !is_nested => return None,
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = is_in_string,
                b'"' => is_in_string = !is_in_string,
                _ if is_in_string || byte.is_ascii_whitespace() => continue,
                b',' | b']' if !is_nested && self.is_in_array => return Some(at),
                // Whole lines follow a line that was cut off.
                b'{' if previous == b'}' && is_nested => return None,
                b'{' | b'[' if is_nested => depth += 1,
                b'}' | b']' if depth == 1 => {
                    return matches!((rest[0], byte), (b'{', b'}') | (b'[', b']'))
                        .then_some(at + 1);
                }
                b'}' | b']' if is_nested => depth -= 1,
                _ => {}
            }
            previous = byte;
        }
        None
    }
}

impl BatchValues<'_> {
    /// Like `next`, for a caller that parses the values anyway. `parse` gets the position of an object, and returns its length if it
    /// is sound. So only the end of other values needs a search.
    pub(crate) fn next_by(
        &mut self,
        parse: impl FnOnce(usize) -> Option<usize>,
    ) -> Option<Range<usize>> {
        let rest = loop {
            let rest = &self.body[self.at..];
            match *rest.first()? {
                // A crash can leave zeros in a log.
                b' ' | b'\t' | b'\r' | b'\n' | b',' | 0 => {}
                b'[' if self.splits_arrays && !self.is_in_array => {
                    if is_text_in_brackets(rest) {
                        return Some(self.take(line_length(rest)));
                    }
                    self.is_in_array = true;
                }
                b']' if self.is_in_array => self.is_in_array = false,
                _ if rest.starts_with(BYTE_ORDER_MARK) => self.at += BYTE_ORDER_MARK.len() - 1,
                _ => break rest,
            }
            self.at += 1;
        };
        let is_object = rest[0] == b'{' && !self.ends_with_line;
        let parsed = is_object.then(|| parse(self.at)).flatten();
        let length = parsed.or_else(|| self.length(rest)).unwrap_or_else(|| {
            self.ends_with_line |= matches!(rest[0], b'{' | b'[');
            line_length(rest)
        });
        Some(self.take(length))
    }

    fn take(&mut self, length: usize) -> Range<usize> {
        self.at += length;
        self.at - length..self.at
    }
}

impl Iterator for BatchValues<'_> {
    type Item = Range<usize>;

    fn next(&mut self) -> Option<Range<usize>> {
        self.next_by(|_| None)
    }
}

fn line_length(rest: &[u8]) -> usize {
    memchr::memchr(b'\n', rest).unwrap_or(rest.len())
}

/// Does this bracket begin a line of a log, such as `[31/Jan/2026:12:00:00 +0000] …`, and not an array?
fn is_text_in_brackets(rest: &[u8]) -> bool {
    let mut elements = rest[1..].split(|byte| b",]\n".contains(byte));
    rest.get(1).is_some_and(u8::is_ascii_alphanumeric)
        && elements
            .next()
            .is_some_and(|first| serde_json::from_slice::<IgnoredAny>(first).is_err())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn split(body: &str, splits_arrays: bool) -> Vec<&str> {
        BatchValues::new(body.as_bytes(), splits_arrays)
            .map(|place| &body[place])
            .collect()
    }

    #[test]
    fn a_body_is_split_as_shippers_write_it() {
        #[rustfmt::skip]
        let cases: [(&str, &[&str]); 14] = [
            ("", &[]),
            ("[ ]", &[]),
            ("[31/Jan] a, b\n[pod/a] {}\n{}", &["[31/Jan] a, b", "[pod/a] {}", "{}"]),
            ("[7,{}]\n[null]", &["7", "{}", "null"]),
            ("{\n\"a\": [\n{},\n{}]\n}", &["{\n\"a\": [\n{},\n{}]\n}"]),
            (r#"[{"a":"}\"]"}, 7, "x,", [1]]"#, &[r#"{"a":"}\"]"}"#, "7", r#""x,""#, "[1]"]),
            ("{}\r\n\r\n\u{feff}{ }\n\0\0{  }", &["{}", "{ }", "{  }"]),
            ("{}{ }", &["{}", "{ }"]),
            ("[{}]\n[{ }]", &["{}", "{ }"]),
            ("{\"a\":\"cut\n{}", &["{\"a\":\"cut", "{}"]),
            ("{\"a\":\n{}\n{ }\n1}\n{}", &["{\"a\":", "{}", "{ }", "1}", "{}"]),
            ("<13>host: {\"a\", [\n{}", &["<13>host: {\"a\", [", "{}"]),
            ("[{\"a\":\"\\x\t\"},{}]", &["{\"a\":\"\\x\t\"}", "{}"]),
            ("[{},{\"a\":", &["{}", "{\"a\":"]),
        ];
        for (body, expected) in cases {
            assert_eq!(split(body, true), expected, "{body}");
        }
        assert_eq!(split("[{}, {}]\n{}", false), ["[{}, {}]", "{}"]);
    }

    proptest! {
        #[test]
        fn a_line_that_is_cut_off_costs_no_other(cut in 1..40_usize, before in 0..3_usize, after in 1..4_usize) {
            let event = r#"{"a": {"b": ["}\"", 1, {}]}, "c": "\\x{"}"#;
            let lines = [vec![event; before], vec![&event[..cut]], vec![event; after]].concat();
            let body = lines.join("\n");
            prop_assert_eq!(split(&body, true), lines);
        }

        #[test]
        fn any_text_is_split_between_characters(body in "[\\[\\]{}\",\\\\\n é\u{feff}1]{0,30}", splits_arrays: bool) {
            prop_assert!(split(&body, splits_arrays).iter().all(|value| !value.is_empty()));
        }
    }
}
