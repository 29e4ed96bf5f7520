//! Reads certificates and private keys from PEM files, as tools write them: in any order, with text between the blocks, and
//! in any encoding that [`crate::process::text`] reads.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use openssl::{pkey::PKey, x509::X509};
use tokio_native_tls::native_tls::Identity;

/// Returns all certificates of a file, as PEM without any other text.
///
/// # Errors
/// The file cannot be read, or has no certificate.
pub fn authorities(path: &Path) -> anyhow::Result<Vec<u8>> {
    joined(&certificates(path)?)
}

/// Reads a certificate with its chain, and its key. The key may be in PKCS #8, PKCS #1 (`RSA PRIVATE KEY`) or SEC 1
/// (`EC PRIVATE KEY`). Both paths may name the same file.
///
/// # Errors
/// A file cannot be read or lacks its content, the key has a password, or it belongs to none of the certificates.
pub fn identity(certificate: &Path, key: &Path) -> anyhow::Result<Identity> {
    let mut chain = certificates(certificate)?;
    let (text, shown) = (read(key)?, key.display());
    // Without a password, OpenSSL would ask for one at the terminal.
    let Ok(key) = PKey::private_key_from_pem_passphrase(text.as_bytes(), b"") else {
        ensure!(
            !text.contains("ENCRYPTED"),
            "the key in {shown} has a password: remove it with `openssl pkey`"
        );
        bail!("{shown} has no private key in PEM");
    };
    let is_own = |one: &X509| one.public_key().is_ok_and(|public| public.public_eq(&key));
    let own = chain.iter().position(is_own);
    let own =
        own.with_context(|| format!("the key in {shown} does not belong to the certificate"))?;
    // TLS needs the server's own certificate first.
    chain[..=own].rotate_right(1);
    Ok(Identity::from_pkcs8(
        &joined(&chain)?,
        &key.private_key_to_pem_pkcs8()?,
    )?)
}

fn read(path: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    // Only the blocks matter, which are ASCII. The text between them can be in any charset.
    let text = crate::process::text::decode_lossy(&bytes, None)
        .map_err(|why| anyhow::anyhow!("{}: {why}", path.display()))?;
    // Joined files can have a byte-order mark before a block, or no line end. Files from YAML can be indented.
    let text = text
        .replace('\u{feff}', "")
        .replace("----------", "-----\n-----");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

fn certificates(path: &Path) -> anyhow::Result<Vec<X509>> {
    let shown = path.display();
    let found = X509::stack_from_pem(read(path)?.as_bytes());
    let found = found.with_context(|| format!("{shown} has a damaged certificate"))?;
    ensure!(
        !found.is_empty(),
        "{shown} has no certificate in PEM; `openssl x509 -inform der` converts a binary one"
    );
    Ok(found)
}

fn joined(certificates: &[X509]) -> anyhow::Result<Vec<u8>> {
    let blocks = certificates.iter().map(|one| one.to_pem());
    Ok(blocks.collect::<Result<Vec<_>, _>>()?.concat())
}

#[cfg(test)]
mod tests {
    use openssl::{
        asn1::Asn1Time,
        ec::{EcGroup, EcKey},
        hash::MessageDigest,
        nid::Nid,
        pkey::Private,
        rsa::Rsa,
        symm::Cipher,
    };
    use tempfile::NamedTempFile;

    use super::*;

    fn ec_key() -> EcKey<Private> {
        EcKey::generate(&EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap()).unwrap()
    }

    fn certificate(key: &PKey<Private>) -> String {
        let mut certificate = X509::builder().unwrap();
        certificate.set_pubkey(key).unwrap();
        let day = Asn1Time::from_unix(0).unwrap();
        certificate.set_not_before(&day).unwrap();
        certificate.set_not_after(&day).unwrap();
        certificate.sign(key, MessageDigest::sha256()).unwrap();
        text(certificate.build().to_pem())
    }

    fn text(pem: Result<Vec<u8>, openssl::error::ErrorStack>) -> String {
        String::from_utf8(pem.unwrap()).unwrap()
    }

    fn file(content: impl AsRef<[u8]>) -> NamedTempFile {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        file
    }

    #[test]
    fn keys_are_read_as_tools_write_them() {
        let (rsa, ec) = (Rsa::generate(2048).unwrap(), ec_key());
        let (pkcs1, sec1) = (
            text(rsa.private_key_to_pem()),
            text(ec.private_key_to_pem()),
        );
        let (rsa, ec) = (PKey::from_rsa(rsa).unwrap(), PKey::from_ec_key(ec).unwrap());
        let (of_rsa, of_ec) = (certificate(&rsa), certificate(&ec));
        let pkcs8 = text(ec.private_key_to_pem_pkcs8());
        let parameters =
            "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
        let secret = text(ec.private_key_to_pem_pkcs8_passphrase(Cipher::aes_128_cbc(), b"secret"));
        for (certificate, key, expected) in [
            (&of_rsa, &pkcs1, ""),
            (&of_ec, &pkcs8, ""),
            (&of_ec, &format!("{parameters}{sec1}"), ""),
            (
                &of_ec,
                &format!("Bag Attributes\n    localKeyID: 01\n{pkcs8}"),
                "",
            ),
            (
                &of_ec,
                &format!("\u{feff}{}", pkcs8.replace('\n', "\r\n  ")),
                "",
            ),
            (
                &format!("{sec1}{of_rsa}{of_ec}"),
                &format!("{of_ec}{sec1}"),
                "",
            ),
            (&of_ec, &pkcs1, "does not belong to the certificate"),
            (&of_ec, &secret, "has a password"),
            (&of_ec, &of_ec, "has no private key"),
            (&pkcs8, &pkcs8, "has no certificate"),
            (&of_ec.replace('M', "!"), &pkcs8, "certificate"),
        ] {
            match identity(file(certificate).path(), file(key).path()) {
                Ok(_) => assert_eq!(expected, ""),
                Err(error) => assert!(
                    !expected.is_empty() && error.to_string().contains(expected),
                    "{error:#}"
                ),
            }
        }
    }

    #[test]
    fn a_bundle_is_read_whole() {
        let [a, b, c] = [(); 3].map(|()| certificate(&PKey::from_ec_key(ec_key()).unwrap()));
        let bundle = format!("{}{b}\u{feff}{c}", a.trim_end());
        let marked = format!("\u{feff}{bundle}");
        let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [[b"# Z\xfcrich\n", bundle.as_bytes()].concat(), utf16] {
            assert_eq!(
                authorities(file(bytes).path()).unwrap(),
                format!("{a}{b}{c}").into_bytes()
            );
        }
    }
}
