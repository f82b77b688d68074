//! A request, resolved once: its command, its keys with what is done to them, and where they lie. Locks, the journal, client
//! tracking and whatever judges a request use this one result, so what was checked and what is touched cannot differ.

use larder_commands::cost::{Estimate, LONG_NANOS};
use larder_commands::{Access, Args, Flags};
use larder_commands::{Find, KeySpec};
use larder_store::keyspace::Located;
use larder_store::{Keyspace, View};
use smallvec::SmallVec;

use crate::Engine;
use crate::registry::Entry;
use crate::restrictions::Restriction;

/// A key of a request.
#[derive(Clone, Copy, Debug)]
pub struct Key<'b> {
    /// Its name.
    pub name: &'b [u8],
    /// What the command does with it.
    pub access: Access,
    /// Its slot and hash.
    pub at: Located,
}

/// See the head of this file.
pub struct Request<'b> {
    /// The command.
    pub entry: Entry,
    /// All that was sent, the command's name first.
    pub args: Args<'b>,
    /// The keys, in the order in which the command declares them.
    pub keys: SmallVec<[Key<'b>; 2]>,
}

impl<'b> Request<'b> {
    /// Resolves a request. `at` is where its key lies, if that is known already; it counts only for a command with
    /// [`RegisteredCommand::one_key`].
    ///
    /// [`RegisteredCommand::one_key`]: crate::registry::RegisteredCommand::one_key
    #[inline]
    pub fn resolve(
        keyspace: &Keyspace,
        entry: Entry,
        args: Args<'b>,
        at: Option<Located>,
    ) -> Request<'b> {
        if let Some(at) = at.filter(|_| entry.one_key) {
            let keys = SmallVec::from_slice(&[Key { name: args.at(1), access: entry.access, at }]);
            return Request { entry, args, keys };
        }
        Request { entry, args, keys: find_keys(keyspace, entry, args) }
    }

    /// Whether the command may look at the values of its keys.
    #[inline]
    pub fn uses_values(&self) -> bool {
        (self.entry.command.row(self.args).rules.uses_values)(self.args)
    }

    /// Whether its time depends on what its keys hold.
    #[inline]
    pub fn depends_on_values(&self) -> bool {
        self.args.len() >= self.entry.cost.words_min
    }

    /// Its whole cost, on a view that holds its slots.
    #[inline]
    pub fn estimate(&self, view: &View<'_>) -> Estimate {
        let of_arguments = self.entry.cost.of_arguments(self.args);
        match self.depends_on_values() {
            true if of_arguments.nanos >= LONG_NANOS => of_arguments.plus(self.sample_values(view)),
            true => of_arguments.plus(self.estimate_values(view)),
            false => of_arguments,
        }
    }

    /// For a request that is long anyway, only the size of its result is open. Looking up all keys of a huge MGET for that would
    /// take as long as running it.
    #[cold]
    fn sample_values(&self, view: &View<'_>) -> Estimate {
        const SAMPLE: usize = 512;
        let step = self.keys.len() / SAMPLE;
        if step <= 1 {
            return self.estimate_values(view);
        }
        let stored = self.keys.iter().step_by(step).map(|key| view.contents(key.name, key.at));
        let sampled = self.entry.cost.of_values(self.args, stored);
        Estimate { bytes: sampled.bytes.saturating_mul(step), ..sampled }
    }

    /// The part of that cost which [depends on values](Self::depends_on_values).
    #[inline(never)]
    pub fn estimate_values(&self, view: &View<'_>) -> Estimate {
        if !self.keys.is_empty() && !self.uses_values() {
            return Estimate::default();
        }
        let stored = self.keys.iter().map(|key| view.contents(key.name, key.at));
        self.entry.cost.of_values(self.args, stored)
    }

    /// The keys whose values must be in memory while it runs.
    #[inline]
    pub fn keys_with_values(&self, engine: &Engine) -> impl Iterator<Item = &Key<'b>> {
        let (is_used, is_merged) = (self.uses_values(), self.is_merged(engine));
        let travels = move |key: &Key<'_>| engine.regions.settings.prefix_mode(key.name).is_some();
        self.keys.iter().filter(move |key| is_used || (is_merged && travels(key)))
    }

    /// Whether it is a write in a region, which looks at the values of the keys that travel, whatever the command does.
    #[inline]
    pub fn is_merged(&self, engine: &Engine) -> bool {
        engine.restrictions.has(Restriction::Region) && self.entry.command.flags.has(Flags::WRITE)
    }
}

/// Apart from requests with one key, so that these take a short way.
#[inline(never)]
fn find_keys<'b>(keyspace: &Keyspace, entry: Entry, args: Args<'b>) -> SmallVec<[Key<'b>; 2]> {
    let mut keys = SmallVec::new();
    if let [KeySpec { find: Find::Range { last: ..0, .. }, .. }] = entry.command.keys {
        keys.reserve_exact(args.len().saturating_sub(1).min(1024));
    }
    let has_one_kind = entry.command.keys.len() == 1 && entry.command.subcommands.is_empty();
    for spec in entry.command.key_specs(args) {
        let access = if has_one_kind { entry.access } else { spec.access() };
        spec.positions(args, |position| {
            let name = args.at(position);
            keys.push(Key { name, access, at: keyspace.locate(name) });
        });
    }
    keys
}

/// A request that outlives the bytes that it came in.
pub type OwnedArgs = Vec<Vec<u8>>;

/// Bytes that a copy of a request takes: of many short arguments their places take more than their texts.
pub fn memory_of(args: &[impl AsRef<[u8]>]) -> usize {
    let each = |arg: &[u8]| arg.len() + size_of::<Vec<u8>>();
    size_of::<OwnedArgs>() + args.iter().map(|arg| each(arg.as_ref())).sum::<usize>()
}

/// A copy of a request.
pub fn owned(args: Args<'_>) -> OwnedArgs {
    args.all().iter().map(|arg| arg.to_vec()).collect()
}

/// Whether a pause of writes alone holds commands with these flags back.
pub fn may_write(flags: Flags) -> bool {
    flags.has(Flags::WRITE) || flags.has(Flags::MAY_REPLICATE)
}
