//! Splits a list in a single string, such as `a=1;b=2`. An item that contains the separator must be in double quotes.

/// Splits `text` into its items.
///
/// If all items are valid with their quotes, the quotes are ordinary characters and stay. So a password may contain
/// quotes.
pub(super) fn split(text: &str, separator: char, is_valid: impl Fn(&str) -> bool) -> Vec<String> {
    let plain: Vec<String> = text.split(separator).map(str::to_owned).collect();
    if !text.contains('"') || plain.iter().all(|item| is_valid(item)) {
        return plain;
    }
    let mut in_quotes = false;
    let items = text.split(|c| {
        in_quotes ^= c == '"';
        c == separator && !in_quotes
    });
    items.map(|item| unquoted(item, separator)).collect()
}

/// Splits an item such as `waf-1=5m` into a name and an amount, without the spaces around them. The name may contain `=`.
///
/// Returns `None` if there is no `=`, or if the text is several items with a wrong separator, such as `a=5m b=5m`.
#[must_use]
pub fn split_amount(item: &str) -> Option<(&str, &str)> {
    let (name, amount) = item.rsplit_once('=')?;
    let has_another = name.split('=').skip(1).map(str::trim).any(|part| {
        part.starts_with(|c: char| c.is_ascii_digit())
            && part.contains(|c: char| c.is_whitespace() || ",;".contains(c))
    });
    (!has_another).then(|| (name.trim(), amount.trim()))
}

/// Removes the quotes around an item. In an item such as `key="value"`, removes those around the value, but only if the
/// value contains the separator.
fn unquoted(item: &str, separator: char) -> String {
    let inner = |text: &str| {
        let text = text.trim().strip_prefix('"')?.strip_suffix('"')?;
        Some(text.replace("\"\"", "\""))
    };
    let value = || {
        let (key, value) = item.split_once('=')?;
        let value = inner(value).filter(|value| value.contains(separator))?;
        Some(format!("{key}={value}"))
    };
    inner(item)
        .or_else(value)
        .unwrap_or_else(|| item.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_may_be_quoted() {
        let cases: [(&str, &[&str]); 11] = [
            ("a=1", &["a=1"]),
            ("a=1;b=2", &["a=1", "b=2"]),
            // The list is valid with the quotes as ordinary characters, so they are kept.
            ("a=\"1\";b=2\"", &["a=\"1\"", "b=2\""]),
            ("\"a=1;2\"", &["a=1;2"]),
            ("\"a=1\";b=2", &["a=1", "b=2"]),
            ("b=2;\"a=1;2\" ; c=3", &["b=2", "a=1;2", " c=3"]),
            ("a=\"1;2\";b=2", &["a=1;2", "b=2"]),
            ("a=\"1;2\";b=\"2\"", &["a=1;2", "b=\"2\""]),
            ("\"a=1;\"\"2\"\"\"", &["a=1;\"2\""]),
            // Items that stay invalid. The caller reports them.
            ("a=1;2", &["a=1", "2"]),
            ("a=\"1;2", &["a=\"1;2"]),
        ];
        for (text, expected) in cases {
            let items = split(text, ';', |item| item.trim().starts_with(['a', 'b', 'c']));
            assert_eq!(items, expected, "{text}");
        }
        let names = "\"Desk, Shops\" <a@example.com>, b@example.com";
        let items = split(names, ',', |item| !item.starts_with('"'));
        assert_eq!(items, ["\"Desk, Shops\" <a@example.com>", " b@example.com"]);
    }

    #[test]
    fn several_items_are_not_one_long_name() {
        for (item, name) in [
            (" berlin = 5m", Some("berlin")),
            ("New York=5m", Some("New York")),
            ("rack=7=5m", Some("rack=7")),
            ("berlin=5m paris=5m", None),
            ("berlin = 5m;paris=5m", None),
            ("berlin=5m\nparis=5m", None),
            ("berlin", None),
        ] {
            assert_eq!(split_amount(item), name.map(|name| (name, "5m")), "{item}");
        }
    }
}
