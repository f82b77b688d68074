//! The data beside the keys: function libraries and search indexes. Snapshots, the AOF and full syncs carry them only
//! through this file, so a further kind is added here.

use std::io::{self, Write};
use std::sync::Arc;

use larder_persist::rdb::{Item, WriteError, Writer};
use larder_protocol::encode::encode_command;
use larder_script::{Functions, Library};
use larder_search::{Definition, RDB_FIELD};
use larder_store::DbIndex;

use crate::node::Node;
use crate::node::functions;
use crate::search::{INDEXED, SearchHost, stored};

/// The definitions that a snapshot has brought so far.
#[derive(Clone, Debug, Default)]
pub struct Definitions {
    libraries: Functions,
    indexes: Vec<Definition>,
}

impl Definitions {
    /// Takes an item of a snapshot if it is a definition, and returns whether it was one. With `precedes_keys`, the keys will
    /// go directly into the served keyspace, and are indexed as they arrive.
    ///
    /// # Errors
    /// The definition is damaged.
    pub fn read(
        &mut self,
        server: &dyn SearchHost,
        item: &Item,
        precedes_keys: bool,
    ) -> Result<bool, String> {
        match item {
            Item::Function(source) => {
                let library = functions::load(&mut self.libraries, source, false);
                library.map_err(|fault| String::from_utf8_lossy(fault.as_bytes()).into_owned())?;
            }
            Item::Aux(name, value) if name == RDB_FIELD.as_bytes() => {
                self.indexes = stored::decode(server.node(), value)?;
                if precedes_keys {
                    stored::load(server, &self.indexes);
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Installs the definitions that do not depend on keys, once a snapshot of all data has been read to its end.
    pub fn snapshot_read(&mut self, server: &dyn SearchHost) {
        server.node().functions.replace(std::mem::take(&mut self.libraries));
    }

    /// Installs the other definitions, once the snapshot's keys are in the served keyspace.
    pub fn keys_loaded(&self, server: &dyn SearchHost) {
        stored::load(server, &self.indexes);
    }
}

/// Writes the definitions into a snapshot. One that `has_all_keys` also gets the libraries: they change rarely, so a replica
/// that has missed a change gets a full sync.
///
/// # Errors
/// Those of the writer.
pub fn write_rdb(
    server: &dyn SearchHost,
    writer: &mut Writer<impl Write>,
    has_all_keys: bool,
) -> Result<(), WriteError> {
    let indexes = stored::definitions(server);
    if !indexes.is_empty() {
        writer.aux(RDB_FIELD.as_bytes(), &Definition::encode_all(&indexes))?;
    }
    if has_all_keys {
        libraries(server.node())
            .iter()
            .try_for_each(|library| writer.function(library.source()))?;
    }
    Ok(())
}

/// Writes the commands that create the definitions.
///
/// # Errors
/// Those of the sink.
pub fn write_commands(server: &dyn SearchHost, sink: &mut dyn Write) -> io::Result<()> {
    let mut write = |words: &[&[u8]]| {
        let mut command = Vec::new();
        encode_command(&mut command, words);
        sink.write_all(&command)
    };
    for library in libraries(server.node()) {
        write(&[b"FUNCTION", b"LOAD", library.source()])?;
    }
    for words in stored::definitions(server).iter().flat_map(Definition::commands) {
        write(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// A database was flushed. As in Redis, its indexes go with the keys, and the libraries stay.
pub fn database_flushed(server: &dyn SearchHost, db: DbIndex) {
    if db == INDEXED {
        stored::load(server, &[]);
    }
}

/// The keyspace has taken over the records of another one.
pub fn keyspace_replaced(server: &dyn SearchHost) {
    stored::adopt(server);
}

fn libraries(node: &Node) -> Vec<Arc<Library>> {
    node.functions.read(|all| all.libraries().cloned().collect())
}
