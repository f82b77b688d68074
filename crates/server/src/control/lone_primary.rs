//! ROLE and INFO on the forwarding port. It describes the same primary with the same replicas on every node.

use larder_cluster::directory::fewest_replicas;

use crate::client::session::PortRole;
use crate::cluster::sentinel::approach_of;
use crate::dispatch::runner::Call;

/// The reply to ROLE.
pub fn role(call: &mut Call<'_, '_, '_>) {
    let (replicas, offset) = (replicas(call), call.runner.server.node.engine.journal.end().0);
    let mut reply = call.reply();
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(i64::try_from(offset).unwrap_or(i64::MAX));
    reply.array(replicas.len());
    for [host, port, offset, _] in replicas {
        reply.array(3);
        [host, port, offset].iter().for_each(|text| reply.bulk(text.as_bytes()));
    }
}

/// Turns the INFO of this node into that of the primary.
pub fn info(call: &Call<'_, '_, '_>, text: &str) -> String {
    let mut lines = Vec::new();
    for line in larder_forward::info::as_lone_server(text).split_inclusive('\n') {
        if line.starts_with("connected_slaves:") {
            let replicas =
                if call.session.port == PortRole::Reader { Vec::new() } else { replicas(call) };
            lines.push(format!("connected_slaves:{}\r\n", replicas.len()));
            for (at, [host, port, offset, lag]) in replicas.iter().enumerate() {
                lines.push(format!(
                    "slave{at}:ip={host},port={port},state=online,offset={offset},lag={lag}\r\n"
                ));
            }
        } else if !(line.starts_with("slave") && line.contains(":ip=")) {
            lines.push(line.to_owned());
        }
    }
    lines.concat()
}

/// The host, the port, the offset and the seconds since the last heartbeat of each replica.
fn replicas(call: &Call<'_, '_, '_>) -> Vec<[String; 4]> {
    let cluster = &call.runner.server.cluster;
    let (table, approach) = (cluster.table(), approach_of(call.client()));
    let replicas = fewest_replicas(&table, &approach, |node| cluster.contact(node.id).is_linked);
    let rows = replicas.iter().map(|it| {
        let contact = cluster.contact(it.node.id);
        [
            it.host.to_owned(),
            it.port.to_string(),
            contact.offset.to_string(),
            (contact.silent_ms / 1000).to_string(),
        ]
    });
    rows.collect()
}
