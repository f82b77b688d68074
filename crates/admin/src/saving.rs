//! Has a server that relies on snapshots save the keys that a command has brought there. Its next save point may be an hour away,
//! and the former copy is often gone before that. It must never save a server that has an AOF, or no save points.

use std::time::Duration;

use larder_remote::{Connection, Error};

use crate::info::Info;
use crate::operation::{Failure, Operator, Session};
use crate::replies;

const LOOK: Duration = Duration::from_millis(20);

/// Saves each primary of a cluster, or a single server.
pub(crate) fn save_primaries(session: &mut Session) -> Result<(), Failure> {
    let owners: Vec<_> = session.layout().owners().map(|node| node.address.clone()).collect();
    owners
        .iter()
        .try_for_each(|address| save(session.pool.connection(address)?, &mut *session.operator))
}

/// Returns when the server's snapshot has its present keys.
///
/// # Errors
/// The server does not answer, or its save fails.
pub fn save(connection: &mut Connection, operator: &mut dyn Operator) -> Result<(), Failure> {
    let address = connection.address().clone();
    if !relies_on_snapshots(connection)? {
        return Ok(());
    }
    operator.progress(&format!("Saving a snapshot on {address}."));
    while let Err(error) = connection.call(&["BGSAVE"]) {
        match error.reply() {
            // An earlier save lacks the latest keys.
            Some(text) if text.contains("in progress") => std::thread::sleep(LOOK),
            Some(text) => {
                operator.note(&format!("{address} has not saved its new keys yet: {text}"));
                return Ok(());
            }
            None => return Err(error.into()),
        }
    }
    let mut info = persistence(connection)?;
    while info.number("rdb_bgsave_in_progress") == Some(1) {
        std::thread::sleep(LOOK);
        info = persistence(connection)?;
    }
    match info.text("rdb_last_bgsave_status") {
        "err" => Err(Failure::new(format!("{address} has the keys, but cannot save them."))
            .advise("Its log tells why. Fix that, and run BGSAVE there before you give up any other copy.")),
        _ => Ok(()),
    }
}

fn relies_on_snapshots(connection: &mut Connection) -> Result<bool, Error> {
    if persistence(connection)?.number("aof_enabled") != Some(0) {
        return Ok(false);
    }
    // A hosted service refuses CONFIG, and takes care of its own files.
    let replies = connection.pipeline(&[vec!["CONFIG", "GET", "save"]])?;
    let points = replies.first().and_then(|reply| replies::items(reply).get(1));
    Ok(points.is_some_and(|points| !replies::text(points).is_empty()))
}

fn persistence(connection: &mut Connection) -> Result<Info, Error> {
    Ok(Info::parse(&connection.text(&["INFO", "persistence"])?))
}
