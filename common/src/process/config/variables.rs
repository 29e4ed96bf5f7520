//! Replaces `${NAME}` in the texts of settings files by the value of that environment variable.

/// Replaces each `${NAME}` in `text` by what `variable` returns for the name. `${NAME:-other}` has a default, and `$${`
/// stands for `${`. All other dollar signs stay, because passwords and their hashes have them.
///
/// # Errors
/// Names a variable that is empty or not set.
pub(super) fn replace(
    text: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let (mut replaced, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("${") {
        let reference = reference(after).filter(|_| !before.ends_with('$'));
        let Some((name, default, after)) = reference else {
            replaced.extend([before.strip_suffix('$').unwrap_or(before), "${"]);
            rest = after;
            continue;
        };
        let value = variable(name).filter(|value| !value.is_empty());
        let value = value.as_deref().or(default).ok_or_else(|| {
            format!("the environment variable {name} is not set: set it, or write $${{ for the characters ${{")
        })?;
        replaced.extend([before, value]);
        rest = after;
    }
    Ok(replaced + rest)
}

/// Splits the text after `${` into the name, the default, and the text after `}`. `None` if no name follows.
fn reference(text: &str) -> Option<(&str, Option<&str>, &str)> {
    let (inside, after) = text.split_once('}')?;
    // Kafka's own settings files write `${env:NAME}`.
    let (name, default) = inside
        .split_once(":-")
        .map_or((inside, None), |(name, default)| (name, Some(default)));
    let name = name.strip_prefix("env:").unwrap_or(name);
    let is_name = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_name.then_some((name, default, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced_or_named() {
        let variable = |name: &str| match name {
            "HOST" => Some("kafka".to_owned()),
            "SECRET" => Some("a\"${HOST}".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        for (text, expected) in [
            ("${HOST}:9092,${env:HOST}:9093", Ok("kafka:9092,kafka:9093")),
            ("${SECRET}", Ok("a\"${HOST}")),
            ("${HOST:-a} ${PORT:-9092} ${EMPTY:-}.", Ok("kafka 9092 .")),
            ("$${HOST} ${HOST}", Ok("${HOST} kafka")),
            (
                "$2y$10$$ab $HOST ${} ${1} ${a b} ${HOST",
                Ok("$2y$10$$ab $HOST ${} ${1} ${a b} ${HOST"),
            ),
            ("a${PORT}", Err("PORT is not set")),
            ("${EMPTY}", Err("EMPTY is not set")),
        ] {
            match (replace(text, &variable), expected) {
                (Err(found), Err(expected)) => assert!(found.contains(expected), "{found}"),
                (found, expected) => assert_eq!(found.ok().as_deref(), expected.ok(), "{text}"),
            }
        }
    }
}
