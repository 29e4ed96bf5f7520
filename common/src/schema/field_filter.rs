//! Selects states by one of their fields, as in `team:shop`.

use std::{fmt, str::FromStr};

use super::{Fields, text_list};

/// The name of a field, and the value that it must have. A number or a boolean is compared as text, such as `443` or `true`.
/// Of a [list](text_list), one value must match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldFilter {
    pub name: String,
    pub value: String,
}

impl FieldFilter {
    #[must_use]
    pub fn matches(&self, fields: &Fields) -> bool {
        let value = fields.get(&self.name);
        value.is_some_and(|value| {
            let text = value.to_string();
            text == self.value || text_list::values_of(&text).any(|one| one == self.value)
        })
    }
}

impl FromStr for FieldFilter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            Some((name, value)) if !name.is_empty() && !value.is_empty() => Ok(Self {
                name: name.to_owned(),
                value: value.to_owned(),
            }),
            _ => Err("write a name, a colon and a value, such as team:shop".to_owned()),
        }
    }
}

impl fmt::Display for FieldFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_compares_the_whole_value_as_text() {
        let fields = Fields::new()
            .with("team", "shop")
            .with("address", "2001:db8::1")
            .with("owners", r#"["shop","data"]"#)
            .with("port", 443.0)
            .with("is_public", true);
        for (text, expected) in [
            ("team:shop", Some(true)),
            ("team:sho", Some(false)),
            ("team:Shop", Some(false)),
            ("owner:shop", Some(false)),
            ("address:2001:db8::1", Some(true)),
            ("owners:data", Some(true)),
            ("owners:dat", Some(false)),
            ("port:443", Some(true)),
            ("is_public:true", Some(true)),
            ("team", None),
            ("team=shop", None),
            ("team:", None),
            (":shop", None),
        ] {
            let filter = text.parse::<FieldFilter>().ok();
            assert_eq!(filter.map(|one| one.matches(&fields)), expected, "{text}");
        }
    }
}
