//! Signatures of records in the reports topic. A signature shows which agent, or that an instance, has written a record.
//!
//! It is the HMAC-SHA256 of the application id, a colon, and the record's value. The key of the record is not signed,
//! because the service replaces it by its canonical spelling, and compares it with the object id in the value anyway.

use std::{ffi::CStr, fmt, path::Path};

use anyhow::Context as _;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::process::config::secret::{self, Secret};

/// Name of the header that has the signature, as 32 bytes.
pub const HEADER: &str = "signature";
/// [`HEADER`] for librdkafka.
pub const C_HEADER: &CStr = c"signature";
/// Minimum length of a key, in bytes.
pub const MIN_KEY_BYTES: usize = 16;

/// The value of [`HEADER`].
pub type Signature = [u8; 32];

/// A key for the records of one application.
// OpenSSL's HMAC would allocate for each record.
#[derive(Clone)]
pub struct SigningKey(Hmac<Sha256>);

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey(***)")
    }
}

impl SigningKey {
    /// The key is the text of `secret`, in UTF-8.
    #[must_use]
    pub fn new(secret: &Secret, application_id: &str) -> Self {
        let hmac = Hmac::new_from_slice(secret.expose().as_bytes());
        let hmac: Hmac<Sha256> = hmac.expect("HMAC takes keys of any length");
        Self(hmac.chain_update(application_id).chain_update(":"))
    }

    /// Signs the value of a record, including its frame with the schema id.
    #[must_use]
    pub fn sign(&self, value: &[u8]) -> Signature {
        self.0
            .clone()
            .chain_update(value)
            .finalize()
            .into_bytes()
            .into()
    }

    /// Was `value` signed with this key? The time of the comparison does not depend on how much of `signature` is right.
    #[must_use]
    pub fn has_signed(&self, value: &[u8], signature: &Signature) -> bool {
        self.0
            .clone()
            .chain_update(value)
            .verify_slice(signature)
            .is_ok()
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
