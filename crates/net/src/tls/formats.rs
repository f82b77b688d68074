//! Certificates and private keys in the file formats that openssl writes. This module reads no files. When it refuses a
//! format, the error has the command that converts it.

use std::path::Path;

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use md5::{Digest, Md5};
use pkcs8::EncryptedPrivateKeyInfoRef;
use pkcs8::der::asn1::AnyRef;
use pkcs8::der::zeroize::Zeroizing;
use pkcs8::der::{Decode, Tag, Tagged};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate;
use super::pem::{self, Section};

/// The pass phrase of a key; empty if none was given.
#[derive(Clone, Copy)]
pub struct PassPhrase<'p> {
    /// The secret.
    pub text: &'p str,
    /// The option that sets it, for error messages.
    pub option: &'p str,
}

impl PassPhrase<'_> {
    fn bytes(&self) -> Result<&[u8], String> {
        match self.text {
            "" => Err(format!("the key has a pass phrase: set {}", self.option)),
            text => Ok(text.as_bytes()),
        }
    }

    fn wrong(&self) -> String {
        format!("{} does not open the key", self.option)
    }
}

/// The certificates in the content of a file, at least one. `path` appears in suggested commands.
///
/// # Errors
/// The reason why the file cannot be used.
pub fn certificates(content: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = String::from_utf8_lossy(content);
    let sections = pem::sections(&text)?;
    let mut found = Vec::new();
    for section in &sections {
        if matches!(section.label, "CERTIFICATE" | "X509 CERTIFICATE") {
            found.push(CertificateDer::from(section.bytes()?.to_vec()));
        }
    }
    if !found.is_empty() {
        return Ok(found);
    }
    let path = path.display();
    let has = |label: &str| sections.iter().any(|section| section.label.ends_with(label));
    let (form, command) = if has("TRUSTED CERTIFICATE") {
        ("a certificate with OpenSSL's trust settings", format!("x509 -clrtrust -in {path}"))
    } else if has("CERTIFICATE REQUEST") {
        ("a signing request", format!("x509 -req -in {path} -CA ca.crt -CAkey ca.key -days 365"))
    } else if has("PKCS7") {
        ("a PKCS#7 bundle", format!("pkcs7 -print_certs -in {path}"))
    } else if is_pkcs12(content) {
        ("a PKCS#12 file", format!("pkcs12 -nokeys -in {path}"))
    } else if certificate::parse(content).is_ok() {
        ("in DER format", format!("x509 -inform DER -in {path}"))
    } else {
        return Err("there is no certificate in it".to_owned());
    };
    Err(format!("it is {form}. Make a PEM certificate with: openssl {command} -out new.crt"))
}

/// The first private key in the content of a file. `path` appears in suggested commands.
///
/// # Errors
/// The reason why the file cannot be used.
pub fn private_key(
    content: &[u8],
    path: &Path,
    pass: PassPhrase<'_>,
) -> Result<PrivateKeyDer<'static>, String> {
    let text = String::from_utf8_lossy(content);
    let sections = pem::sections(&text)?;
    let Some(section) = sections.iter().find(|section| section.label.ends_with("PRIVATE KEY"))
    else {
        return Err(missing_key(content, path));
    };
    let decrypted = || decrypt_traditional(section, path, pass).map(|key| key.to_vec());
    match section.label {
        "ENCRYPTED PRIVATE KEY" => decrypt_pkcs8(&section.bytes()?, path, pass),
        "PRIVATE KEY" => Ok(PrivateKeyDer::Pkcs8(decrypted()?.into())),
        "RSA PRIVATE KEY" => Ok(PrivateKeyDer::Pkcs1(decrypted()?.into())),
        "EC PRIVATE KEY" => Ok(PrivateKeyDer::Sec1(decrypted()?.into())),
        _ => Err(unsupported_key()),
    }
}

/// The message for a key of a type or size that TLS cannot use here.
pub(super) fn unsupported_key() -> String {
    "the key is damaged or not supported: use RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, or Ed25519. \
     Make a key and a signing request with: openssl req -new -newkey rsa:3072 -nodes -keyout new.key -out new.csr"
        .to_owned()
}

fn missing_key(content: &[u8], path: &Path) -> String {
    let (form, command) = if is_pkcs12(content) {
        ("a PKCS#12 file", "pkcs12 -nocerts")
    } else if AnyRef::from_der(content).is_ok() && certificate::parse(content).is_err() {
        ("in DER format", "pkey -inform DER")
    } else {
        return "there is no private key in it".to_owned();
    };
    let path = path.display();
    format!("it is {form}. Make a PEM key with: openssl {command} -in {path} -out new.key")
}

/// A PKCS#12 file is a sequence that begins with its version, 3 (RFC 7292).
fn is_pkcs12(content: &[u8]) -> bool {
    let parts = AnyRef::from_der(content).and_then(certificate::parts).unwrap_or_default();
    parts.first().is_some_and(|first| first.tag() == Tag::Integer && first.value() == [3])
}

fn unsupported_encryption(path: &Path) -> String {
    // Single DES and RC2 are in the legacy provider of OpenSSL 3.
    format!(
        "the encryption of the key is not supported. Convert it with: openssl pkey -aes256 -in {} -out new.key \
         (for DES, RC2 and RC4, OpenSSL 3 also needs -provider legacy -provider default)",
        path.display()
    )
}

fn decrypt_pkcs8(
    encrypted: &[u8],
    path: &Path,
    pass: PassPhrase<'_>,
) -> Result<PrivateKeyDer<'static>, String> {
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(encrypted)
        .ok()
        .filter(|key| key.encryption_algorithm.pbes2().is_some())
        .ok_or_else(|| unsupported_encryption(path))?;
    let key = encrypted.decrypt(pass.bytes()?).map_err(|_| pass.wrong())?;
    Ok(PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into()))
}

/// The content of a section, decrypted if it has a header `DEK-Info: CIPHER,IV`.
fn decrypt_traditional(
    section: &Section<'_>,
    path: &Path,
    pass: PassPhrase<'_>,
) -> Result<Zeroizing<Vec<u8>>, String> {
    let mut bytes = section.bytes()?;
    let Some(header) = section.header("DEK-Info") else { return Ok(bytes) };
    let (cipher, iv) = header.split_once(',').unwrap_or((header, ""));
    let decrypt = match cipher.to_ascii_uppercase().as_str() {
        "DES-EDE3-CBC" => decrypt_cbc::<des::TdesEde3>,
        "AES-128-CBC" => decrypt_cbc::<aes::Aes128>,
        "AES-192-CBC" => decrypt_cbc::<aes::Aes192>,
        "AES-256-CBC" => decrypt_cbc::<aes::Aes256>,
        _ => return Err(unsupported_encryption(path)),
    };
    let iv = hex::decode(iv.trim()).map_err(|_| "the DEK-Info line of the key is damaged")?;
    let length = decrypt(pass.bytes()?, &iv, &mut bytes).ok_or_else(|| pass.wrong())?;
    bytes.truncate(length);
    // One wrong pass phrase in 256 leaves valid padding.
    AnyRef::from_der(&bytes).map_err(|_| pass.wrong())?;
    Ok(bytes)
}

/// Decrypts in place and returns the length of the plain text. The key is derived as EVP_BytesToKey(3) describes, with one
/// round of MD5 and the first eight bytes of the IV as salt.
fn decrypt_cbc<C: BlockCipherDecrypt + KeyInit>(
    pass: &[u8],
    iv: &[u8],
    bytes: &mut [u8],
) -> Option<usize> {
    let salt = iv.get(..8)?;
    let first = Md5::new().chain_update(pass).chain_update(salt).finalize();
    let second = Md5::new().chain_update(first).chain_update(pass).chain_update(salt).finalize();
    let key = Zeroizing::new([first.as_slice(), second.as_slice()].concat());
    let decryptor = cbc::Decryptor::<C>::new_from_slices(key.get(..C::key_size())?, iv).ok()?;
    Some(decryptor.decrypt_padded::<Pkcs7>(bytes).ok()?.len())
}
