//! The definitions of a server's indexes: their stored form, and the commands that change them.

use std::sync::Arc;

use crate::error::Error;
use crate::limits::{ALIASES_MAX, INDEXES_MAX, NAME_BYTES_MAX};
use crate::schema::Schema;
use crate::wire::{Reader, Writer};
use crate::words::{self, Words, slices};

/// The AUX field of an RDB file that holds [`Definition::encode_all`].
pub const RDB_FIELD: &str = "larder-indexes";

/// All that is stored of an index.
#[derive(Clone, Debug, PartialEq)]
pub struct Definition {
    /// Its name.
    pub name: Vec<u8>,
    /// Its other names, sorted.
    pub aliases: Vec<Vec<u8>>,
    /// What it covers.
    pub schema: Arc<Schema>,
}

impl Definition {
    /// Whether this is its name or one of its aliases.
    pub fn is_called(&self, name: &[u8]) -> bool {
        self.name == name || self.aliases.iter().any(|alias| alias == name)
    }

    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.bytes(&self.name);
        out.list(&self.aliases, |out, alias| out.bytes(alias));
        out.list(self.schema.words(), |out, word| out.bytes(word));
        out.0
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// It is damaged, or has options that this release lacks.
    pub fn decode(bytes: &[u8]) -> Result<Definition, Error> {
        let (name, aliases, words) = Reader::whole(bytes, "The definition of an index", |input| {
            Some((input.bytes()?, input.list(Reader::bytes)?, input.list(Reader::bytes)?))
        })?;
        Ok(Definition { name, aliases, schema: Arc::new(Schema::parse(&slices(&words))?) })
    }

    /// The stored form of several definitions.
    pub fn encode_all(all: &[Definition]) -> Vec<u8> {
        let mut out = Writer::new();
        out.list(all, |out, definition| out.bytes(&definition.encode()));
        out.0
    }

    /// Reads what [`Definition::encode_all`] wrote.
    ///
    /// # Errors
    /// As [`Definition::decode`].
    pub fn decode_all(bytes: &[u8]) -> Result<Vec<Definition>, Error> {
        let all = Reader::whole(bytes, "The list of indexes", |input| {
            input.list(Reader::bytes).filter(|all| all.len() <= INDEXES_MAX)
        })?;
        all.iter().map(|bytes| Definition::decode(bytes)).collect()
    }

    /// The commands that create the index and its aliases.
    pub fn commands(&self) -> Vec<Vec<Vec<u8>>> {
        let create = [&[b"FT.CREATE".to_vec(), self.name.clone()], self.schema.words()].concat();
        let alias =
            |alias: &Vec<u8>| vec![b"FT.ALIASADD".to_vec(), alias.clone(), self.name.clone()];
        std::iter::once(create).chain(self.aliases.iter().map(alias)).collect()
    }
}

/// A command that changes definitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// FT.CREATE
    Create,
    /// FT.ALTER
    Alter,
    /// FT.DROPINDEX, which keeps the keys unless it has DD.
    DropIndex,
    /// FT.DROP, which deletes the keys unless it has KEEPDOCS.
    Drop,
    /// FT.ALIASADD
    AddAlias,
    /// FT.ALIASUPDATE
    UpdateAlias,
    /// FT.ALIASDEL
    DeleteAlias,
}

/// A change of the definitions.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Adds an index.
    Create(Definition),
    /// Adds fields to an index.
    Alter {
        /// The index.
        name: Vec<u8>,
        /// The arguments that define the fields.
        fields: Vec<Vec<u8>>,
    },
    /// Removes an index.
    Drop {
        /// The index.
        name: Vec<u8>,
        /// Whether the caller is to delete its keys first.
        deletes_keys: bool,
    },
    /// Gives an index another name that is not in use.
    AddAlias {
        /// The new name.
        alias: Vec<u8>,
        /// The index.
        name: Vec<u8>,
    },
    /// Gives an index another name, which may be taken from another index.
    UpdateAlias {
        /// The new name.
        alias: Vec<u8>,
        /// The index.
        name: Vec<u8>,
    },
    /// Removes an alias.
    DeleteAlias {
        /// The alias.
        alias: Vec<u8>,
    },
}

impl Change {
    /// Parses the arguments that follow the command's name.
    ///
    /// # Errors
    /// They are malformed.
    pub fn parse(verb: Verb, args: &[&[u8]]) -> Result<Change, Error> {
        let mut words = Words(args);
        let first = words.value("the name")?;
        if first.len() > NAME_BYTES_MAX {
            return Err(Error::new(format!("ERR A name is limited to {NAME_BYTES_MAX} bytes")));
        }
        let name = first.to_vec();
        let change = match verb {
            Verb::Create => {
                let schema = Arc::new(Schema::parse(words.0)?);
                return Ok(Change::Create(Definition { name, aliases: Vec::new(), schema }));
            }
            Verb::Alter if words.eat("SKIPINITIALSCAN") => {
                return Err(Error::unsupported("the option SKIPINITIALSCAN of FT.ALTER"));
            }
            Verb::Alter if words.eat("SCHEMA") && words.eat("ADD") && !words.0.is_empty() => {
                return Ok(Change::Alter { name, fields: words.to_vec() });
            }
            Verb::Alter => {
                return Err(Error::new("ALTER must be followed by SCHEMA ADD and fields"));
            }
            Verb::DropIndex | Verb::Drop => {
                let keeps = words.eat("_FORCEKEEPDOCS") || words.eat("KEEPDOCS");
                let deletes_keys = !keeps && (verb == Verb::Drop || words.eat("DD"));
                // Some clients send an empty argument in the place of the option.
                words.eat("");
                Change::Drop { name, deletes_keys }
            }
            Verb::AddAlias => {
                Change::AddAlias { alias: name, name: words.value("ALIAS")?.to_vec() }
            }
            Verb::UpdateAlias => {
                Change::UpdateAlias { alias: name, name: words.value("ALIAS")?.to_vec() }
            }
            Verb::DeleteAlias => Change::DeleteAlias { alias: name },
        };
        words.next().map_or(Ok(change), |extra| Err(words::unknown(extra)))
    }

    /// Makes the change in the list of all definitions, which stays sorted by name.
    ///
    /// # Errors
    /// The change does not fit the definitions, which are then unchanged.
    pub fn apply(&self, all: &mut Vec<Definition>) -> Result<(), Error> {
        let is_taken = |all: &[Definition], name: &[u8]| all.iter().any(|it| it.is_called(name));
        match self {
            Change::Create(definition) => {
                if is_taken(all, &definition.name) {
                    return Err(Error::new("Index already exists"));
                }
                if all.len() >= INDEXES_MAX {
                    return Err(Error::new(format!(
                        "ERR A server is limited to {INDEXES_MAX} indexes. Drop one, or tell tenants apart by a TAG field"
                    )));
                }
                all.insert(all.partition_point(|it| it.name < definition.name), definition.clone());
            }
            Change::Alter { name, fields } => {
                let found = all.iter_mut().find(|it| it.is_called(name));
                let found =
                    found.ok_or_else(|| Error::missing_index("Unknown index name", name))?;
                found.schema = Arc::new(found.schema.with_fields(fields)?);
            }
            Change::Drop { name, .. } => {
                let at = all.iter().position(|it| it.is_called(name));
                all.remove(at.ok_or_else(|| Error::missing_index("Unknown Index name", name))?);
            }
            Change::AddAlias { alias, name } | Change::UpdateAlias { alias, name } => {
                let found = all.iter().find(|it| it.name == *name).ok_or_else(|| {
                    Error::missing_index("Unknown index name (or name is an alias itself)", name)
                })?;
                let is_index = all.iter().any(|it| it.name == *alias);
                if is_index || matches!(self, Change::AddAlias { .. }) && is_taken(all, alias) {
                    return Err(Error::new("Alias already exists"));
                }
                if found.aliases.len() >= ALIASES_MAX {
                    return Err(Error::new(format!(
                        "ERR An index is limited to {ALIASES_MAX} aliases"
                    )));
                }
                for definition in all {
                    definition.aliases.retain(|it| it != alias);
                    if definition.name == *name {
                        definition.aliases.push(alias.clone());
                        definition.aliases.sort();
                    }
                }
            }
            Change::DeleteAlias { alias } => {
                let found = all.iter_mut().find(|it| it.aliases.contains(alias));
                let found = found.ok_or_else(|| Error::new("Alias does not exist"))?;
                found.aliases.retain(|it| it != alias);
            }
        }
        Ok(())
    }

    /// The indexes that it creates, changes or takes an alias from.
    pub fn affected<'a>(&'a self, all: &'a [Definition]) -> Vec<&'a Definition> {
        let names = match self {
            Change::Create(definition) => return vec![definition],
            Change::Alter { name, .. }
            | Change::Drop { name, .. }
            | Change::AddAlias { name, .. }
            | Change::DeleteAlias { alias: name } => vec![name],
            Change::UpdateAlias { alias, name } => vec![alias, name],
        };
        all.iter().filter(|it| names.iter().any(|name| it.is_called(name))).collect()
    }

    /// Whether the definitions already are as the change would leave them. A snapshot can be newer than the journal behind it.
    pub fn is_done(&self, all: &[Definition]) -> bool {
        let find = |name: &[u8]| all.iter().find(|it| it.is_called(name));
        match self {
            Change::Create(definition) => find(&definition.name).is_some(),
            Change::Alter { name, fields } => find(name).is_some_and(|it| {
                it.schema.words().windows(fields.len().max(1)).any(|words| words == fields)
                    && it.schema.with_fields(fields).is_err()
            }),
            Change::Drop { name, .. } | Change::DeleteAlias { alias: name } => find(name).is_none(),
            Change::AddAlias { alias, name } | Change::UpdateAlias { alias, name } => {
                find(alias).is_some_and(|it| it.name == *name)
            }
        }
    }

    /// The command for the journal, in the form that a Redis primary sends. It never deletes keys.
    pub fn effect(&self) -> Vec<&[u8]> {
        match self {
            Change::Create(Definition { name, schema, .. }) => {
                [vec![&b"FT._CREATEIFNX"[..], name], slices(schema.words())].concat()
            }
            Change::Alter { name, fields } => {
                [vec![&b"FT._ALTERIFNX"[..], name, b"SCHEMA", b"ADD"], slices(fields)].concat()
            }
            Change::Drop { name, .. } => vec![b"FT._DROPINDEXIFX", name, b"_FORCEKEEPDOCS"],
            Change::AddAlias { alias, name } => vec![b"FT._ALIASADDIFNX", alias, name],
            Change::UpdateAlias { alias, name } => vec![b"FT.ALIASUPDATE", alias, name],
            Change::DeleteAlias { alias } => vec![b"FT._ALIASDELIFX", alias],
        }
    }
}
