//! The commands as the rules see them: names, categories, and which belong to which. Built once from the server's command
//! table; a user's rights are a bit for each row.

use std::collections::HashMap;

/// The categories, in the order of ACL CAT.
pub const CATEGORIES: [&str; 24] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "json",
    "bloom",
    "search",
];

/// The position of a category in [`CATEGORIES`], found in any case and without its `@`.
pub fn category(name: &[u8]) -> Option<usize> {
    CATEGORIES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// A command or subcommand: its position in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandId(pub usize);

/// A command or subcommand as the server's table has it.
#[derive(Clone, Debug)]
pub struct CatalogRow {
    /// In lower case; of a subcommand with its command: `config|get`.
    pub name: String,
    /// Names of its categories, with or without `@`.
    pub categories: Vec<&'static str>,
}

/// See the head of this file.
pub struct Catalog {
    rows: Vec<Row>,
    by_name: HashMap<Vec<u8>, CommandId>,
    /// For each category the commands in it.
    members: Vec<CommandSet>,
    equivalents: Vec<Equivalent>,
}

/// A command of Larder's own, and the commands of Redis whose work it can do. Rules that were written for Redis cannot know it.
pub(crate) struct Equivalent {
    pub command: CommandId,
    /// The command that it is a subcommand of, if that is Larder's own too.
    pub parent: Option<CommandId>,
    pub stands_for: Vec<CommandId>,
}

struct Row {
    name: String,
    subcommands: Vec<CommandId>,
}

impl Catalog {
    /// A catalog in which each command has the position that it has in `rows`.
    pub fn new(rows: impl IntoIterator<Item = CatalogRow>) -> Catalog {
        let rows: Vec<CatalogRow> = rows.into_iter().collect();
        let mut catalog = Catalog {
            rows: Vec::with_capacity(rows.len()),
            by_name: HashMap::with_capacity(rows.len()),
            equivalents: Vec::new(),
            members: vec![CommandSet::none(rows.len()); CATEGORIES.len()],
        };
        for (at, row) in rows.into_iter().enumerate() {
            for name in row.categories {
                let of = category(name.trim_start_matches('@').as_bytes());
                if let Some(members) = of.and_then(|of| catalog.members.get_mut(of)) {
                    members.set(CommandId(at), true);
                }
            }
            catalog.by_name.insert(row.name.clone().into_bytes(), CommandId(at));
            catalog.rows.push(Row { name: row.name, subcommands: Vec::new() });
        }
        for at in 0..catalog.rows.len() {
            let parent = catalog.rows.get(at).and_then(|row| Some(row.name.split_once('|')?.0));
            let parent = parent.and_then(|name| catalog.by_name.get(name.as_bytes()).copied());
            if let Some(row) = parent.and_then(|CommandId(parent)| catalog.rows.get_mut(parent)) {
                row.subcommands.push(CommandId(at));
            }
        }
        catalog
    }

    /// Lets a category grant the command `name` only together with all the commands that it stands for.
    ///
    /// # Panics
    /// If a name is not in the catalog.
    pub fn add_equivalent(&mut self, name: &str, stands_for: &[&str]) {
        let id = |name: &str| match self.find(name.as_bytes()) {
            Some(id) => id,
            None => unreachable!("{name} is in the command table"),
        };
        let stands_for: Vec<CommandId> = stands_for.iter().map(|name| id(name)).collect();
        let is_own = |parent: &CommandId| {
            !self.subcommands(*parent).iter().any(|it| stands_for.contains(it))
        };
        let parent = name.split_once('|').map(|(parent, _)| id(parent)).filter(is_own);
        self.equivalents.push(Equivalent { command: id(name), parent, stands_for });
    }

    pub(crate) fn equivalents(&self) -> &[Equivalent] {
        &self.equivalents
    }

    /// The command or subcommand of this full name, in any case.
    pub fn find(&self, name: &[u8]) -> Option<CommandId> {
        self.by_name.get(&name.to_ascii_lowercase()).copied()
    }

    /// The full name of a command.
    pub fn name(&self, id: CommandId) -> &str {
        self.rows.get(id.0).map_or("", |row| &row.name)
    }

    /// The subcommands of a command.
    pub fn subcommands(&self, id: CommandId) -> &[CommandId] {
        self.rows.get(id.0).map_or(&[], |row| &row.subcommands)
    }

    /// The commands of a category, given by its position in [`CATEGORIES`].
    pub fn members(&self, category: usize) -> impl Iterator<Item = CommandId> {
        let members = self.members.get(category);
        (0..self.rows.len()).map(CommandId).filter(move |id| members.is_some_and(|m| m.has(*id)))
    }

    pub(crate) fn set_of(&self, category: usize) -> Option<&CommandSet> {
        self.members.get(category)
    }

    /// A set of all commands, or of none.
    pub(crate) fn set(&self, all: bool) -> CommandSet {
        let mut set = CommandSet::none(self.rows.len());
        if all {
            set.words.fill(u64::MAX);
        }
        set
    }
}

/// A bit for each command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandSet {
    words: Box<[u64]>,
}

impl CommandSet {
    fn none(commands: usize) -> CommandSet {
        CommandSet { words: vec![0; commands.div_ceil(64)].into() }
    }

    #[inline]
    pub(crate) fn has(&self, CommandId(at): CommandId) -> bool {
        self.words.get(at / 64).is_some_and(|word| word >> (at % 64) & 1 == 1)
    }

    pub(crate) fn set(&mut self, CommandId(at): CommandId, on: bool) {
        if let Some(word) = self.words.get_mut(at / 64) {
            let bit = 1 << (at % 64);
            *word = if on { *word | bit } else { *word & !bit };
        }
    }

    /// Adds or removes all commands of another set.
    pub(crate) fn set_all(&mut self, of: &CommandSet, on: bool) {
        for (word, other) in self.words.iter_mut().zip(&of.words) {
            *word = if on { *word | other } else { *word & !other };
        }
    }
}
