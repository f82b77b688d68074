//! All servers that belong together, found from any one of them: by CLUSTER NODES, or by what primary and replicas say of each
//! other. Each is asked on a connection of its own. It must never know the screen.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use super::keys::KeySampler;
use super::sample::{Activity, Info, Sample, latencies};
use crate::link::Link;
use crate::login::Access;

/// Latency and hit ratio are those of this time.
const WINDOW: Duration = Duration::from_secs(10);
/// Servers are asked by so many threads at most.
const THREADS_MAX: usize = 32;
const SLOTS: u64 = 16_384;

/// What is said of a server that closes the connection without a reason.
pub const CLOSED: &str = "connection closed";

/// One server.
#[derive(Default)]
pub struct Node {
    link: Option<Link>,
    samples: VecDeque<Sample>,
    /// Why it did not answer the last time.
    pub error: Option<String>,
    /// Found in samples.
    pub keys: KeySampler,
}

impl Node {
    /// What it said last, if it answered.
    pub fn last(&self) -> Option<&Sample> {
        self.samples.back().filter(|_| self.error.is_none())
    }

    /// Whether it is a primary that answers.
    pub fn is_primary(&self) -> bool {
        self.last().is_some_and(|sample| sample.info.text("role") == "master")
    }

    /// What it did lately.
    pub fn activity(&self) -> Activity {
        let before = self.samples.len().checked_sub(2).and_then(|at| self.samples.get(at));
        match (self.samples.front(), before, self.last()) {
            (Some(oldest), Some(before), Some(last)) => Activity::between(oldest, before, last),
            _ => Activity::default(),
        }
    }

    fn poll(&mut self, address: SocketAddr, access: &Access) {
        let result = self.ask(address, access);
        if let Err(error) = &result {
            // What comes late on this connection would be taken for other replies, and a server that is back begins anew.
            self.link = None;
            self.samples.clear();
            self.error = Some(reason(error));
        } else {
            self.error = None;
        }
    }

    fn ask(&mut self, address: SocketAddr, access: &Access) -> io::Result<()> {
        let mut link = match self.link.take() {
            Some(link) => link,
            None => open(address, access)?,
        };
        let replies = link.pipeline(&[vec!["INFO"], vec!["LATENCY", "HISTOGRAM"]])?;
        let [info, histograms] = replies.as_slice() else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let text = String::from_utf8_lossy(info.as_bytes().unwrap_or_default()).into_owned();
        if info.is_error() {
            return Err(io::Error::other(text));
        }
        let info = Info::parse(&text);
        if info.text("role") == "master" && info.text("loading") != "1" {
            let counts_accesses = info.text("maxmemory_policy").ends_with("lfu");
            self.keys.step(&mut link, counts_accesses)?;
        }
        // Of a replica fewer commands are counted.
        let is_replica = info.is_replica();
        if self.samples.back().is_some_and(|before| before.info.is_replica() != is_replica) {
            self.samples.clear();
        }
        let at = Instant::now();
        self.samples.push_back(Sample { at, info, latencies: latencies(histograms, is_replica) });
        while self.samples.len() > 2
            && self.samples.front().is_some_and(|first| at.duration_since(first.at) > WINDOW)
        {
            self.samples.pop_front();
        }
        self.link = Some(link);
        Ok(())
    }
}

fn open(address: SocketAddr, access: &Access) -> io::Result<Link> {
    let mut link = Link::open(address, access.tls.as_ref())?;
    if let Some(password) = &access.password {
        let mut words = vec!["AUTH"];
        words.extend(access.user.as_deref());
        words.push(password);
        link.text(&words)?;
    }
    Ok(link)
}

/// In few words: there is one line for it.
fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "no answer in time".to_owned(),
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        // Where the text is our own it says more.
        io::ErrorKind::UnexpectedEof if error.get_ref().is_some() => error.to_string(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => CLOSED.to_owned(),
        _ => error.to_string(),
    }
}

/// See the head of this file.
pub struct Fleet {
    seed: SocketAddr,
    access: Access,
    /// By address, so that lines keep their places when roles change.
    pub nodes: BTreeMap<SocketAddr, Node>,
    /// Other addresses of servers that are there already.
    aliases: BTreeSet<SocketAddr>,
    /// Slots that are served, if it is a cluster.
    pub slots: Option<u64>,
}

impl Fleet {
    /// Begins with one server and asks nothing yet.
    pub fn new(seed: SocketAddr, access: Access) -> Fleet {
        let nodes = [(seed, Node::default())].into();
        Fleet { seed, access, nodes, aliases: BTreeSet::new(), slots: None }
    }

    /// Whether it connects by TLS.
    pub fn is_encrypted(&self) -> bool {
        self.access.tls.is_some()
    }

    /// Asks all servers, and those that they name.
    pub fn refresh(&mut self) {
        let mut asked = BTreeSet::new();
        // A replica names its primary, which names the other replicas; chains are longer, and found bit by bit.
        for _ in 0..3 {
            let new: Vec<SocketAddr> =
                self.nodes.keys().copied().filter(|address| !asked.contains(address)).collect();
            if new.is_empty() {
                break;
            }
            self.poll(&new);
            asked.extend(new);
            self.drop_duplicates();
            self.discover();
        }
    }

    fn poll(&mut self, wanted: &[SocketAddr]) {
        let access = &self.access;
        let mut nodes: Vec<_> =
            self.nodes.iter_mut().filter(|(address, _)| wanted.contains(address)).collect();
        let share = nodes.len().div_ceil(THREADS_MAX).max(1);
        std::thread::scope(|scope| {
            for part in nodes.chunks_mut(share) {
                scope.spawn(move || {
                    for (address, node) in part {
                        node.poll(**address, access);
                    }
                });
            }
        });
    }

    /// One server may have several addresses, such as `localhost` and that which its primary sees.
    fn drop_duplicates(&mut self) {
        let mut known = BTreeSet::new();
        let mut twice = Vec::new();
        for (address, node) in &self.nodes {
            let id = node.last().map_or("", |sample| sample.info.text("run_id"));
            if !id.is_empty() && !known.insert(id.to_owned()) {
                twice.push(*address);
            }
        }
        for address in twice {
            self.nodes.remove(&address);
            self.aliases.insert(address);
        }
    }

    fn discover(&mut self) {
        let is_cluster = |node: &Node| {
            node.last().is_some_and(|sample| sample.info.text("cluster_enabled") == "1")
        };
        let member = self.nodes.iter_mut().find(|(_, node)| is_cluster(node));
        if let Some((address, node)) = member {
            let Some(link) = node.link.as_mut() else { return };
            // A user without the right to ask sees this node alone.
            if let Ok(text) = link.text(&["CLUSTER", "NODES"]) {
                let (members, slots) = members(&text, *address);
                self.slots = Some(slots);
                self.nodes.retain(|address, _| members.contains(address));
                self.add(members);
            }
            return;
        }
        let named: Vec<(String, u16)> = self.nodes.values().flat_map(neighbours).collect();
        let found = named.iter().filter_map(|(host, port)| resolve(host, *port).ok());
        self.add(found.collect());
        if self.nodes.is_empty() {
            self.add([self.seed].into());
        }
    }

    fn add(&mut self, addresses: BTreeSet<SocketAddr>) {
        for address in addresses.into_iter().filter(|address| !self.aliases.contains(address)) {
            self.nodes.entry(address).or_default();
        }
    }

    /// How many bytes of its primary's history a replica lacks; `None` for a primary, or if its primary is silent.
    pub fn lag(&self, replica: &Info) -> Option<u64> {
        let own = replica.number("slave_repl_offset")?;
        let history = replica.text("master_replid");
        let primaries = self.nodes.values().filter(|node| node.is_primary());
        let primary = primaries
            .filter_map(Node::last)
            .find(|sample| sample.info.text("master_replid") == history)?;
        // They were not asked at the same instant: the replica may be ahead of what its primary said.
        Some(primary.info.number("master_repl_offset")?.saturating_sub(own))
    }
}

/// The primary or the replicas of a server without a cluster.
fn neighbours(node: &Node) -> Vec<(String, u16)> {
    let Some(info) = node.last().map(|sample| &sample.info) else { return Vec::new() };
    let mut all = info.replicas();
    let primary = info.number("master_port").and_then(|port| u16::try_from(port).ok());
    all.extend(primary.map(|port| (info.text("master_host").to_owned(), port)));
    all
}

/// The first address of a host.
///
/// # Errors
/// The name is not known.
pub fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    (host, port).to_socket_addrs()?.next().ok_or(io::ErrorKind::NotFound.into())
}

/// The addresses in CLUSTER NODES, and how many slots have a primary that serves. A node that does not know its own host
/// has the one where it was asked.
fn members(text: &str, asked: SocketAddr) -> (BTreeSet<SocketAddr>, u64) {
    let (mut all, mut slots) = (BTreeSet::new(), 0);
    for line in text.lines() {
        let mut fields = line.split(' ').skip(1);
        let (Some(place), Some(flags)) = (fields.next(), fields.next()) else { continue };
        let Some((host, port)) = place.split(['@', ',']).next().and_then(|at| at.rsplit_once(':'))
        else {
            continue;
        };
        let has = |flag| flags.split(',').any(|known| known == flag);
        let Some(port) = port.parse().ok().filter(|port| *port != 0 && !has("noaddr")) else {
            continue;
        };
        if has("handshake") {
            continue;
        }
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let address = if host.is_empty() {
            SocketAddr::new(asked.ip(), port)
        } else {
            let Ok(address) = resolve(host, port) else { continue };
            address
        };
        all.insert(address);
        if !has("fail") {
            slots += fields.skip(5).filter_map(range).sum::<u64>();
        }
    }
    (all, slots.min(SLOTS))
}

/// The number of slots in `5` or `0-99`; `[5->-node]` is one that moves, and stands in a range as well.
fn range(text: &str) -> Option<u64> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?)?.checked_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_with_their_slots() {
        let text = "a1 127.0.0.1:7000@17000,name,shard-id=x master - 0 0 1 connected 0-99 200 [5->-b2]\n\
                    b2 :7001@17001 myself,master - 0 0 2 connected 300-399\n\
                    c3 ::1:7002@17002 slave a1 0 0 1 connected\n\
                    d4 127.0.0.1:7003@17003 master,fail - 0 0 4 disconnected 400-16383\n\
                    e5 127.0.0.1:0@0 master,noaddr - 0 0 5 disconnected\n";
        let (all, slots) = members(text, "127.0.0.9:1".parse().unwrap());
        let all: Vec<String> = all.iter().map(ToString::to_string).collect();
        assert_eq!(all, ["127.0.0.1:7000", "127.0.0.1:7003", "127.0.0.9:7001", "[::1]:7002"]);
        assert_eq!(slots, 201);
    }
}
