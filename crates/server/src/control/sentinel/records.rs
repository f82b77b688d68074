//! The records in the replies of SENTINEL. They have all fields of a real Sentinel's, in its order. The timers are those of the
//! cluster bus.

use larder_cluster::directory::{Directory, Instance};
use larder_cluster::membership::Contact;
use larder_protocol::reply::Reply;

use crate::server::Server;

type Record = Vec<(&'static str, String)>;

/// The cluster under one of its names.
pub struct Service<'a> {
    pub server: &'a Server,
    pub name: &'a str,
    pub directory: &'a Directory<'a>,
    /// This node may have missed a failover.
    pub is_in_doubt: bool,
}

impl Service<'_> {
    pub fn primary(&self) -> Record {
        let Directory { primary, replicas, sentinels, .. } = self.directory;
        let flags = match (primary.node.is_failed, self.is_in_doubt) {
            (true, _) => "s_down,o_down,master",
            (false, true) => "s_down,master",
            (false, false) => "master",
        };
        let (mut record, contact) = self.begin(self.name.to_owned(), primary, flags);
        record.extend(role("master", contact));
        record.extend([
            ("config-epoch", contact.config_epoch.to_string()),
            ("num-slaves", replicas.len().to_string()),
            ("num-other-sentinels", sentinels.len().to_string()),
            ("quorum", self.server.cluster.voters().quorum.to_string()),
            (
                "failover-timeout",
                self.server.node.config().cluster_manual_failover_timeout.to_string(),
            ),
            ("parallel-syncs", replicas.len().max(1).to_string()),
        ]);
        record
    }

    pub fn replicas(&self) -> Vec<Record> {
        let primary = self.directory.primary;
        let record = |replica: &Instance<'_>| {
            let flags = if replica.node.is_failed { "s_down,slave" } else { "slave" };
            let (mut record, contact) = self.begin(replica.address(), replica, flags);
            let listing = replica.node.services.unwrap_or_default().listing;
            record.extend(role("slave", contact));
            record.extend([
                ("master-link-down-time", "0".to_owned()),
                (
                    "master-link-status",
                    if replica.node.serves_copy { "ok" } else { "err" }.to_owned(),
                ),
                ("master-host", primary.host.to_owned()),
                ("master-port", primary.port.to_string()),
                // A cluster ranks its candidates by their offsets alone.
                ("slave-priority", if listing.is_never_promoted { "0" } else { "100" }.to_owned()),
                ("slave-repl-offset", contact.offset.to_string()),
                ("replica-announced", "1".to_owned()),
            ]);
            record
        };
        self.directory.replicas.iter().map(record).collect()
    }

    pub fn sentinels(&self) -> Vec<Record> {
        let record = |other: &Instance<'_>| {
            let flags = if other.node.is_failed { "s_down,sentinel" } else { "sentinel" };
            let (mut record, contact) = self.begin(other.node.id.to_string(), other, flags);
            record.extend([
                ("last-hello-message", contact.silent_ms.to_string()),
                // As on a Sentinel that has never voted.
                ("voted-leader", "?".to_owned()),
                ("voted-leader-epoch", "0".to_owned()),
            ]);
            record
        };
        self.directory.sentinels.iter().map(record).collect()
    }

    /// The fields that all records begin with.
    fn begin(&self, name: String, instance: &Instance<'_>, flags: &str) -> (Record, Contact) {
        let contact = self.server.cluster.contact(instance.node.id);
        // Clients stay with a primary until it is replaced, but skip other nodes at once.
        let link =
            if contact.is_linked || flags.ends_with("master") { "" } else { ",disconnected" };
        let mut record = vec![
            ("name", name),
            ("ip", instance.host.to_owned()),
            ("port", instance.port.to_string()),
            ("runid", instance.node.id.to_string()),
            ("flags", [flags, link].concat()),
            ("link-pending-commands", u8::from(contact.ping_ms > 0).to_string()),
            ("link-refcount", "1".to_owned()),
            ("last-ping-sent", contact.ping_ms.to_string()),
            ("last-ok-ping-reply", contact.silent_ms.to_string()),
            ("last-ping-reply", contact.silent_ms.to_string()),
        ];
        let timeout = self.server.node.config().cluster_node_timeout;
        let down_ms = contact.silent_ms.unsigned_abs().saturating_sub(timeout);
        for (flag, field) in [("s_down", "s-down-time"), ("o_down", "o-down-time")] {
            record.extend(flags.contains(flag).then(|| (field, down_ms.to_string())));
        }
        record.push(("down-after-milliseconds", timeout.to_string()));
        (record, contact)
    }
}

fn role(name: &str, contact: Contact) -> [(&'static str, String); 3] {
    [
        ("info-refresh", contact.silent_ms.to_string()),
        ("role-reported", name.to_owned()),
        ("role-reported-time", contact.known_ms.to_string()),
    ]
}

pub fn write(reply: &mut Reply<'_>, record: &Record) {
    reply.map(record.len());
    for (name, value) in record {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

pub fn write_all(reply: &mut Reply<'_>, records: &[Record]) {
    reply.array(records.len());
    records.iter().for_each(|record| write(reply, record));
}
