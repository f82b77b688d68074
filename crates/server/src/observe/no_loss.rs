//! The metrics of keepers and no-loss mode. They are absent while keepers are off.

use larder_cluster::NodeId;
use larder_cluster::membership::RosterStatus;

use crate::cluster::settings::syncs_every_write;
use crate::observe::metric::Unit::{Bytes, Flag, Microseconds, Number};
use crate::observe::metric::Value::{Absent, Count, Text};
use crate::observe::metric::{Metric, Value};
use crate::observe::snapshot::Snapshot;

/// They are part of `INFO cluster`.
pub const NO_LOSS: &[Metric] = &[
    Metric::gauge("cluster_roster_number", Number, "The number of this node's roster.", |s| {
        of_roster(s, |roster| Count(roster.number))
    }),
    Metric::text("cluster_keepers", "The IDs of the keepers.", |s| {
        of_roster(s, |roster| list(&roster.keepers))
    }),
    Metric::text(
        "cluster_keepers_founder",
        "The ID of the node that is switching the keepers on, while this node waits for it.",
        |s| {
            s.server
                .cluster
                .awaited_founder()
                .map_or(Value::Absent, |id| Value::Text(id.to_string()))
        },
    ),
    Metric::gauge("cluster_is_keeper", Flag, "Whether this node is a keeper.", |s| {
        let me = s.server.cluster.table().myself().map(|node| node.id);
        of_roster(s, |roster| Count(me.is_some_and(|me| roster.keepers.contains(&me)).into()))
    }),
    Metric::gauge(
        "cluster_is_witness",
        Flag,
        "Present if this node has cluster-witness yes.",
        |s| {
            if s.options.cluster_witness { Count(1) } else { Absent }
        },
    ),
    Metric::gauge(
        "cluster_uncallable",
        Flag,
        "Whether most keepers and all replicas cannot call this node, although its own calls get out.",
        |s| of_roster(s, |_| Value::flag(s.server.cluster.is_uncallable())),
    ),
    Metric::gauge("no_loss_enabled", Flag, "Whether the cluster is in no-loss mode.", |s| {
        of_roster(s, |roster| Count(roster.is_no_loss.into()))
    }),
    Metric::gauge(
        "no_loss_in_sync",
        Flag,
        "Whether this node holds every acknowledged write of its shard.",
        |s| of_no_loss(s, |roster| Count(roster.is_member.into())),
    ),
    Metric::gauge(
        "no_loss_unsynced",
        Flag,
        "Whether this node has data, and acknowledges writes before an AOF has synced them.",
        |s| {
            of_no_loss(s, |_| {
                Value::flag(!s.options.cluster_witness && !syncs_every_write(&s.options))
            })
        },
    ),
    Metric::gauge(
        "no_loss_members",
        Number,
        "Nodes of this shard that a write must reach before it is acknowledged, the primary included.",
        |s| of_no_loss(s, |roster| Count(roster.members.len() as u64)),
    ),
    Metric::gauge(
        "no_loss_waiting_clients",
        Number,
        "Connections whose replies wait for the in-sync replicas.",
        |s| of_no_loss(s, |_| Count(s.server.durability.gate.waiting().into())),
    ),
    Metric::gauge(
        "no_loss_unconfirmed_bytes",
        Bytes,
        "Writes that some in-sync replica has not acknowledged yet.",
        |s| {
            let confirmed = s.server.replication.no_loss.with_ledger(|ledger| ledger.watermark());
            of_no_loss(s, |_| Count(s.server.node.engine.journal.end().0.saturating_sub(confirmed)))
        },
    ),
    Metric::counter(
        "no_loss_waits",
        Number,
        "Times that a connection's replies have waited at the commit gate.",
        |s| of_no_loss(s, |_| Count(s.server.durability.gate.waits().0)),
    ),
    Metric::counter(
        "no_loss_wait_usec",
        Microseconds,
        "Total time that replies have waited at the commit gate.",
        |s| of_no_loss(s, |_| Count(s.server.durability.gate.waits().1 / 1000)),
    ),
];

fn of_roster(snapshot: &Snapshot<'_>, read: impl FnOnce(RosterStatus) -> Value) -> Value {
    snapshot.server.cluster.roster_status().map_or(Absent, read)
}

fn of_no_loss(snapshot: &Snapshot<'_>, read: impl FnOnce(RosterStatus) -> Value) -> Value {
    of_roster(snapshot, |roster| if roster.is_no_loss { read(roster) } else { Absent })
}

fn list(ids: &[NodeId]) -> Value {
    Text(ids.iter().map(NodeId::as_str).collect::<Vec<_>>().join(" "))
}
