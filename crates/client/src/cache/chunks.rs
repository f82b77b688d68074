//! Values too long for one key: pieces under keys of their own, which spread over the cluster, and a list of them
//! in the entry. Pieces are never changed, and end by their TTL.

use bytes::Bytes;

use crate::command::Command;
use crate::error::{Error, Result};
use crate::value::Value;

use super::store::Store;

/// Pieces live so much longer than their entry, in milliseconds: it must not outlive them.
const LONGER: u64 = 10_000;
/// No entry names more pieces.
const PIECES_MAX: u64 = 1 << 20;

impl Store {
    /// Stores the pieces, and returns the list of them.
    pub(super) async fn scatter(&self, body: &Bytes, size: usize, ttl: u64) -> Result<Vec<u8>> {
        let id = (self.client.inner.random(), self.client.inner.random());
        let mut pieces = Vec::new();
        for (at, from) in (0_u64..).zip((0..body.len()).step_by(size)) {
            let piece = body.slice(from..body.len().min(from.saturating_add(size)));
            let set = Command::write("SET", piece_key(id, at))
                .arg(piece)
                .arg("PX")
                .arg(ttl.saturating_add(LONGER));
            pieces.push(set.repeatable());
        }
        for reply in self.run_all(&pieces, self.patience_for(body.len())).await {
            reply?.into::<()>()?;
        }
        let len = u64::try_from(body.len()).map_err(|_| Error::usage("a value beyond memory"))?;
        let count =
            u64::try_from(pieces.len()).map_err(|_| Error::usage("a value beyond memory"))?;
        Ok([id.0, id.1, count, len].map(u64::to_be_bytes).concat())
    }

    /// Puts the pieces together; nothing if any is missing.
    pub(super) async fn gather(&self, list: &[u8]) -> Option<Bytes> {
        let mut words =
            list.chunks_exact(8).map(|word| word.try_into().ok().map(u64::from_be_bytes));
        let mut word = || words.next().flatten();
        let (id, count, len) = ((word()?, word()?), word()?, usize::try_from(word()?).ok()?);
        if count > PIECES_MAX {
            return None;
        }
        let commands: Vec<Command> =
            (0..count).map(|at| Command::read("GET", piece_key(id, at))).collect();
        let mut body = Vec::new();
        for reply in self.run_all(&commands, self.patience_for(len)).await {
            match reply {
                Ok(Value::Bytes(piece)) => body.extend_from_slice(&piece),
                _ => return None,
            }
        }
        (body.len() == len).then(|| body.into())
    }
}

fn piece_key(id: (u64, u64), at: u64) -> String {
    format!("larder\0piece:{:016x}{:016x}:{at}", id.0, id.1)
}
