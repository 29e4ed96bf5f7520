//! Passwords and tokens, which never appear in logs.

use std::{convert::Infallible, fmt, path::Path, str::FromStr};

use anyhow::Context as _;
use reqwest::Url;

/// A password or token. `Debug` prints `***` instead.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Returns the secret. Do not log it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl FromStr for Secret {
    type Err = Infallible;
    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Removes the user name and the password from a URL, for example to show it.
#[must_use]
pub fn without_login(mut url: Url) -> Url {
    // This fails only for a URL without a host, which has no login.
    let _ = url.set_username("").and_then(|()| url.set_password(None));
    url
}

/// Returns the secret `given`, or else the one in `file`. Both lose their line end, because a variable is often filled from a file.
///
/// # Errors
/// The file cannot be read.
pub fn read(given: Option<&Secret>, file: Option<&Path>) -> anyhow::Result<Option<Secret>> {
    let text = match (given, file) {
        (Some(given), _) => given.0.clone(),
        (None, Some(file)) => crate::process::text::read(file)
            .with_context(|| format!("cannot read the secret in {}", file.display()))?,
        (None, None) => return Ok(None),
    };
    Ok(Some(Secret(text.trim_end_matches(['\r', '\n']).to_owned())))
}

#[test]
fn a_given_secret_loses_its_line_end() {
    let read = read(Some(&Secret(" s3cret \r\n".to_owned())), None).unwrap();
    assert_eq!(read.unwrap().expose(), " s3cret ");
}
