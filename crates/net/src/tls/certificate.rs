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

/// The signed part of a certificate (RFC 5280, TBSCertificate).
struct Fields<'c> {
    serial: AnyRef<'c>,
    validity: AnyRef<'c>,
    subject: AnyRef<'c>,
    /// The key, and whatever follows.
    rest: Vec<AnyRef<'c>>,
}

impl<'c> Fields<'c> {
    fn of(certificate: &'c CertificateDer<'_>) -> der::Result<Fields<'c>> {
        let whole = AnyRef::from_der(certificate)?;
        let signed = parts(whole)?.into_iter().next().ok_or(der::ErrorKind::Failed)?;
        let mut fields = parts(signed)?.into_iter().peekable();
        // The version is left out in those of version 1.
        let _ = fields.next_if(|field| field.tag() != Tag::Integer);
        let serial = fields.next().ok_or(der::ErrorKind::Failed)?;
        // Behind the kind of signature and the issuer.
        let mut fields = fields.skip(2);
        let mut next = || fields.next().ok_or(der::ErrorKind::Failed);
        let (validity, subject) = (next()?, next()?);
        Ok(Fields { serial, validity, subject, rest: fields.collect() })
    }

    fn times(&self) -> der::Result<(DateTime, DateTime)> {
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
        /// Tags of the extensions, and of a URI among names.
        const EXTENSIONS: TagNumber = TagNumber(3);
        const URI: TagNumber = TagNumber(6);
        let is = |field: &AnyRef<'_>, wanted: TagNumber| matches!(field.tag(), Tag::ContextSpecific { number, .. } if number == wanted);
        let Some(list) = self.rest.iter().find(|field| is(field, EXTENSIONS)) else {
            return Ok(Vec::new());
        };
        let list = parts(*list)?.into_iter().next().ok_or(der::ErrorKind::Failed)?;
        let mut uris = Vec::new();
        for extension in parts(list)? {
            // What it is, whether it has to be understood, and its content.
            let extension = parts(extension)?;
            if let (Some(kind), Some(content)) = (extension.first(), extension.last())
                && kind.value() == ALTERNATIVE_NAMES
            {
                let names = parts(AnyRef::from_der(content.value())?)?;
                let names = names.iter().filter(|name| is(name, URI));
                uris.extend(names.filter_map(|name| String::from_utf8(name.value().to_vec()).ok()));
            }
        }
        Ok(uris)
    }
}

/// What a value consists of.
fn parts(whole: AnyRef<'_>) -> der::Result<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(whole.value())?;
    let mut parts = Vec::new();
    while !reader.is_finished() {
        parts.push(AnyRef::decode(&mut reader)?);
    }
    Ok(parts)
}
