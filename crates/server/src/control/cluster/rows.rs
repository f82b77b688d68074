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
        summary: "Assigns unowned slots to this node.",
        usage: "slot [slot ...]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "addslotsrange",
        arity: -4,
        since: "7.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of slots",
        summary: "Assigns ranges of unowned slots to this node.",
        usage: "start-slot end-slot [start-slot end-slot ...]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "bumpepoch",
        arity: 2,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Gives this node a new config epoch, unless it already has the highest.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "cancelslotmigrations",
        arity: 2,
        since: "9.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of moves under way",
        summary: "Cancels all atomic slot migrations from this node.",
        ..BASE.with(Rules::LOCAL.touches(Touches::AllDatabases).and(Special::Logged))
    },
    Command {
        name: "count-failure-reports",
        arity: 3,
        since: "3.0.0",
        flags: ASKS,
        complexity: "O(N) where N is the number of reports",
        summary: "Counts the nodes that report a node as failing.",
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
        summary: "Counts this node's keys in a slot.",
        usage: "slot",
        ..BASE.with(Rules::LOCAL.touches(Touches::Database))
    },
    Command {
        name: "delslots",
        arity: -3,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of slots",
        summary: "Marks slots as unassigned, in this node's view.",
        usage: "slot [slot ...]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "delslotsrange",
        arity: -4,
        since: "7.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of slots",
        summary: "Marks ranges of slots as unassigned, in this node's view.",
        usage: "start-slot end-slot [start-slot end-slot ...]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "failover",
        arity: -2,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Starts a manual failover, in which this replica replaces its primary.",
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
        summary: "Removes another node from this node's view of the cluster.",
        usage: "node-id",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "getkeysinslot",
        arity: 4,
        since: "3.0.0",
        flags: STALE,
        complexity: "O(N) where N is the number of keys asked for",
        summary: "Lists this node's keys in a slot.",
        usage: "slot count",
        tips: &["nondeterministic_output"],
        ..BASE.with(
            Rules::LOCAL.and(Special::NamesKeys).touches(Touches::Database).and(Special::Reveals),
        )
    },
    Command {
        name: "getslotmigrations",
        arity: 2,
        since: "9.0.0",
        flags: CHANGES,
        complexity: "O(N) where N is the number of moves",
        summary: "Lists the running and the finished atomic slot migrations.",
        ..BASE.with(Rules::LOCAL)
    },
    Command::help(Group::Cluster, "5.0.0"),
    Command {
        name: "info",
        arity: 2,
        since: "3.0.0",
        flags: ALWAYS_ASKS,
        complexity: "O(1)",
        summary: "Reports the state of the cluster, as this node sees it.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "keepers",
        arity: 3,
        since: "0.1.0",
        flags: RESETS,
        complexity: "O(N) where N is the number of nodes",
        summary: "Chooses whether keepers or the primaries decide failovers and slot moves.",
        usage: "<ON | OFF | ACCEPT-LOSS>",
        ..BASE.with(Rules::LOCAL.and(Special::Logged).stands_for(&["cluster|failover"]))
    },
    Command {
        name: "keyslot",
        arity: 3,
        since: "3.0.0",
        flags: STALE,
        complexity: "O(N) where N is the length of the key",
        summary: "Computes which hash slot a key belongs to.",
        usage: "key",
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "leaving",
        arity: 2,
        since: "0.9.0",
        flags: RESETS,
        complexity: "O(1)",
        summary: "Lets proxies move their clients away for 30 seconds, before this node is removed.",
        ..BASE.with(Rules::LOCAL.stands_for(&["cluster|reset"]))
    },
    Command {
        name: "links",
        arity: 2,
        since: "7.0.0",
        flags: STALE,
        complexity: "O(N) where N is the number of nodes",
        summary: "Describes this node's connections on the cluster bus.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "meet",
        arity: -4,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Connects this node to another, so that both are in one cluster.",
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
        summary: "Returns the ID of this node.",
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "myshardid",
        tips: &["nondeterministic_output"],
        arity: 2,
        since: "7.2.0",
        flags: ALWAYS_ASKS,
        complexity: "O(1)",
        summary: "Returns the ID of this node's shard.",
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
        summary: "Lists all nodes with their addresses, roles and slots, as this node sees them.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "replicas",
        arity: 3,
        since: "5.0.0",
        flags: ASKS,
        complexity: "O(N) where N is the number of replicas",
        summary: "Lists the replicas of a primary.",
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
        summary: "Records on this node that a change of the number of shards has begun or ended.",
        usage: "<ON | OFF>",
        ..BASE.with(Rules::LOCAL.stands_for(&["cluster|setslot"]))
    },
    Command {
        name: "roster",
        arity: 2,
        since: "0.1.0",
        flags: STALE,
        complexity: "O(N) where N is the number of nodes",
        summary: "Shows the keepers, and the primary and in-sync members of each shard.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "saveconfig",
        arity: 2,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Writes this node's cluster-config-file to disk.",
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "set-config-epoch",
        arity: 3,
        since: "3.0.0",
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Sets the config epoch of a node that knows no other node yet.",
        usage: "config-epoch",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "setslot",
        arity: -4,
        since: "3.0.0",
        flags: SETS,
        complexity: "O(1)",
        summary: "Begins, cancels or completes the key-by-key migration of a slot.",
        usage: "slot <IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE> [TIMEOUT milliseconds]",
        ..BASE.with(Rules::LOCAL.and(Special::Logged))
    },
    Command {
        name: "shards",
        arity: 2,
        since: "7.0.0",
        flags: ALWAYS_ASKS,
        complexity: "O(N) where N is the number of nodes",
        summary: "Lists all shards with their slots and nodes.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "slaves",
        arity: 3,
        since: "3.0.0",
        flags: ASKS,
        complexity: "O(N) where N is the number of replicas",
        summary: "Works like CLUSTER REPLICAS, which replaces it.",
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
        summary: "Reports the key count and the resource usage of this node's slots.",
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
        summary: "Lists the slot ranges with the nodes that serve them.",
        tips: &["nondeterministic_output"],
        ..BASE.with(Rules::LOCAL)
    },
    Command {
        name: "syncslots",
        arity: -3,
        since: "9.0.0",
        flags: CHANGES,
        complexity: "Depends on the word.",
        summary: "Internal: carries the messages between two nodes during an atomic slot migration.",
        usage: "word [argument [argument ...]]",
        ..BASE.with(Rules::LOCAL.touches(Touches::AllDatabases))
    },
];
