//! Turns the messages of the stream into commits with their tags.

use std::collections::HashMap;

use larder_base::bytes::Malformed;

use crate::catalog::{Catalog, Column};
use crate::names::hashed;
use crate::pgoutput::{Change, Field, Message, Relation};
use crate::tag_set::TagSet;

/// The prefix of the logical messages for followers.
pub const MESSAGE_PREFIX: &str = "larder";
/// The most values of one commit that have tags of their own.
const VALUES_MAX: usize = 1024;
/// The longest integer or UUID.
const VALUE_BYTES_MAX: usize = 36;
/// Any role can emit messages, so a commit keeps only so many, of so many bytes.
const NOTES_MAX: usize = 64;
const NOTE_BYTES_MAX: usize = 80;

/// One transaction.
#[derive(Default)]
pub(crate) struct Commit {
    pub xid: u32,
    /// Its position.
    pub end: u64,
    pub tags: TagSet,
    /// The contents of its messages for followers.
    pub notes: Vec<String>,
}

#[derive(Default)]
pub(crate) struct Translator {
    pub catalog: Catalog,
    relations: HashMap<u32, Relation>,
    open: Option<Commit>,
}

impl Translator {
    /// Takes one message, and returns the commit that it ends.
    pub(crate) fn take(&mut self, message: &[u8]) -> Result<Option<Commit>, Malformed> {
        match (Message::decode(message)?, &mut self.open) {
            (Message::Other, _) => {}
            (Message::Relation(relation), _) => drop(self.relations.insert(relation.id, relation)),
            (Message::Begin(xid), None) => self.open = Some(Commit { xid, ..Commit::default() }),
            (Message::Begin(_), Some(_)) | (_, None) => return Err(Malformed),
            (Message::Commit(end), open) => return Ok(open.take().map(|it| Commit { end, ..it })),
            (Message::Note(prefix, content), Some(commit)) => {
                let is_kept = content.len() <= NOTE_BYTES_MAX && commit.notes.len() < NOTES_MAX;
                if prefix == MESSAGE_PREFIX.as_bytes() && is_kept {
                    commit.notes.push(String::from_utf8_lossy(content).into_owned());
                }
            }
            (Message::Truncate(relations), Some(commit)) => {
                let tables = relations.into_iter().filter_map(|it| self.catalog.table_of(it));
                tables.flat_map(|it| it.names()).for_each(|name| commit.tags.add_whole(name));
            }
            (Message::Change(change), Some(commit)) => {
                let relation = self.relations.get(&change.relation).ok_or(Malformed)?;
                // A table that the catalog lacks has no known name yet, or gets another version at the next beat.
                if let Some(table) = self.catalog.table_of(change.relation) {
                    commit.tags.add_whole(&table.any_change);
                    for column in &table.columns {
                        if add_values(&mut commit.tags, column, relation, &change).is_none() {
                            commit.tags.add_whole(&column.tag);
                        }
                    }
                    commit.tags.coarsen(VALUES_MAX);
                }
            }
        }
        Ok(None)
    }
}

/// Adds the values that a column has before and after a change. `None` if the stream does not tell one of them.
fn add_values(
    tags: &mut TagSet,
    column: &Column,
    relation: &Relation,
    change: &Change<'_>,
) -> Option<()> {
    let mut columns = relation.columns.iter().enumerate();
    let (at, (_, has_old_value)) = columns.find(|(_, (name, _))| name == column.name.as_bytes())?;
    if !change.is_insertion && !has_old_value {
        return None;
    }
    for (row, is_new) in [(&change.old, false), (&change.new, true)] {
        let Some(row) = row else { continue };
        match *row.get(at)? {
            Field::Null => {}
            Field::Unchanged if is_new && change.old.is_some() => {}
            Field::Unchanged => return None,
            Field::Text(text) if column.is_string => {
                tags.add_value(&column.tag, || hashed(text).into())
            }
            Field::Text(text) => {
                // The column may have had another type when the row changed.
                let text = str::from_utf8(text).ok().filter(|it| it.len() <= VALUE_BYTES_MAX)?;
                tags.add_value(&column.tag, || text.into());
            }
        }
    }
    Some(())
}
