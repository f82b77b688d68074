//! The messages that a node has lately delivered, so that a subscriber can move to it without missing or repeating one.
//!
//! Each node numbers the messages that it publishes, and the bus carries the numbers. A subscriber's ticket names the last number of
//! each node that it has heard. Its next node waits until it has those messages too, and then delivers the later ones that it has kept.

use std::collections::{BTreeMap, VecDeque};

use larder_base::time::Millis;
use larder_cluster::NodeId;

use crate::ticket::{Heard, VALID_MS};

/// Another node, or `None` for this one, whose ID can change.
type Publisher = Option<NodeId>;

/// Why a subscriber cannot go on here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Gap {
    /// That may pass.
    #[error("it has got messages that have not arrived here")]
    Behind,
    /// That is final.
    #[error("it may have missed messages")]
    Lost,
}

/// One message.
#[derive(Debug)]
pub struct Kept {
    publisher: Publisher,
    number: u64,
    at: Millis,
    /// Its channel.
    pub channel: Box<[u8]>,
    /// Its payload.
    pub payload: Box<[u8]>,
}

#[derive(Debug, Default)]
struct Series {
    last: u64,
    /// All later messages are kept.
    lost_up_to: u64,
    /// The number that those of its present run follow.
    base: Option<u64>,
    /// When a message without a number last came, as from Redis, Valkey or release 0.8.
    unnumbered_at: Option<Millis>,
}

/// What one node knows of the cluster's messages.
#[derive(Debug)]
pub struct History {
    series: BTreeMap<Publisher, Series>,
    /// In the order of their delivery.
    kept: VecDeque<Kept>,
    bytes: usize,
    /// The most bytes that are kept.
    pub bytes_max: usize,
    /// When this node last found that it had missed messages.
    missed_at: Millis,
}

impl History {
    /// The history of a process that starts now. Its numbers follow those of the node's earlier runs.
    pub fn new(now: Millis) -> History {
        let own = Series { last: now.get().unsigned_abs() << 20, ..Series::default() };
        History {
            series: BTreeMap::from([(None, own)]),
            kept: VecDeque::new(),
            bytes: 0,
            bytes_max: 0,
            missed_at: Millis(0),
        }
    }

    /// About the bytes that it takes.
    pub fn memory(&self) -> usize {
        self.bytes
    }

    /// The number of the last message that this node has published.
    pub fn last_own(&self) -> u64 {
        self.series.get(&None).map_or(0, |own| own.last)
    }

    /// This node publishes a message. Returns its number.
    pub fn publish(&mut self, channel: &[u8], payload: &[u8], now: Millis) -> u64 {
        let number = self.last_own() + 1;
        self.keep((None, number), channel, payload, now);
        number
    }

    /// A message of another node has arrived.
    pub fn receive(
        &mut self,
        (node, number): (NodeId, Option<u64>),
        channel: &[u8],
        payload: &[u8],
        now: Millis,
    ) {
        match number {
            Some(number) => {
                self.skip_to(node, number.saturating_sub(1), now);
                self.keep((Some(node), number), channel, payload, now);
            }
            None => self.series.entry(Some(node)).or_default().unnumbered_at = Some(now),
        }
    }

    /// Another node says that its numbers follow `base` since its start, and which one it has last sent. Returns whether it has
    /// restarted.
    pub fn note_count(&mut self, node: NodeId, base: u64, last: u64, now: Millis) -> bool {
        let series = self.series.entry(Some(node)).or_default();
        // The number covers the messages that it has sent before it knew this node's release.
        series.unnumbered_at = None;
        if base == last && series.last <= last {
            series.last = last;
        }
        let has_restarted = series.base.replace(base).is_some_and(|before| before != base);
        self.skip_to(node, last, now);
        has_restarted
    }

    fn skip_to(&mut self, node: NodeId, last: u64, now: Millis) {
        let series = self.series.entry(Some(node)).or_default();
        if series.last != last {
            series.last = last;
            series.lost_up_to = last;
            self.missed_at = now;
        }
    }

    fn keep(
        &mut self,
        (publisher, number): (Publisher, u64),
        channel: &[u8],
        payload: &[u8],
        now: Millis,
    ) {
        let series = self.series.entry(publisher).or_default();
        series.last = number;
        let bytes = weight(channel, payload);
        if bytes > self.bytes_max {
            series.lost_up_to = number;
            return;
        }
        self.bytes += bytes;
        let (channel, payload) = (channel.into(), payload.into());
        self.kept.push_back(Kept { publisher, number, at: now, channel, payload });
        self.expire(now);
    }

    /// Drops the messages for which there is no room, and those that no valid ticket can need.
    pub fn expire(&mut self, now: Millis) {
        while let Some(oldest) = self.kept.pop_front_if(|oldest| {
            self.bytes > self.bytes_max || now.get().abs_diff(oldest.at.get()) > VALID_MS
        }) {
            self.bytes -= weight(&oldest.channel, &oldest.payload);
            if let Some(series) = self.series.get_mut(&oldest.publisher) {
                series.lost_up_to = series.lost_up_to.max(oldest.number);
            }
        }
        if self.kept.is_empty() {
            self.kept = VecDeque::new();
        }
    }

    /// Forgets the nodes that have left the cluster.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.series.retain(|publisher, _| publisher.is_none_or(&is_member));
    }

    /// Whether this node has missed a message after that moment.
    pub fn has_missed_since(&self, moment: Millis) -> bool {
        self.missed_at > moment
    }

    /// Whether all recent messages had numbers.
    pub fn is_numbered(&self, now: Millis) -> bool {
        let mut moments = self.series.values().filter_map(|series| series.unnumbered_at);
        moments.all(|at| now.get().abs_diff(at.get()) > VALID_MS)
    }

    /// What a subscriber of the node `me` has got once all delivered messages are sent to it.
    pub fn heard(&self, me: NodeId) -> Heard {
        self.series.iter().map(|(publisher, it)| (publisher.unwrap_or(me), it.last)).collect()
    }

    /// The messages that follow `heard`, oldest first. Nothing more is expected of a node that is not `alive`.
    ///
    /// # Errors
    /// The subscriber would miss a message, or get one twice.
    pub fn after(
        &self,
        heard: &Heard,
        me: NodeId,
        is_alive: impl Fn(NodeId) -> bool,
        now: Millis,
    ) -> Result<Vec<&Kept>, Gap> {
        let own = self.heard(me);
        let is_ahead = |(node, number): (&NodeId, &u64)| own.get(node).unwrap_or(&0) < number;
        if heard.iter().any(|it| is_alive(*it.0) && is_ahead(it)) || !self.is_numbered(now) {
            return Err(Gap::Behind);
        }
        let mut wanted = BTreeMap::new();
        for (publisher, series) in &self.series {
            let node = publisher.unwrap_or(me);
            let Some(number) = heard.get(&node).copied().or(is_alive(node).then_some(0)) else {
                continue;
            };
            if number < series.lost_up_to && is_alive(node) {
                return Err(Gap::Lost);
            }
            if number < series.last {
                wanted.insert(*publisher, number);
            }
        }
        let mut later = Vec::new();
        for kept in self.kept.iter().rev() {
            if wanted.is_empty() {
                break;
            }
            let Some(&number) = wanted.get(&kept.publisher) else { continue };
            if kept.number > number {
                later.push(kept);
            }
            if kept.number <= number + 1 {
                wanted.remove(&kept.publisher);
            }
        }
        later.reverse();
        Ok(later)
    }
}

fn weight(channel: &[u8], payload: &[u8]) -> usize {
    size_of::<Kept>() + channel.len() + payload.len()
}

#[cfg(test)]
mod tests {
    use larder_base::rng::Rng;

    use super::*;

    const NOW: Millis = Millis(1_000_000);

    /// A node with its history, what it has delivered, and the messages on their way to it.
    struct Node {
        id: NodeId,
        history: History,
        delivered: Vec<u8>,
        inbox: VecDeque<(NodeId, u64, u8)>,
    }

    fn nodes(rng: &mut Rng, bytes_max: usize) -> Vec<Node> {
        let mut nodes: Vec<Node> = (0..3)
            .map(|_| Node {
                id: NodeId::random(rng),
                history: History { bytes_max, ..History::new(NOW) },
                delivered: Vec::new(),
                inbox: VecDeque::new(),
            })
            .collect();
        for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            let (id, base) = (nodes[from].id, nodes[from].history.last_own());
            nodes[to].history.note_count(id, base, base, NOW);
        }
        nodes
    }

    fn publish(nodes: &mut [Node], from: usize, payload: u8) {
        let id = nodes[from].id;
        let number = nodes[from].history.publish(b"c", &[payload], NOW);
        nodes[from].delivered.push(payload);
        for node in nodes.iter_mut().filter(|it| it.id != id) {
            node.inbox.push_back((id, number, payload));
        }
    }

    fn take_one(node: &mut Node) {
        if let Some((from, number, payload)) = node.inbox.pop_front() {
            node.history.receive((from, Some(number)), b"c", &[payload], NOW);
            node.delivered.push(payload);
        }
    }

    #[test]
    fn a_subscriber_that_moves_gets_each_message_once_or_is_refused() {
        let mut outcomes = [0, 0];
        for seed in 0..2000 {
            let mut rng = Rng::new(seed);
            let room = if seed % 2 == 0 { 1 << 20 } else { 8 * weight(b"c", b"x") };
            let mut nodes = nodes(&mut rng, room);
            let mut published = 0;
            let mut play = |nodes: &mut [Node], steps| {
                for _ in 0..steps {
                    let node = usize::try_from(rng.below(3)).unwrap();
                    if rng.below(4) == 0 && published < 200 {
                        publish(nodes, node, published);
                        published += 1;
                    } else {
                        take_one(&mut nodes[node]);
                    }
                }
            };
            play(&mut nodes, 60);
            let mut got = nodes[0].delivered.clone();
            let heard = nodes[0].history.heard(nodes[0].id);
            play(&mut nodes, seed % 50);
            let next = &mut nodes[1];
            while next.history.after(&heard, next.id, |_| true, NOW).err() == Some(Gap::Behind) {
                take_one(next);
            }
            let Ok(later) = next.history.after(&heard, next.id, |_| true, NOW) else {
                assert!(seed % 2 == 1, "seed {seed}: refused although all is kept");
                outcomes[0] += 1;
                continue;
            };
            got.extend(later.iter().map(|it| it.payload[0]));
            got.extend(next.inbox.iter().map(|it| it.2));
            got.sort_unstable();
            assert_eq!(got, (0..published).collect::<Vec<_>>(), "seed {seed}");
            outcomes[1] += 1;
        }
        assert!(outcomes[0] > 50 && outcomes[1] > 1200, "{outcomes:?}");
    }

    #[test]
    fn a_lost_or_unnumbered_message_is_noticed_and_a_restart_is_no_loss() {
        let mut nodes = nodes(&mut Rng::new(1), 1 << 20);
        let [first, second, third] = [0, 1, 2].map(|at| nodes[at].id);
        publish(&mut nodes, 2, 0);
        nodes.iter_mut().for_each(take_one);
        let heard = nodes[0].history.heard(first);
        let next = &mut nodes[1].history;
        let later = |next: &History| next.after(&heard, second, |_| true, NOW).map(|it| it.len());

        let base = History::new(Millis(2_000_000)).last_own();
        next.note_count(third, base, base, NOW);
        next.receive((third, Some(base + 1)), b"c", b"x", NOW);
        assert_eq!((later(next), next.has_missed_since(Millis(0))), (Ok(1), false));
        next.receive((third, None), b"c", b"x", NOW);
        assert_eq!(later(next), Err(Gap::Behind));
        next.note_count(third, base, base + 2, NOW);
        assert_eq!((later(next), next.has_missed_since(Millis(0))), (Err(Gap::Lost), true));
    }
}
