//! How CLUSTER names slots and nodes: the arguments of SETSLOT, MIGRATESLOTS and SYNCSLOTS. It knows no server.

use std::time::Duration;

use larder_base::Slot;
use larder_cluster::SlotSet;
use larder_cluster::membership::{Event, SlotChange};
use larder_cluster::{NodeId, SlotImport};
use larder_commands::{Args, CommandError};
use larder_protocol::encode::encode_command;

/// For so long a SETSLOT waits for the replicas to confirm that they know, if it does not say it itself; and at most.
pub const PATIENCE: Duration = Duration::from_secs(2);
const PATIENCE_MAX: Duration = Duration::from_secs(3600);

const BAD_SLOT: CommandError = CommandError::text("ERR Invalid or out of range slot");

/// An argument as a text.
pub fn text(args: Args<'_>, at: usize) -> String {
    String::from_utf8_lossy(args.at(at)).into_owned()
}

/// An argument that is a slot.
///
/// # Errors
/// It is none.
pub fn slot(args: Args<'_>, at: usize) -> Result<u16, CommandError> {
    let slot = args.i64(at).ok().and_then(|number| u16::try_from(number).ok()).and_then(Slot::new);
    slot.map(Slot::get).ok_or(BAD_SLOT)
}

/// SETSLOT: its slot, what is to be done, and how long replicas may take to confirm that they know (TIMEOUT, of Valkey 8).
///
/// # Errors
/// It makes no sense.
pub fn set_slot_of(args: Args<'_>) -> Result<(u16, SlotChange, Duration), CommandError> {
    const UNKNOWN: CommandError = CommandError::text(
        "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
    );
    let slot = slot(args, 2)?;
    let node = || text(args, 4);
    let (change, used) = match args.len() {
        4.. if args.is(3, "STABLE") => (SlotChange::Stable, 4),
        5.. if args.is(3, "MIGRATING") => (SlotChange::Migrating(node()), 5),
        5.. if args.is(3, "IMPORTING") => (SlotChange::Importing(node()), 5),
        5.. if args.is(3, "NODE") => (SlotChange::Node(node()), 5),
        _ => return Err(UNKNOWN),
    };
    let patience = match args.len() - used {
        0 => PATIENCE,
        1 | 2 if !args.is(used, "TIMEOUT") => return Err(UNKNOWN),
        1 => return Err(CommandError::text("ERR Missing timeout value")),
        2 => {
            let ms = args
                .i64(used + 1)
                .map_err(|_| CommandError::text("ERR timeout is not an integer or out of range"))?;
            let ms = u64::try_from(ms);
            Duration::from_millis(ms.map_err(|_| CommandError::text("ERR timeout is negative"))?)
        }
        _ => return Err(UNKNOWN),
    };
    Ok((slot, change, patience.min(PATIENCE_MAX)))
}

/// Ranges of slots, up to the first word that is no number; where that is.
///
/// # Errors
/// They make no sense, in Valkey's words.
pub fn ranges_of(args: Args<'_>, from: usize) -> Result<(SlotSet, usize), CommandError> {
    let (mut at, mut slots, mut seen) = (from, SlotSet::new(), Vec::<(u16, u16)>::new());
    while at < args.len() && args.i64(at).is_ok() {
        if at + 1 == args.len() {
            return Err(CommandError::text("ERR No end slot for final slot range"));
        }
        let (first, last) = (slot(args, at)?, slot(args, at + 1)?);
        if first > last {
            return Err(CommandError::new(format!(
                "ERR Start slot number {first} is greater than end slot number {last}."
            )));
        }
        if let Some((start, end)) = seen.iter().find(|(start, end)| first <= *end && last >= *start)
        {
            return Err(CommandError::new(format!(
                "ERR Slot range {first}-{last} overlaps with previous range {start}-{end}."
            )));
        }
        seen.push((first, last));
        slots.extend((first..=last).filter_map(Slot::new));
        at += 2;
    }
    Ok((slots, at))
}

/// CLUSTER SYNCSLOTS ESTABLISH: what is to come.
///
/// # Errors
/// It makes no sense.
pub fn import_of(args: Args<'_>) -> Result<SlotImport, CommandError> {
    let (mut name, mut source, mut slots) = (None, None, None);
    let mut at = 3;
    while at < args.len() {
        let id = || NodeId::parse(args.at(at + 1)).ok_or(CommandError::SYNTAX);
        if args.is(at, "SOURCE") && source.is_none() {
            source = Some(id()?);
            at += 2;
        } else if args.is(at, "NAME") && name.is_none() {
            name = Some(id()?);
            at += 2;
        } else if args.is(at, "SLOTSRANGE") && slots.is_none() {
            let (set, next) = ranges_of(args, at + 1)?;
            slots = Some(set);
            at = next;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    match (name, source, slots.filter(|slots| !slots.is_empty())) {
        (Some(name), Some(source), Some(slots)) => Ok(SlotImport { name, source, slots }),
        _ => Err(CommandError::SYNTAX),
    }
}

/// What the primary of this replica tells of slots that come to it.
///
/// # Errors
/// It makes no sense.
pub fn told_by_primary(args: Args<'_>) -> Result<Option<Event>, CommandError> {
    if args.is(2, "ESTABLISH") {
        return import_of(args).map(|about| Some(Event::PrimaryImports(about)));
    }
    if !args.is(2, "FINISH") {
        return Ok(None);
    }
    let value = |name: &str| (3..args.len()).step_by(2).find(|at| args.is(*at, name));
    let id = value("NAME").and_then(|at| NodeId::parse(args.at(at + 1)));
    let name = id.ok_or(CommandError::SYNTAX)?;
    let complete = value("STATE").is_some_and(|at| args.is(at + 1, "SUCCESS"));
    Ok(Some(Event::PrimaryEndsImport { name, complete }))
}

/// A word of one side to the other.
pub fn word(word: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_command(&mut bytes, &["CLUSTER", "SYNCSLOTS", word]);
    bytes
}
