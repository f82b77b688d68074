//! Records as the documents that an index reads.

use larder_base::time::Millis;
use larder_commands::CommandError;
use larder_search::{Document, KeyType, Schema, shown};
use larder_store::json::{Node, Path};
use larder_store::{Hash, Kind, Readable, RecordRef};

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
        KeyType::Json => match record.and_then(Readable::json) {
            Some(root) => read(Some(&JsonDocument { root, schema })),
            None => read(None),
        },
    }
}

/// Whether a record has the name and the type of a schema's keys. This needs no value.
pub fn is_covered(schema: &Schema, record: RecordRef<'_>) -> bool {
    schema.covers(record.key())
        && match schema.key_type {
            KeyType::Hash => record.kind() == Kind::Hash,
            KeyType::Json => record.is_json(),
        }
}

/// When a key ends: at its own deadline, or with the last of its fields.
pub(super) fn deadline(record: Readable<'_>) -> Option<Millis> {
    let expires_whole =
        |hash: &&Hash| hash.earliest_expiry().is_some() && hash.volatile_len() == hash.len();
    let hash = record.get::<Hash>().filter(expires_whole);
    let last_field = hash.and_then(|hash| hash.entries().filter_map(|(.., when)| when).max());
    record.deadline().into_iter().chain(last_field).min()
}

/// Checks what only the server knows about a schema.
///
/// # Errors
/// A path is malformed.
pub fn check(schema: &Schema) -> Result<(), CommandError> {
    for field in schema.fields.iter().filter(|_| schema.key_type == KeyType::Json) {
        Path::parse(&field.identifier).map_err(|error| {
            let (path, name) = (shown(&field.identifier), shown(&field.name));
            CommandError::new(format!("Invalid JSONPath '{path}' in attribute '{name}': {error}"))
        })?;
    }
    Ok(())
}

struct JsonDocument<'a> {
    root: Node<'a>,
    schema: &'a Schema,
}

impl<'a> JsonDocument<'a> {
    /// A name in RETURN or LOAD that is neither a path nor a field matches nothing, and neither does a malformed path.
    fn matches(&self, identifier: &[u8]) -> Vec<Node<'a>> {
        let is_path = identifier.starts_with(b"$")
            || self.schema.fields.iter().any(|field| field.identifier == identifier);
        let path = Path::parse(identifier).ok().filter(|_| is_path);
        path.and_then(|path| path.values(self.root).ok()).unwrap_or_default()
    }
}

impl Document for JsonDocument<'_> {
    fn key_type(&self) -> KeyType {
        KeyType::Json
    }

    fn visit(&self, identifier: &[u8], visit: &mut dyn FnMut(&[u8])) {
        self.matches(identifier).into_iter().for_each(|node| visit(&node.text()));
    }

    fn visit_all(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        visit(b"$", &self.root.text());
    }

    fn numbers(&self, identifier: &[u8]) -> Option<Vec<f64>> {
        match self.matches(identifier).as_slice() {
            [only] => only.floats(),
            _ => None,
        }
    }

    fn field_deadline(&self, _: &[u8]) -> Option<Millis> {
        None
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
