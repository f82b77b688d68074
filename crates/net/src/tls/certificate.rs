//! What stands in a certificate: names, and for how long it holds. Whose the names are is the server's business.

use std::time::SystemTime;

use pkcs8::der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use pkcs8::der::{self, DateTime, Decode, Reader, SliceReader, Tag, TagNumber, Tagged};
use rustls::pki_types::CertificateDer;

/// Where in a certificate a name stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateField {
    /// The common name of its subject.
    CommonName,
    /// The URIs among its alternative names.
    Uri,
}

const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 0x11];
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x0f];
pub(super) const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
const P_384: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x22];
const P_521: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x23];

/// The names there. A subject with several common names has none: which of them is meant, another reader might see differently.
/// So might one that ends at a zero byte, so names with control characters are left out.
pub fn names(certificate: &CertificateDer<'_>, field: CertificateField) -> Vec<String> {
    let found = Fields::of(certificate).and_then(|fields| match field {
        CertificateField::CommonName => fields.common_name(),
        CertificateField::Uri => fields.uris(),
    });
    let is_plain = |name: &String| !name.is_empty() && !name.chars().any(char::is_control);
    found.unwrap_or_default().into_iter().filter(is_plain).collect()
}

/// Which certificate it is, and when it ends.
#[derive(Clone, Debug)]
pub struct CertificateExpiry {
    /// Its serial number, as OpenSSL prints it.
    pub serial: String,
    /// Its last valid moment.
    pub until: SystemTime,
}

impl CertificateExpiry {
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<CertificateExpiry> {
        let fields = Fields::of(certificate).ok()?;
        let digits = match fields.serial.value() {
            // A leading zero only says that the number is positive.
            [0, rest @ ..] if !rest.is_empty() => rest,
            all => all,
        };
        let serial = digits.iter().map(|byte| format!("{byte:02X}")).collect();
        Some(CertificateExpiry { serial, until: fields.times().ok()?.1.to_system_time() })
    }
}

/// Whether it holds now.
///
/// # Errors
/// Why not.
pub fn check_time(certificate: &CertificateDer<'_>) -> Result<(), String> {
    let fields = Fields::of(certificate);
    let (from, until) = fields
        .and_then(|fields| fields.times())
        .map_err(|error| format!("the certificate cannot be read: {error}"))?;
    let now = SystemTime::now();
    if now > until.to_system_time() {
        return Err(format!("the certificate expired on {until}"));
    }
    if now < from.to_system_time() {
        return Err(format!("the certificate is not valid before {from}"));
    }
    Ok(())
}

/// The bits of security of its key (NIST SP 800-57, table 2); 0 if the certificate is malformed.
pub(super) fn security_bits(certificate: &[u8]) -> u16 {
    Fields::of(certificate).and_then(|fields| fields.security_bits()).unwrap_or(0)
}

/// The fields of a certificate (RFC 5280).
pub(super) struct Fields<'c> {
    /// The TBSCertificate, which holds all fields but `signature`.
    pub signed: AnyRef<'c>,
    /// The algorithm and the value of the issuer's signature.
    pub signature: [AnyRef<'c>; 2],
    /// The SubjectPublicKeyInfo.
    pub key: AnyRef<'c>,
    has_version: bool,
    serial: AnyRef<'c>,
    issuer: AnyRef<'c>,
    validity: AnyRef<'c>,
    subject: AnyRef<'c>,
    /// Whatever follows the key.
    rest: Vec<AnyRef<'c>>,
}

/// An extension of a certificate.
pub(super) struct Extension<'c> {
    pub whole: AnyRef<'c>,
    pub id: &'c [u8],
    content: &'c [u8],
}

impl<'c> Fields<'c> {
    pub fn of(certificate: &'c [u8]) -> der::Result<Fields<'c>> {
        let whole = AnyRef::from_der(certificate)?;
        whole.tag().assert_eq(Tag::Sequence)?;
        let [signed, algorithm, signature] = *parts(whole)? else {
            return Err(der::ErrorKind::Failed.into());
        };
        signed.tag().assert_eq(Tag::Sequence)?;
        let mut fields = parts(signed)?.into_iter().peekable();
        // The version is left out in those of version 1.
        let has_version = fields.next_if(|field| field.tag() != Tag::Integer).is_some();
        let mut next = || fields.next().ok_or(der::ErrorKind::Failed);
        let (serial, _algorithm, issuer) = (next()?, next()?, next()?);
        let (validity, subject, key) = (next()?, next()?, next()?);
        let (signature, rest) = ([algorithm, signature], fields.collect());
        Ok(Fields { signed, signature, key, has_version, serial, issuer, validity, subject, rest })
    }

    pub fn is_version_1(&self) -> bool {
        !self.has_version && self.rest.is_empty()
    }

    /// What the basic constraints say, if the certificate has that extension.
    pub fn is_ca(&self) -> der::Result<Option<bool>> {
        let Some(constraints) = self.extension(BASIC_CONSTRAINTS)? else { return Ok(None) };
        let flag = parts(constraints)?.into_iter().find(|part| part.tag() == Tag::Boolean);
        Ok(Some(flag.is_some_and(|flag| flag.value() == [0xff])))
    }

    /// Whether a trusted certificate vouches for others too. Old root certificates have no basic constraints.
    pub fn may_issue(&self) -> bool {
        self.is_ca().is_ok_and(|is_ca| is_ca.unwrap_or(self.issuer == self.subject))
    }

    /// Whether the key usage, if there is one, includes digitalSignature.
    pub fn may_sign_handshakes(&self) -> der::Result<bool> {
        // The first byte of a bit string counts its unused bits.
        let allows = |usage: AnyRef<'_>| usage.value().get(1).is_some_and(|bits| bits & 0x80 != 0);
        Ok(self.extension(KEY_USAGE)?.is_none_or(allows))
    }

    /// The field that holds the extensions.
    pub fn extension_list(&self) -> Option<AnyRef<'c>> {
        self.rest.iter().copied().find(|field| has_tag_number(field, TagNumber(3)))
    }

    pub fn extensions(&self) -> der::Result<Vec<Extension<'c>>> {
        let Some(list) = self.extension_list() else { return Ok(Vec::new()) };
        let extension = |whole| match *parts(whole)? {
            // The flag `critical` may stand between them.
            [id, .., content] => Ok(Extension { whole, id: id.value(), content: content.value() }),
            _ => Err(der::ErrorKind::Failed.into()),
        };
        parts(AnyRef::from_der(list.value())?)?.into_iter().map(extension).collect()
    }

    fn extension(&self, id: &[u8]) -> der::Result<Option<AnyRef<'c>>> {
        let found = self.extensions()?.into_iter().find(|extension| extension.id == id);
        found.map(|extension| AnyRef::from_der(extension.content)).transpose()
    }

    fn security_bits(&self) -> der::Result<u16> {
        let [algorithm, key] = *parts(self.key)? else { return Ok(0) };
        let algorithm: Vec<&[u8]> = parts(algorithm)?.into_iter().map(AnyRef::value).collect();
        Ok(match *algorithm {
            [RSA, ..] => {
                let numbers = parts(AnyRef::from_der(key.value().get(1..).unwrap_or_default())?)?;
                match numbers.first().map_or(0, |modulus| modulus.value().len() * 8) {
                    7680.. => 192,
                    3072.. => 128,
                    _ => 112,
                }
            }
            [_, P_521] => 256,
            [_, P_384] => 192,
            // Nothing else that signatures can be verified with is weaker than P-256 and Ed25519.
            _ => 128,
        })
    }

    pub fn times(&self) -> der::Result<(DateTime, DateTime)> {
        let time = |field: &AnyRef<'_>| match field.tag() {
            Tag::UtcTime => Ok(field.decode_as::<UtcTime>()?.to_date_time()),
            _ => field.decode_as::<GeneralizedTime>().map(|time| time.to_date_time()),
        };
        match parts(self.validity)?.as_slice() {
            [from, until] => Ok((time(from)?, time(until)?)),
            _ => Err(der::ErrorKind::Failed.into()),
        }
    }

    fn common_name(&self) -> der::Result<Vec<String>> {
        let mut names = Vec::new();
        for set in parts(self.subject)? {
            for attribute in parts(set)? {
                if let [kind, value] = parts(attribute)?.as_slice()
                    && kind.value() == COMMON_NAME
                {
                    names.push(*value);
                }
            }
        }
        let text = |value: &AnyRef<'_>| match value.tag() {
            Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => {
                String::from_utf8(value.value().to_vec()).ok()
            }
            _ => None,
        };
        Ok(match names.as_slice() {
            [name] => text(name).into_iter().collect(),
            _ => Vec::new(),
        })
    }

    fn uris(&self) -> der::Result<Vec<String>> {
        /// The tag of a URI among names.
        const URI: TagNumber = TagNumber(6);
        let Some(names) = self.extension(ALTERNATIVE_NAMES)? else { return Ok(Vec::new()) };
        let uris = parts(names)?.into_iter().filter(|name| has_tag_number(name, URI));
        Ok(uris.filter_map(|name| String::from_utf8(name.value().to_vec()).ok()).collect())
    }
}

fn has_tag_number(field: &AnyRef<'_>, wanted: TagNumber) -> bool {
    matches!(field.tag(), Tag::ContextSpecific { number, .. } if number == wanted)
}

/// What a value consists of.
pub(super) fn parts(whole: AnyRef<'_>) -> der::Result<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(whole.value())?;
    let mut parts = Vec::new();
    while !reader.is_finished() {
        parts.push(AnyRef::decode(&mut reader)?);
    }
    Ok(parts)
}
