//! A text field can have several values, such as the teams that own a host. It then contains a JSON array of texts: `["shop","data"]`.

use std::borrow::Cow;

use itertools::Either;

/// The text of a field with these values; `None` if there are none.
#[must_use]
pub fn text_of(values: &[impl AsRef<str>]) -> Option<String> {
    match values {
        [] => None,
        [only] => Some(only.as_ref().to_owned()),
        _ => Some(serde_json::Value::from_iter(values.iter().map(AsRef::as_ref)).to_string()),
    }
}

/// The values in the text of a field. Any text that is no list is one value. A long list may have been cut, and then has its whole values.
pub fn values_of(text: &str) -> impl Iterator<Item = Cow<'_, str>> {
    match text
        .starts_with("[\"")
        .then(|| elements(&text[1..]))
        .flatten()
    {
        Some(values) => Either::Left(values.into_iter().map(Cow::Owned)),
        None => Either::Right([Cow::Borrowed(text)].into_iter()),
    }
}

/// Reads what follows the opening bracket.
fn elements(mut rest: &str) -> Option<Vec<String>> {
    let mut all = Vec::new();
    loop {
        let mut parser = serde_json::Deserializer::from_str(rest).into_iter();
        match parser.next() {
            Some(Ok(value)) => all.push(value),
            Some(Err(error)) if !error.is_eof() => return None,
            _ => return (!all.is_empty()).then_some(all),
        }
        match rest[parser.byte_offset()..].trim_start() {
            "]" | "" => return Some(all),
            after => rest = after.strip_prefix(',')?,
        }
    }
}

#[test]
fn only_an_array_of_texts_has_several_values() {
    assert_eq!(text_of(&["shop"]).unwrap(), "shop");
    assert_eq!(text_of(&["a, \"b\"", "c"]).unwrap(), r#"["a, \"b\"","c"]"#);
    for (text, expected) in [
        ("Acme, Inc.", "Acme, Inc."),
        (r#"["a, \"b\"","c"]"#, r#"a, "b"|c"#),
        (r#"["a", "b"]"#, "a|b"),
        (r#"["a","b","cu"#, "a|b"),
        (r#"["cu"#, r#"["cu"#),
        (r#"["a"] and more"#, r#"["a"] and more"#),
        (r#"["a",1]"#, r#"["a",1]"#),
    ] {
        assert_eq!(Vec::from_iter(values_of(text)).join("|"), expected);
    }
}
