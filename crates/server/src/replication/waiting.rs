//! WAIT and WAITAOF: clients that wait until replicas, or disks, have what they wrote. Each acknowledgement looks
//! through those who wait. It knows no connection but by its address.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder_cluster::replication::Offset;
use larder_commands::CommandError;
use larder_protocol::reply::Reply;

use super::host::ReplicationHost;
use super::waits::{AckCondition, Waits};
use crate::blocking::Waiter;
use crate::node::worker_messages::WorkerMessage;

/// There is no own disk to wait for.
pub const NO_LOG: CommandError = CommandError::text(
    "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
);

/// Asks every replica how far it is.
const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

impl Waits {
    /// Asks the replicas how far they are, unless they were asked since this offset. The caller holds a worker's
    /// state, so that nothing of it falls into another's transaction.
    pub fn ask(&self, server: &dyn ReplicationHost, offset: Offset) {
        if server.engine().journal.records_effects()
            && !server.replication().replicas.is_empty()
            && self.asked.load(Ordering::Acquire) <= offset.0
        {
            let end = server.engine().journal.append_stream_only(GETACK);
            self.asked.store(end.0, Ordering::Release);
            if server.replication().batching.begin_request() {
                server.wake_replicas();
            }
        }
    }

    /// Answers those whose condition is fulfilled, and forgets those who went away.
    pub fn check(&self, server: &dyn ReplicationHost) {
        if self.count.load(Ordering::Acquire) == 0 {
            return;
        }
        let logs = server.durability().aof.status().on;
        let mut list = self.list.lock();
        list.retain(|pending| {
            if pending.waiter.ended.load(Ordering::Acquire) {
                // The thread that has ended it may be about to call `give_up`, which needs the entry.
                return Arc::strong_count(&pending.waiter) > 1;
            }
            let got = measure(server, pending.offset, pending.condition);
            let lost =
                matches!(pending.condition, AckCondition::OnDisk { here: true, .. }) && !logs;
            if !(lost || is_enough(pending.condition, got)) || !pending.waiter.end() {
                return true;
            }
            let mut out = Vec::new();
            let mut reply = Reply::new(&mut out, pending.waiter.version);
            if lost {
                reply.error_bytes(NO_LOG.as_bytes());
            } else {
                answer(&mut reply, pending.condition, got);
            }
            let address = pending.waiter.address;
            let mail =
                WorkerMessage::Served(address.token, out.into(), Some(Arc::clone(&pending.waiter)));
            server.node().post(address.worker, mail);
            false
        });
        self.count.store(list.len(), Ordering::Release);
        drop(list);
        server.node().wake_all();
    }

    /// What a client is answered that has waited long enough; false if it waits for something else.
    pub fn give_up(
        &self,
        server: &dyn ReplicationHost,
        waiter: &Arc<Waiter>,
        reply: &mut Reply<'_>,
    ) -> bool {
        let mut list = self.list.lock();
        let Some(at) = list.iter().position(|pending| Arc::ptr_eq(&pending.waiter, waiter)) else {
            return false;
        };
        let pending = list.swap_remove(at);
        self.count.store(list.len(), Ordering::Release);
        drop(list);
        answer(reply, pending.condition, measure(server, pending.offset, pending.condition));
        true
    }
}

/// How many have it now: own disk, replicas.
pub fn measure(
    server: &dyn ReplicationHost,
    offset: Offset,
    condition: AckCondition,
) -> (bool, usize) {
    let replicas = &server.replication().replicas;
    match condition {
        AckCondition::Applied(_) => (false, replicas.have(offset)),
        AckCondition::OnDisk { .. } => {
            let here = server.durability().durable().is_some_and(|durable| durable >= offset);
            (here, replicas.have_on_disk(offset))
        }
    }
}

/// Whether that is what was wished for.
pub fn is_enough(condition: AckCondition, (on_disk, count): (bool, usize)) -> bool {
    match condition {
        AckCondition::Applied(wanted) => count >= wanted,
        AckCondition::OnDisk { here, replicas } => (on_disk || !here) && count >= replicas,
    }
}

/// The reply.
pub fn answer(reply: &mut Reply<'_>, condition: AckCondition, (on_disk, count): (bool, usize)) {
    match condition {
        AckCondition::Applied(_) => reply.count(count),
        AckCondition::OnDisk { .. } => {
            reply.array(2);
            reply.integer(i64::from(on_disk));
            reply.count(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use larder_cluster::replication::ReplicaState;

    use super::*;
    use crate::client::connection::Client;
    use crate::durability::apply::tests::server;
    use crate::durability::journal::Mode;
    use crate::replication::replicas::Replica;
    use crate::system::clock::now;

    #[test]
    fn a_check_between_a_timeout_and_its_reply_does_not_lose_the_count() {
        let (server, session) = (server(), Client::unconnected(now()).session);
        let waits = &server.replication.waits;
        let [timed_out, departed] = [1, 2].map(|token| {
            let waiter = Arc::new(Waiter {
                author: Default::default(),
                address: larder_engine::pubsub::Address { worker: 0, token },
                entry: server.node.engine.registry.find(b"get").unwrap(),
                args: Default::default(),
                db: session.db,
                version: session.version,
                deadline: None,
                worked: 0.into(),
                unheard: false.into(),
                has_left: None,
                ended: true.into(),
                serving: ().into(),
                keys: Vec::new(),
                group: None,
                starts_over: false,
            });
            waits.add(Arc::clone(&waiter), Offset(0), AckCondition::Applied(1));
            waiter
        });
        drop(departed);
        waits.check(&server);
        let mut out = Vec::new();
        assert!(waits.give_up(&server, &timed_out, &mut Reply::new(&mut out, session.version)));
        assert_eq!(out, b":0\r\n");
        assert!(waits.list.lock().is_empty());
    }

    #[test]
    fn replicas_are_asked_again_where_a_history_begins_at_lower_offsets() {
        let server = server();
        let replica = Replica::new(Client::unconnected(now()), ReplicaState::new(now()));
        server.replication.replicas.add(Arc::new(replica));
        for start in [1000, 0].map(Offset) {
            server.set_journal(Mode::Own, Some(start));
            server.replication.waits.ask(&server, start);
            assert!(server.node.engine.journal.end() > start);
        }
    }
}
