//! Normalizes the path and the query of a request, because HTTP clients spell them in several ways.

use axum::http::Uri;

/// The usual spelling of a request's target; `None` if it has that already.
///
/// Removes slashes at the end of the path, all but one at its beginning, and parameters without a value. Joins repeated
/// `verdict` parameters with commas. Slashes within the path stay: `/v1/objects//override` has lost its object, and must not
/// name an object `override`.
pub(super) fn normalized(target: &Uri) -> Option<Uri> {
    let path = target.path();
    let query = target.query().unwrap_or_default();
    let has_odd_path = path.starts_with("//") || path.len() > 1 && path.ends_with('/');
    if !has_odd_path && !query.contains('&') && !query.ends_with('=') {
        return None;
    }
    let mut parameters: Vec<String> = Vec::new();
    for parameter in query.split('&') {
        let is_empty = parameter.is_empty()
            || parameter
                .split_once('=')
                .is_some_and(|(_, value)| value.is_empty());
        if is_empty || parameters.iter().any(|known| known == parameter) {
            continue;
        }
        let verdicts = parameters
            .iter_mut()
            .find(|known| known.starts_with("verdict="));
        match (verdicts, parameter.strip_prefix("verdict=")) {
            (Some(verdicts), Some(verdict)) => verdicts.extend([",", verdict]),
            _ => parameters.push(parameter.to_owned()),
        }
        // No route has this many parameters. The limit bounds the work for a hostile query.
        if parameters.len() > 16 {
            return None;
        }
    }
    let mark = if parameters.is_empty() { "" } else { "?" };
    let usual = format!("/{}{mark}{}", path.trim_matches('/'), parameters.join("&"));
    usual.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_get_their_usual_spelling() {
        for (target, expected) in [
            ("/", "/"),
            ("/v1/objects/a?wait=5s", "/v1/objects/a?wait=5s"),
            ("/v1/objects/", "/v1/objects"),
            ("//v1/summary//?partial=true", "/v1/summary?partial=true"),
            ("/v1/objects//override/", "/v1/objects//override"),
            (
                "/v1/objects?after=&limit=5&&verdict=",
                "/v1/objects?limit=5",
            ),
            ("/v1/objects?after=YQ==", "/v1/objects?after=YQ=="),
            (
                "/v1/watch?verdict=A&x=1&verdict=B&x=1",
                "/v1/watch?verdict=A,B&x=1",
            ),
            // The route refuses this, because it is not clear which value is meant.
            ("/v1/objects?limit=1&limit=2", "/v1/objects?limit=1&limit=2"),
        ] {
            let target: Uri = target.parse().unwrap();
            assert_eq!(normalized(&target).unwrap_or(target), expected);
        }
    }
}
