//! CLUSTER MIGRATESLOTS and its kin: slots that move or go whole, as since Valkey 9.

use std::sync::Arc;

use larder_base::Slot;
use larder_cluster::NodeId;
use larder_cluster::SlotSet;
use larder_commands::{Args, CommandError};
use larder_protocol::reply::Reply;

use crate::cluster::slot_export::{self, SlotMove};
use crate::cluster::{slot_import, slot_words, slots};
use crate::control;
use crate::dispatch::runner::Call;
use crate::node::worker_messages::WorkerMessage;

/// Runs one of them; false if it is another subcommand.
///
/// # Errors
/// What is wrong with it, in Valkey's words.
pub(super) fn run(
    call: &mut Call<'_, '_, '_>,
    name: &str,
    args: Args<'_>,
) -> Result<bool, CommandError> {
    let server = call.runner.server;
    match name {
        "migrateslots" => {
            let slot_moves = slot_moves_of(args)?;
            if let Some(shared) = server.myself() {
                slot_export::begin(&(shared as _), slot_moves)?;
            }
            call.reply().ok();
        }
        "cancelslotmigrations" => {
            if !server.cluster.slot_jobs.cancel() {
                return Err(CommandError::text("ERR No migrations ongoing"));
            }
            call.reply().ok();
        }
        "getslotmigrations" => server
            .cluster
            .slot_jobs
            .write(&mut call.reply(), server.node.config().cluster_slot_migration_log_max_len),
        "syncslots" => sync_slots(call, args)?,
        "flushslot" => flush_slot(call, args)?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn slot_moves_of(args: Args<'_>) -> Result<Vec<SlotMove>, CommandError> {
    let mut slot_moves: Vec<SlotMove> = Vec::new();
    let mut at = 2;
    while at < args.len() {
        // valkey-cli 9.1 sends the NUL behind the word along.
        if !args.is(at, "SLOTSRANGE") && !args.is(at, "SLOTSRANGE\0") {
            return Err(CommandError::SYNTAX);
        }
        let (slots, next) = slot_words::ranges_of(args, at + 1)?;
        if slots.is_empty() {
            return Err(CommandError::text("ERR No slot ranges specified"));
        }
        if !args.is(next, "NODE") || next + 1 >= args.len() {
            return Err(CommandError::SYNTAX);
        }
        let name = args.at(next + 1);
        let node = NodeId::parse(name).ok_or_else(|| {
            CommandError::new(format!("ERR Invalid node name: {}", String::from_utf8_lossy(name)))
        })?;
        if slot_moves.iter().any(|(others, _)| slots.iter().any(|slot| others.contains(slot))) {
            return Err(CommandError::text("ERR Slot ranges in migrations overlap"));
        }
        slot_moves.push((slots, node));
        at = next + 2;
    }
    Ok(slot_moves)
}

/// Deletes all keys of a slot. The client waits for the thread that does it, whether it says ASYNC or SYNC: nobody else does.
fn flush_slot(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let slots: SlotSet =
        slot_words::slot(args, 2).map(|slot| Slot::new(slot).into_iter().collect())?;
    match args.len() {
        3 => {}
        4 if args.is(3, "ASYNC") || args.is(3, "SYNC") => {}
        _ => return Err(CommandError::SYNTAX),
    }
    if call.in_exec || call.transaction.is_some() || call.postponed.is_some() {
        return Err(CommandError::text("ERR FLUSHSLOT is not allowed in transactions"));
    }
    let server = call.runner.server;
    crate::cluster::databases::keep_home(server, slots.contains(Slot::HOME))?;
    crate::regions::setup::refuse_in_region(
        &server.node,
        "FLUSHSLOT",
        "delete the keys with UNLINK",
    )?;
    let (Some(entry), Some(shared)) =
        (server.node.engine.registry.find(args.at(0)), server.myself())
    else {
        return Ok(());
    };
    let waiter = control::waiter(call, entry, args, None);
    slots::in_background(&server.node, move || {
        slots::delete_all_in(&*shared, &slots);
        if waiter.end() {
            let (mut out, address) = (Vec::new(), waiter.address);
            Reply::new(&mut out, waiter.version).ok();
            shared
                .node
                .post(address.worker, WorkerMessage::Served(address.token, out.into(), None));
        }
        shared.node.wake_all();
        shared.node.engine.journal.wake();
    });
    Ok(())
}

/// SETSLOT MIGRATING while keepers are on: moves the slot whole, and answers when it has moved.
pub(super) fn move_slot(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    slot: u16,
    target: &str,
) -> Result<(), CommandError> {
    let server = call.runner.server;
    let target = NodeId::parse(target.as_bytes())
        .ok_or_else(|| CommandError::new(format!("ERR I don't know about node {target}")))?;
    let (Some(entry), Some(shared)) =
        (server.node.engine.registry.find(args.at(0)), server.myself())
    else {
        return Ok(());
    };
    let slots = Slot::new(slot).into_iter().collect();
    let jobs = slot_export::begin(&(Arc::clone(&shared) as _), vec![(slots, target)])?;
    let waiter = control::waiter(call, entry, args, None);
    slots::in_background(&server.node, move || {
        let outcome = jobs.iter().try_for_each(|job| job.outcome());
        if waiter.end() {
            let (mut out, address) = (Vec::new(), waiter.address);
            let mut reply = Reply::new(&mut out, waiter.version);
            match outcome {
                Ok(()) => reply.ok(),
                Err(reason) => reply.error(&format!("ERR {reason}")),
            }
            shared
                .node
                .post(address.worker, WorkerMessage::Served(address.token, out.into(), None));
            shared.node.wake_all();
        }
    });
    Ok(())
}

/// What nodes say to each other. The connection that brings slots leaves its worker with the first word.
fn sync_slots(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    const WORDS: [&str; 6] =
        ["ACK", "SNAPSHOT-EOF", "REQUEST-PAUSE", "PAUSED", "REQUEST-FAILOVER", "FAILOVER-GRANTED"];
    if args.is(2, "ESTABLISH") {
        let import = slot_words::import_of(args)?;
        crate::cluster::databases::keep_home(
            call.runner.server,
            import.slots.contains(Slot::HOME),
        )?;
        let cluster = &call.runner.server.cluster;
        cluster.check_import(&import).map_err(|error| CommandError::new(format!("ERR {error}")))?;
        if call.in_exec || call.transaction.is_some() || call.postponed.is_some() {
            return Err(CommandError::text("ERR Slots cannot be brought within a transaction"));
        }
        if let Some(shared) = call.runner.server.myself() {
            let take = move |client| slot_import::take_over(&(shared as _), client, import);
            call.depart(Box::new(take))?;
        }
        return Ok(());
    }
    // What the other side can do; it expects no answer.
    if args.is(2, "CAPA") {
        return Ok(());
    }
    if args.is(2, "FINISH") {
        return Err(CommandError::text("ERR No such slot migration job"));
    }
    match WORDS.iter().find(|word| args.len() == 3 && args.is(2, word)) {
        Some(word) => Err(CommandError::new(format!(
            "ERR CLUSTER SYNCSLOTS {word} should only be used by slot migration clients"
        ))),
        None => Err(CommandError::SYNTAX),
    }
}
