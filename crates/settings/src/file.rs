//! The settings file: a first line with the format's version, the secret, the map, and a SHA-256 of all that.

use sha2::{Digest, Sha256};

use crate::bytes::{Reader, put_string, read_string};
use crate::exchange::Secret;
use crate::map::Map;

const SIGNATURE: &[u8] = b"LARDER SETTINGS ";
const VERSION: &[u8] = b"1\n";

/// What a node keeps over a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The secret that a tool has given to the node. A configured secret is not stored.
    pub secret: Option<Secret>,
    /// The settings.
    pub map: Map,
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
    /// The content of the file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = [SIGNATURE, VERSION].concat();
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
            let mut reader = Reader(content.strip_prefix(SIGNATURE)?.strip_prefix(VERSION)?);
            Some(Stored {
                secret: Secret::new(read_string(&mut reader)?),
                map: Map::decode(reader.0)?,
            })
        };
        read().ok_or(FileError::Format)
    }
}
