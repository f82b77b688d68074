//! The rows of the commands on places.

use crate::args::Args;
use crate::cost::Cost;
use crate::rules::Rules;
use crate::support::READ_ONE;
use crate::table::{Command, Flags, Group, KeySpec};

const READ: Flags = Flags::READONLY;
const GROW: Flags = Flags::WRITE.or(Flags::DENYOOM);
const AROUND: &str = "O(N+log(M)) with N = places near the shape and M = size of the set";

/// The rows of this family.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "geoadd",
        arity: -5,
        flags: GROW,
        keys: &[KeySpec::one(1, "RW update")],
        since: "3.2.0",
        complexity: "O(log(N)) for each member",
        cost: Some(Cost::ARGUMENTS),
        summary: "Adds members with their coordinates to a geo set, or updates their positions.",
        usage: "key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]",
        ..Command::data(Group::Geo, super::geoadd, Rules::scores::<3>())
    },
    Command {
        name: "geodist",
        arity: -4,
        flags: READ,
        keys: READ_ONE,
        since: "3.2.0",
        cost: Some(Cost::ARGUMENTS),
        summary: "Measures the distance between two members of a geo set.",
        usage: "key member1 member2 [M | KM | FT | MI]",
        ..Command::data(Group::Geo, super::geodist, Rules::READ)
    },
    Command {
        name: "geohash",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        since: "3.2.0",
        complexity: "O(1) for each member",
        cost: Some(Cost::ARGUMENTS),
        summary: "Returns the positions of members as geohash strings.",
        usage: "key [member [member ...]]",
        ..Command::data(Group::Geo, super::geohash, Rules::READ)
    },
    Command {
        name: "geopos",
        arity: -2,
        flags: READ,
        keys: READ_ONE,
        since: "3.2.0",
        complexity: "O(1) for each member",
        cost: Some(Cost::ARGUMENTS),
        summary: "Returns the coordinates of members of a geo set.",
        usage: "key [member [member ...]]",
        ..Command::data(Group::Geo, super::geopos, Rules::READ)
    },
    Command {
        name: "georadius",
        arity: -6,
        flags: GROW.or(Flags::MOVABLE_KEYS),
        keys: &[
            KeySpec::one(1, "RO access"),
            KeySpec::keyword("STORE", 6, "OW update"),
            KeySpec::keyword("STOREDIST", 6, "OW update"),
        ],
        since: "3.2.0",
        complexity: AROUND,
        cost: Some(Cost::unknown(area).rebuilding()),
        summary: "Finds the members within a radius of a point, and can store them.",
        usage: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
        ..Command::data(Group::Geo, super::georadius, Rules::REPLACE)
    },
    Command {
        name: "georadius_ro",
        arity: -6,
        flags: READ,
        keys: READ_ONE,
        since: "3.2.10",
        complexity: AROUND,
        cost: Some(Cost::unknown(area).rebuilding()),
        summary: "Finds the members within a radius of a point. It is the read-only form of GEORADIUS.",
        usage: "key longitude latitude radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        ..Command::data(Group::Geo, super::georadius_ro, Rules::READ)
    },
    Command {
        name: "georadiusbymember",
        arity: -5,
        flags: GROW.or(Flags::MOVABLE_KEYS),
        keys: &[
            KeySpec::one(1, "RO access"),
            KeySpec::keyword("STORE", 5, "OW update"),
            KeySpec::keyword("STOREDIST", 5, "OW update"),
        ],
        since: "3.2.0",
        complexity: AROUND,
        cost: Some(Cost::unknown(area).rebuilding()),
        summary: "Finds the members within a radius of another member, and can store them.",
        usage: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]",
        ..Command::data(Group::Geo, super::georadiusbymember, Rules::REPLACE)
    },
    Command {
        name: "georadiusbymember_ro",
        arity: -5,
        flags: READ,
        keys: READ_ONE,
        since: "3.2.10",
        complexity: AROUND,
        cost: Some(Cost::unknown(area).rebuilding()),
        summary: "Finds the members within a radius of another member. It is the read-only form of GEORADIUSBYMEMBER.",
        usage: "key member radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        ..Command::data(Group::Geo, super::georadiusbymember_ro, Rules::READ)
    },
    Command {
        name: "geosearch",
        arity: -7,
        flags: READ,
        keys: READ_ONE,
        since: "6.2.0",
        complexity: AROUND,
        cost: Some(Cost::unknown(area).rebuilding()),
        summary: "Finds the members of a geo set within a circle or a box.",
        usage: "key [FROMMEMBER member | FROMLONLAT longitude latitude] <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI> | BYPOLYGON num-vertices longitude latitude [longitude latitude ...]> [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        ..Command::data(Group::Geo, super::geosearch, Rules::READ)
    },
    Command {
        name: "geosearchstore",
        arity: -8,
        flags: GROW,
        keys: &[KeySpec::one(1, "OW update"), KeySpec::one(2, "RO access")],
        since: "6.2.0",
        complexity: AROUND,
        cost: Some(Cost::unknown(area).rebuilding()),
        summary: "Stores the result of GEOSEARCH in a key.",
        usage: "destination source [FROMMEMBER member | FROMLONLAT longitude latitude] <BYRADIUS radius <M | KM | FT | MI> | BYBOX width height <M | KM | FT | MI> | BYPOLYGON num-vertices longitude latitude [longitude latitude ...]> [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
        ..Command::data(Group::Geo, super::geosearchstore, Rules::REPLACE)
    },
];

/// The radius or height of a search, with its unit.
fn area<'b>(args: Args<'b>) -> &'b [&'b [u8]] {
    let is_unit = |at: &usize| ["M", "KM", "MI", "FT"].iter().any(|unit| args.is(*at, unit));
    (4..args.len()).find(is_unit).map_or(&[], |at| args.span(at - 1, 2))
}
