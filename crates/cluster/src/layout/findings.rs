//! What an operator should know about a layout, as typed findings and as plain sentences. It must never know where they are
//! shown.

use super::{
    Crowd, Difference, Domain, Health, HotSlot, Layout, Loss, Node, OpenMove, Share, StorageFault,
    Work, load, ranges_text, upkeep,
};
use crate::replication::SyncState;
use crate::{NodeId, SlotSet};

/// The state of a cluster in a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// All slots are served and accept writes, and the cluster would survive the loss of any node, machine or zone.
    Healthy,
    /// All slots are served, but something needs attention.
    AtRisk,
    /// Some slots are not served.
    Down,
}

/// One fact about a cluster that deserves a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// No node owns these slots.
    Unassigned(SlotSet),
    /// Too few voters answer to serve or to elect.
    NoMajority(Share),
    /// This primary does not serve its slots.
    ShardDown(NodeId),
    /// The cluster would not survive this loss.
    Loss(Loss),
    /// In no-loss mode, this primary has no replica in sync.
    OneCopy(NodeId),
    /// This node has no slots and does not answer.
    NodeDown(NodeId),
    /// This node could not be inspected.
    NodeUnknown(NodeId),
    /// This node refuses writes for lack of memory.
    Full(NodeId),
    /// Keys that cannot be evicted will soon fill this node.
    MostlyKept(NodeId),
    /// This primary refuses all writes with this error code.
    RefusesWrites(NodeId, String),
    /// The replicas at these addresses cannot keep up with this node.
    SlowReplicas(NodeId, String),
    /// The replicas at these addresses are more than a second behind this node.
    LaggingReplicas(NodeId, String),
    /// An fsync of this node's AOF takes so many milliseconds.
    SlowDisk(NodeId, u64),
    /// This node has kept its former AOF in this folder.
    DivergedAof(NodeId, String),
    /// The disk of this node, which owns no slots, does not answer.
    BadDisk(NodeId),
    /// This node's storage tier needs attention.
    Storage(NodeId, StorageFault),
    /// This primary's link to another region is down or lags.
    RegionLink(NodeId, super::RegionFault),
    /// This node cannot reach those nodes, although they are running.
    BrokenPath(NodeId, Vec<NodeId>),
    /// These nodes name other owners for some slots.
    Disagreement(Vec<NodeId>),
    /// Slots are moving, or a move was interrupted.
    OpenMove(OpenMove),
    /// Some nodes have other users, options or functions than the rest.
    Differs(Difference),
    /// This replica has never completed a sync with its primary.
    NeverSynced(NodeId),
    /// This replica is not in sync with its primary.
    Syncing(NodeId),
    /// This zone has more than its share of the primaries.
    Crowded(Crowd),
    /// This primary evicts, and hits the first percentage of its reads. The other shards hit the second.
    Pressure(NodeId, u64, u64),
    /// One slot gets a large part of this primary's requests.
    HotSlot(NodeId, HotSlot),
    /// These nodes keep answering `CROSSSLOT`.
    CrossSlot(Vec<NodeId>),
    /// A change of the number of shards is running, or was interrupted.
    Resizing,
    /// This primary has no slots.
    Idle(NodeId),
    /// This node is busy with long work.
    Working(NodeId, Work),
    /// Any host that reaches the bus port of these nodes can join.
    OpenBus(Vec<NodeId>),
    /// These nodes use TLS, but not for these ports and links.
    Unencrypted(Vec<NodeId>, String),
    /// These nodes need a restart to run the new program.
    OldProgram(Vec<NodeId>),
    /// Certificates of these nodes expire soon, the first in so many days.
    CertificateExpiring(Vec<NodeId>, u64),
}

impl Layout {
    /// All findings, the worst first. Further losses are left out while the cluster is down.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        if !self.is_standalone {
            let (unassigned, voters) = (self.unassigned(), self.reachable_voters());
            if !unassigned.is_empty() {
                findings.push(Finding::Unassigned(unassigned));
            }
            if voters.of > 0 && voters.held <= voters.of / 2 {
                findings.push(Finding::NoMajority(voters));
            }
        }
        // While some slots are down, the other primaries refuse requests too. Only the cause is worth a sentence.
        let has_cause = !findings.is_empty() || self.owners().any(|node| node.health.is_down());
        let is_effect =
            |node: &Node| has_cause && node.is_primary() && node.health == Health::Unready;
        let nodes = self.nodes.iter().filter(|node| !is_effect(node));
        findings.extend(nodes.filter_map(Finding::of_node));
        if findings.iter().all(|finding| finding.verdict() != Verdict::Down) {
            let is_alone = |owner: &&Node| {
                !self.replicas_of(owner.id).any(|node| node.is_member && !node.health.is_down())
            };
            let alone = self.owners().filter(|_| self.is_no_loss).filter(is_alone);
            findings.extend(alone.map(|owner| Finding::OneCopy(owner.id)));
            findings.extend(self.losses().into_iter().map(Finding::Loss));
        }
        let refusal =
            |node: &Node| Some(Finding::RefusesWrites(node.id, node.write_refusal.clone()?));
        findings.extend(self.owners().filter(|node| node.health == Health::Up).filter_map(refusal));
        findings.extend(self.nodes.iter().flat_map(Finding::of_copies));
        let cut_off = self.nodes.iter().filter(|node| !node.unreached.is_empty());
        findings.extend(cut_off.map(|node| Finding::BrokenPath(node.id, node.unreached.clone())));
        let disagreeing = self.nodes.iter().filter(|node| node.disagrees);
        let disagreeing: Vec<NodeId> = disagreeing.map(|node| node.id).collect();
        if !disagreeing.is_empty() {
            findings.push(Finding::Disagreement(disagreeing));
        }
        findings.extend(self.differences.iter().cloned().map(Finding::Differs));
        findings.extend(self.moves.iter().cloned().map(Finding::OpenMove));
        findings.extend(self.load_findings());
        findings.extend(self.long_work());
        findings.extend(self.exposures().chain(self.upkeep()));
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.verdict()));
        findings
    }

    /// The findings that say how far the nodes' long work is.
    pub fn long_work(&self) -> impl Iterator<Item = Finding> {
        self.nodes.iter().flat_map(|node| {
            node.work.iter().filter(|it| it.is_long()).map(|it| Finding::Working(node.id, *it))
        })
    }

    /// Nodes with the same exposure share one finding.
    fn exposures(&self) -> impl Iterator<Item = Finding> {
        let open: Vec<NodeId> =
            self.nodes.iter().filter(|node| node.has_open_bus).map(|node| node.id).collect();
        let mut plain = std::collections::BTreeMap::<_, Vec<NodeId>>::new();
        for node in &self.nodes {
            if let Some(ports) = &node.unencrypted {
                plain.entry(ports.clone()).or_default().push(node.id);
            }
        }
        let plain = plain.into_iter().map(|(ports, ids)| Finding::Unencrypted(ids, ports));
        (!open.is_empty()).then_some(Finding::OpenBus(open)).into_iter().chain(plain)
    }

    /// The verdict of the worst finding.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.findings().first().map_or(Verdict::Healthy, Finding::verdict)
    }

    /// The names of several nodes, separated by commas.
    #[must_use]
    pub fn names(&self, ids: &[NodeId]) -> String {
        ids.iter().map(|id| self.name(*id)).collect::<Vec<_>>().join(", ")
    }
}

impl Verdict {
    /// `healthy`, `at risk` or `down`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::AtRisk => "at risk",
            Verdict::Down => "down",
        }
    }

    /// The exit code of `larder cluster status`.
    #[must_use]
    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Healthy => 0,
            Verdict::AtRisk => 1,
            Verdict::Down => 2,
        }
    }
}

/// Further sentences on the keys that fill a node, and on the cure. Empty if nothing is known of them.
fn unevictable(layout: &Layout, id: NodeId) -> String {
    let Some(keys) = layout.node(id).and_then(|node| node.unevictable.as_ref()) else {
        return String::new();
    };
    let (cause, cure) = match keys.lacks_ttl {
        true => ("they have no TTL", "Give cache entries a TTL and delete the old ones"),
        false => ("key-groups keeps them", "Shorten their TTLs, narrow key-groups"),
    };
    let largest = match keys.prefixes.as_slice() {
        [] => "`larder keys --all` shows their prefixes".to_owned(),
        prefixes => format!("Largest prefixes: {}", prefixes.join(", ")),
    };
    let proposal = keys.group.as_ref().map_or_else(String::new, |group| {
        let address = layout.name(id);
        format!(" If they are cache entries, `larder cluster key-group add {address} {group}` makes them evictable as they are.")
    });
    format!(
        " Unevictable keys take {} % of its room, mostly because {cause}. {largest}. {cure}, or raise maxmemory.{proposal}",
        keys.percent
    )
}

impl Finding {
    fn of_node(node: &Node) -> Option<Finding> {
        let finding = match node.health {
            Health::Unready | Health::Suspected | Health::Failed if node.owns_slots() => {
                Finding::ShardDown
            }
            Health::Suspected | Health::Failed => Finding::NodeDown,
            Health::Unknown => Finding::NodeUnknown,
            Health::Up if node.is_full && node.owns_slots() => Finding::Full,
            Health::Up if node.unevictable.is_some() && node.owns_slots() => Finding::MostlyKept,
            Health::Up | Health::Unready if node.is_witness => return None,
            Health::Up | Health::Unready if node.is_primary() && node.slots.is_empty() => {
                Finding::Idle
            }
            Health::Unready if node.has_never_synced => Finding::NeverSynced,
            Health::Unready => Finding::Syncing,
            Health::Up => return None,
        };
        Some(finding(node.id))
    }

    /// What is wrong with a node's disks, or with the pace of its replicas.
    fn of_copies(node: &Node) -> impl Iterator<Item = Finding> {
        let is_broken = matches!(node.write_refusal.as_deref(), Some("DISKHANG" | "MISCONF"))
            || node.sync_state == Some(SyncState::BadDisk);
        let findings = [
            (is_broken && node.slots.is_empty()).then_some(Finding::BadDisk(node.id)),
            node.slow_fsync_ms.filter(|_| !is_broken).map(|ms| Finding::SlowDisk(node.id, ms)),
            node.slow_replicas.clone().map(|it| Finding::SlowReplicas(node.id, it)),
            node.lagging_replicas.clone().map(|it| Finding::LaggingReplicas(node.id, it)),
            node.storage_fault.map(|it| Finding::Storage(node.id, it)),
            node.diverged_aof.clone().map(|it| Finding::DivergedAof(node.id, it)),
        ];
        let links = node.region_faults.iter().map(|it| Finding::RegionLink(node.id, it.clone()));
        findings.into_iter().flatten().chain(links)
    }

    /// What the finding means for the cluster. `Healthy` marks a mere notice.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        match self {
            Finding::Unassigned(_) | Finding::NoMajority(_) | Finding::ShardDown(_) => {
                Verdict::Down
            }
            Finding::OpenMove(OpenMove { is_atomic: true, .. })
            | Finding::Syncing(_)
            | Finding::Crowded(_)
            | Finding::Pressure(..)
            | Finding::HotSlot(..)
            | Finding::Resizing
            | Finding::DivergedAof(..)
            | Finding::Working(..)
            | Finding::OpenBus(_)
            | Finding::OldProgram(_)
            | Finding::Unencrypted(..)
            | Finding::Idle(_) => Verdict::Healthy,
            Finding::Loss(_)
            | Finding::OneCopy(_)
            | Finding::CrossSlot(_)
            | Finding::NodeDown(_)
            | Finding::NodeUnknown(_)
            | Finding::Full(_)
            | Finding::MostlyKept(_)
            | Finding::RefusesWrites(..)
            | Finding::SlowReplicas(..)
            | Finding::LaggingReplicas(..)
            | Finding::SlowDisk(..)
            | Finding::BadDisk(_)
            | Finding::CertificateExpiring(..)
            | Finding::Storage(..)
            | Finding::RegionLink(..)
            | Finding::BrokenPath(..)
            | Finding::Disagreement(_)
            | Finding::Differs(_)
            | Finding::NeverSynced(_)
            | Finding::OpenMove(_) => Verdict::AtRisk,
        }
    }

    /// A stable name for JSON and for the labels of metrics.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Finding::Unassigned(_) => "unassigned_slots",
            Finding::NoMajority(_) => "no_majority",
            Finding::ShardDown(_) => "shard_down",
            Finding::Loss(Loss { domain: Domain::Node(_), .. }) => "node_loss",
            Finding::Loss(Loss { domain: Domain::Machine(_), .. }) => "machine_loss",
            Finding::Loss(Loss { domain: Domain::Zone(_), .. }) => "zone_loss",
            Finding::OneCopy(_) => "one_copy",
            Finding::NodeDown(_) => "node_down",
            Finding::NodeUnknown(_) => "node_unknown",
            Finding::Full(_) => "node_full",
            Finding::MostlyKept(_) => "mostly_kept",
            Finding::RefusesWrites(..) => "writes_refused",
            Finding::SlowReplicas(..) => "replica_too_slow",
            Finding::LaggingReplicas(..) => "replica_lagging",
            Finding::SlowDisk(..) => "slow_disk",
            Finding::DivergedAof(..) => "diverged_aof",
            Finding::BadDisk(_) => "bad_disk",
            Finding::Storage(_, StorageFault::Failing) => "storage_failing",
            Finding::Storage(_, StorageFault::Full) => "storage_full",
            Finding::Storage(_, StorageFault::Damaged(_)) => "storage_damaged",
            Finding::RegionLink(_, fault) => fault.kind(),
            Finding::BrokenPath(..) => "broken_path",
            Finding::Disagreement(_) => "disagreement",
            Finding::OpenMove(_) => "open_move",
            Finding::Differs(difference) => difference.topic.kind(),
            Finding::NeverSynced(_) => "replica_never_synced",
            Finding::Syncing(_) => "replica_syncing",
            Finding::Crowded(_) => "crowded_zone",
            Finding::Pressure(..) => "shard_under_pressure",
            Finding::HotSlot(..) => "hot_slot",
            Finding::CrossSlot(_) => "crossslot_errors",
            Finding::Resizing => "resizing",
            Finding::Idle(_) => "idle_primary",
            Finding::Working(..) => "long_work",
            Finding::OpenBus(_) => "open_bus",
            Finding::Unencrypted(..) => "unencrypted_ports",
            Finding::OldProgram(_) => "old_program",
            Finding::CertificateExpiring(..) => "certificate_expiring",
        }
    }

    /// The finding in plain words. `layout` provides the addresses of the nodes.
    #[must_use]
    pub fn sentence(&self, layout: &Layout) -> String {
        let name = |id: &NodeId| layout.name(*id);
        match self {
            Finding::Unassigned(slots) => format!("No node owns {}.", slots_text(slots)),
            Finding::NoMajority(Share { held, of }) if layout.has_keepers() => format!(
                "No majority of the keepers answers: {held} of {of}. Start the others. Only if the other machines are off, \
                 `larder cluster fix ADDRESS --accept-loss` serves without them."
            ),
            Finding::NoMajority(Share { held, of }) => {
                format!("No majority of the {} answers: {held} of {of}.", layout.voters_name())
            }
            Finding::ShardDown(id) => shard_down(layout, *id),
            Finding::Loss(loss) => loss.sentence(layout),
            Finding::RegionLink(id, fault) => fault.sentence(&name(id)),
            Finding::OneCopy(id) => format!("The shard of {} rests on one copy.", name(id)),
            Finding::NodeDown(id) => format!("Node {} does not answer.", name(id)),
            Finding::NodeUnknown(id) => format!("Node {} could not be inspected.", name(id)),
            Finding::Full(id) => {
                format!(
                    "Primary {} has reached maxmemory and refuses writes.{}",
                    name(id),
                    unevictable(layout, *id)
                )
            }
            Finding::MostlyKept(id) => format!(
                "Primary {} is filling with keys that it cannot evict, and will then refuse writes.{}",
                name(id),
                unevictable(layout, *id)
            ),
            Finding::RefusesWrites(id, code) => refuses_writes(&name(id), code),
            Finding::SlowReplicas(id, replicas) => format!(
                "Replica {} cannot keep up with {}, and was dropped repeatedly. Give it a faster link or machine, add shards, or set repl-throttle-writes.",
                replicas.escape_debug(),
                name(id)
            ),
            Finding::LaggingReplicas(id, replicas) => format!(
                "These replicas are more than a second behind {}: {}. A failover to one of them would lose writes. Check their network, CPU and disk.",
                name(id),
                replicas.replace(',', ", ").escape_debug()
            ),
            Finding::SlowDisk(id, ms) => format!(
                "The disk of {} is slow: an fsync takes {ms} ms. Raise the limits of its volume, or use a faster one.",
                name(id)
            ),
            Finding::DivergedAof(id, folder) => format!(
                "Node {} had writes that its new primary may lack, and has kept its former AOF in {}. Recover what you need, and delete that folder.",
                name(id),
                folder.escape_debug()
            ),
            Finding::BadDisk(id) => {
                format!("The disk of {} hangs, fails or is full. Repair or replace it.", name(id))
            }
            Finding::Storage(id, fault) => fault.sentence(&name(id)),
            Finding::BrokenPath(id, others) => format!(
                "Node {} cannot reach {}, although both ends are running. Check the network and the firewalls between them, and whether a slow disk stalls one of them.",
                name(id),
                layout.names(others)
            ),
            Finding::Disagreement(ids) => {
                format!("Some slots have other owners in the view of {}.", layout.names(ids))
            }
            Finding::OpenMove(open) => open.sentence(layout),
            Finding::Differs(difference) => difference.sentence(layout),
            Finding::NeverSynced(id) => format!(
                "Replica {} has not synced with its primary since it started. If no load or sync is running, its log tells why.",
                name(id)
            ),
            Finding::Syncing(id) => {
                format!("Replica {} is not in sync with its primary.", name(id))
            }
            Finding::Crowded(crowd) => crowd.sentence(layout),
            Finding::Pressure(id, own, others) => load::pressure(&name(id), *own, *others),
            Finding::HotSlot(id, hot) => hot.sentence(&name(id)),
            Finding::CrossSlot(ids) => load::cross_slot(&layout.names(ids)),
            Finding::Resizing => load::RESIZING.to_owned(),
            Finding::Idle(id) => format!("Primary {} has no slots.", name(id)),
            Finding::Working(id, work) => format!("Node {} is {work}.", name(id)),
            Finding::OldProgram(ids) => upkeep::old_program(&layout.names(ids)),
            Finding::CertificateExpiring(ids, days) => {
                upkeep::certificate_expiring(&layout.names(ids), *days)
            }
            Finding::OpenBus(ids) => format!(
                "Any host can join through the cluster bus of {}. Set cluster-require-secret yes, or use TLS.",
                layout.names(ids)
            ),
            Finding::Unencrypted(ids, ports) => format!(
                "TLS is in use on {}, but these stay unencrypted: {}.",
                layout.names(ids),
                ports.replace(',', ", ").escape_debug()
            ),
        }
    }
}

fn slots_text(slots: &SlotSet) -> String {
    format!("{} {}", if slots.len() == 1 { "slot" } else { "slots" }, ranges_text(slots))
}

fn refuses_writes(primary: &str, code: &str) -> String {
    let cure = match code {
        "MISCONF" => {
            "It cannot write its AOF or its snapshot. Free space on its disk, or promote a replica."
        }
        "NOREPLICAS" => "Start or add replicas, or lower min-replicas-to-write or no-loss-copies.",
        "DISKHANG" => "Its disk hangs. Repair the disk, or promote a replica.",
        "PAUSED" => "CLIENT UNPAUSE ends the pause.",
        _ => "The reply to a write has the reason.",
    };
    format!("Primary {primary} accepts no writes ({}). {cure}", code.escape_debug())
}

fn shard_down(layout: &Layout, id: NodeId) -> String {
    let node = layout.node(id);
    let state = match node.is_some_and(|node| node.health == Health::Unready) {
        _ if layout.lacks_members(id) => {
            "does not serve, and no node that answers has all its acknowledged writes. Start one that has, or give up the \
             missing writes with `larder cluster fix --accept-loss`"
        }
        true => "is loading or refuses requests",
        false => "does not answer",
    };
    match node.filter(|_| !layout.is_standalone) {
        Some(node) => {
            format!("Primary {} of {} {state}.", layout.name(id), slots_text(&node.slots))
        }
        None => format!("Primary {} {state}.", layout.name(id)),
    }
}

impl StorageFault {
    fn sentence(self, node: &str) -> String {
        match self {
            StorageFault::Failing => {
                format!("The storage disk of node {node} is failing. The node's log has the error.")
            }
            StorageFault::Full => format!(
                "The storage tier of node {node} is full, and the node cannot evict. Raise maxstorage, or free space on its disk."
            ),
            StorageFault::Damaged(count) => format!(
                "Node {node} has found {count} damaged {} on its storage disk. Check the disk; CONFIG RESETSTAT clears this finding.",
                if count == 1 { "value" } else { "values" }
            ),
        }
    }
}

impl OpenMove {
    fn sentence(&self, layout: &Layout) -> String {
        let (from, to) = (layout.name(self.from), layout.name(self.to));
        let what = format!("The move of {} from {from} to {to}", slots_text(&self.slots));
        match self.is_atomic {
            true => format!("{what} is running."),
            false => format!("{what} is open; `larder cluster fix` completes it."),
        }
    }
}

impl Loss {
    fn sentence(&self, layout: &Layout) -> String {
        let (lost, is_node) = match &self.domain {
            Domain::Node(id) => (format!("node {}", layout.name(*id)), true),
            Domain::Machine(host) => (format!("machine {host}"), false),
            Domain::Zone(zone) => (format!("zone {zone}"), false),
        };
        let voters = layout.voters_name();
        let majority = self.majority.map(|Share { held, of }| match (is_node, of) {
            (_, 1) => "no other primary could vote for a failover".to_owned(),
            (true, _) => format!("no majority of the {of} {voters} would be left"),
            (false, _) => format!("it holds {held} of the {of} {voters}"),
        });
        let shards = match (self.shards.as_slice(), is_node) {
            ([], _) => None,
            (_, true) => Some("no replica is ready to take over its shard".to_owned()),
            ([one], false) => {
                Some(format!("it holds every usable copy of the shard of {}", layout.name(*one)))
            }
            (all, false) => {
                Some(format!("it holds every usable copy of the shards of {}", layout.names(all)))
            }
        };
        let reasons: Vec<String> = majority.into_iter().chain(shards).collect();
        format!("The cluster would not survive the loss of {lost}: {}.", reasons.join(", and "))
    }
}
