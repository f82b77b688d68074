//! Estimates the bytes and the load of each slot. It must never change a node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use larder_base::Slot;
use larder_cluster::{NodeId, SlotSet};
use larder_protocol::response::Value;
use larder_remote::{Connection, Error};

use super::failure::Failure;
use super::session::Session;
use crate::info::Info;
use crate::replies;

/// The keys per slot whose size is asked for. Where only a few slots have keys, each gets a larger sample.
const SAMPLE: usize = 8;
/// The slots per pipeline. A short one does not hold up the node's clients.
const BATCH: usize = 128;
/// Load is what the nodes do during this time.
const LOAD_WINDOW: Duration = Duration::from_secs(2);

/// Runs `work` in each database of a node that has keys, and returns to database 0.
pub(crate) fn in_each_database(
    connection: &mut Connection,
    mut work: impl FnMut(&mut Connection, &str) -> Result<(), Error>,
) -> Result<(), Error> {
    let keyspace = connection.text(&["INFO", "keyspace"])?;
    let names = keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split(':').next());
    // Database 0 needs no SELECT, which Redis refuses in a cluster.
    work(connection, "0")?;
    for database in names.filter(|name| *name != "0") {
        connection.call(&["SELECT", database])?;
        let result = work(connection, database);
        connection.call(&["SELECT", "0"])?;
        result?;
    }
    Ok(())
}

/// The number of keys in each of the slots that has any, in the selected database.
pub(super) fn key_counts(
    connection: &mut Connection,
    slots: &SlotSet,
) -> Result<Vec<(Slot, u64)>, Error> {
    let mut counts = Vec::new();
    for batch in slots.iter().collect::<Vec<_>>().chunks(BATCH) {
        let ask = |slot: &Slot| {
            vec!["CLUSTER".to_owned(), "COUNTKEYSINSLOT".to_owned(), slot.get().to_string()]
        };
        let replies = connection.pipeline(&batch.iter().map(ask).collect::<Vec<_>>())?;
        for (slot, reply) in batch.iter().zip(replies) {
            counts
                .extend(number(&connection.checked(reply)?).filter(|n| *n > 0).map(|n| (*slot, n)));
        }
    }
    Ok(counts)
}

pub(super) fn number(reply: &Value) -> Option<u64> {
    u64::try_from(reply.as_integer()?).ok()
}

/// The bytes of each of `wanted`: its number of keys times the mean size of a sample.
pub(super) fn bytes(
    session: &mut Session,
    wanted: &SlotSet,
) -> Result<BTreeMap<Slot, u64>, Failure> {
    let mut sizes = BTreeMap::new();
    for owner in session
        .layout()
        .owners()
        .filter(|it| it.slots.intersects(wanted))
        .cloned()
        .collect::<Vec<_>>()
    {
        session.operator.progress(&format!("Measuring the slots of {}.", owner.address));
        let slots = owner.slots.intersection(wanted);
        in_each_database(session.pool.connection(&owner.address)?, |connection, _| {
            for batch in key_counts(connection, &slots)?.chunks(BATCH) {
                for ((slot, count), mean) in batch.iter().zip(mean_sizes(connection, batch)?) {
                    *sizes.entry(*slot).or_default() += count * mean;
                }
            }
            Ok(())
        })?;
        // A sample easily misses the few large keys of a job queue.
        let counted = owner.databases.map_or(0, |it| it.unsharded_bytes);
        if let Some(size) = sizes.get_mut(&Slot::HOME).filter(|_| slots.contains(Slot::HOME)) {
            *size = counted.max(*size);
        }
    }
    Ok(sizes)
}

fn mean_sizes(connection: &mut Connection, slots: &[(Slot, u64)]) -> Result<Vec<u64>, Error> {
    let sample = (SAMPLE * BATCH / slots.len().max(1)).to_string();
    let list = |(slot, _): &(Slot, u64)| {
        ["CLUSTER", "GETKEYSINSLOT", &slot.get().to_string(), &sample].map(str::to_owned).to_vec()
    };
    let samples = connection.pipeline(&slots.iter().map(list).collect::<Vec<_>>())?;
    let samples: Vec<Value> =
        samples.into_iter().map(|it| connection.checked(it)).collect::<Result<_, _>>()?;
    let keys =
        samples.iter().flat_map(replies::items).map(|key| key.as_bytes().unwrap_or_default());
    let asks: Vec<Vec<&[u8]>> = keys.map(|key| vec![b"MEMORY".as_slice(), b"USAGE", key]).collect();
    let mut sizes = connection.pipeline(&asks)?.into_iter();
    let mean = |sample: &Value| {
        let (mut sum, mut count) = (0, 0);
        for reply in sizes.by_ref().take(replies::items(sample).len()) {
            // A key may have expired or moved since it was listed.
            match connection.checked(reply) {
                Err(error) if !error.has_code("ASK") && !error.has_code("MOVED") => {
                    return Err(error);
                }
                reply => {
                    if let Some(size) = reply.ok().as_ref().and_then(number) {
                        (sum, count) = (sum + size, count + 1);
                    }
                }
            }
        }
        Ok(sum / u64::max(count, 1))
    };
    samples.iter().map(mean).collect()
}

/// The cores that each slot has kept busy during a short window; empty unless all primaries count the CPU time of their slots. Most
/// of a node's time goes into the network, so all of it is divided among the slots as their commands' time is.
pub(super) fn load(session: &mut Session) -> Result<BTreeMap<Slot, f64>, Failure> {
    let owners: Vec<NodeId> = session.layout().owners().map(|node| node.id).collect();
    let read = |session: &mut Session| -> Result<Option<Vec<CpuTimes>>, Failure> {
        owners.iter().map(|owner| cpu_times(session, *owner)).collect()
    };
    let mut load = BTreeMap::new();
    let Some(before) = read(session)? else { return Ok(load) };
    session.operator.progress("Measuring the load.");
    std::thread::sleep(LOAD_WINDOW);
    for (mut after, before) in read(session)?.into_iter().flatten().zip(before) {
        for (slot, micros) in &mut after.slot_micros {
            *micros = micros.saturating_sub(before.slot_micros.get(slot).copied().unwrap_or(0));
        }
        let cores = (after.seconds - before.seconds).max(0.0)
            / after.at.duration_since(before.at).as_secs_f64();
        let all = after.slot_micros.values().sum::<u64>().max(1) as f64;
        load.extend(
            after.slot_micros.iter().map(|(slot, micros)| (*slot, cores * *micros as f64 / all)),
        );
    }
    Ok(load)
}

/// The CPU time of a node and of its slots so far.
struct CpuTimes {
    at: Instant,
    seconds: f64,
    slot_micros: BTreeMap<Slot, u64>,
}

fn cpu_times(session: &mut Session, owner: NodeId) -> Result<Option<CpuTimes>, Failure> {
    let address = session.node(owner)?.address.clone();
    // The command refuses this order where CPU time is not counted.
    let words = ["CLUSTER", "SLOT-STATS", "ORDERBY", "cpu-usec", "LIMIT", "16384"];
    let reply = match session.pool.call(&address, &words) {
        Err(error) if error.reply().is_some() => return Ok(None),
        reply => reply?,
    };
    let slot_micros = replies::items(&reply).iter().filter_map(|entry| {
        let [slot, fields] = replies::items(entry) else { return None };
        let slot = Slot::new(u16::try_from(slot.as_integer()?).ok()?)?;
        Some((slot, number(replies::field(fields, "cpu-usec")?)?))
    });
    let info = Info::parse(&session.pool.text(&address, &["INFO", "cpu"])?);
    let seconds =
        ["used_cpu_sys", "used_cpu_user"].map(|name| info.text(name).parse().unwrap_or(0.0));
    Ok(Some(CpuTimes {
        at: Instant::now(),
        seconds: seconds.iter().sum(),
        slot_micros: slot_micros.collect(),
    }))
}
