//! The rows of the BF commands.

use super::copying::{load, loadchunk, scandump};
use super::reports::{card, debug, info};
use super::{add, exists, insert, madd, mexists, reserve};
use crate::rules::Rules;
use crate::sharing::Shared;
use crate::support::{Family, READ_ONE};
use crate::table::{Command, Flags, Group, KeySpec};

const BLOOM: Family = Family(Group::Bloom);
/// A filter that another region replaced would forget items.
const CHANGE: Rules = Rules::write(Shared::Refused("Bloom filters"));
const WRITE: Flags = Flags::WRITE.or(Flags::DENYOOM).or(Flags::MODULE);
const READ: Flags = Flags::READONLY.or(Flags::FAST).or(Flags::MODULE);
const UPDATE: &[KeySpec] = &[KeySpec::one(1, "RW access update")];
const ONE: &str = "O(K) where K is the number of hash functions of all layers";
const MANY: &str = "O(K*N) for N items, where K is the number of hash functions of all layers";
const BYTES: &str = "O(N) where N is the number of bytes";

/// The rows.
#[rustfmt::skip]
pub const COMMANDS: &[Command] = &[
    BLOOM.with(CHANGE).row("bf.add", 3, WRITE, UPDATE, "1.0.0", ONE,
        ("key item", "Adds an item to a Bloom filter, which is created if it is missing."), add),
    BLOOM.with(Rules::READ).row("bf.card", 2, READ, READ_ONE, "2.4.4", "O(1)",
        ("key", "The number of items that were added to a Bloom filter."), card),
    BLOOM.with(Rules::READ).row("bf.debug", 2, READ, READ_ONE, "1.0.0", "O(N) where N is the number of layers",
        ("key", "Describes each layer of a Bloom filter."), debug),
    BLOOM.with(Rules::READ).row("bf.exists", 3, READ, READ_ONE, "1.0.0", ONE,
        ("key item", "Whether an item was probably added to a Bloom filter."), exists),
    BLOOM.with(Rules::READ).row("bf.info", -2, READ, READ_ONE, "1.0.0", "O(1)",
        ("key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION | ERROR | TIGHTENING | MAXSCALEDCAPACITY]",
         "The capacity, size and other figures of a Bloom filter."), info),
    BLOOM.with(CHANGE).row("bf.insert", -4, WRITE, UPDATE, "1.0.0", MANY,
        ("key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] [SEED seed] [TIGHTENING ratio] \
          [VALIDATESCALETO capacity] ITEMS item [item ...]",
         "Adds items to a Bloom filter, which is created with these options if it is missing."), insert),
    BLOOM.with(CHANGE).row("bf.load", 3, WRITE, UPDATE, "1.0.0", BYTES,
        ("key dump", "Creates a Bloom filter from the form that Valkey writes into its AOF."), load),
    BLOOM.with(CHANGE).row("bf.loadchunk", 4, WRITE, UPDATE, "1.0.0", BYTES,
        ("key iterator data", "Restores a part of a Bloom filter that BF.SCANDUMP returned."), loadchunk),
    BLOOM.with(CHANGE).row("bf.madd", -3, WRITE, UPDATE, "1.0.0", MANY,
        ("key item [item ...]", "Adds items to a Bloom filter, which is created if it is missing."), madd),
    BLOOM.with(Rules::READ).row("bf.mexists", -3, READ, READ_ONE, "1.0.0", MANY,
        ("key item [item ...]", "Whether each item was probably added to a Bloom filter."), mexists),
    BLOOM.with(CHANGE).row("bf.reserve", -4, WRITE, UPDATE, "1.0.0", BYTES,
        ("key error_rate capacity [EXPANSION expansion] [NONSCALING]", "Creates an empty Bloom filter."), reserve),
    BLOOM.with(Rules::READ).row("bf.scandump", 3, READ, READ_ONE, "1.0.0", BYTES,
        ("key iterator", "The next part of a Bloom filter, for BF.LOADCHUNK."), scandump),
];
