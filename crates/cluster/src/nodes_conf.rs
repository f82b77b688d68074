//! nodes.conf: what a cluster node remembers over a restart. The format is that of redis-server and valkey-server, which can
//! take over the file of a Larder node and the other way round. CLUSTER NODES shows the same lines without the extra fields.
//!
//! One line per node:
//!
//! `id host:port@busport[,hostname[,name=value]...] flags primary|- ping-ms pong-ms epoch connected|disconnected [slots]...`
//!
//! and at the end `vars currentEpoch N lastVoteEpoch N`. Redis 7.0 takes all that follows the first comma for the host name; the
//! first heartbeat of the node corrects it.
//!
//! Redis and Valkey refuse unknown fields behind the address, and skip unknown variables. So everything else is a variable:
//!
//! | variable | meaning |
//! |---|---|
//! | `nodeFields ID,name=value...` | the fields of a node that only Valkey knows, on a `vars` line of its own |
//! | `import NAME:SOURCE:SLOTS` | slots that come here whole |
//! | `importComplete NAME` | all data of that import is here |
//! | `syncedHistory ID` | the replication ID under which this replica was last in sync with its primary |
//! | `departed SLOTS` | slots that have left the shard, and whose keys are to be deleted |
//! | `roster TEXT` | the state of keepers and no-loss mode, with a checksum: see [`Saved`] |
//! | `inSync ID,ID...` | on a keeper: the nodes that had the data of their shards |
//! | `grantMs N` | with keepers: the longest grant that this node may have given |
//! | `votesWhileLoading 1` | nothing; releases up to 0.8 wrote it |
//! | `writtenBy RELEASE` | the release that wrote the file |
//! | `leftCluster 1` | this node was reset, and does not join its seeds |
//! | `removedNodes ID,ID...` | nodes that an operator has removed |
//!
//! While a database is unsharded, a last line `unsharded DB,DB...` follows. It is no variable, because other servers and earlier
//! releases must refuse the file: they would delete such keys with their slots.

use std::fmt::Write as _;

use larder_base::release::Release;
use larder_base::{DatabaseSet, Slot, number};
use thiserror::Error;

use crate::SlotSet;
use crate::bus::{flags, is_address, is_name};
use crate::node_id::NodeId;
use crate::replication::ReplicationId;
use crate::roster::{Mode, Saved};
use crate::slot_import::{SlotImport, parse_slots, render_slots};

/// Longest file that is read: 10,000 nodes that share all slots in the worst order.
pub const FILE_BYTES_MAX: usize = 64 * larder_base::limits::MIB;

/// The content of nodes.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodesConf {
    /// All nodes; exactly one has the flag `myself`.
    pub nodes: Vec<NodeLine>,
    /// Greatest epoch seen.
    pub current_epoch: u64,
    /// Epoch of the last vote given.
    pub last_vote_epoch: u64,
    /// Slots that come here whole: the variables `import`, which Redis and Valkey pass over.
    pub imports: Vec<SlotImport>,
    /// Names of the imports whose data is all here.
    pub complete_imports: Vec<NodeId>,
    /// Slots that have left the shard, and whose keys are to be deleted.
    pub departed: SlotSet,
    /// The unsharded databases.
    pub unsharded: DatabaseSet,
    /// On a replica: the replication ID under which it was last in sync with its primary; all zeros before the first sync.
    pub synced_history: Option<ReplicationId>,
    /// The state of keepers and no-loss mode, if they were ever on.
    pub roster: Option<Saved>,
    /// On a keeper: the nodes that had the data of their shards.
    pub in_sync: Vec<NodeId>,
    /// With keepers: for how long an answer of this node may bind it.
    pub grant_ms: Option<u64>,
    /// This node was reset, and has not been added to a cluster since.
    pub left_cluster: bool,
    /// Nodes that an operator has removed, oldest first.
    pub removed_nodes: Vec<NodeId>,
    /// Digests of the names or addresses of those nodes, oldest first.
    pub removed_places: Vec<u64>,
    /// This node has made a rescue, and restores this mode when the other nodes have returned.
    pub rescued_mode: Option<Mode>,
    /// The release that wrote the file, if it says so.
    pub written_by: Option<Release>,
    /// Variables that this version does not know. They are not kept.
    pub skipped: Vec<String>,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLine {
    /// Its id.
    pub id: NodeId,
    /// Its address, or empty.
    pub host: String,
    /// Client port of the cluster's own kind.
    pub port: u16,
    /// Bus port.
    pub bus_port: u16,
    /// Announced host name, or empty.
    pub hostname: String,
    /// The other fields behind the address.
    pub extra: ExtraFields,
    /// See [`flags`].
    pub flags: u16,
    /// The primary that it follows.
    pub primary: Option<NodeId>,
    /// Unix milliseconds of the ping that awaits an answer, or 0.
    pub ping_sent: i64,
    /// Unix milliseconds of the last answer, or 0.
    pub pong_received: i64,
    /// Epoch of its slots.
    pub config_epoch: u64,
    /// Whether the link to it is up.
    pub connected: bool,
    /// The slots that it owns.
    pub slots: SlotSet,
    /// Slots on their way to another node, with that node. Only for `myself`.
    pub migrating: Vec<(u16, NodeId)>,
    /// Slots on their way here, with the node that they come from. Only for `myself`.
    pub importing: Vec<(u16, NodeId)>,
}

/// Fields of Redis 7.2 and Valkey behind the address. Other ones are refused, as the real servers do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtraFields {
    /// `shard-id`
    pub shard_id: Option<NodeId>,
    /// `nodename`
    pub nodename: String,
    /// `tcp-port`: the client port without TLS of a cluster with TLS.
    pub tcp_port: u16,
    /// `tls-port`: the client port with TLS of a cluster without.
    pub tls_port: u16,
    /// `client-ipv4`
    pub client_ipv4: String,
    /// `client-ipv6`
    pub client_ipv6: String,
    /// `client-tcp-port`
    pub client_port: u16,
    /// `client-tls-port`
    pub client_tls_port: u16,
    /// `availability-zone`
    pub zone: String,
}

/// Why a file cannot be used.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("line {line} of the cluster config file: {reason}")]
pub struct ConfError {
    /// Number of the line, from 1.
    pub line: usize,
    /// What is wrong.
    pub reason: &'static str,
}

const DAMAGED_ROSTER: &str = "the roster is damaged, or of a newer format. Do not repair it or restore an older file, because \
                              a keeper must not forget a promise. Delete the file, and add this node to the cluster again";

const FLAG_NAMES: [(u16, &str); 8] = [
    (flags::MYSELF, "myself"),
    (flags::PRIMARY, "master"),
    (flags::REPLICA, "slave"),
    (flags::PFAIL, "fail?"),
    (flags::FAIL, "fail"),
    (flags::HANDSHAKE, "handshake"),
    (flags::NOADDR, "noaddr"),
    (flags::NOFAILOVER, "nofailover"),
];

impl NodesConf {
    /// Reads a file. An empty one is `Ok(None)`: the real servers make it before they write it.
    pub fn parse(text: &str) -> Result<Option<NodesConf>, ConfError> {
        NodesConf::parse_with(text, is_address)
    }

    /// Reads a reply to CLUSTER NODES. Managed services put host names into it that are too long for the cluster bus.
    ///
    /// # Errors
    /// As [`NodesConf::parse`].
    pub fn parse_reply(text: &str) -> Result<Option<NodesConf>, ConfError> {
        NodesConf::parse_with(text, is_name)
    }

    fn parse_with(text: &str, is_host: fn(&str) -> bool) -> Result<Option<NodesConf>, ConfError> {
        let mut conf = NodesConf::default();
        let mut line_number = 0;
        let mut parse_line = |line: &str| {
            if let Some(vars) = line.strip_prefix("vars ") {
                return conf.parse_vars(vars);
            }
            if let Some(list) = line.strip_prefix("unsharded ") {
                conf.unsharded =
                    DatabaseSet::parse(list.trim()).ok_or("a bad list of databases")?;
                return Ok(());
            }
            let node = parse_node(line)?;
            if !is_host(&node.host) {
                return Err("a bad address");
            }
            conf.nodes.push(node);
            Ok(())
        };
        if text.len() > FILE_BYTES_MAX {
            return Err(ConfError { line: 0, reason: "too long" });
        }
        for line in text.lines() {
            line_number += 1;
            if !line.trim().is_empty() {
                parse_line(line).map_err(|reason| ConfError { line: line_number, reason })?;
            }
        }
        if line_number == 0 || (conf.nodes.is_empty() && conf.current_epoch == 0) {
            return Ok(None);
        }
        conf.check().map_err(|reason| ConfError { line: line_number, reason })?;
        Ok(Some(conf))
    }

    fn parse_vars(&mut self, vars: &str) -> Result<(), &'static str> {
        let mut words = vars.split_whitespace();
        while let Some(name) = words.next() {
            let value = words.next().ok_or("a variable without a value")?;
            let number = || number::parse_u64(value.as_bytes()).ok_or("a bad number");
            let nodes = || {
                let ids = value.split(',').map(|id| NodeId::parse(id.as_bytes()));
                ids.collect::<Option<Vec<_>>>().ok_or("a bad list of nodes")
            };
            if name.eq_ignore_ascii_case("currentEpoch") {
                self.current_epoch = number()?;
            } else if name.eq_ignore_ascii_case("lastVoteEpoch") {
                self.last_vote_epoch = number()?;
            } else if name == "syncedHistory" {
                let id = ReplicationId::parse(value.as_bytes()).ok_or("a bad replication ID")?;
                self.synced_history = Some(id);
            } else if name == "roster" {
                self.roster = Some(Saved::parse(value).ok_or(DAMAGED_ROSTER)?);
            } else if name == "import" {
                self.imports.push(SlotImport::parse(value).ok_or("a bad import of slots")?);
            } else if name == "importComplete" {
                let name = NodeId::parse(value.as_bytes()).ok_or("a bad name of an import")?;
                self.complete_imports.push(name);
            } else if name == "departed" {
                self.departed = parse_slots(value).ok_or("a bad list of slots")?;
            } else if name == "grantMs" {
                self.grant_ms = Some(number()?);
            } else if name == "votesWhileLoading" {
                number()?;
            } else if name == "writtenBy" {
                self.written_by = Release::parse(value);
            } else if name == "leftCluster" {
                self.left_cluster = number()? != 0;
            } else if name == "removedNodes" {
                self.removed_nodes = nodes()?;
            } else if name == "removedPlaces" {
                let places = value.split(',').map(|place| u64::from_str_radix(place, 16).ok());
                self.removed_places =
                    places.collect::<Option<_>>().ok_or("a bad list of places")?;
            } else if name == "rescuedMode" {
                self.rescued_mode =
                    Some(if value == "no-loss" { Mode::NoLoss } else { Mode::Keepers });
            } else if name == "inSync" {
                self.in_sync = nodes()?;
            } else if name == "nodeFields" {
                let mut parts = value.split(',');
                let id = parts.next().and_then(|id| NodeId::parse(id.as_bytes()));
                // An operator may have removed the line of the node.
                if let Some(node) = self.nodes.iter_mut().find(|node| Some(node.id) == id) {
                    node.extra.read(parts)?;
                }
            } else {
                self.skipped.push(name.to_owned());
            }
        }
        Ok(())
    }

    /// What must hold among the lines.
    fn check(&self) -> Result<(), &'static str> {
        let mut ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        ids.sort_unstable();
        if ids.windows(2).any(|pair| pair.first() == pair.last()) {
            return Err("two lines for one node");
        }
        match self.nodes.iter().filter(|node| node.flags & flags::MYSELF != 0).count() {
            1 => Ok(()),
            0 => Err("no node has the flag myself"),
            _ => Err("several nodes have the flag myself"),
        }
    }

    /// The text of the file.
    #[must_use]
    pub fn render(&self) -> String {
        let mut text = self.render_nodes();
        let _ = write!(
            text,
            "vars currentEpoch {} lastVoteEpoch {}",
            self.current_epoch, self.last_vote_epoch
        );
        if let Some(release) = self.written_by {
            let _ = write!(text, " writtenBy {release}");
        }
        if let Some(id) = self.synced_history {
            let _ = write!(text, " syncedHistory {id}");
        }
        if let Some(saved) = &self.roster {
            let _ = write!(text, " roster {saved}");
        }
        for (at, id) in self.in_sync.iter().enumerate() {
            let _ = write!(text, "{}{id}", if at == 0 { " inSync " } else { "," });
        }
        if let Some(ms) = self.grant_ms {
            let _ = write!(text, " grantMs {ms}");
        }
        for import in &self.imports {
            let _ = write!(text, " import {import}");
        }
        for name in &self.complete_imports {
            let _ = write!(text, " importComplete {name}");
        }
        if !self.departed.is_empty() {
            let _ = write!(text, " departed {}", render_slots(&self.departed));
        }
        if self.left_cluster {
            text.push_str(" leftCluster 1");
        }
        if !self.removed_nodes.is_empty() {
            let ids: Vec<&str> = self.removed_nodes.iter().map(NodeId::as_str).collect();
            let _ = write!(text, " removedNodes {}", ids.join(","));
        }
        for (at, place) in self.removed_places.iter().enumerate() {
            let _ = write!(text, "{}{place:x}", if at == 0 { " removedPlaces " } else { "," });
        }
        if let Some(mode) = self.rescued_mode {
            text +=
                if mode == Mode::NoLoss { " rescuedMode no-loss" } else { " rescuedMode keepers" };
        }
        text.push('\n');
        if !self.unsharded.is_empty() {
            let _ = writeln!(text, "unsharded {}", self.unsharded);
        }
        text
    }

    /// The lines about the nodes alone.
    #[must_use]
    pub fn render_nodes(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            node.write(&mut text, true);
            text.push('\n');
        }
        for node in &self.nodes {
            let fields = node.extra.render_valkey_only();
            if !fields.is_empty() {
                let _ = writeln!(text, "vars nodeFields {}{fields}", node.id);
            }
        }
        text
    }
}

impl NodeLine {
    /// Writes the line without its end; `extra` adds the fields that only the file has.
    pub fn write(&self, out: &mut String, extra: bool) {
        let _ = write!(out, "{} {}:{}@{}", self.id, self.host, self.port, self.bus_port);
        let extra = if extra { self.extra.render() } else { String::new() };
        if !self.hostname.is_empty() || !extra.is_empty() {
            let _ = write!(out, ",{}{extra}", self.hostname);
        }
        out.push(' ');
        write_flags(self.flags, out);
        match self.primary {
            Some(primary) => write!(out, " {primary}"),
            None => write!(out, " -"),
        }
        .unwrap_or_default();
        let link = if self.connected { "connected" } else { "disconnected" };
        let _ =
            write!(out, " {} {} {} {link}", self.ping_sent, self.pong_received, self.config_epoch);
        for range in self.slots.ranges() {
            let _ = match (range.start(), range.end()) {
                (first, last) if first == last => write!(out, " {first}"),
                (first, last) => write!(out, " {first}-{last}"),
            };
        }
        self.write_open_slots(out);
    }

    /// Slots on their way, ascending, as the real servers write them.
    fn write_open_slots(&self, out: &mut String) {
        let leaving = self.migrating.iter().map(|(slot, node)| (slot, "->-", node));
        let coming = self.importing.iter().map(|(slot, node)| (slot, "-<-", node));
        let mut open: Vec<_> = leaving.chain(coming).collect();
        open.sort_unstable();
        for (slot, arrow, node) in open {
            let _ = write!(out, " [{slot}{arrow}{node}]");
        }
    }
}

fn write_flags(node_flags: u16, out: &mut String) {
    let names = FLAG_NAMES.iter().filter(|(flag, _)| node_flags & flag != 0);
    let names: Vec<&str> = names.map(|(_, name)| *name).collect();
    out.push_str(&if names.is_empty() { "noflags".to_owned() } else { names.join(",") });
}

fn render_fields(fields: &[(&str, &str)]) -> String {
    let present = fields.iter().filter(|(_, value)| !value.is_empty());
    present.fold(String::new(), |out, (name, value)| format!("{out},{name}={value}"))
}

fn render_port(port: u16) -> String {
    if port == 0 { String::new() } else { port.to_string() }
}

impl ExtraFields {
    /// The fields that both Redis and Valkey know.
    fn render(&self) -> String {
        render_fields(&[
            ("shard-id", self.shard_id.as_ref().map_or("", NodeId::as_str)),
            ("nodename", &self.nodename),
            ("tcp-port", &render_port(self.tcp_port)),
            ("tls-port", &render_port(self.tls_port)),
        ])
    }

    fn render_valkey_only(&self) -> String {
        render_fields(&[
            ("client-ipv4", &self.client_ipv4),
            ("client-ipv6", &self.client_ipv6),
            ("client-tcp-port", &render_port(self.client_port)),
            ("client-tls-port", &render_port(self.client_tls_port)),
            ("availability-zone", &self.zone),
        ])
    }

    fn read<'a>(&mut self, fields: impl Iterator<Item = &'a str>) -> Result<(), &'static str> {
        for field in fields {
            let (name, value) = field.split_once('=').ok_or("a field without a value")?;
            self.set(name, value)?;
        }
        Ok(())
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        if !is_name(value) {
            return Err("a bad character behind the address");
        }
        let port = || parse_port(value);
        match name {
            "shard-id" => {
                self.shard_id = Some(NodeId::parse(value.as_bytes()).ok_or("a bad shard id")?);
            }
            "nodename" => value.clone_into(&mut self.nodename),
            "tcp-port" => self.tcp_port = port()?,
            "tls-port" => self.tls_port = port()?,
            "client-ipv4" => value.clone_into(&mut self.client_ipv4),
            "client-ipv6" => value.clone_into(&mut self.client_ipv6),
            "client-tcp-port" => self.client_port = port()?,
            "client-tls-port" => self.client_tls_port = port()?,
            "availability-zone" => value.clone_into(&mut self.zone),
            _ => return Err("an unknown field behind the address"),
        }
        Ok(())
    }
}

fn parse_port(text: &str) -> Result<u16, &'static str> {
    text.parse().map_err(|_| "a bad port")
}

fn parse_node(line: &str) -> Result<NodeLine, &'static str> {
    const SHORT: &str = "a node needs eight fields";
    let mut words = line.split_whitespace();
    let mut word = || words.next().ok_or(SHORT);
    let id = NodeId::parse(word()?.as_bytes()).ok_or("a bad node id")?;
    let (host, port, bus_port, hostname, extra) = parse_address(word()?)?;
    let node_flags = parse_flags(word()?)?;
    let primary = match word()? {
        "-" => None,
        primary => Some(NodeId::parse(primary.as_bytes()).ok_or("a bad id of a primary")?),
    };
    let time = |text: &str| number::parse_i64(text.as_bytes()).ok_or("a bad time");
    let mut node = NodeLine {
        id,
        host,
        port,
        bus_port,
        hostname,
        extra,
        flags: node_flags,
        primary,
        ping_sent: time(word()?)?,
        pong_received: time(word()?)?,
        config_epoch: number::parse_u64(word()?.as_bytes()).ok_or("a bad epoch")?,
        connected: word()? == "connected",
        slots: SlotSet::new(),
        migrating: Vec::new(),
        importing: Vec::new(),
    };
    for slots in words {
        node.add_slots(slots)?;
    }
    Ok(node)
}

type Address = (String, u16, u16, String, ExtraFields);

fn parse_address(field: &str) -> Result<Address, &'static str> {
    let mut parts = field.split(',');
    let address = parts.next().unwrap_or_default();
    let hostname = parts.next().unwrap_or_default();
    if !is_name(hostname) {
        return Err("a bad host name");
    }
    let mut extra = ExtraFields::default();
    extra.read(parts)?;
    let (host, ports) = address.rsplit_once(':').ok_or("an address without a port")?;
    let (port, bus_port) = match ports.split_once('@') {
        Some((port, bus_port)) => (parse_port(port)?, parse_port(bus_port)?),
        // Files of Redis 3 lack the bus port.
        None => (parse_port(ports)?, parse_port(ports)?.saturating_add(10_000)),
    };
    Ok((host.to_owned(), port, bus_port, hostname.to_owned(), extra))
}

fn parse_flags(field: &str) -> Result<u16, &'static str> {
    let mut node_flags = 0;
    for name in field.split(',') {
        node_flags |= match name {
            "noflags" => 0,
            "primary" => flags::PRIMARY,
            "replica" => flags::REPLICA,
            _ => {
                let known = FLAG_NAMES.iter().find(|(_, known)| known.eq_ignore_ascii_case(name));
                known.ok_or("an unknown flag")?.0
            }
        };
    }
    Ok(node_flags)
}

impl NodeLine {
    fn add_slots(&mut self, field: &str) -> Result<(), &'static str> {
        const BAD: &str = "a bad slot";
        let slot = |text: &str| text.parse().ok().and_then(Slot::new).ok_or(BAD);
        if let Some(open) = field.strip_prefix('[').and_then(|field| field.strip_suffix(']')) {
            let (number, other) = open.split_once('-').ok_or(BAD)?;
            let (list, id) = match other.split_at_checked(2).ok_or(BAD)? {
                (">-", id) => (&mut self.migrating, id),
                ("<-", id) => (&mut self.importing, id),
                _ => return Err(BAD),
            };
            list.push((slot(number)?.get(), NodeId::parse(id.as_bytes()).ok_or(BAD)?));
            return Ok(());
        }
        let (first, last) = field.split_once('-').unwrap_or((field, field));
        let (first, last) = (slot(first)?.get(), slot(last)?.get());
        self.slots = self.slots.union(&SlotSet::of_range(first..=last));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As redis-server 7.0.15 and valkey-server 8 write it, in one file.
    const FILE: &str = "\
        1d87dc08efab9ba1b6e1c5f8cb5d6f9f4e4c3f3a 127.0.0.1:7002@17002,,shard-id=9aeb5c9ad4c2bdd1c0b7a1ac2b5f8b9f3c3f0a11,tls-port=7102 master - 0 1700000000123 3 connected 10923-16383\n\
        43d4fbf8ab0a2d7d83b9a6f5f1d1cbf6a8c66a2e 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 0 2-5460 [5->-1d87dc08efab9ba1b6e1c5f8cb5d6f9f4e4c3f3a] [6000-<-1d87dc08efab9ba1b6e1c5f8cb5d6f9f4e4c3f3a]\n\
        c5a2b8ffb7fd1f0a53dc7a14b4a0a13b4b6d0c8f ::1:7003@17003,db.example slave,fail?,nofailover 43d4fbf8ab0a2d7d83b9a6f5f1d1cbf6a8c66a2e 1700000000456 1700000000001 1 disconnected\n\
        vars currentEpoch 6 lastVoteEpoch 5\n";

    #[test]
    fn a_file_of_the_real_servers_is_read_and_written_unchanged() {
        let conf = NodesConf::parse(FILE).unwrap().unwrap();
        assert_eq!(conf.render(), FILE);
        assert_eq!((conf.current_epoch, conf.last_vote_epoch), (6, 5));
        assert_eq!(conf.nodes[0].extra.tls_port, 7102);
        assert_eq!(conf.nodes[1].slots.len(), 5460);
        assert_eq!(conf.nodes[1].migrating, [(5, conf.nodes[0].id)]);
        assert_eq!(conf.nodes[2].host, "::1");
        assert_eq!(conf.nodes[2].hostname, "db.example");
    }

    #[test]
    fn fields_that_only_valkey_knows_are_read_in_both_places_and_written_as_variables() {
        let fields = ",client-ipv4=10.0.0.9,client-tcp-port=80,availability-zone=eu-1a";
        let inline = FILE.replace("tls-port=7102", &format!("tls-port=7102{fields}"));
        let conf = NodesConf::parse(&inline).unwrap().unwrap();
        assert_eq!(conf.nodes[0].extra.zone, "eu-1a");
        let variable = format!("vars nodeFields {}{fields}\nvars", conf.nodes[0].id);
        assert_eq!(conf.render(), FILE.replace("vars", &variable));
        assert_eq!(NodesConf::parse(&conf.render()), Ok(Some(conf)));
    }

    #[test]
    fn the_unsharded_databases_are_a_last_line_of_their_own() {
        let text = format!("{} :0@0 myself,master - 0 0 0 connected 0-16383\n", "a".repeat(40));
        let conf = NodesConf::parse(&format!("{text}unsharded 0,2\n")).unwrap().unwrap();
        assert_eq!(Vec::from_iter(conf.unsharded.iter()), [0, 2]);
        assert!(conf.render().ends_with("\nunsharded 0,2\n"));
        assert!(NodesConf::parse(&format!("{text}unsharded 256\n")).is_err());
    }

    #[test]
    fn an_empty_file_is_no_configuration() {
        assert_eq!(NodesConf::parse(""), Ok(None));
        assert_eq!(NodesConf::parse("\n\n"), Ok(None));
    }

    #[test]
    fn damage_is_refused_with_its_line() {
        let refused = |from: &str, to: &str| {
            assert!(FILE.contains(from), "{from}");
            NodesConf::parse(&FILE.replace(from, to)).unwrap_err()
        };
        assert_eq!(refused("myself,", "").reason, "no node has the flag myself");
        assert_eq!(
            refused("10923-16383", "10923-16384"),
            ConfError { line: 1, reason: "a bad slot" }
        );
        assert_eq!(refused("nofailover", "nofail").line, 3);
        assert_eq!(refused("tls-port", "speed").reason, "an unknown field behind the address");
        assert_eq!(
            refused("lastVoteEpoch 5", "lastVoteEpoch").reason,
            "a variable without a value"
        );
        assert_eq!(refused("[5->-", "[5-x-").reason, "a bad slot");
    }

    #[test]
    fn unknown_variables_are_skipped_and_new_words_read() {
        let text = FILE.replace("vars", "vars shape round").replace("slave", "replica");
        let conf = NodesConf::parse(&text).unwrap().unwrap();
        assert_eq!(conf.skipped, ["shape"]);
        assert_eq!(conf.render(), FILE);
    }
}
