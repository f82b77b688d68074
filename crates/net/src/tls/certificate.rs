//! What stands in a certificate: names, and for how long it holds. Whose the names are is the server's business.

use std::time::{Duration, SystemTime};

use pkcs8::der::asn1::AnyRef;
use pkcs8::der::{self, DateTime, Decode, Reader, SliceReader};
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::public_key::PublicKey;

/// Where in a certificate a name stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateField {
    /// The common name of its subject.
    CommonName,
    /// The URIs among its alternative names.
    Uri,
}

/// The names there. A subject with several common names has none: which of them is meant, another reader might see differently.
/// So might one that ends at a zero byte, so names with control characters are left out.
pub fn names(certificate: &CertificateDer<'_>, field: CertificateField) -> Vec<String> {
    let Ok(fields) = parse(certificate) else { return Vec::new() };
    let found: Vec<&str> = match field {
        CertificateField::CommonName => {
            match *Vec::from_iter(fields.subject().iter_common_name()) {
                [name] => name.as_str().into_iter().collect(),
                _ => Vec::new(),
            }
        }
        CertificateField::Uri => {
            let names = fields.subject_alternative_name().ok().flatten();
            let names = names.into_iter().flat_map(|it| &it.value.general_names);
            names
                .filter_map(|it| if let GeneralName::URI(uri) = it { Some(*uri) } else { None })
                .collect()
        }
    };
    let is_plain = |name: &&str| !name.is_empty() && !name.chars().any(char::is_control);
    found.into_iter().filter(is_plain).map(str::to_owned).collect()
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
        let fields = parse(certificate).ok()?;
        let digits = match fields.raw_serial() {
            // A leading zero only says that the number is positive.
            [0, rest @ ..] if !rest.is_empty() => rest,
            all => all,
        };
        Some(CertificateExpiry {
            serial: hex::encode_upper(digits),
            until: times(&fields).1.to_system_time(),
        })
    }
}

/// Whether it holds now.
///
/// # Errors
/// Why not.
pub fn check_time(certificate: &CertificateDer<'_>) -> Result<(), String> {
    let (from, until) = times(&parse(certificate)?);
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
    let Ok(fields) = parse(certificate) else { return 0 };
    match fields.public_key().parsed() {
        Ok(PublicKey::RSA(key)) if key.modulus.len() * 8 >= 7680 => 192,
        Ok(PublicKey::RSA(key)) if key.modulus.len() * 8 < 3072 => 112,
        Ok(PublicKey::EC(point)) if point.key_size() >= 521 => 256,
        Ok(PublicKey::EC(point)) if point.key_size() >= 384 => 192,
        // Nothing else that signatures can be verified with is weaker than P-256 and Ed25519.
        Ok(_) => 128,
        Err(_) => 0,
    }
}

/// The fields of a certificate (RFC 5280).
pub(super) fn parse(certificate: &[u8]) -> Result<X509Certificate<'_>, String> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    parsed
        .map(|(_, fields)| fields)
        .map_err(|error| format!("the certificate cannot be read: {error}"))
}

/// Whether a trusted certificate vouches for others too. Old root certificates have no basic constraints.
pub(super) fn may_issue(fields: &X509Certificate<'_>) -> bool {
    let is_root = fields.issuer().as_raw() == fields.subject().as_raw();
    fields.basic_constraints().is_ok_and(|found| found.map_or(is_root, |it| it.value.ca))
}

/// Its first and its last valid moment. A few CAs begin before 1970, which counts as 1970.
pub(super) fn times(fields: &X509Certificate<'_>) -> (DateTime, DateTime) {
    let times = [fields.validity().not_before, fields.validity().not_after].map(|time| {
        let since_1970 = Duration::from_secs(time.timestamp().try_into().unwrap_or(0));
        DateTime::from_unix_duration(since_1970).unwrap_or(DateTime::INFINITY)
    });
    times.into()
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
