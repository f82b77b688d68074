//! CLUSTER SLOT-STATS, of Valkey 8: what the keys and commands of each slot take.

use larder_base::Slot;
use larder_base::sort::CompactSort;
use larder_commands::{Args, CommandError};

use crate::cluster::slot_words::slot;
use crate::control;
use crate::dispatch::runner::Call;
use crate::server::Server;

/// What is told of a slot, in this order. All but the first are counted only if that is wanted.
const METRICS: [&str; 4] = ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"];

/// Counting locks each slot in turn, and may have to wait for long work. For more slots than this, another thread does that.
const SHORT_RANGE: u16 = 16;

/// Runs the command.
///
/// # Errors
/// What is wrong with it, in Valkey's words.
pub(super) fn run(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let table = server.cluster.table();
    let shown = if server.node.key_stats.slots.is_on() { METRICS.len() } else { 1 };
    let own = |slot: &Slot| table.is_own(*slot) || table.is_copied(*slot);
    let wanted: Vec<(Slot, [u64; 4])> = if args.is(2, "SLOTSRANGE") && args.len() == 5 {
        let (first, last) = (slot(args, 3)?, slot(args, 4)?);
        if first > last {
            return Err(CommandError::new(format!(
                "ERR Start slot number {first} is greater than end slot number {last}"
            )));
        }
        let slots = (first..=last).filter_map(Slot::new).filter(own);
        let may_go_on = match last - first {
            ..SHORT_RANGE => slots.clone().all(|slot| call.finds_free(slot)),
            _ => !call.leaves_without_slots(usize::MAX),
        };
        if !may_go_on {
            return Ok(());
        }
        slots.map(|slot| (slot, values(server, slot))).collect()
    } else if args.is(2, "ORDERBY") {
        let order = Order::read(args, shown)?;
        if call.leaves_without_slots(usize::MAX) {
            return Ok(());
        }
        let slots = (0..).map_while(Slot::new).filter(own);
        let mut all: Vec<_> = slots.map(|slot| (slot, values(server, slot))).collect();
        // Equal ones stay in the order of their numbers.
        all.compact_sort_by(|(_, one), (_, other)| {
            let [one, other] = [one, other].map(|values| values.get(order.metric).copied());
            if order.ascends { one.cmp(&other) } else { other.cmp(&one) }
        });
        all.truncate(order.limit);
        all
    } else {
        return Err(control::bad_subcommand(args));
    };
    let mut reply = call.reply();
    reply.array(wanted.len());
    for (slot, values) in wanted {
        reply.array(2);
        reply.integer(i64::from(slot.get()));
        reply.map(shown);
        for (name, value) in METRICS.iter().zip(values).take(shown) {
            reply.bulk(name.as_bytes());
            reply.integer(i64::try_from(value).unwrap_or(i64::MAX));
        }
    }
    Ok(())
}

fn values(server: &Server, slot: Slot) -> [u64; 4] {
    let dbs = (0..server.node.engine.keyspace.databases()).filter_map(|db| u8::try_from(db).ok());
    let keys: usize = dbs
        .map(|db| server.node.engine.keyspace.count_routed_to(larder_store::DbIndex(db), slot))
        .sum();
    let taken = server.node.key_stats.slots.of(slot);
    [keys as u64, taken.micros, taken.received, taken.sent]
}

/// ORDERBY metric [LIMIT limit] [ASC | DESC]
struct Order {
    metric: usize,
    limit: usize,
    ascends: bool,
}

impl Order {
    fn read(args: Args<'_>, shown: usize) -> Result<Order, CommandError> {
        const TWICE: CommandError =
            CommandError::text("ERR Multiple filters of the same type are disallowed.");
        let metric = METRICS.iter().take(shown).position(|name| args.is(3, name));
        let metric =
            metric.ok_or(CommandError::text("ERR Unrecognized sort metric for ORDERBY."))?;
        let (mut limit, mut ascends) = (None, None);
        let mut at = 4;
        while at < args.len() {
            if args.is(at, "LIMIT") && at + 1 < args.len() {
                let number = usize::try_from(args.i64(at + 1)?).ok();
                let number = number.filter(|number| (1..=Slot::COUNT).contains(number));
                let number = number.ok_or(CommandError::text(
                    "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
                ))?;
                if limit.replace(number).is_some() {
                    return Err(TWICE);
                }
                at += 2;
            } else if args.is(at, "ASC") || args.is(at, "DESC") {
                if ascends.replace(args.is(at, "ASC")).is_some() {
                    return Err(TWICE);
                }
                at += 1;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(Order { metric, limit: limit.unwrap_or(Slot::COUNT), ascends: ascends.unwrap_or(false) })
    }
}
