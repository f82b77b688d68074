//! A primary that is to end hands its slots over first: it asks a replica that has everything to fail over, as an operator
//! would. No acknowledged write is lost, and clients wait for the time of a failover by hand, not for the node timeout.

use std::sync::Arc;
use std::time::Duration;

use larder_cluster::replication::Stage;
use larder_cluster::routing::{ClusterState, Role};
use larder_protocol::encode::encode_command;

use super::peer::Peer;
use crate::log::{notice, warning};
use crate::replication::replicas::Replica;
use crate::server::Server;

/// For each exchange with a replica.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Asks replicas to take over, the one that has most first; false if there is nothing to hand over, or nobody who could take it.
pub fn begin(server: &Server) -> bool {
    let table = server.cluster.table();
    let serves = table.role == Role::Primary
        && table.state == ClusterState::Ok
        && !table.own_slots.is_empty();
    let mut replicas = server.replication.replicas.all();
    replicas.retain(|replica| {
        replica.replica_state.lock().stage == Stage::Online && !replica.is_gone()
    });
    let Some(server) = server.myself().filter(|_| serves && !replicas.is_empty()) else {
        return false;
    };
    replicas.sort_by_key(|replica| std::cmp::Reverse(replica.replica_state.lock().acked));
    let thread = std::thread::Builder::new().name("handover".to_owned());
    let started = thread.spawn(move || {
        if !replicas.iter().any(|replica| ask(&server, replica)) {
            warning(
                "No replica takes over: the slots of this node are not served until one is elected",
            );
        }
    });
    started.is_ok()
}

fn ask(server: &Server, replica: &Arc<Replica>) -> bool {
    let replica_state = replica.replica_state.lock().clone();
    let (host, port) = (replica.host(&replica_state), replica_state.port);
    let config = server.config();
    let password = config.primaryauth.reveal();
    let auth = (!password.is_empty()).then(|| {
        (config.primaryuser.clone().map(String::into_bytes), password.as_bytes().to_vec())
    });
    let mut request = Vec::new();
    encode_command(&mut request, &["CLUSTER", "FAILOVER"]);
    // A replica names the port of its own kind.
    let tls = server.certificates.current().filter(|_| config.tls_replication);
    let answer = Peer::connect(&host, port, auth, tls.as_ref(), TIMEOUT)
        .and_then(|mut peer| peer.restore("0", vec![Some(request)]));
    match answer {
        Ok((_, None)) => {
            notice(&format!("Asked the replica {host}:{port} to take over before this node ends"));
            true
        }
        Ok((_, Some(reason))) => {
            notice(&format!("The replica {host}:{port} does not take over: {reason}"));
            false
        }
        Err(error) => {
            notice(&format!("The replica {host}:{port} does not take over: {error}"));
            false
        }
    }
}
