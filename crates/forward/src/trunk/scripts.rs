//! The sources of the scripts that moving sessions take along. Many sessions use the same ones, so each direction of a trunk
//! carries a source once, and afterwards only its digest.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use larder_base::bytes::{Malformed, Reader, put_bytes, put_list};

use super::{Frame, StreamId, TrunkError, attach};
use crate::buffer::Buffer;

/// Both ends forget all sources when they have more than this.
const KEPT_BYTES_MAX: usize = 2 << 20;
/// What a source takes beside its bytes.
const ENTRY_BYTES: usize = 96;

/// The SHA-1 of a source, in hexadecimal digits.
pub type Digest = [u8; 40];

/// The scripts of one session.
#[derive(Debug, Default)]
pub struct Sources {
    /// Each with the digest that the sender has named.
    pub scripts: Vec<(Digest, Arc<[u8]>)>,
    /// The bytes that it shares with no earlier session.
    pub own_bytes: usize,
}

/// The sources that the other end of a trunk has.
#[derive(Debug, Default)]
pub struct Sent {
    digests: HashSet<Digest>,
    bytes: usize,
}

impl Sent {
    /// Sends the scripts of a stream, if it has any.
    pub fn send(&mut self, stream: StreamId, scripts: &[(Digest, &[u8])], out: &mut Buffer) {
        if scripts.is_empty() {
            return;
        }
        let starts_over = self.bytes > KEPT_BYTES_MAX;
        if starts_over {
            *self = Sent::default();
        }
        let mut attachment = vec![u8::from(starts_over)];
        put_list(&mut attachment, scripts, |attachment, (digest, source)| {
            let is_new = self.digests.insert(*digest);
            attachment.extend_from_slice(digest);
            attachment.push(is_new.into());
            if is_new {
                self.bytes += source.len() + ENTRY_BYTES;
                put_bytes(attachment, source);
            }
        });
        attach(&attachment, out);
        Frame::Scripts.encode(stream, out);
    }
}

/// The sources that the other end of a trunk has sent.
#[derive(Debug, Default)]
pub struct Received {
    sources: HashMap<Digest, Arc<[u8]>>,
    bytes: usize,
}

impl Received {
    /// Takes the attachment of a [`Frame::Scripts`].
    ///
    /// # Errors
    /// It is malformed, or names a source that was not sent.
    pub fn take(&mut self, attachment: &[u8]) -> Result<Sources, TrunkError> {
        self.read(Reader(attachment)).map_err(|Malformed| TrunkError("its scripts are malformed"))
    }

    fn read(&mut self, mut reader: Reader<'_>) -> Result<Sources, Malformed> {
        if reader.flag()? {
            *self = Received::default();
        }
        let before = Some(self.bytes).filter(|bytes| *bytes <= KEPT_BYTES_MAX).ok_or(Malformed)?;
        let scripts = reader.list(|reader| {
            let digest: Digest = reader.array()?;
            if reader.flag()? {
                let source = reader.bytes()?;
                self.bytes += source.len() + ENTRY_BYTES;
                self.sources.insert(digest, source.into());
            }
            Ok((digest, Arc::clone(self.sources.get(&digest).ok_or(Malformed)?)))
        })?;
        Ok(Sources { scripts, own_bytes: self.bytes - before })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::trunk::Decoder;

    fn attachment(sent: &mut Sent, scripts: &[(Digest, &[u8])]) -> Vec<u8> {
        let mut out = Buffer::default();
        sent.send(1, scripts, &mut out);
        let mut decoder = Decoder::default();
        assert_eq!(decoder.next(&mut out.bytes()), Ok(Some((1, Frame::Scripts))));
        decoder.take_attachment()
    }

    #[test]
    fn a_shared_source_travels_once() {
        let mut sent = Sent::default();
        let scripts = [([b'a'; 40], &[7; 100_000][..])];
        let bytes: usize = (0..100).map(|_| attachment(&mut sent, &scripts).len()).sum();
        assert!(bytes < 110_000, "{bytes}");
    }

    proptest! {
        #[test]
        fn every_session_gets_its_sources_and_damage_causes_no_panic(
            sessions in prop::collection::vec(prop::collection::btree_set(0_u8..40, 1..4), 1..30),
            place: prop::sample::Index,
            byte: u8,
        ) {
            let mut sent = Sent::default();
            let mut received = Received::default();
            for numbers in sessions {
                let sources: Vec<_> = numbers.iter().map(|it| ([*it; 40], vec![*it; 150_000])).collect();
                let scripts: Vec<_> = sources.iter().map(|(digest, it)| (*digest, &it[..])).collect();
                let mut bytes = attachment(&mut sent, &scripts);
                let taken = received.take(&bytes).unwrap().scripts;
                prop_assert!(taken.iter().map(|(digest, it)| (*digest, &it[..])).eq(scripts));
                prop_assert!(received.bytes < 2 * KEPT_BYTES_MAX);
                let head = bytes.len().min(60);
                *place.get_mut(&mut bytes[..head]) = byte;
                drop(Received::default().take(&bytes));
            }
        }
    }
}
