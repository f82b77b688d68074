//! The reply to ROLE. Sentinels and other tools depend on its words.

use larder_cluster::replication::Stage;
use larder_protocol::reply::Reply;

use super::host::ReplicationHost;
use super::primary::LinkState;

/// The answer to ROLE.
pub fn role(server: &dyn ReplicationHost, reply: &mut Reply<'_>) {
    let replication = server.replication();
    let (primary, link) = {
        let state = replication.state();
        (state.primary.clone(), state.link)
    };
    if let Some(primary) = primary {
        let offset = i64::try_from(server.engine().journal.end().0).unwrap_or(i64::MAX);
        reply.array(5);
        reply.bulk(b"slave");
        reply.bulk(primary.host.as_bytes());
        reply.integer(primary.port.into());
        reply.bulk(link.name().as_bytes());
        reply.integer(if link == LinkState::Connected { offset } else { -1 });
        return;
    }
    let rows: Vec<[String; 3]> = replication
        .replicas
        .all()
        .iter()
        .filter_map(|replica| {
            let replica_state = replica.replica_state.lock();
            (replica_state.stage == Stage::Online).then(|| {
                let host = replica.host(&replica_state);
                [host, replica_state.port.to_string(), replica_state.acked.to_string()]
            })
        })
        .collect();
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(i64::try_from(server.engine().journal.end().0).unwrap_or(i64::MAX));
    reply.array(rows.len());
    for row in rows {
        reply.array(3);
        row.iter().for_each(|text| reply.bulk(text.as_bytes()));
    }
}
