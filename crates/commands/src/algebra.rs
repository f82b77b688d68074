//! SINTER, ZUNION and related commands on copies of their operands, for keys that lie on several nodes.
//!
//! The internal command [`READ_OPERAND`] copies one key on its owner. [`Copies::answer`] then runs the code of the usual
//! handlers on the copies, so the replies and errors are those of a lone server.

use std::collections::HashMap;

use larder_persist::rdb;
use larder_protocol::reply::Reply;
use larder_store::value::{Set, SortedSet};
use larder_store::{Kind, Text, Thresholds, Value, ValueRef, View};

use crate::args::Args;
use crate::context::{Context, Outcome};
use crate::dump::dump_record;
use crate::error::CommandError;
use crate::rules::{Algebra, Operation, Rules, Special};
use crate::table::{Command, Flags, Group, KeySpec};
use crate::{set, sorted_set};

/// The greatest size of all operands of one request. The size of an operand is the sum of its members' sizes.
pub const SIZE_MAX: usize = 8 << 20;
/// The size of a member besides its bytes. It stands for the time that a member takes on the entry node's worker, and keeps a
/// request below 32,768 members.
pub const MEMBER_SIZE: usize = 256;

/// `SET.OPERAND key size` answers the key's type, its size and its DUMP payload. The payload is null unless the key is a set or
/// a sorted set of at most the given size. COMMAND does not list this command.
pub const READ_OPERAND: Command = Command {
    name: "set.operand",
    arity: 3,
    flags: Flags::READONLY.or(Flags::NOSCRIPT),
    keys: &[KeySpec::one(1, "RO access")],
    ..Command::data(Group::Set, read_operand, Rules::READ.and(Special::Auxiliary))
};

/// The names of types in the reply of [`READ_OPERAND`].
const MISSING: &[u8] = b"none";
const SET: &[u8] = b"set";
const SORTED_SET: &[u8] = b"zset";
const OTHER: &[u8] = b"other";

fn read_operand(ctx: &mut Context<'_>, args: Args<'_>) -> Result<Outcome, CommandError> {
    let key = args.at(1);
    let allowed = usize::try_from(args.i64(2)?).map_err(|_| CommandError::NOT_INTEGER)?;
    let (kind, size) = match ctx.keys.read_kind(key) {
        None => (MISSING, 0),
        Some(Kind::Set) => {
            (SET, ctx.keys.peek::<Set>(key)?.map_or(0, |set| size_of(set.len(), set.iter())))
        }
        Some(Kind::SortedSet) => {
            let size = |set: &SortedSet| size_of(set.len(), set.iter().map(|(member, _)| member));
            (SORTED_SET, ctx.keys.peek::<SortedSet>(key)?.map_or(0, size))
        }
        Some(_) => (OTHER, 0),
    };
    let record = ctx.keys.record(key).filter(|_| (1..=allowed.min(SIZE_MAX)).contains(&size));
    let payload = record.map(|record| dump_record(record, ctx.settings)).transpose();
    let payload = payload.map_err(|error| CommandError::new(format!("ERR {error}")))?;
    ctx.reply.array(3);
    ctx.reply.bulk(kind);
    ctx.reply.count(size);
    match payload {
        Some(payload) => ctx.reply.bulk(&payload),
        None => ctx.reply.null(),
    }
    Ok(Outcome::Done)
}

/// The size of an operand. A huge one is not walked, and gets some size above [`SIZE_MAX`].
fn size_of<'m>(count: usize, members: impl Iterator<Item = Text<'m>>) -> usize {
    match count.saturating_mul(MEMBER_SIZE) {
        least if least > SIZE_MAX => least,
        least => least + members.map(|member| member.len()).sum::<usize>(),
    }
}

/// Where a command finds the values of its keys.
pub(crate) trait Operands {
    /// The value of each key; `None` if the key is missing.
    fn values(&mut self, keys: &[&[u8]]) -> Result<Vec<Option<ValueRef<'_>>>, CommandError>;
}

impl Operands for View<'_> {
    fn values(&mut self, keys: &[&[u8]]) -> Result<Vec<Option<ValueRef<'_>>>, CommandError> {
        Ok(self.read_all(keys)?)
    }
}

/// The copy of one key.
enum Operand {
    Missing,
    Set(Set),
    SortedSet(SortedSet),
    /// The key has another type.
    Other,
}

/// The copies of a request's keys.
#[derive(Default)]
pub struct Copies<'k> {
    by_key: HashMap<&'k [u8], Operand>,
}

impl<'k> Copies<'k> {
    /// Adds a key with the type and the payload that [`READ_OPERAND`] answered. Without a payload the copy is empty, which
    /// suffices to find the errors of a request. Returns `None` if the type or the payload is invalid.
    pub fn add(&mut self, key: &'k [u8], kind: &[u8], payload: Option<&[u8]>) -> Option<()> {
        // Only the large form of a sorted set keeps negative zeros.
        let limits = Thresholds { zset_entries: 0, ..Thresholds::default() };
        let value = payload.map(|payload| rdb::restore(payload, &limits)).transpose().ok()?;
        let operand = match (kind, value) {
            (MISSING, None) => Operand::Missing,
            (OTHER, None) => Operand::Other,
            (SET, None) => Operand::Set(Set::new()),
            (SORTED_SET, None) => Operand::SortedSet(SortedSet::new()),
            (SET, Some(Value::Set(set))) => Operand::Set(set),
            (SORTED_SET, Some(Value::SortedSet(set))) => Operand::SortedSet(set),
            _ => return None,
        };
        self.by_key.insert(key, operand);
        Some(())
    }

    /// Writes the reply to a request whose keys have all been added.
    ///
    /// # Errors
    /// The error that the command gives on a lone server.
    pub fn answer(
        &mut self,
        algebra: Algebra,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), CommandError> {
        let limits = &Thresholds::default();
        match algebra {
            Algebra::Sets(Operation::Count) => set::combine::count(self, args, reply),
            Algebra::Sets(Operation::List(how)) => {
                set::combine::list(self, args, how, limits, reply)
            }
            Algebra::SortedSets(Operation::Count) => sorted_set::combine::count(self, args, reply),
            Algebra::SortedSets(Operation::List(how)) => {
                sorted_set::combine::list(self, args, how, limits, reply)
            }
        }
    }
}

impl Operands for Copies<'_> {
    fn values(&mut self, keys: &[&[u8]]) -> Result<Vec<Option<ValueRef<'_>>>, CommandError> {
        let by_key = &self.by_key;
        let value = |key: &&[u8]| match by_key.get(*key) {
            Some(Operand::Missing) => Ok(None),
            Some(Operand::Set(set)) => Ok(Some(ValueRef::Set(set))),
            Some(Operand::SortedSet(set)) => Ok(Some(ValueRef::SortedSet(set))),
            Some(Operand::Other) => Err(CommandError::WRONG_TYPE),
            None => Err(CommandError::text("ERR The command read a key that it does not declare")),
        };
        keys.iter().map(value).collect()
    }
}
