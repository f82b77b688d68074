//! Which cluster a tool uses if the user has named none. A project with its own cluster folder never gets another project's cluster.

use std::io::{self, IsTerminal};
use std::time::Duration;

use larder_admin::{Access, Address, Connection, Info};

use super::options::FIRST_PORT;
use super::record::{Record, Running, nearest_folder};
use crate::complain;
use crate::endpoint::DEFAULT_PORT;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The record of the cluster that is meant. On a terminal, it says if that is the cluster of another directory.
pub fn meant_cluster() -> Option<Record> {
    let running = Running::find()?;
    let record = running.serving()?;
    if nearest_folder().is_none() && io::stderr().is_terminal() {
        let folder = running.folder.display();
        complain(&format!("Note: using the cluster on port {FIRST_PORT}, which runs in {folder}."));
    }
    Some(record)
}

/// Checks that a tool may use the default port, now that there is no [`meant_cluster`]. A single server there is still used, as it is
/// in any other directory.
///
/// # Errors
/// This directory has a cluster that does not serve, and another cluster has the default ports.
pub fn check_default_port() -> Result<(), String> {
    let Some(folder) = nearest_folder() else { return Ok(()) };
    // A container that shares the folder may publish its cluster on the default port.
    if Running::in_folder(&folder).is_some_and(|it| it.is_ready()) {
        return Ok(());
    }
    if Running::on_default_ports().is_none() && !is_cluster_on_default_port() {
        return Ok(());
    }
    Err(format!(
        "The cluster in {} is not running, and another cluster has the default ports. Start it with larder up, or name a server with -h and -p.",
        folder.display()
    ))
}

/// It may be another user's, which has no record that counts. So it gets no password.
fn is_cluster_on_default_port() -> bool {
    let address = Address::new("127.0.0.1", DEFAULT_PORT);
    let connection = Connection::open(&address, &Access::default(), PROBE_TIMEOUT);
    let info = connection.and_then(|mut it| it.text(&["INFO"])).map(|text| Info::parse(&text));
    info.is_ok_and(|info| info.is_forwarding_port() || info.text("cluster_enabled") == "1")
}
