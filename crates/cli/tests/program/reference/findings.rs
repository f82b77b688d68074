//! The page of the findings of `larder cluster status`. The meanings and cures stand here, each with an example of its finding, from
//! which the program supplies the name and the verdict.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use larder_cluster::layout::{
    Crowd, Difference, Domain, Finding, HotSlot, Loss, OpenMove, RegionFault, Share, StorageFault,
    Topic, Verdict, Work, WorkKind,
};
use larder_cluster::{NodeId, SlotSet};

use super::{ROOT, head, keep_current};

const INTRODUCTION: &str = "\
[`larder cluster status`](command-line.md#larder-cluster-status) prints a sentence for each finding, and the worst finding decides its
verdict. The names below appear as `kind` in `status --json`, and in the metric `redis_cluster_findings`.

The exit status is 0 for *healthy*, 1 for *at risk* and 2 for *down*. It is also 2 if the node that you name does not answer, and
3 if the login or an argument is wrong.
";

const VERDICTS: [(Verdict, &str, &str); 3] = [
    (Verdict::Down, "Down", "Some slots are not served."),
    (Verdict::AtRisk, "At risk", "All slots are served, but something needs your attention."),
    (Verdict::Healthy, "Notices", "These findings leave the verdict *healthy*."),
];

/// An example of a finding, its meaning, and its cure.
type Row = (Finding, &'static str, &'static str);

fn of_availability(id: NodeId) -> Vec<Row> {
    let loss = |domain| Loss { domain, majority: None, shards: Vec::new() };
    vec![
        (
            Finding::Unassigned(SlotSet::all()),
            "No node owns some slots.",
            "Run `larder cluster fix`. If the cluster is new, form it with `larder cluster apply`.",
        ),
        (
            Finding::NoMajority(Share { held: 1, of: 3 }),
            "Too few keepers answer, or too few primaries in a cluster without keepers. No failover is possible.",
            "Start the missing nodes. If they are gone for good, see [Recovery](../operate/recovery.md).",
        ),
        (
            Finding::ShardDown(id),
            "A primary does not answer, is loading or refuses requests, and no replica has taken over.",
            "Wait for the failover or the load. If the shard stays down, start its nodes, and read the log of a replica.",
        ),
        (
            Finding::Loss(loss(Domain::Node(id))),
            "The cluster would not survive the loss of this node: no replica could take over, or no majority would be left.",
            "Add a replica, or bring the existing one back. A majority needs at least three nodes.",
        ),
        (
            Finding::Loss(loss(Domain::Machine(String::new()))),
            "One machine holds every usable copy of a shard, or too many of the voting nodes.",
            "Run `larder cluster rebalance`, or add nodes on other machines.",
        ),
        (
            Finding::Loss(loss(Domain::Zone(String::new()))),
            "One zone holds every usable copy of a shard, or too many of the voting nodes.",
            "Run `larder cluster rebalance`, or add nodes until the cluster spans three zones.",
        ),
        (
            Finding::OneCopy(id),
            "In no-loss mode, a primary has no replica in sync.",
            "Start or add a replica of that shard.",
        ),
        (
            Finding::NodeDown(id),
            "A node without slots, such as a replica, does not answer.",
            "Start the node, or replace it with `larder cluster apply`.",
        ),
        (
            Finding::NodeUnknown(id),
            "A node could not be inspected.",
            "Check that your login works on that node, and that you can reach its address.",
        ),
        (
            Finding::BrokenPath(id, Vec::new()),
            "A node cannot reach other nodes, although they are running.",
            "Check the network and the firewalls between them, and whether a slow disk stalls one of them.",
        ),
        (
            Finding::Disagreement(Vec::new()),
            "Some nodes name other owners for some slots.",
            "Wait a few seconds after a failover or a slot move. If it lasts, check the links between the nodes, and run `larder cluster fix`.",
        ),
    ]
}

fn of_operation(id: NodeId) -> Vec<Row> {
    let link = |error| RegionFault { region: String::new(), error, lag_ms: None };
    vec![
        (
            Finding::Full(id),
            "A primary has reached `maxmemory` and has no key that it may evict, so it refuses writes.",
            "Raise `maxmemory`, delete keys, or make keys evictable with a TTL or a key group.",
        ),
        (
            Finding::MostlyKept(id),
            "A primary is filling with keys that it cannot evict, and will then refuse writes.",
            "The finding names their prefixes. Give those keys a TTL, change their key group, or raise `maxmemory`.",
        ),
        (
            Finding::RefusesWrites(id, String::new()),
            "A primary refuses all writes, with the error code that the finding names.",
            "For `MISCONF` or `DISKHANG`, repair the disk or promote a replica. For `NOREPLICAS`, start or add replicas. For `PAUSED`, send `CLIENT UNPAUSE`.",
        ),
        (
            Finding::SlowReplicas(id, String::new()),
            "A replica cannot keep up with its primary, and was dropped repeatedly.",
            "Give it a faster link or machine, add shards, or set `repl-throttle-writes`.",
        ),
        (
            Finding::LaggingReplicas(id, String::new()),
            "A replica is more than a second behind, so a failover to it would lose writes.",
            "Check its network, CPU and disk.",
        ),
        (
            Finding::SlowDisk(id, 0),
            "The fsyncs of a node's AOF are slow.",
            "Raise the limits of its volume, or use a faster one.",
        ),
        (
            Finding::BadDisk(id),
            "The disk of a node without slots hangs, fails or is full.",
            "Repair or replace the disk.",
        ),
        (
            Finding::Storage(id, StorageFault::Failing),
            "Reads or writes of the storage tier's disk fail.",
            "Read the error in the node's log. Fail over to a replica, and repair the disk.",
        ),
        (
            Finding::Storage(id, StorageFault::Full),
            "The storage tier is full, and the node cannot evict.",
            "Raise `maxstorage`, or free space on its disk.",
        ),
        (
            Finding::Storage(id, StorageFault::Damaged(1)),
            "A node has found damaged values on the storage tier's disk.",
            "Check or replace the disk. `CONFIG RESETSTAT` then clears the finding.",
        ),
        (
            Finding::RegionLink(id, link(Some(String::new()))),
            "A link with another region is down, so writes and invalidations do not travel.",
            "Remove the cause that the finding names. `larder geo status` shows all links.",
        ),
        (
            Finding::RegionLink(id, link(None)),
            "The writes of another region take over 10 seconds to arrive.",
            "Check the network between the regions, and the load of the receiving primary.",
        ),
        (
            Finding::OpenMove(open_move(id, false)),
            "A key-by-key slot move is running, or was interrupted.",
            "If no command is moving slots, run `larder cluster fix`.",
        ),
        (
            Finding::NeverSynced(id),
            "A replica has not synced with its primary since it started.",
            "If no load or sync is running, read its log. Check `masterauth`, TLS and the firewall.",
        ),
        (
            Finding::CrossSlot(Vec::new()),
            "Clients keep getting `CROSSSLOT`, because their requests use keys of several slots.",
            "Give those keys a common hash tag, set the option that the error names, or return to one shard.",
        ),
        (
            Finding::CertificateExpiring(Vec::new(), 0),
            "A certificate expires within 30 days. `INFO tls` shows which.",
            "Run `larder init PROFILE --renew` and copy the folders, or replace your own certificate files.",
        ),
    ]
}

fn of_settings() -> Vec<Row> {
    let differs = |topic| Difference { topic, nodes: Vec::new(), names: Vec::new() };
    vec![
        (
            Finding::Differs(differs(Topic::Users)),
            "Some nodes have other users, passwords or permissions than the rest.",
            "Set the user on all nodes with `larder cluster user set`.",
        ),
        (
            Finding::Differs(differs(Topic::Options)),
            "Some nodes have other options than the rest.",
            "Set the option on all nodes with `larder cluster config set`.",
        ),
        (
            Finding::Differs(differs(Topic::Functions)),
            "Some nodes have other function libraries than the rest.",
            "Load the same libraries on every primary.",
        ),
        (
            Finding::Differs(differs(Topic::Overridden)),
            "A node's command line overrides settings of the cluster at each start.",
            "Remove those arguments, or unset the settings.",
        ),
        (
            Finding::Differs(differs(Topic::Refused)),
            "A node cannot apply some of the cluster's settings.",
            "Send `SETTINGS CONFLICTS` to that node, and remove the cause that it names.",
        ),
        (
            Finding::Differs(differs(Topic::Ignored)),
            "A node ignores the cluster's settings.",
            "Restart it without `stored-settings ignore`.",
        ),
        (
            Finding::Differs(differs(Topic::NoSecret)),
            "A node lacks the cluster's secret, and so its settings too.",
            "Run `larder cluster add` for that node, which hands the secret over.",
        ),
        (
            Finding::Differs(differs(Topic::Unconfirmed)),
            "A node's users and options may be outdated, because no majority or primary has answered since its start.",
            "Start or replace the nodes that are down.",
        ),
        (
            Finding::Differs(differs(Topic::Unstored)),
            "A node applies the settings, but cannot store them.",
            "Free space on its disk, or make its data folder writable.",
        ),
        (
            Finding::Differs(differs(Topic::Diverged)),
            "Outside a cluster, a replica holds settings that its primary lacks. Changes are blocked.",
            "Choose whose settings stay, with `larder cluster settings keep NODE`.",
        ),
        (
            Finding::Differs(differs(Topic::Unreadable)),
            "A node cannot read a value type that other nodes use, so replication and slot moves to it fail.",
            "Upgrade Larder on that node. On Redis or Valkey, load the module.",
        ),
    ]
}

fn notices(id: NodeId) -> Vec<Row> {
    vec![
        (
            Finding::OpenMove(open_move(id, true)),
            "An atomic slot migration is running.",
            "Wait. It ends by itself.",
        ),
        (
            Finding::Syncing(id),
            "A replica is not in sync with its primary at the moment.",
            "Wait for the sync. If the notice stays, read the replica's log.",
        ),
        (
            Finding::DivergedAof(id, String::new()),
            "A former primary had writes that its successor may lack, and has kept its old AOF.",
            "Recover what you need from the folder that the finding names, and delete that folder.",
        ),
        (
            Finding::Crowded(Crowd { zone: String::new(), held: 2, share: 1 }),
            "With keepers, one zone holds more than its share of the primaries.",
            "Wait until the cluster spreads them, or run `larder cluster rebalance`.",
        ),
        (
            Finding::Pressure(id, 0, 0),
            "A primary evicts keys, and its hit ratio is at least ten points below that of the other shards.",
            "Run `larder cluster rebalance`. Otherwise give the shard more memory, or split its largest hash tags.",
        ),
        (
            Finding::HotSlot(id, HotSlot { slot: 0, per_second: 0, percent: 0, cause: None }),
            "One key or hash tag gets a large part of a primary's requests.",
            "If that node is busy, read from replicas, use client-side caching, or split the key or tag.",
        ),
        (
            Finding::Resizing,
            "A change of the number of shards is running, or was interrupted.",
            "If no `larder cluster` command is running, repeat the one that was interrupted.",
        ),
        (
            Finding::Idle(id),
            "A primary has no slots.",
            "Give it a role with `larder cluster apply`, or remove it.",
        ),
        (
            Finding::Working(id, Work { kind: WorkKind::Load, done: 0, total: 0, elapsed_ms: 0 }),
            "A node is busy with a load, a sync, a save or other long work.",
            "Wait. The finding shows the progress.",
        ),
        (
            Finding::OpenBus(Vec::new()),
            "Any host that reaches a node's bus port can join the cluster.",
            "Set `cluster-require-secret yes`, or use TLS on the bus.",
        ),
        (
            Finding::Unencrypted(Vec::new(), String::new()),
            "A node uses TLS, but not for the ports and links that the finding names.",
            "Close those ports or turn on TLS for those links, unless you trust their network.",
        ),
        (
            Finding::OldProgram(Vec::new()),
            "A node runs an older program than the one that is installed there, or than the tool.",
            "Install the new program there, and run `larder cluster restart`.",
        ),
    ]
}

fn open_move(id: NodeId, is_atomic: bool) -> OpenMove {
    OpenMove { slots: SlotSet::all(), from: id, to: id, is_atomic }
}

fn rows() -> Vec<Row> {
    let id = NodeId::parse(&[b'0'; NodeId::LEN]).unwrap();
    [of_availability(id), of_operation(id), of_settings(), notices(id)].concat()
}

/// Rust cannot list the variants of an enum, and some findings have several names. So the names are read from the string literals
/// of the functions `kind` in the module `layout`.
#[test]
fn every_finding_has_a_row() {
    let mut kinds = BTreeSet::new();
    for entry in fs::read_dir(Path::new(ROOT).join("crates/cluster/src/layout")).unwrap() {
        let code = fs::read_to_string(entry.unwrap().path()).unwrap();
        for rest in code.split(" fn kind(").skip(1) {
            let (body, _) = rest.split_once("\n    }\n").unwrap();
            kinds.extend(body.split('"').skip(1).step_by(2).map(str::to_owned));
        }
    }
    let listed: BTreeSet<String> = rows().iter().map(|(it, ..)| it.kind().to_owned()).collect();
    let unmatched: Vec<_> = kinds.symmetric_difference(&listed).collect();
    assert!(unmatched.is_empty(), "these findings need a row in {}: {unmatched:?}", file!());
}

#[test]
fn the_page_of_findings_is_current() {
    let (mut page, mut rows) = (head("Findings", file!(), INTRODUCTION), rows());
    rows.sort_by_key(|(finding, ..)| finding.kind());
    for (verdict, title, about) in VERDICTS {
        page +=
            &format!("\n## {title}\n\n{about}\n\n| Finding | Meaning | Cure |\n|---|---|---|\n");
        for (finding, meaning, cure) in rows.iter().filter(|(it, ..)| it.verdict() == verdict) {
            page += &format!("| `{}` | {meaning} | {cure} |\n", finding.kind());
        }
    }
    keep_current("findings.md", &page);
}
