//! Splits the body of a webhook into its JSON values, without parsing them. So only one is in memory at a time, and a damaged one
//! costs no other.

use std::ops::Range;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The places of the values in a body: one value, an array, a value on each line, or values in a row. Text that is not JSON
/// is a value, too. In UTF-8, each place begins and ends between two characters.
pub(crate) struct BatchValues<'b> {
    body: &'b [u8],
    at: usize,
    /// Are the elements of an array values, or the whole array?
    splits_arrays: bool,
    is_in_array: bool,
    /// Set after a damaged value. Otherwise, each damaged line could cause a search through all lines after it.
    ends_with_line: bool,
}

impl<'b> BatchValues<'b> {
    pub(crate) fn new(body: &'b [u8], splits_arrays: bool) -> Self {
        Self {
            body,
            at: 0,
            splits_arrays,
            is_in_array: false,
            ends_with_line: false,
        }
    }

    /// The length of the value with which `rest` begins; `None` if it is cut off.
    fn length(&self, rest: &[u8]) -> Option<usize> {
        let is_nested = matches!(rest[0], b'{' | b'[');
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

impl Iterator for BatchValues<'_> {
    type Item = Range<usize>;

    fn next(&mut self) -> Option<Range<usize>> {
        let rest = loop {
            let rest = &self.body[self.at..];
            match *rest.first()? {
                // A crash can leave zeros in a log.
                b' ' | b'\t' | b'\r' | b'\n' | b',' | 0 => {}
                b'[' if self.splits_arrays && !self.is_in_array => self.is_in_array = true,
                b']' if self.is_in_array => self.is_in_array = false,
                _ if rest.starts_with(BYTE_ORDER_MARK) => self.at += BYTE_ORDER_MARK.len() - 1,
                _ => break rest,
            }
            self.at += 1;
        };
        let length = self.length(rest).unwrap_or_else(|| {
            self.ends_with_line |= matches!(rest[0], b'{' | b'[');
            rest.iter()
                .position(|byte| *byte == b'\n')
                .unwrap_or(rest.len())
        });
        self.at += length;
        Some(self.at - length..self.at)
    }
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
        let cases: [(&str, &[&str]); 12] = [
            ("", &[]),
            ("[ ]", &[]),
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
