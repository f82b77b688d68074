//! Answers to CLUSTER NODES, SLOTS, SHARDS and the like, as redis-server 7.0 gives them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use larder_base::sort::CompactSort;

use super::action::CommandError;
use super::core::Core;
use super::event::LinkId;
use super::node::{Health, Node};
use super::query::{Asker, Query, Value};
use super::settings::EndpointType;
use crate::node_id::NodeId;
use crate::routing::Ports;

fn text(value: impl Into<String>) -> Value {
    Value::Text(value.into())
}

fn int(value: u64) -> Value {
    Value::Int(i64::try_from(value).unwrap_or(i64::MAX))
}

impl Core {
    /// Answers a question. `send_queue` tells the bytes that wait on a link, for CLUSTER LINKS.
    pub fn query(
        &self,
        query: &Query,
        send_queue: impl Fn(LinkId) -> usize,
    ) -> Result<Value, CommandError> {
        Ok(match query {
            Query::Nodes(asker) => Value::Verbatim(self.nodes_text(*asker)),
            Query::Slots(asker) => self.slots(*asker),
            Query::Shards(asker) => self.shards(*asker),
            Query::Info => Value::Verbatim(self.info()),
            Query::Links => self.link_list(send_queue),
            Query::Replicas { primary, asker } => self.replicas(primary, *asker)?,
            Query::CountFailureReports(id) => {
                let count = self.report_count(self.named(id)?);
                int(u64::try_from(count).unwrap_or(u64::MAX))
            }
            Query::Roster => self.describe_roster(),
            Query::MyId => text(self.members.me.id.as_str()),
            Query::MyShardId => text(self.shard_id_under(self.members.my_primary()).as_str()),
        })
    }

    fn nodes_text(&self, asker: Asker) -> String {
        let mut out = String::new();
        for node in self.members.by_id() {
            self.node_line(node, Some(asker)).write(&mut out, false);
            out.push('\n');
        }
        out
    }

    fn replicas(&self, primary: &str, asker: Asker) -> Result<Value, CommandError> {
        let node = self.named(primary)?;
        if node.is_replica() {
            return Err(CommandError("The specified node is not a master".to_owned()));
        }
        let lines = self.members.replicas_of(node.key).map(|replica| {
            let mut line = String::new();
            self.node_line(replica, Some(asker)).write(&mut line, false);
            text(line)
        });
        Ok(Value::List(lines.collect()))
    }

    fn offset(&self, node: &Node) -> u64 {
        if node.key == self.members.me.key { self.shard_offset() } else { node.offset.unwrap_or(0) }
    }

    fn slots(&self, asker: Asker) -> Value {
        let mut ranges: Vec<(u16, u16, &Node)> = Vec::new();
        for owner in self.members.all() {
            ranges.extend(owner.slots.ranges().map(|range| (*range.start(), *range.end(), owner)));
        }
        ranges.compact_sort_by_key(|(first, ..)| *first);
        let entries = ranges.into_iter().map(|(first, last, owner)| {
            let mut entry =
                vec![int(first.into()), int(last.into()), self.slots_node(owner, asker)];
            let replicas = self.members.replicas_of(owner.key);
            let serving = replicas.filter(|node| !node.is_failed() && self.offset(node) != 0);
            entry.extend(serving.map(|node| self.slots_node(node, asker)));
            Value::List(entry)
        });
        Value::List(entries.collect())
    }

    fn slots_node(&self, node: &Node, asker: Asker) -> Value {
        let port = node.client_ports(&self.settings).choose(asker.tls);
        let mut more = Vec::new();
        if self.settings.endpoint_type != EndpointType::Ip {
            more.push(("ip", text(node.client_host(asker.ipv6))));
        }
        if self.settings.endpoint_type != EndpointType::Hostname && !node.about.hostname.is_empty()
        {
            more.push(("hostname", text(&node.about.hostname)));
        }
        if !node.about.zone.is_empty() {
            more.push(("availability-zone", text(&node.about.zone)));
        }
        Value::List(vec![
            node.endpoint(&self.settings, asker.ipv6).map_or(Value::Null, text),
            int(port.into()),
            text(node.id.as_str()),
            Value::Map(more),
        ])
    }

    /// A failed primary is still listed in its shard when a replica has taken over: clients are to find the shard whole.
    fn shards(&self, asker: Asker) -> Value {
        let mut shards: BTreeMap<NodeId, Vec<&Node>> = BTreeMap::new();
        for primary in self.members.by_id().filter(|node| node.is_primary()) {
            // Redis 7.0 knows no ids of shards.
            let nodes = shards.entry(primary.about.shard_id.unwrap_or(primary.id)).or_default();
            nodes.push(primary);
            nodes.extend(self.members.replicas_of(primary.key));
        }
        let shards = shards.into_values().map(|mut nodes| {
            nodes.compact_sort_by_key(|node| node.slots.is_empty());
            let ranges = nodes.iter().flat_map(|node| node.slots.ranges());
            let ends = ranges.flat_map(|range| [*range.start(), *range.end()]);
            Value::Map(vec![
                ("slots", Value::List(ends.map(|end| int(end.into())).collect())),
                (
                    "nodes",
                    Value::List(nodes.iter().map(|node| self.shards_node(node, asker)).collect()),
                ),
            ])
        });
        Value::List(shards.collect())
    }

    fn shards_node(&self, node: &Node, asker: Asker) -> Value {
        let Ports { plain: port, tls: tls_port } = node.client_ports(&self.settings);
        let offset = self.offset(node);
        let health = match (node.health, node.is_replica(), offset) {
            (Health::Failed(_), ..) => "fail",
            (_, true, 0) => "loading",
            _ => "online",
        };
        let mut fields = vec![("id", text(node.id.as_str()))];
        if port != 0 {
            fields.push(("port", int(port.into())));
        }
        if tls_port != 0 {
            fields.push(("tls-port", int(tls_port.into())));
        }
        fields.push(("ip", text(node.client_host(asker.ipv6))));
        fields.push((
            "endpoint",
            text(node.endpoint(&self.settings, asker.ipv6).unwrap_or_default()),
        ));
        if !node.about.hostname.is_empty() {
            fields.push(("hostname", text(&node.about.hostname)));
        }
        fields.push(("role", text(if node.is_replica() { "replica" } else { "master" })));
        fields.push(("replication-offset", int(offset)));
        fields.push(("health", text(health)));
        if !node.about.zone.is_empty() {
            fields.push(("availability-zone", text(&node.about.zone)));
        }
        Value::Map(fields)
    }

    fn info(&self) -> String {
        let slots_of = |wanted: fn(&Health) -> bool| -> usize {
            let nodes = self.members.all().filter(|node| wanted(&node.health));
            nodes.map(|node| node.slots.len()).sum()
        };
        let my_epoch = self.members.my_primary().map_or(0, |node| node.config_epoch);
        let state = if self.is_serving() { "ok" } else { "fail" };
        let mut out = String::new();
        let mut line = |name: &str, value: &dyn std::fmt::Display| {
            let _ = write!(out, "{name}:{value}\r\n");
        };
        line("cluster_state", &state);
        line("cluster_slots_assigned", &slots_of(|_| true));
        line("cluster_slots_ok", &slots_of(|health| *health == Health::Ok));
        line("cluster_slots_pfail", &slots_of(|health| *health == Health::Suspected));
        line("cluster_slots_fail", &slots_of(|health| matches!(health, Health::Failed(_))));
        line("cluster_known_nodes", &self.members.len());
        line("cluster_size", &self.members.all().filter(|node| node.owns_slots()).count());
        line("cluster_current_epoch", &self.current_epoch);
        line("cluster_my_epoch", &my_epoch);
        for (kind, count) in self.stats.sent() {
            line(&format!("cluster_stats_messages_{}_sent", kind.name()), &count);
        }
        let total: u64 = self.stats.sent().map(|(_, count)| count).sum();
        line("cluster_stats_messages_sent", &total);
        for (kind, count) in self.stats.received() {
            line(&format!("cluster_stats_messages_{}_received", kind.name()), &count);
        }
        let total: u64 = self.stats.received().map(|(_, count)| count).sum();
        line("cluster_stats_messages_received", &total);
        line("total_cluster_links_buffer_limit_exceeded", &self.stats.links_over_limit);
        // The rest are fields of Valkey 9.
        for (name, all) in [("nodes", true), ("voting_nodes", false)] {
            let nodes = self.members.others().filter(|node| all || node.is_voter());
            let suspected = nodes.clone().filter(|node| node.health == Health::Suspected);
            line(&format!("cluster_{name}_pfail"), &suspected.count());
            line(&format!("cluster_{name}_fail"), &nodes.filter(|node| node.is_failed()).count());
        }
        for (way, bytes) in
            [("sent", self.stats.bytes_sent), ("received", self.stats.bytes_received)]
        {
            line(&format!("cluster_stats_bytes_{way}"), &bytes.all);
            line(&format!("cluster_stats_pubsub_bytes_{way}"), &bytes.pubsub);
            line(&format!("cluster_stats_module_bytes_{way}"), &bytes.module);
        }
        out
    }

    fn link_list(&self, send_queue: impl Fn(LinkId) -> usize) -> Value {
        let links = self.members.by_id().flat_map(|node| {
            let both = [("to", node.outbound), ("from", node.inbound)];
            both.into_iter().filter_map(move |(direction, id)| Some((node, direction, id?)))
        });
        let entries = links.filter_map(|(node, direction, id)| {
            let waiting = u64::try_from(send_queue(id)).unwrap_or(u64::MAX);
            Some(Value::Map(vec![
                ("direction", text(direction)),
                ("node", text(node.id.as_str())),
                ("create-time", Value::Int(self.links.get(id)?.created.get())),
                ("events", text(if waiting == 0 { "r" } else { "rw" })),
                ("send-buffer-allocated", int(waiting)),
                ("send-buffer-used", int(waiting)),
            ]))
        });
        Value::List(entries.collect())
    }
}
