//! The subcommands of CLUSTER, a row each.

use larder_commands::rules::{Commit, Rules, Special, Touches};
use larder_commands::{Command, Draft, Flags, Group};

const BASE: Draft = Command::control(Group::Cluster);
const STALE: Flags = Flags::STALE;
const ALWAYS_ASKS: Flags = Flags::LOADING.or(Flags::STALE);
const ASKS: Flags = Flags::ADMIN.or(Flags::STALE);
const CHANGES: Flags = ASKS.or(Flags::NO_ASYNC_LOADING);
const RESETS: Flags = ASKS.or(Flags::NOSCRIPT);
const SETS: Flags = CHANGES.or(Flags::MAY_REPLICATE);

/// The rows of CLUSTER's subcommands.
pub(super) const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "addslots",
        arity: -3,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of slots",
        summary: "Gives slots that nobody has to this node.",
        usage: "slot [slot ...]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "addslotsrange",
        arity: -4,
        since: "7.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of slots",
        summary: "Gives ranges of slots that nobody has to this node.",
        usage: "start-slot end-slot [start-slot end-slot ...]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "bumpepoch",
        arity: 2,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Moves the epoch of this node's slots forward.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "cancelslotmigrations",
        arity: 2,
        since: "9.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of moves under way",
        summary: "Ends all moves of whole slots to other nodes.",
        ..BASE.with(Rules::LOCAL.touches(Touches::AllDatabases).and(Special::Logged))
    },
    Command {
        name: "count-failure-reports",
        arity: 3,
        since: "3.0.0",
        flags: ASKS,
        complexity: "O(N) where N is the number of reports",
        summary: "How many nodes report a node as failing.",
        usage: "node-id",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "countkeysinslot",
        arity: 3,
        since: "3.0.0",
        flags: STALE,
        complexity: "O(1)",
        summary: "Keys of a slot on this node.",
        usage: "slot",
        ..BASE.with(Rules::LOCAL.touches(Touches::Database))
    },
    Command {
        name: "delslots",
        arity: -3,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of slots",
        summary: "Forgets who has these slots.",
        usage: "slot [slot ...]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "delslotsrange",
        arity: -4,
        since: "7.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of slots",
        summary: "Forgets who has the slots of these ranges.",
        usage: "start-slot end-slot [start-slot end-slot ...]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "failover",
        arity: -2,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Lets this replica take its primary's place.",
        usage: "[FORCE | TAKEOVER [ACCEPT-LOSS]]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "flushslot",
        arity: -3,
        since: "9.0.0",
        flags: Flags::ADMIN.or(Flags::NO_ASYNC_LOADING).or(Flags::WRITE),
        categories: &["@keyspace"],
        complexity: "O(N) where N is the number of keys in the slot",
        summary: "Deletes all keys of a slot.",
        usage: "slot [ASYNC | SYNC]",
        ..BASE.with(Rules::LOCAL.touches(Touches::AllDatabases).commit(Commit::Background))
    },
    Command {
        name: "flushslots",
        arity: 2,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Gives up all slots of this node.",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "forget",
        arity: 3,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Removes a node from what this one knows.",
        usage: "node-id",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "getkeysinslot",
        arity: 4,
        since: "3.0.0",
        flags: STALE,
        complexity: "O(N) where N is the number of keys asked for",
        summary: "Names of keys in a slot of this node.",
        usage: "slot count",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL.touches(Touches::Database).and(Special::Reveals))
    },
    Command {
        name: "getslotmigrations",
        arity: 2,
        since: "9.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of moves",
        summary: "Moves of whole slots that are under way or have ended.",
        ..BASE.with(Rules::LOCAL)
    },
    Command::help(Group::Cluster, "5.0.0"),
    Command {
        name: "info",
        arity: 2,
        since: "3.0.0",
        flags: ALWAYS_ASKS,
        complexity: "O(1)",
        summary: "State of the cluster as this node sees it.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "keepers",
        arity: 3,
        since: "0.1.0",
        flags: RESETS,
        complexity: "O(N) where N is the number of nodes",
        summary: "Lets keepers decide failovers and slot moves, or the primaries again.",
        usage: "<ON | OFF | ACCEPT-LOSS>",
        ..BASE.with(Rules::LOCAL.and(Special::Logged).stands_for(&["cluster|failover"]))
    },
    Command {
        name: "keyslot",
        arity: 3,
        since: "3.0.0",
        flags: STALE,
        complexity: "O(N) where N is the length of the key",
        summary: "The slot of a key.",
        usage: "key",
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "links",
        arity: 2,
        since: "7.0.0",
        flags: STALE,
        complexity: "O(N) where N is the number of nodes",
        summary: "Connections with the other nodes.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "meet",
        arity: -4,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Joins another node, and so its cluster.",
        usage: "ip port [cluster-bus-port]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "migrateslots",
        arity: -4,
        since: "9.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of keys in the slots",
        summary: "Moves slots of this node with all their keys to other nodes.",
        usage: "SLOTSRANGE start-slot end-slot [start-slot end-slot ...] NODE node-id [SLOTSRANGE start-slot end-slot [start-slot end-slot ...] NODE node-id ...]",
        ..BASE.with(Rules::LOCAL.touches(Touches::AllDatabases).and(Special::Logged))
    },
    Command {
        name: "myid",
        arity: 2,
        since: "3.0.0",
        flags: ALWAYS_ASKS,
        complexity: "O(1)",
        summary: "Id of this node.",
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "myshardid",
        tips: &["nondeterministic_output"],
        arity: 2,
        since: "7.2.0",
        flags: ALWAYS_ASKS,
        complexity: "O(1)",
        summary: "Id of this node's shard.",
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "no-loss",
        arity: 3,
        since: "0.1.0",
        flags: RESETS,
        complexity: "O(N) where N is the number of nodes",
        summary: "Switches no-loss mode on or off for the whole cluster.",
        usage: "<ON | OFF>",
        ..BASE.with(Rules::LOCAL.and(Special::Logged).stands_for(&["cluster|failover"]))
    },
    Command {
        name: "nodes",
        arity: 2,
        since: "3.0.0",
        flags: ALWAYS_ASKS,
        complexity: "O(N) where N is the number of nodes",
        summary: "All nodes, with what this one knows of them.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "replicas",
        arity: 3,
        since: "5.0.0",
        flags: ASKS,
        complexity: "O(N) where N is the number of replicas",
        summary: "Replicas of a primary.",
        usage: "node-id",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "replicate",
        arity: -3,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Makes this node a replica of a primary, or an empty primary again.",
        usage: "<node-id | NO ONE>",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "reset",
        arity: -2,
        since: "3.0.0",
        flags: RESETS,
        complexity: "O(N) where N is the number of known nodes",
        summary: "Takes this node out of its cluster.",
        usage: "[HARD | SOFT]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "resizing",
        arity: 3,
        since: "0.6.0",
        flags: RESETS,
        complexity: "O(1)",
        summary: "Notes on this node that a change of the number of shards has begun or ended.",
        usage: "<ON | OFF>",
        ..BASE.with(Rules::LOCAL.stands_for(&["cluster|setslot"]))
    },
    Command {
        name: "roster",
        arity: 2,
        since: "0.1.0",
        flags: STALE,
        complexity: "O(N) where N is the number of nodes",
        summary: "The keepers, and the primary and in-sync members of each shard.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "saveconfig",
        arity: 2,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Writes the file of the nodes to disk.",
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "set-config-epoch",
        arity: 3,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Sets the epoch of a node that knows no other.",
        usage: "config-epoch",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "setslot",
        arity: -4,
        since: "3.0.0",
        flags: SETS,
        complexity: "O(1)",
        summary: "Begins, gives up or ends the move of a slot.",
        usage: "slot <IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE> [TIMEOUT milliseconds]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "shards",
        arity: 2,
        since: "7.0.0",
        flags: ALWAYS_ASKS,
        complexity: "O(N) where N is the number of nodes",
        summary: "All shards with their slots and nodes.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "slaves",
        arity: 3,
        since: "3.0.0",
        flags: ASKS,
        complexity: "O(N) where N is the number of replicas",
        summary: "The old name of REPLICAS.",
        usage: "node-id",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "slot-stats",
        arity: -4,
        since: "8.0.0",
        flags: ALWAYS_ASKS,
        complexity: "O(N) where N is the number of slots, O(N*log(N)) with ORDERBY",
        summary: "Keys of this node's slots, and what their commands take.",
        usage: "<SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC]>",
        tips: &["nondeterministic_output", "request_policy:all_shards"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "slots",
        arity: 2,
        since: "3.0.0",
        flags: ALWAYS_ASKS,
        complexity: "O(N) where N is the number of nodes",
        summary: "Ranges of slots with the nodes that serve them.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "syncslots",
        arity: -3,
        since: "9.0.0",
        flags: CHANGES,
        complexity: "Depends on the word.",
        summary: "What nodes say to each other while slots move.",
        usage: "word [argument [argument ...]]",
        ..BASE.with(Rules::LOCAL.touches(Touches::AllDatabases))
    },
];
