//! Records as the documents that an index reads.

use larder_base::time::Millis;
use larder_commands::CommandError;
use larder_search::{Document, KeyType, Schema};
use larder_store::{Hash, Readable};

/// Lends the document that a record is for a schema. There is none if the key is absent or of another type.
pub fn with<R>(
    schema: &Schema,
    record: Option<Readable<'_>>,
    now: Millis,
    read: impl FnOnce(Option<&dyn Document>) -> R,
) -> R {
    match schema.key_type {
        KeyType::Hash => match record.and_then(Readable::get::<Hash>) {
            Some(hash) => read(Some(&HashDocument { hash, now })),
            None => read(None),
        },
        KeyType::Json => read(None),
    }
}

/// When a key ends: at its own deadline, or with the last of its fields.
pub(super) fn deadline(record: Readable<'_>) -> Option<Millis> {
    let expires_whole = |hash: &&Hash| hash.earliest_expiry().is_some() && hash.volatile_len() == hash.len();
    let hash = record.get::<Hash>().filter(expires_whole);
    let last_field = hash.and_then(|hash| hash.entries().filter_map(|(.., when)| when).max());
    record.deadline().into_iter().chain(last_field).min()
}

/// Checks what only the server knows about a schema.
///
/// # Errors
/// A path is malformed.
pub fn check(schema: &Schema) -> Result<(), CommandError> {
    match schema.key_type {
        KeyType::Hash => Ok(()),
        KeyType::Json => Err(CommandError::text("ERR This server has no JSON documents")),
    }
}

struct HashDocument<'a> {
    hash: &'a Hash,
    now: Millis,
}

impl Document for HashDocument<'_> {
    fn key_type(&self) -> KeyType {
        KeyType::Hash
    }

    fn visit(&self, identifier: &[u8], visit: &mut dyn FnMut(&[u8])) {
        if let Some(value) = self.hash.get(identifier, self.now) {
            value.with_bytes(visit);
        }
    }

    fn visit_all(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        for (name, value) in self.hash.iter(self.now) {
            name.with_bytes(|name| value.with_bytes(|value| visit(name, value)));
        }
    }

    fn field_deadline(&self, identifier: &[u8]) -> Option<Millis> {
        self.hash.earliest_expiry()?;
        self.hash.deadline(identifier, self.now).flatten()
    }
}
