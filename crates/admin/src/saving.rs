//! Has a server that relies on snapshots save the keys that a command has brought there. Its next save point may be an hour away,
//! and the former copy is often gone before that. It must never save a server that has an AOF, or no save points.

use std::time::Duration;

use larder_cluster::NodeId;
use larder_remote::{Connection, Error};

use crate::info::Info;
use crate::operation::{Failure, Operator, Session};
use crate::replies;

const LOOK: Duration = Duration::from_millis(20);

/// Saves each shard of a cluster, or a single server. After a crash of the whole shard, a replica may lead with its own snapshot.
pub(crate) fn save_shards(session: &mut Session) -> Result<(), Failure> {
    let (layout, survey) = (session.layout(), session.survey());
    let replicas = layout.owners().flat_map(|owner| layout.replicas_of(owner.id));
    let replicas = replicas.filter(|node| survey.info(node.id).is_some());
    let nodes: Vec<_> = layout.owners().chain(replicas).map(|node| node.id).collect();
    nodes.into_iter().try_for_each(|id| save_node(session, id))
}

pub(crate) fn save_node(session: &mut Session, id: NodeId) -> Result<(), Failure> {
    let address = session.node(id)?.address.clone();
    save(session.pool.connection(&address)?, &mut *session.operator)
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
