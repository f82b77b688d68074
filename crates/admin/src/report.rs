//! The JSON form of a survey. Scripts depend on it, so fields may be added but not renamed. It must never know connections.

use std::collections::BTreeMap;

use larder_cluster::layout::{Finding, Node};
use larder_cluster::{NodeId, SlotSet};
use serde::{Serialize, Serializer};

use crate::backup::age;
use crate::info::Info;
use crate::storage::Storage;
use crate::survey::Survey;

#[derive(Serialize)]
struct Report<'a> {
    verdict: &'static str,
    mode: &'static str,
    no_loss: bool,
    unsharded_databases: Vec<u8>,
    backup_age_seconds: Option<u64>,
    findings: Vec<FindingReport>,
    nodes: Vec<NodeReport<'a>>,
    moves: Vec<MoveReport<'a>>,
    proxies: BTreeMap<&'a str, u64>,
    second_hop_share: Option<f64>,
}

#[derive(Serialize)]
struct FindingReport {
    kind: &'static str,
    verdict: &'static str,
    text: String,
}

#[derive(Serialize)]
struct NodeReport<'a> {
    id: &'a str,
    address: String,
    zone: Option<&'a str>,
    machine: Option<&'a str>,
    role: &'static str,
    primary: Option<String>,
    health: &'static str,
    error: Option<&'a str>,
    slots: Vec<[u16; 2]>,
    slot_count: usize,
    product: Option<String>,
    keys: Option<u64>,
    used_memory: Option<u64>,
    /// The part of that which counts towards `maxmemory`.
    counted_memory: Option<u64>,
    maxmemory: Option<u64>,
    working_memory: BTreeMap<&'a str, u64>,
    storage: Option<Storage<'a>>,
    full: bool,
    ops_per_sec: Option<u64>,
    lag_bytes: Option<u64>,
    keeper: bool,
    member: Option<bool>,
    gate_waits: Option<u64>,
    gate_wait_usec: Option<u64>,
}

#[derive(Serialize)]
struct MoveReport<'a> {
    slots: Vec<[u16; 2]>,
    from: &'a str,
    to: &'a str,
    atomic: bool,
}

impl Serialize for Survey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let layout = &self.layout;
        let moves = layout.moves.iter().map(|open| MoveReport {
            slots: ranges(&open.slots),
            from: open.from.as_str(),
            to: open.to.as_str(),
            atomic: open.is_atomic,
        });
        Report {
            verdict: layout.verdict().name(),
            mode: if layout.is_standalone { "standalone" } else { "cluster" },
            no_loss: layout.is_no_loss,
            unsharded_databases: layout.unsharded().iter().collect(),
            backup_age_seconds: age::seconds(self),
            findings: layout.findings().into_iter().map(finding).collect(),
            nodes: layout.nodes.iter().map(|member| node(self, member)).collect(),
            moves: moves.collect(),
            proxies: self.proxies(),
            second_hop_share: self.second_hop_share(),
        }
        .serialize(serializer)
    }
}

fn finding(Finding { kind, verdict, sentence }: Finding) -> FindingReport {
    FindingReport { kind, verdict: verdict.name(), text: sentence }
}

fn node<'a>(survey: &'a Survey, node: &'a Node) -> NodeReport<'a> {
    let info = survey.info(node.id);
    let number = |name| info.and_then(|info| info.number(name));
    NodeReport {
        id: node.id.as_str(),
        address: node.address.to_string(),
        zone: node.zone.as_deref(),
        machine: node.machine.as_deref(),
        role: if node.is_primary() { "primary" } else { "replica" },
        primary: node.primary().as_ref().map(NodeId::to_string),
        health: node.health.name(),
        error: survey.state(node.id).and_then(|state| state.error.as_deref()),
        slots: ranges(&node.slots),
        slot_count: node.slots.len(),
        product: info.map(Info::product),
        keys: info.map(Info::keys),
        used_memory: number("used_memory"),
        counted_memory: info.map(Info::counted_memory),
        maxmemory: info.and_then(Info::memory_limit),
        working_memory: info.map(Info::working_memory).unwrap_or_default(),
        storage: info.and_then(Info::storage),
        full: node.is_full,
        ops_per_sec: number("instantaneous_ops_per_sec"),
        lag_bytes: survey.lag(node.id),
        keeper: node.is_keeper,
        member: number("no_loss_in_sync").map(|flag| flag == 1),
        gate_waits: number("no_loss_waits"),
        gate_wait_usec: number("no_loss_wait_usec"),
    }
}

fn ranges(slots: &SlotSet) -> Vec<[u16; 2]> {
    slots.ranges().map(|range| [*range.start(), *range.end()]).collect()
}
