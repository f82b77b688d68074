//! DEBUG STORAGE, with which tests drive the storage tier and imitate faults of its disk.

use larder_commands::{Args, CommandError};
use larder_store::cold::Presence;
use larder_tier::WriteError;

use crate::dispatch::runner::Call;
use crate::node::slot_wait::PATIENCE;
use crate::tier::files::{Fault, name_of};

const OFF: CommandError =
    CommandError::text("ERR The storage tier is off. Start the server with 'storage-provider'");

pub(super) fn storage(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let tier = server.tier.get().ok_or(OFF)?;
    match args.get(3) {
        None if args.is(2, "SPILL") => {
            let count = tier.spill_all(&server.node).map_err(refusal)?;
            call.reply().count(count);
        }
        None if args.is(2, "COMPACT") => {
            tier.compact_all(&server.node).map_err(refusal)?;
            call.reply().ok();
        }
        Some(_) if args.is(2, "FAULT") => {
            let named = Fault::NAMED.iter().find(|(name, _)| args.is(3, name));
            tier.folder.imitate(named.ok_or(CommandError::SYNTAX)?.1);
            call.reply().ok();
        }
        Some(key) if args.is(2, "WHERE") => {
            let (db, at) = (call.session.db, server.node.engine.keyspace.locate(key));
            let found = server
                .node
                .engine
                .keyspace
                .presence(db, at, key, PATIENCE, |it| tier.storage.locate(it));
            let text = match found {
                Presence::Memory => "memory".to_owned(),
                Presence::Busy => "busy".to_owned(),
                Presence::Disk(location) => {
                    let (serial, offset) = location.id();
                    format!("disk {} {offset} {}", name_of(serial), location.address.len)
                }
            };
            call.reply().simple(&text);
        }
        _ => return Err(CommandError::SYNTAX),
    }
    Ok(())
}

fn refusal(error: WriteError) -> CommandError {
    match error {
        WriteError::NoRoom => CommandError::text("ERR The storage tier is full"),
        WriteError::Disk(error) => {
            CommandError::new(format!("IOERR The storage tier cannot write: {error}"))
        }
    }
}
