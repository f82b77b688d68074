//! The sections of a PEM file (RFC 7468), with the headers that OpenSSL puts before a traditional encrypted key (RFC 1421).
//! The reader of rustls fails at those headers, even when it only looks for the certificates in the same file.

use base64ct::{Base64, Encoding};
use pkcs8::der::zeroize::Zeroizing;

/// The text between a BEGIN line and its END line.
pub struct Section<'t> {
    /// The kind of content, such as `CERTIFICATE`.
    pub label: &'t str,
    lines: Vec<&'t str>,
}

impl<'t> Section<'t> {
    /// The value of a header line.
    pub fn header(&self, name: &str) -> Option<&'t str> {
        self.lines.iter().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }

    /// The decoded content.
    pub fn bytes(&self) -> Result<Zeroizing<Vec<u8>>, String> {
        let lines = self.lines.iter().filter(|line| !line.contains(':'));
        let text: Zeroizing<String> =
            Zeroizing::new(lines.flat_map(|line| line.split_ascii_whitespace()).collect());
        let bytes = Base64::decode_vec(&text)
            .map_err(|_| format!("its {} is damaged: it is not valid Base64", self.label))?;
        Ok(Zeroizing::new(bytes))
    }
}

/// All sections of a file. Text between sections is ignored: openssl writes descriptions there.
pub fn sections(text: &str) -> Result<Vec<Section<'_>>, String> {
    let boundary = |line, start| str::strip_prefix(line, start)?.strip_suffix("-----");
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches('\u{feff}').trim());
    let mut sections = Vec::new();
    while let Some(label) = lines.find_map(|line| boundary(line, "-----BEGIN ")) {
        let mut section = Section { label, lines: Vec::new() };
        loop {
            match lines.next() {
                Some(line) if boundary(line, "-----END ") == Some(label) => break,
                Some(line) if !line.starts_with("-----") => section.lines.push(line),
                _ => return Err(format!("its {label} has no END line of its own")),
            }
        }
        sections.push(section);
    }
    Ok(sections)
}
