//! Signatures of records in the reports topic. A signature shows which agent, or that an instance, has written a record.
//!
//! It is the HMAC-SHA256 of the application id, a colon, and the record's value. The key of the record is not signed,
//! because the service replaces it by its canonical spelling, and compares it with the object id in the value anyway.

use std::{ffi::CStr, fmt, path::Path};

use anyhow::Context as _;
use openssl::sha::{Sha256, sha256};

use crate::process::config::secret::{self, Secret};

/// Name of the header that has the signature, as 32 bytes.
pub const HEADER: &str = "signature";
/// [`HEADER`] for librdkafka.
#[doc(hidden)]
pub const C_HEADER: &CStr = c"signature";
/// Minimum length of a key, in bytes.
pub const MIN_KEY_BYTES: usize = 16;

/// The value of [`HEADER`].
pub type Signature = [u8; 32];

/// A key for the records of one application.
// The two hashes of HMAC (RFC 2104), up to where the value begins. OpenSSL's own HMAC would allocate for each record.
#[derive(Clone)]
pub struct SigningKey {
    inner: Sha256,
    outer: Sha256,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey(***)")
    }
}

impl SigningKey {
    /// The key is the text of `secret`, in UTF-8.
    #[must_use]
    pub fn new(secret: &Secret, application_id: &str) -> Self {
        let (text, mut block) = (secret.expose().as_bytes(), [0; 64]);
        match block.get_mut(..text.len()) {
            Some(start) => start.copy_from_slice(text),
            None => block[..32].copy_from_slice(&sha256(text)),
        }
        let [mut inner, outer] = [0x36, 0x5c].map(|pad| {
            let mut hash = Sha256::new();
            hash.update(&block.map(|byte| byte ^ pad));
            hash
        });
        inner.update(format!("{application_id}:").as_bytes());
        Self { inner, outer }
    }

    /// Signs the value of a record, including its frame with the schema id.
    #[must_use]
    pub fn sign(&self, value: &[u8]) -> Signature {
        let (mut inner, mut outer) = (self.inner.clone(), self.outer.clone());
        inner.update(value);
        outer.update(&inner.finish());
        outer.finish()
    }

    /// Was `value` signed with this key? The time of the comparison does not depend on how much of `signature` is right.
    #[must_use]
    pub fn has_signed(&self, value: &[u8], signature: &Signature) -> bool {
        openssl::memcmp::eq(&self.sign(value), signature)
    }
}

/// Reads a key or a token from a file, without its line end.
///
/// # Errors
/// The file cannot be read, or its text is too short to be safe.
pub fn read_secret(file: &Path) -> anyhow::Result<Secret> {
    let secret = secret::read(None, Some(file))?;
    let secret = secret.filter(|secret| secret.expose().len() >= MIN_KEY_BYTES);
    secret.with_context(|| {
        let file = file.display();
        format!("{file} must have a token of at least {MIN_KEY_BYTES} characters")
    })
}

#[cfg(test)]
mod tests {
    use openssl::{hash::MessageDigest, pkey::PKey, sign::Signer};

    use super::*;

    #[test]
    fn a_signature_is_the_hmac_of_openssl() {
        for (key_bytes, value_bytes) in [(16, 0), (63, 43), (64, 44), (65, 100), (500, 1_000)] {
            let (secret, value) = ("k".repeat(key_bytes), vec![7; value_bytes]);
            let pkey = PKey::hmac(secret.as_bytes()).unwrap();
            let mut hmac = Signer::new(MessageDigest::sha256(), &pkey).unwrap();
            let expected = hmac.sign_oneshot_to_vec(&[b"site-attack:", &value[..]].concat());

            let secret = secret.parse().unwrap();
            let key = SigningKey::new(&secret, "site-attack");
            let signature = key.sign(&value);
            assert_eq!(signature[..], expected.unwrap());
            assert!(key.has_signed(&value, &signature));
            assert!(!key.has_signed(b"another value", &signature));
            assert!(!SigningKey::new(&secret, "site-down").has_signed(&value, &signature));
        }
    }
}
