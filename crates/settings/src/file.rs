//! The settings file: a first line with the format's version, the secret, the map, and a SHA-256 of all that.
//! Version 2 has the notes before the secret. A file without notes keeps version 1.
//! Version 3 differs from version 2 only in its number, which marks unsharded databases.

use sha2::{Digest, Sha256};

use crate::bytes::{Reader, put_string, read_string};
use crate::exchange::Secret;
use crate::map::{Kind, Map};

const SIGNATURE: &[u8] = b"LARDER SETTINGS ";
const VERSION: &[u8] = b"1\n";
const VERSION_WITH_NOTES: &[u8] = b"2\n";
const VERSION_WITH_DATABASES: &[u8] = b"3\n";

/// What a node keeps over a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The secret that a tool has given to the node. A configured secret is not stored.
    pub secret: Option<Secret>,
    /// The settings.
    pub map: Map,
    /// What the node knows about its map.
    pub notes: Notes,
}

/// Facts about a node's own map that a restart must not make it forget.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// Outside a cluster: the address of the primary that last had this very map, or empty.
    pub source: String,
    /// The cluster or the primary holds settings that this node could not get.
    pub is_missing: bool,
    /// The node has been in no cluster with slots, so its map may be that of another cluster or of a copy.
    pub is_joining: bool,
}

impl Notes {
    fn read(reader: &mut Reader<'_>) -> Option<Notes> {
        let source = str::from_utf8(read_string(reader)?).ok()?.to_owned();
        Some(Notes { source, is_missing: reader.flag().ok()?, is_joining: reader.flag().ok()? })
    }
}

/// Why a file cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// It does not begin with the signature.
    #[error("it is empty, or does not begin like a settings file")]
    Signature,
    /// It is cut short, or bytes have changed.
    #[error("its checksum is wrong, so it is cut short or damaged")]
    Checksum,
    /// The checksum is right, but the content is unknown.
    #[error("it has the format of a later release")]
    Format,
}

impl Stored {
    /// The oldest version that can hold it.
    fn version(&self) -> &'static [u8] {
        if self.map.iter().any(|(key, entry)| key.kind == Kind::DATABASE && entry.value.is_some()) {
            VERSION_WITH_DATABASES
        } else if self.notes == Notes::default() {
            VERSION
        } else {
            VERSION_WITH_NOTES
        }
    }

    /// The content of the file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = SIGNATURE.to_vec();
        out.extend(self.version());
        if self.version() != VERSION {
            put_string(&mut out, self.notes.source.as_bytes());
            out.extend([self.notes.is_missing, self.notes.is_joining].map(u8::from));
        }
        put_string(&mut out, self.secret.as_ref().map_or(&[], Secret::reveal));
        out.extend(self.map.encode());
        out.extend(Sha256::digest(&out));
        out
    }

    /// Reads a file.
    ///
    /// # Errors
    /// If any byte differs from what [`Stored::encode`] wrote.
    pub fn decode(file: &[u8]) -> Result<Stored, FileError> {
        if !file.starts_with(SIGNATURE) {
            return Err(FileError::Signature);
        }
        let (content, checksum) = file.split_last_chunk::<32>().ok_or(FileError::Checksum)?;
        if Sha256::digest(content).as_slice() != checksum {
            return Err(FileError::Checksum);
        }
        let read = || {
            let mut reader = Reader(content.strip_prefix(SIGNATURE)?);
            let version = reader.array::<2>().ok()?;
            let notes = match version.as_slice() {
                VERSION => Notes::default(),
                VERSION_WITH_NOTES | VERSION_WITH_DATABASES => Notes::read(&mut reader)?,
                _ => return None,
            };
            let secret = Secret::new(read_string(&mut reader)?);
            let stored = Stored { secret, map: Map::decode(reader.0)?, notes };
            (stored.version() == version).then_some(stored)
        };
        read().ok_or(FileError::Format)
    }
}
