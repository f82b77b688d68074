//! CLUSTER, ASKING, READONLY and READWRITE. Outside of a cluster clients that know clusters ask by them whether this is one, by the
//! very text of the refusal. And where a replica sends those who asked to be sent on (CLIENT CAPA REDIRECT, Valkey 8).

mod rows;
mod scan;
mod slot_stats;
mod whole_slots;

use larder_base::Slot;
use larder_cluster::membership::{
    Asker, Command as Change, FailoverKind, Query, SlotChange, Value,
};
use larder_commands::rules::{Replay, Rules, Special};
use larder_commands::{Args, Command, CommandError, Draft, Flags, Group};
use larder_protocol::reply::Reply;

use crate::client::session::{PortRole, Session, Via};
use crate::cluster::Request;
use crate::cluster::slot_words::{PATIENCE, set_slot_of, slot, text};
use crate::dispatch::listings;
use crate::dispatch::long;
use crate::dispatch::runner::{Call, ControlCommand};

const DISABLED: CommandError = CommandError::text("ERR This instance has cluster support disabled");

const BASE: Draft = Command { since: "3.0.0", ..Command::control(Group::Cluster) };
/// Those that are for a connection.
const OWN: Draft = Command { flags: Flags::FAST, categories: &["@connection"], ..BASE };
const ALWAYS: Draft = Command { flags: Flags::FAST.or(Flags::LOADING).or(Flags::STALE), ..OWN };

/// The rows.
pub const COMMANDS: &[ControlCommand] = &[
    scan::ROW,
    ControlCommand::new(
        Command {
            name: "cluster",
            arity: -2,
            complexity: "Depends on subcommand.",
            summary: "Groups the subcommands that inspect and change the cluster.",
            subcommands: rows::SUBCOMMANDS,
            ..BASE.with(Rules::LOCAL.replay(Replay::Cluster).and(Special::NeedsCluster))
        },
        cluster,
    ),
    ControlCommand::new(
        Command {
            name: "asking",
            summary: "Lets the next command use a slot that this node is importing.",
            ..OWN.with(Rules::LOCAL.and(Special::Asks).and(Special::Auxiliary))
        },
        |call, _| {
            if !call.sees_cluster() {
                return Err(DISABLED);
            }
            call.session.modes.asking = true;
            call.reply().ok();
            Ok(())
        },
    ),
    ControlCommand::new(
        Command {
            name: "readonly",
            summary: "Lets this connection read from a replica of a cluster, instead of being redirected.",
            ..ALWAYS.with(Rules::LOCAL.and(Special::Auxiliary))
        },
        |call, _| reads_here(call, true),
    ),
    ControlCommand::new(
        Command {
            name: "readwrite",
            summary: "Undoes READONLY, so that reads are redirected to the primary again.",
            ..ALWAYS.with(Rules::LOCAL)
        },
        |call, _| reads_here(call, false),
    ),
];

fn reads_here(call: &mut Call<'_, '_, '_>, on: bool) -> Result<(), CommandError> {
    if !call.session.modes.redirects && !call.sees_cluster() {
        return Err(DISABLED);
    }
    match call.session.via {
        // The link carries the requests of a client of the reader port.
        Via::Link if on => call.session.set_port(PortRole::Reader),
        Via::Link | Via::Direct | Via::Forwarding => call.session.modes.reads_here = on,
    }
    // A client that caches values from this node's copy must hear when the copy changes.
    if let Some(tracker) = call.session.tracker.as_ref().filter(|_| on) {
        tracker.hears_primaries.store(false, std::sync::atomic::Ordering::Release);
    }
    call.reply().ok();
    Ok(())
}

fn cluster(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    if !call.sees_cluster() {
        return Err(DISABLED);
    }
    if args.is(1, "SETSLOT") && (args.is(3, "MIGRATING") || args.is(3, "IMPORTING")) {
        let cure = "use CLUSTER MIGRATESLOTS or `larder cluster`, which move tombstones too";
        crate::regions::setup::refuse_in_region(&server.node, "Moving a slot key by key", cure)?;
    }
    let name = super::named(args, rows::SUBCOMMANDS);
    match name {
        "keyslot" => {
            call.reply().integer(i64::from(Slot::of_key(args.at(2)).get()));
            return Ok(());
        }
        "countkeysinslot" => {
            let slot = u16::try_from(args.i64(2)?).ok().and_then(Slot::new);
            let slot = slot.ok_or(CommandError::text("ERR Invalid slot"))?;
            if !call.finds_free(slot) {
                return Ok(());
            }
            let count = server.node.engine.keyspace.count_routed_to(call.session.db, slot);
            call.reply().count(count);
            return Ok(());
        }
        "getkeysinslot" => return keys_in_slot(call, args),
        _ => {}
    }
    if !server.cluster.is_started() {
        return Err(crate::dispatch::gates::LOADING);
    }
    if name == "resizing" {
        server.cluster.set_resizing(switch_of(args)?);
        call.reply().ok();
        return Ok(());
    }
    if name == "leaving" {
        server.cluster.announce_removal(call.runner.now);
        server.node.workers.iter().for_each(|worker| worker.mailbox.wake());
        call.reply().ok();
        return Ok(());
    }
    if name == "slot-stats" {
        return slot_stats::run(call, args);
    }
    if whole_slots::run(call, name, args)? {
        return Ok(());
    }
    if let Some(query) = query_of(call.session, name, args) {
        let value = server
            .cluster
            .query(&query, crate::server::liveness::is_stuck_without_lease(server))
            .map_err(|error| CommandError::new(format!("ERR {error}")))?;
        let hidden = super::valkey_fields::hidden_node_field(&call.runner.server.node);
        write(&mut call.reply(), &value, hidden);
        return Ok(());
    }
    apply_change(call, name, args)
}

/// The subcommands that change the cluster's configuration.
fn apply_change(
    call: &mut Call<'_, '_, '_>,
    name: &str,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let server = call.runner.server;
    let change = change_of(name, args)?;
    crate::cluster::databases::check_command(server, &change)?;
    if let Change::Failover(_) = change {
        server.held_settings().check_promotion()?;
    }
    let has_keepers = server.cluster.has_keepers();
    if let Change::SetSlot(slot, SlotChange::Migrating(target)) = &change
        && has_keepers
        && !call.in_exec
    {
        return whole_slots::move_slot(call, args, *slot, target);
    }
    if let Change::SetSlot(_, SlotChange::Migrating(_) | SlotChange::Importing(_)) = change
        && !has_keepers
    {
        server.cluster.slot_jobs.check_idle()?;
    }
    if call.in_exec {
        let text = server.cluster.command_at_once(server, change);
        let text = text.map_err(|error| CommandError::new(format!("ERR {error}")))?;
        call.reply().simple(&text);
        return Ok(());
    }
    let patience = if name == "setslot" { set_slot_of(args)?.2 } else { PATIENCE };
    let Some(entry) = server.node.engine.registry.find(args.at(0)) else { return Ok(()) };
    // The thread of the bus answers, once all that it changed is on disk.
    let waiter = super::waiter(call, entry, args, None);
    match change {
        Change::SetSlot(slot, change) if !has_keepers => {
            crate::cluster::shard_functions::set_slot(server, slot, change, patience, waiter);
        }
        change => server.cluster.send(Request::Command(change, waiter)),
    }
    Ok(())
}

fn keys_in_slot(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let bad = || CommandError::text("ERR Invalid slot or number of keys");
    let (slot, count) = (args.i64(2)?, args.i64(3)?);
    let slot = u16::try_from(slot).ok().and_then(Slot::new).ok_or_else(bad)?;
    let count = usize::try_from(count).map_err(|_| bad())?;
    let server = call.runner.server;
    let (keyspace, db) = (&server.node.engine.keyspace, call.session.db);
    let filter = listings::key_filter(server, call.session);
    let examined = if filter.is_some() { usize::MAX } else { count };
    let own_slots = keyspace.slots_routed_to(db, slot);
    if !own_slots.iter().all(|own| call.finds_free(*own))
        || call.leaves_without_slots(
            keyspace.count_routed_to(db, slot).min(examined) * long::KEY_NANOS,
        )
    {
        return Ok(());
    }
    // A tool must not send the hidden keys of a slot that has moved whole after them.
    let has_left = server.cluster.table().departed.contains(slot) && server.cluster.has_keepers();
    let listed = own_slots.into_iter().flat_map(|own| keyspace.keys_in_slot(db, own, examined));
    let mut keys: Vec<_> = listed.take(if has_left { 0 } else { examined }).collect();
    keys.retain(|key| filter.as_ref().is_none_or(|shows| shows(key)));
    keys.truncate(count);
    let mut reply = call.reply();
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
    Ok(())
}

fn query_of(session: &Session, name: &str, args: Args<'_>) -> Option<Query> {
    let asker = Asker { tls: session.remote.is_tls, ipv6: session.remote.address.is_ipv6() };
    Some(match name {
        "count-failure-reports" => Query::CountFailureReports(text(args, 2)),
        "info" => Query::Info,
        "links" => Query::Links,
        "myid" => Query::MyId,
        "myshardid" => Query::MyShardId,
        "nodes" => Query::Nodes(asker),
        "replicas" | "slaves" => Query::Replicas { primary: text(args, 2), asker },
        "roster" => Query::Roster,
        "shards" => Query::Shards(asker),
        "slots" => Query::Slots(asker),
        _ => return None,
    })
}

fn change_of(name: &str, args: Args<'_>) -> Result<Change, CommandError> {
    Ok(match name {
        "addslots" => Change::AddSlots(single_slots(args)?),
        "delslots" => Change::DelSlots(single_slots(args)?),
        "addslotsrange" => Change::AddSlots(slot_ranges(args, name)?),
        "delslotsrange" => Change::DelSlots(slot_ranges(args, name)?),
        "flushslots" => Change::FlushSlots,
        "bumpepoch" => Change::BumpEpoch,
        "keepers" if args.is(2, "ACCEPT-LOSS") => Change::AbandonKeepers,
        "keepers" => Change::Keepers(switch_of(args)?),
        "no-loss" => Change::NoLoss(switch_of(args)?),
        "saveconfig" => Change::SaveConfig,
        "forget" => Change::Forget(text(args, 2)),
        "replicate" => match args.len() {
            3 => Change::Replicate(text(args, 2)),
            4 if args.is(2, "NO") && args.is(3, "ONE") => Change::Detach,
            _ => {
                return Err(CommandError::text(
                    "ERR wrong number of arguments for 'cluster|replicate' command",
                ));
            }
        },
        "set-config-epoch" => Change::SetConfigEpoch(args.i64(2)?),
        "setslot" => {
            let (slot, change, _) = set_slot_of(args)?;
            Change::SetSlot(slot, change)
        }
        "meet" => {
            let number = |at: usize, what: &str| {
                let text = text(args, at);
                args.i64(at).map_err(|_| {
                    CommandError::new(format!("ERR Invalid {what} port specified: {text}"))
                })
            };
            if args.len() > 5 {
                return Err(super::bad_subcommand(args));
            }
            let bus_port = (args.len() == 5).then(|| number(4, "bus")).transpose()?;
            Change::Meet { host: text(args, 2), port: number(3, "base")?, bus_port }
        }
        "failover" => Change::Failover(match args.len() {
            2 => FailoverKind::Coordinated,
            3 if args.is(2, "FORCE") => FailoverKind::Force,
            3 if args.is(2, "TAKEOVER") => FailoverKind::Takeover,
            4 if args.is(2, "TAKEOVER") && args.is(3, "ACCEPT-LOSS") => FailoverKind::AcceptLoss,
            3 => return Err(CommandError::SYNTAX),
            _ => return Err(super::bad_subcommand(args)),
        }),
        "reset" => match args.len() {
            2 => Change::Reset { hard: false },
            3 if args.is(2, "HARD") || args.is(2, "SOFT") => {
                Change::Reset { hard: args.is(2, "HARD") }
            }
            3 => return Err(CommandError::SYNTAX),
            _ => return Err(super::bad_subcommand(args)),
        },
        _ => return Err(crate::dispatch::subcommands::unknown_subcommand(args)),
    })
}

fn switch_of(args: Args<'_>) -> Result<bool, CommandError> {
    let is_on = args.is(2, "ON");
    (is_on || args.is(2, "OFF")).then_some(is_on).ok_or(CommandError::SYNTAX)
}

fn single_slots(args: Args<'_>) -> Result<Vec<(u16, u16)>, CommandError> {
    (2..args.len()).map(|at| slot(args, at).map(|slot| (slot, slot))).collect()
}

fn slot_ranges(args: Args<'_>, name: &str) -> Result<Vec<(u16, u16)>, CommandError> {
    if args.len() % 2 == 1 {
        return Err(CommandError::arity(&format!("cluster|{name}")));
    }
    (2..args.len()).step_by(2).map(|at| Ok((slot(args, at)?, slot(args, at + 1)?))).collect()
}

/// Writes a value without the fields of the name `hidden`.
fn write(reply: &mut Reply<'_>, value: &Value, hidden: Option<&str>) {
    match value {
        Value::Null => reply.null(),
        Value::Int(number) => reply.integer(*number),
        Value::Text(text) => reply.bulk(text.as_bytes()),
        Value::Verbatim(text) => reply.verbatim(text.as_bytes()),
        Value::List(values) => {
            reply.array(values.len());
            values.iter().for_each(|value| write(reply, value, hidden));
        }
        Value::Map(pairs) => {
            let shown = pairs.iter().filter(|(name, _)| Some(*name) != hidden);
            reply.map(shown.clone().count());
            for (name, value) in shown {
                reply.bulk(name.as_bytes());
                write(reply, value, hidden);
            }
        }
    }
}
