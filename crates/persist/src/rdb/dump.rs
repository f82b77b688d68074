//! DUMP payloads: one value, the version of its form and a checksum. It knows no key.

use larder_base::bytes::Exactly;
use larder_store::{Note, Payload, Thresholds, Value, ValueRef};

use super::encode::{Output, kind_of};
use super::input::Input;
use super::note::PAYLOAD_TAG;
use super::producers::{self, ProducerUpdate};
use super::write::{WriteError, check_version};
use super::{Error, Reason, Version, code, decode, opcode};
use crate::crc64::Crc64;

/// Version and checksum, at the end.
pub(super) const FOOTER_BYTES: usize = 10;

/// Why a payload is refused; the words are Redis's.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// Too short, of a version that we do not read, or not what was dumped.
    #[error("DUMP payload version or checksum are wrong")]
    Footer,
    /// The value contradicts itself; the reason tells the place.
    #[error("Bad data format")]
    Format(#[source] Error),
    /// It holds something else than libraries of functions.
    #[error("given type is not a function")]
    NoFunction,
}

/// A value as DUMP gives it.
///
/// # Errors
/// If the version has no form for it.
pub fn dump(payload: &Payload<'_>, version: Version) -> Result<Vec<u8>, WriteError> {
    check_version(version)?;
    let mut out = Output::new(Vec::new(), false, true);
    out.put(&[kind_of(payload, version)?])?;
    out.value(payload, version)?;
    if let Payload::Boxed(ValueRef::Stream(stream)) = payload
        && let Some(all) = stream.producers()
    {
        out.put(&producers::encode_all(all))?;
    }
    sealed(out, version)
}

/// The same in the version that all read, without the TTLs of a hash's fields.
///
/// # Errors
/// None that this value could cause.
pub fn dump_without_field_ttl(payload: &Payload<'_>) -> Result<Vec<u8>, WriteError> {
    let Payload::Boxed(ValueRef::Hash(hash)) = payload else {
        return dump(payload, Version::DEFAULT);
    };
    let mut out = Output::new(Vec::new(), false, true);
    out.put(&[code::HASH])?;
    out.length(hash.len() as u64)?;
    hash.entries().try_for_each(|(field, value, _)| {
        out.text(field)?;
        out.text(value)
    })?;
    sealed(out, Version::DEFAULT)
}

/// The payload that a written value is, with its footer.
fn sealed(out: Output<Vec<u8>>, version: Version) -> Result<Vec<u8>, WriteError> {
    Ok(with_footer(out.into_sink()?, version))
}

/// The payload of a string, not compressed: for the journal, where it is written on every store.
pub fn dump_string(text: &[u8]) -> Vec<u8> {
    const LENGTH_OF_64_BITS: u8 = 0x81;
    let mut bytes = Vec::with_capacity(text.len() + 10 + FOOTER_BYTES);
    bytes.extend_from_slice(&[code::STRING, LENGTH_OF_64_BITS]);
    bytes.extend_from_slice(&(text.len() as u64).to_be_bytes());
    bytes.extend_from_slice(text);
    with_footer(bytes, Version::DEFAULT)
}

/// The payload of a string with its note behind the value.
pub fn with_note(mut payload: Vec<u8>, note: Note) -> Vec<u8> {
    payload.truncate(payload.len().saturating_sub(FOOTER_BYTES));
    payload.extend_from_slice(&PAYLOAD_TAG);
    payload.extend_from_slice(&note.to_bytes());
    with_footer(payload, Version::DEFAULT)
}

fn with_footer(mut bytes: Vec<u8>, version: Version) -> Vec<u8> {
    append_footer(&mut bytes, version);
    bytes
}

pub(super) fn append_footer(bytes: &mut Vec<u8>, version: Version) {
    bytes.extend_from_slice(&version.number().to_le_bytes());
    let checksum = Crc64::of(bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
}

/// The number of the version that a payload says it is of; `None` if it is too short to say.
#[must_use]
pub fn payload_version(payload: &[u8]) -> Option<u16> {
    let footer = payload.len().checked_sub(FOOTER_BYTES).and_then(|at| payload.get(at..))?;
    footer.first_chunk::<2>().map(|number| u16::from_le_bytes(*number))
}

/// Whether a payload has a known version and the right checksum.
#[must_use]
pub fn has_valid_footer(payload: &[u8]) -> bool {
    check_footer(payload, true).is_ok()
}

/// The value in a payload, for RESTORE: fully checked, whatever the checksum says.
///
/// # Errors
/// If the payload is not whole, or contradicts itself.
pub fn restore(payload: &[u8], limits: &Thresholds) -> Result<Value, DumpError> {
    restore_noted(payload, limits, true).map(|(value, _)| value)
}

/// The same, but for the checksum: for tests, which damage payloads.
///
/// # Errors
/// As [`restore`].
pub fn restore_unsummed(payload: &[u8], limits: &Thresholds) -> Result<Value, DumpError> {
    restore_noted(payload, limits, false).map(|(value, _)| value)
}

/// The sources of function libraries as FUNCTION DUMP gives them.
///
/// # Errors
/// If a source is too long for the format.
pub fn dump_functions<'s>(
    sources: impl IntoIterator<Item = &'s [u8]>,
) -> Result<Vec<u8>, WriteError> {
    let mut out = Output::new(Vec::new(), false, true);
    for source in sources {
        out.put(&[opcode::FUNCTION])?;
        out.bytes(source)?;
    }
    sealed(out, Version::DEFAULT)
}

/// The sources of function libraries in a payload, for FUNCTION RESTORE.
///
/// # Errors
/// If the payload is not whole, or holds anything else.
pub fn restore_functions(payload: &[u8]) -> Result<Vec<Vec<u8>>, DumpError> {
    let (bytes, _) = check_footer(payload, true)?;
    let mut input = Input::new(bytes);
    let mut sources = Vec::new();
    while input.offset() < bytes.len() as u64 {
        let kind = input.byte().map_err(DumpError::Format)?;
        if kind != opcode::FUNCTION {
            return Err(DumpError::NoFunction);
        }
        sources.push(input.text().map_err(DumpError::Format)?.into_bytes());
    }
    Ok(sources)
}

/// What stands before the footer, and the version that it says.
fn check_footer(payload: &[u8], judges_sum: bool) -> Result<(&[u8], Version), DumpError> {
    let split = payload.len().checked_sub(FOOTER_BYTES).ok_or(DumpError::Footer)?;
    let (bytes, footer) = payload.split_at(split);
    let (number, checksum) = footer.split_at(2);
    let (Some(number), Some(checksum)) = (number.first_chunk::<2>(), checksum.first_chunk::<8>())
    else {
        return Err(DumpError::Footer);
    };
    let summed = payload.exactly(..split + 2);
    let version = Version::from_number(u16::from_le_bytes(*number)).ok_or(DumpError::Footer)?;
    if judges_sum && Crc64::of(summed) != u64::from_le_bytes(*checksum) {
        return Err(DumpError::Footer);
    }
    Ok((bytes, version))
}

/// The value in a payload and its note. The checksum is ignored unless `judges_sum`.
///
/// # Errors
/// As [`restore`].
pub fn restore_noted(
    payload: &[u8],
    limits: &Thresholds,
    judges_sum: bool,
) -> Result<(Value, Option<Note>), DumpError> {
    let (value, version) = check_footer(payload, judges_sum)?;
    read_value(value, version, limits).map_err(DumpError::Format)
}

fn read_value(
    bytes: &[u8],
    version: Version,
    limits: &Thresholds,
) -> Result<(Value, Option<Note>), Error> {
    let mut input = Input::new(bytes);
    let kind = input.byte()?;
    let mut value =
        decode::value(&mut input, kind, version, limits, &mut decode::Scratch::default())?;
    if value.as_ref().is_empty() {
        return Err(input.error(Reason::Invalid("an empty collection")));
    }
    let rest = usize::try_from(input.offset()).ok().and_then(|end| bytes.get(end..));
    if let Value::Stream(stream) = &mut value
        && let Some(update) = rest.and_then(ProducerUpdate::decode)
    {
        update.apply(stream);
        return Ok((value, None));
    }
    let note = rest.and_then(|rest| rest.strip_prefix(&PAYLOAD_TAG)?.try_into().ok());
    match note {
        Some(note) if kind == code::STRING => Ok((value, Some(Note::from_bytes(note)))),
        _ if rest.is_some_and(<[u8]>::is_empty) => Ok((value, None)),
        _ => Err(input.error(Reason::Invalid("bytes behind the value"))),
    }
}
