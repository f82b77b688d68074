//! ROLE and INFO on the reader port. It describes a connected replica on every node, because Sentinel clients check that.

use larder_cluster::directory::Directory;

use crate::cluster::sentinel::approach_of;
use crate::dispatch::runner::Call;

/// The reply to ROLE.
pub fn role(call: &mut Call<'_, '_, '_>) {
    let (host, port) = primary(call);
    let offset = call.runner.server.node.engine.journal.end().0;
    let mut reply = call.reply();
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(host.as_bytes());
    reply.integer(port.into());
    reply.bulk(b"connected");
    reply.integer(i64::try_from(offset).unwrap_or(i64::MAX));
}

/// Turns the INFO of the forwarding port into that of its replica.
pub fn as_replica(call: &Call<'_, '_, '_>, info: &str) -> String {
    let (host, port) = primary(call);
    let lines = format!(
        "\nrole:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:up\r\nslave_read_only:1\r"
    );
    info.replacen("\nrole:master\r", &lines, 1)
}

/// The primary that the Sentinel port names, or else this node's usual port.
fn primary(call: &Call<'_, '_, '_>) -> (String, u16) {
    let (table, approach) = (call.runner.server.cluster.table(), approach_of(call.client()));
    let own_port = table.myself().map_or(0, |myself| myself.client_ports.choose(approach.is_tls));
    match Directory::of(&table, &approach) {
        Some(Directory { primary, .. }) => (primary.host.to_owned(), primary.port),
        None => (approach.local_ip.clone(), own_port),
    }
}
