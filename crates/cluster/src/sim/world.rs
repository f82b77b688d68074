//! The simulated network and the order of events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use larder_base::Rng;

use super::data::{Account, Answered, Data};
use super::node::{End, SimNode};
use crate::bus::{self, Body, Decoded, ExtensionSet};
use crate::fence::{self, Access, WhenDown};
use crate::membership::{Action, Command, Core, Event, LinkId, LogLevel, Settings};

/// Slots that are written: enough to meet every shard.
pub const WRITTEN_SLOTS: u16 = 48;

/// What is to happen at a moment.
#[derive(Clone, Debug)]
enum Happening {
    Tick {
        node: usize,
        life: u64,
    },
    Connect {
        from: End,
        to: usize,
    },
    /// The target's process takes the connection that its kernel has accepted.
    Accept {
        from: usize,
        to: End,
    },
    Arrive {
        to: End,
        bytes: Arc<[u8]>,
    },
    Close {
        to: End,
        /// How the link ends.
        event: fn(LinkId) -> Event,
    },
    Replicate,
    Write,
}

impl Happening {
    /// The node whose process it concerns most.
    const fn node(&self) -> usize {
        match self {
            Happening::Tick { node, .. } => *node,
            Happening::Connect { to, .. } => *to,
            Happening::Accept { to, .. }
            | Happening::Arrive { to, .. }
            | Happening::Close { to, .. } => to.node,
            Happening::Replicate | Happening::Write => usize::MAX,
        }
    }
}

/// How the network behaves. All rates are in thousandths.
#[derive(Clone, Debug, Default)]
pub struct Weather {
    pub delay_ms_max: u64,
    pub loss: u64,
    pub duplication: u64,
    pub reordering: u64,
    /// Pairs of nodes where nothing passes from the first to the second.
    pub cuts: BTreeSet<(usize, usize)>,
    /// Pairs of nodes where new connections from the first to the second are refused.
    pub rejections: BTreeSet<(usize, usize)>,
    /// Nothing passes between nodes that differ here. All are together where it is empty.
    pub sides: Vec<bool>,
}

#[derive(Clone)]
pub struct World {
    pub now: i64,
    pub rng: Rng,
    pub nodes: Vec<SimNode>,
    pub weather: Weather,
    /// Sum of all that was sent: equal for equal runs.
    pub trace: u64,
    pub print: bool,
    /// Whether a check that fails says what the nodes think.
    pub explains: bool,
    /// Number of writes that were answered.
    pub accepted: u64,
    pub clients_write: bool,
    /// The pause of a replica after an attempt to connect has failed.
    pub reconnect_ms: i64,
    pub account: Account,
    /// Connections that were tried.
    pub connects: u64,
    /// Messages that were sent, and their bytes.
    pub frames: u64,
    pub bytes: u64,
    /// Replies to commands that were errors.
    pub refused: Vec<String>,
    /// A crash in the middle of a node's actions, in thousandths.
    pub torn_actions: u64,
    pub torn: Vec<usize>,
    /// Things happen at multiples of so many milliseconds. Where that is more than one, all that meets a node at a moment happens in
    /// a row: the memory of a thousand nodes is far more than a processor's cache.
    pub step_ms: i64,
    queue: BTreeMap<i64, Vec<Happening>>,
}

impl World {
    pub fn new(seed: u64, count: usize, settings: &Settings, print: bool) -> World {
        let mut rng = Rng::new(seed);
        let nodes = (0..count).map(|index| {
            let mut settings = settings.clone();
            settings.port = 7000;
            settings.bus_port = 17_000;
            SimNode::new(index, settings, &mut rng)
        });
        let nodes: Vec<SimNode> = nodes.collect();
        let mut world = World {
            now: 0,
            rng,
            nodes,
            weather: Weather { delay_ms_max: 2, ..Weather::default() },
            trace: 0,
            print,
            explains: false,
            accepted: 0,
            clients_write: true,
            reconnect_ms: 0,
            account: Account::default(),
            connects: 0,
            frames: 0,
            bytes: 0,
            refused: Vec::new(),
            torn_actions: 0,
            torn: Vec::new(),
            step_ms: 1,
            queue: BTreeMap::new(),
        };
        for node in 0..count {
            world.start(node);
        }
        world.at(10, Happening::Replicate);
        world.at(10, Happening::Write);
        world
    }

    fn at(&mut self, delay: i64, what: Happening) {
        let time = self.now + delay;
        let time = (time + self.step_ms - 1) / self.step_ms * self.step_ms;
        self.queue.entry(time).or_default().push(what);
    }

    fn mix(&mut self, value: u64) {
        self.trace = (self.trace ^ value).wrapping_mul(0x0100_0000_01b3).rotate_left(17);
    }

    pub fn start(&mut self, node: usize) {
        let seed = self.rng.next_u64();
        let now = self.now;
        self.nodes[node].start(now, seed);
        let life = self.nodes[node].life;
        let phase = self.rng.below(100).cast_signed();
        self.execute(node);
        self.at(phase, Happening::Tick { node, life });
    }

    /// Ends a process. Its peers notice, unless the whole machine is gone.
    pub fn stop(&mut self, node: usize, silently: bool) {
        self.nodes[node].core = None;
        self.nodes[node].refuses = !silently;
        self.nodes[node].follows = None;
        let links: BTreeMap<_, _> = self.nodes[node].peers.drain().collect();
        for to in links.into_values().filter(|_| !silently) {
            self.at(1, Happening::Close { to, event: Event::Ended });
        }
    }

    /// Ends the links between two nodes at the side of `node` alone.
    pub fn break_links(&mut self, node: usize, peer: usize, event: fn(LinkId) -> Event) {
        let this = &self.nodes[node];
        let links = this.peers.iter().filter(|(_, end)| end.node == peer);
        let ends: BTreeSet<End> =
            links.map(|(link, _)| End { node, life: this.life, link: *link }).collect();
        ends.into_iter().for_each(|to| self.at(1, Happening::Close { to, event }));
    }

    pub fn command(&mut self, node: usize, command: Command) {
        self.handle(node, Event::Command { ticket: 0, command });
    }

    /// A node that has lost its nodes.conf is alone: the operator brings it back to where most nodes are known.
    pub fn reunite(&mut self) {
        let tables: Vec<_> =
            self.nodes.iter().map(|node| Some(node.core.as_ref()?.routing())).collect();
        let known = |index: &usize| tables[*index].as_ref().map_or(0, |table| table.nodes.len());
        let Some(main) = (0..tables.len()).max_by_key(known) else { return };
        let Some(core) = &self.nodes[main].core else { return };
        let id = core.my_id();
        for (node, table) in tables.iter().enumerate() {
            if table.as_ref().is_some_and(|table| table.node(id).is_none()) {
                let host = SimNode::host(main);
                self.command(node, Command::Meet { host, port: 7000, bus_port: None });
            }
        }
    }

    /// Runs until `end`.
    pub fn run_until(&mut self, end: i64) {
        while let Some(first) = self.queue.first_entry().filter(|first| *first.key() <= end) {
            self.now = self.now.max(*first.key());
            let mut all = first.remove();
            if self.step_ms > 1 {
                all.sort_by_key(Happening::node);
            }
            all.into_iter().for_each(|what| self.happen(what));
        }
        self.now = end;
    }

    /// The node that is concerned, and whether it must wait until its process runs again.
    fn thaws_at(&self, what: &Happening) -> Option<i64> {
        let node = match what {
            Happening::Tick { node, .. } => *node,
            Happening::Accept { to, .. }
            | Happening::Arrive { to, .. }
            | Happening::Close { to, .. } => to.node,
            Happening::Connect { .. } | Happening::Replicate | Happening::Write => return None,
        };
        let this = &self.nodes[node];
        let answers =
            !matches!(what, Happening::Tick { .. }) && this.answers_while_stalled(self.now);
        let stalled_until =
            if this.stalled.is_some() && !answers { this.disk_full_until } else { 0 };
        Some(this.frozen_until.max(stalled_until)).filter(|until| *until > self.now)
    }

    fn happen(&mut self, what: Happening) {
        if let Some(until) = self.thaws_at(&what) {
            self.at(until - self.now, what);
            return;
        }
        match what {
            Happening::Tick { node, life } => self.tick(node, life),
            Happening::Connect { from, to } => self.connect(from, to),
            Happening::Accept { from, to } => {
                if self.is_open(to) {
                    let address =
                        |index: usize| SimNode::host(self.nodes[index].address).parse().unwrap();
                    let (peer, local) = (address(from), address(to.node));
                    self.handle(to.node, Event::Accepted { link: to.link, peer, local });
                }
            }
            Happening::Arrive { to, bytes } => {
                if self.is_open(to) {
                    self.handle(to.node, Event::Received { link: to.link, bytes: bytes.to_vec() });
                }
            }
            Happening::Close { to, event } => {
                if self.is_open(to) {
                    self.nodes[to.node].peers.remove(&to.link);
                    self.handle(to.node, event(to.link));
                }
            }
            Happening::Replicate => {
                for node in 0..self.nodes.len() {
                    self.replicate(node);
                }
                self.at(20, Happening::Replicate);
            }
            Happening::Write => {
                if self.clients_write {
                    self.write();
                }
                self.at(10, Happening::Write);
            }
        }
    }

    fn is_open(&self, end: End) -> bool {
        let node = &self.nodes[end.node];
        node.core.is_some() && node.life == end.life && node.peers.contains_key(&end.link)
    }

    fn tick(&mut self, node: usize, life: u64) {
        if self.nodes[node].core.is_none() || self.nodes[node].life != life {
            return;
        }
        let report = self.nodes[node].report(self.now);
        self.handle(node, Event::Data(report));
        self.handle(node, Event::Tick);
        let this = &self.nodes[node];
        if let Some(core) = &this.core {
            let wait = core.next_tick().since(this.clock(self.now)).clamp(1, 100);
            self.at(wait, Happening::Tick { node, life });
        }
    }

    fn connect(&mut self, from: End, to: usize) {
        let open = self.nodes[from.node].core.is_some() && self.nodes[from.node].life == from.life;
        if !open {
            return;
        }
        let passes = self.passes(from.node, to) && self.passes(to, from.node);
        let is_rejected = self.weather.rejections.contains(&(from.node, to));
        if !passes || is_rejected || self.nodes[to].core.is_none() {
            // A cut connection attempt hangs, a refused one fails at once.
            let delay = if passes || is_rejected { 1 } else { 1000 };
            self.nodes[from.node].peers.insert(from.link, from);
            let refused = is_rejected || passes && self.nodes[to].refuses;
            let event = if refused { Event::Refused } else { Event::Closed };
            self.at(delay, Happening::Close { to: from, event });
            return;
        }
        let accepted = &mut self.nodes[to];
        accepted.next_inbound += 1;
        let link = LinkId::Inbound(accepted.next_inbound);
        let end = End { node: to, life: accepted.life, link };
        accepted.peers.insert(link, from);
        self.nodes[from.node].peers.insert(from.link, end);
        self.happen(Happening::Accept { from: from.node, to: end });
        self.handle(from.node, Event::Connected(from.link));
    }

    pub fn passes(&self, from: usize, to: usize) -> bool {
        let sides = &self.weather.sides;
        from == to || (sides.get(from) == sides.get(to) && !self.weather.cuts.contains(&(from, to)))
    }

    pub fn handle(&mut self, node: usize, event: Event) {
        let now = self.nodes[node].clock(self.now);
        self.end_stall(node);
        // Other threads than the bus reach the core at any time.
        let is_of_bus = !matches!(event, Event::Data(_) | Event::Source(_) | Event::Configure(_));
        let is_unsaved = is_of_bus && self.nodes[node].answers_while_stalled(self.now);
        match &mut self.nodes[node].core {
            Some(core) if is_unsaved => {
                core.handle_unsaved(now, event).into_iter().for_each(|it| self.act(node, it));
            }
            Some(core) => core.handle(now, event),
            None => {}
        }
        self.execute(node);
    }

    fn end_stall(&mut self, node: usize) {
        let this = &mut self.nodes[node];
        if self.now < this.disk_full_until || this.core.is_none() {
            return;
        }
        if let Some(text) = this.unsaved.take() {
            this.disk = Some(text);
        }
        if this.stalled.take().is_some() {
            self.execute(node);
            self.handle(node, Event::Saved);
        }
    }

    /// The node that has an address.
    pub fn node_at(&self, host: &str) -> Option<usize> {
        let address = SimNode::at(host).expect("an address of the simulation");
        let mut candidates = std::iter::once(address).chain(0..self.nodes.len());
        candidates.find(|node| self.nodes.get(*node).is_some_and(|node| node.address == address))
    }

    fn execute(&mut self, node: usize) {
        let is_disk_full = self.now < self.nodes[node].disk_full_until;
        loop {
            let this = &mut self.nodes[node];
            let Some(core) = this.core.as_mut().filter(|_| this.stalled.is_none()) else { return };
            let Some(action) = core.poll() else { return };
            if (is_disk_full || this.save_ms > 0)
                && let Action::Persist { text, is_awaited, .. } = action
            {
                this.disk_full_until = this.disk_full_until.max(self.now + this.save_ms);
                this.stalled =
                    (is_awaited || this.is_old).then(|| (core.routing(), core.deadline()));
                this.unsaved = Some(text);
                continue;
            }
            if self.torn_actions > 0 && self.rng.below(1_000_000) < self.torn_actions {
                self.log(node, "dies between two actions");
                self.stop(node, false);
                self.torn.push(node);
                return;
            }
            self.act(node, action);
        }
    }

    fn act(&mut self, node: usize, action: Action) {
        let clock = self.nodes[node].clock(self.now);
        match action {
            Action::Persist { text, .. } => self.nodes[node].disk = Some(text),
            Action::Connect { link, host, .. } => self.begin_connect(node, link, &host),
            Action::Resolve(name) => self.resolve(node, name),
            Action::Close(link) => {
                if let Some(to) = self.nodes[node].peers.remove(&link) {
                    self.at(1, Happening::Close { to, event: Event::Ended });
                }
            }
            Action::Send { link, frame } => self.send(node, link, &frame.bytes),
            Action::Follow { host, .. } => {
                let primary = self.node_at(&host).unwrap_or(node);
                self.nodes[node].connect_from = 0;
                self.nodes[node].shard = self.nodes[primary].shard;
                self.nodes[node].follows = Some(host);
                self.nodes[node].link_up = false;
            }
            Action::BecomePrimary { .. } => {
                let this = &mut self.nodes[node];
                this.follows = None;
                this.link_up = false;
                this.data.promote(&mut self.rng);
            }
            Action::DeleteSlots(slots) => {
                let keep = |slot: &u16| !slots.ranges().any(|range| range.contains(slot));
                self.nodes[node].data.writes.retain(|slot, _| keep(slot));
            }
            Action::DropImport(import) => {
                let keep = |slot: &u16| !import.slots.ranges().any(|range| range.contains(slot));
                self.nodes[node].data.writes.retain(|slot, _| keep(slot));
                if let Some(core) = &mut self.nodes[node].core {
                    core.handle(clock, Event::ImportDropped(import.name));
                }
            }
            Action::LeaveRegion
            | Action::SettingsSummaryChanged
            | Action::SettingsReceived { .. } => {}
            Action::DeleteAll => self.nodes[node].data = Data::empty(&mut self.rng),
            Action::PauseWrites { until } => {
                let until = self.now + until.since(clock);
                self.nodes[node].paused_until = Some(until);
                let report = self.nodes[node].report(self.now);
                let now = self.nodes[node].clock(self.now);
                if let Some(core) = &mut self.nodes[node].core {
                    core.handle(now, Event::Data(report));
                }
            }
            Action::Drain { until } => {
                self.nodes[node].drains_until = self.now + until.since(clock);
            }
            Action::ResumeWrites => self.nodes[node].paused_until = None,
            Action::Route(table) => self.nodes[node].table = table,
            Action::Obey(_)
            | Action::NameHistory(_)
            | Action::AwaitOffset(_)
            | Action::Deliver { .. }
            | Action::CountMessages { .. } => {}
            Action::Log(level, line) => {
                if level >= LogLevel::Notice {
                    self.log(node, &line);
                }
            }
            Action::Reply { result, .. } => {
                if let Err(error) = result {
                    self.refused.push(error.0);
                }
            }
        }
    }

    fn begin_connect(&mut self, node: usize, link: LinkId, host: &str) {
        self.connects += 1;
        let from = End { node, life: self.nodes[node].life, link };
        let Some(to) = self.node_at(host) else {
            // Nothing answers there, so the attempt hangs.
            self.nodes[node].peers.insert(link, from);
            return self.at(5000, Happening::Close { to: from, event: Event::Closed });
        };
        let delay = 1 + self.rng.below(self.weather.delay_ms_max).cast_signed();
        self.at(delay, Happening::Connect { from, to });
    }

    /// Every name stands for all nodes that run.
    fn resolve(&mut self, node: usize, name: String) {
        let running = self.nodes.iter().filter(|node| node.core.is_some());
        let addresses = running.map(|node| SimNode::host(node.address).parse().unwrap()).collect();
        let now = self.nodes[node].clock(self.now);
        if let Some(core) = &mut self.nodes[node].core {
            core.handle(now, Event::Resolved(name, addresses));
        }
    }

    pub fn log(&mut self, node: usize, line: &str) {
        for byte in line.bytes() {
            self.mix(u64::from(byte));
        }
        if self.print {
            println!("{:>7} ms  node {node}  {line}", self.now);
        }
    }

    fn send(&mut self, node: usize, link: LinkId, bytes: &Arc<[u8]>) {
        self.mix(self.now.cast_unsigned() ^ bytes.len() as u64);
        self.frames += 1;
        self.bytes += bytes.len() as u64;
        let Some(to) = self.nodes[node].peers.get(&link).copied() else { return };
        let is_plain = self.nodes[node].is_old || self.nodes[to.node].is_old;
        let bytes = &if is_plain { without_services(bytes) } else { Arc::clone(bytes) };
        let hit = |rng: &mut Rng, rate: u64| rate > 0 && rng.below(1000) < rate;
        if !self.passes(node, to.node) || hit(&mut self.rng, self.weather.loss) {
            return;
        }
        // Without reordering all frames between two nodes take the same time.
        let steady = (node as u64 * 7 + to.node as u64 * 13) % self.weather.delay_ms_max.max(1);
        let copies = 1 + usize::from(hit(&mut self.rng, self.weather.duplication));
        for _ in 0..copies {
            let late =
                if hit(&mut self.rng, self.weather.reordering) { self.rng.below(50) } else { 0 };
            let delay = 1 + (steady + late).cast_signed();
            self.at(delay, Happening::Arrive { to, bytes: Arc::clone(bytes) });
        }
    }

    /// A client writes to every node that says it serves the slot.
    fn write(&mut self) {
        let slot = self.rng.below(u64::from(WRITTEN_SLOTS));
        let slot = u16::try_from(slot).unwrap() * (16_384 / WRITTEN_SLOTS);
        for node in 0..self.nodes.len() {
            if self.serves(node, slot) {
                self.nodes[node].written = true;
                let data = &mut self.nodes[node].data;
                data.write(slot);
                let (history, offset) = (data.history, data.offset);
                self.account.pending.push(Answered { slot, by: node, history, offset });
                self.accepted += 1;
            }
        }
    }

    /// Whether a node answers a write to this slot now.
    pub fn serves(&self, node: usize, slot: u16) -> bool {
        let this = &self.nodes[node];
        let paused = this.paused_until.is_some_and(|until| self.now < until)
            || this.core.as_ref().is_some_and(Core::holds_writes);
        this.is_up(self.now) && !paused && self.answers(node, slot, Access::Write)
    }

    /// Whether a worker of this node that ran now would let such a request through.
    pub fn answers(&self, node: usize, slot: u16, access: Access) -> bool {
        let this = &self.nodes[node];
        let Some(core) = &this.core else { return false };
        let slot = larder_base::Slot::new(slot).unwrap();
        if !this.table.is_own(slot) {
            return false;
        }
        let (newest, deadline) =
            this.stalled.clone().unwrap_or_else(|| (core.routing(), core.deadline()));
        let table = fence::table_for(&this.table, &newest, slot);
        let expired = this.clock(self.now) >= deadline;
        table.is_own(slot) && fence::check(table, access, expired, WhenDown::default()).is_ok()
    }
}

/// A frame as a node without service notices writes or understands it.
fn without_services(frame: &Arc<[u8]>) -> Arc<[u8]> {
    let Ok(Decoded::Full(mut message)) = bus::decode(frame) else { return Arc::clone(frame) };
    if let Body::Heartbeat { extensions, .. } = &mut message.body {
        extensions.services = None;
    }
    message.header.reads_short = false;
    bus::encode(&message, ExtensionSet::Larder).into()
}
