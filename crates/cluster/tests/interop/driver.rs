//! The smallest runtime that a core needs: one thread, sockets of the standard library, a replication link that counts bytes.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use larder_base::time::Millis;
use larder_cluster::SlotSet;
use larder_cluster::membership::{
    Action, Command, CommandError, Core, DataReport, Event, LinkId, Query, SendQueue, Settings,
    Start, Value,
};
use larder_cluster::replication::{Link, LinkConfig, Offset, Output, Phase};

pub struct Node {
    pub core: Core,
    pub port: u16,
    pub log: Vec<String>,
    pub nodes_conf: String,
    pub delivered: Vec<(Vec<u8>, Vec<u8>)>,
    pub data: DataReport,
    began: (Instant, i64),
    bus: TcpListener,
    links: BTreeMap<LinkId, (TcpStream, SendQueue)>,
    accepted: u64,
    replies: Vec<Result<String, CommandError>>,
    source: Option<(String, u16)>,
    replication: Option<(TcpStream, Link)>,
    next_tick: Millis,
    next_sync: Instant,
}

impl Node {
    pub fn start(port: u16, nodes_conf: Option<String>) -> Node {
        let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
        let now = Millis(i64::try_from(unix).unwrap());
        let settings = Settings {
            port,
            bus_port: port + 10_000,
            node_timeout_ms: 1000,
            ..Settings::default()
        };
        let seed = now.get().cast_unsigned() ^ u64::from(port);
        let start = Start { nodes_conf, data: DataReport::default(), seed, ..Start::default() };
        let bus = TcpListener::bind(("127.0.0.1", port + 10_000)).unwrap();
        bus.set_nonblocking(true).unwrap();
        Node {
            core: Core::new(settings, start, now).unwrap(),
            port,
            log: Vec::new(),
            nodes_conf: String::new(),
            delivered: Vec::new(),
            data: DataReport::default(),
            began: (Instant::now(), now.get()),
            bus,
            links: BTreeMap::new(),
            accepted: 0,
            replies: Vec::new(),
            source: None,
            replication: None,
            next_tick: now,
            next_sync: Instant::now(),
        }
    }

    fn now(&self) -> Millis {
        let passed = i64::try_from(self.began.0.elapsed().as_millis()).unwrap();
        Millis(self.began.1 + passed)
    }

    pub fn id(&self) -> String {
        self.core.my_id().to_string()
    }

    pub fn command(&mut self, command: Command) -> Result<String, CommandError> {
        self.handle(Event::Command { ticket: 0, command });
        self.replies.pop().unwrap()
    }

    pub fn query(&self, query: &Query) -> Value {
        self.core.query(query, |_| 0).unwrap()
    }

    /// Runs until `done` says so, and returns how long that took.
    pub fn run_until(&mut self, what: &str, mut done: impl FnMut(&Node) -> bool) -> Duration {
        let started = Instant::now();
        let mut looked = Instant::now();
        loop {
            self.step();
            if looked.elapsed() > Duration::from_millis(5) {
                if done(self) {
                    return started.elapsed();
                }
                looked = Instant::now();
            }
            if started.elapsed() > Duration::from_secs(20) {
                panic!("{what} does not happen; log:\n{}", self.log.join("\n"));
            }
        }
    }

    fn step(&mut self) {
        while let Ok((stream, peer)) = self.bus.accept() {
            stream.set_nonblocking(true).unwrap();
            self.accepted += 1;
            let link = LinkId::Inbound(self.accepted);
            let local = stream.local_addr().unwrap().ip();
            self.links.insert(link, (stream, SendQueue::new(0)));
            self.handle(Event::Accepted { link, peer: peer.ip(), local });
        }
        let mut idle = true;
        for link in self.links.keys().copied().collect::<Vec<_>>() {
            idle &= !self.serve(link);
        }
        self.replicate();
        if self.now() >= self.next_tick {
            self.handle(Event::Data(self.data.clone()));
            self.handle(Event::Tick);
            self.next_tick = self.core.next_tick();
        }
        if idle {
            std::thread::sleep(Duration::from_micros(300));
        }
    }

    /// Reads and writes one link. `true` if something came.
    fn serve(&mut self, link: LinkId) -> bool {
        let Some((stream, queue)) = self.links.get_mut(&link) else { return false };
        while let Some(bytes) = queue.front() {
            match stream.write(bytes) {
                Ok(written) => queue.advance(written),
                Err(_) => break,
            }
        }
        let mut buffer = vec![0; 1 << 16];
        match stream.read(&mut buffer) {
            Ok(len @ 1..) => {
                buffer.truncate(len);
                self.handle(Event::Received { link, bytes: buffer });
                true
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => false,
            Ok(_) | Err(_) => {
                self.links.remove(&link);
                self.handle(Event::Closed(link));
                true
            }
        }
    }

    fn handle(&mut self, event: Event) {
        self.core.handle(self.now(), event);
        while let Some(action) = self.core.poll() {
            self.act(action);
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Persist { text, .. } => self.nodes_conf = text,
            Action::Connect { link, host, port } => {
                let event = match TcpStream::connect((host.as_str(), port)) {
                    Ok(stream) => {
                        stream.set_nonblocking(true).unwrap();
                        stream.set_nodelay(true).unwrap();
                        self.links.insert(link, (stream, SendQueue::new(0)));
                        Event::Connected(link)
                    }
                    Err(_) => Event::Closed(link),
                };
                self.core.handle(self.now(), event);
            }
            Action::Close(link) => {
                self.links.remove(&link);
            }
            Action::Send { link, frame } => {
                if let Some((_, queue)) = self.links.get_mut(&link) {
                    queue.push(frame).unwrap();
                }
            }
            Action::Follow { host, port, .. } => {
                self.source = Some((host, port));
                self.data.source.clone_from(&self.source);
                self.replication = None;
            }
            Action::NameHistory(_) => {}
            Action::BecomePrimary { .. } => {
                self.source = None;
                self.replication = None;
            }
            Action::Deliver { channel, message, .. } => self.delivered.push((channel, message)),
            Action::PauseWrites { .. } => self.data.writes_paused = true,
            Action::ResumeWrites => self.data.writes_paused = false,
            Action::Log(_, line) => self.log.push(format!("{} {line}", self.now().get())),
            Action::Reply { result, .. } => self.replies.push(result),
            Action::LeaveRegion
            | Action::CountMessages { .. }
            | Action::Drain { .. }
            | Action::SettingsSummaryChanged
            | Action::SettingsReceived { .. } => {}
            Action::DeleteSlots(_) | Action::DropImport(_) | Action::DeleteAll => {
                self.data.slots_with_keys = SlotSet::new()
            }
            Action::Obey(_) | Action::AwaitOffset(_) | Action::Resolve(_) | Action::Route(_) => {}
        }
    }

    /// Follows the primary as a real replica would, except that the data is thrown away.
    fn replicate(&mut self) {
        let now = self.now();
        if let Some((host, port)) = self.source.clone()
            && self.replication.is_none()
            && Instant::now() >= self.next_sync
        {
            self.next_sync = Instant::now() + Duration::from_millis(100);
            if let Ok(stream) = TcpStream::connect((host.as_str(), port)) {
                stream.set_nonblocking(true).unwrap();
                let config = LinkConfig {
                    listening_port: self.port,
                    timeout_ms: 60_000,
                    ..LinkConfig::default()
                };
                let mut link = Link::new(config, now);
                link.connected(now);
                self.replication = Some((stream, link));
            }
        }
        let Some((mut stream, mut link)) = self.replication.take() else { return };
        let mut buffer = vec![0; 1 << 16];
        let alive = match stream.read(&mut buffer) {
            Ok(0) => false,
            Ok(len) => link.received(now, &buffer[..len]).is_ok(),
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        };
        while let Some(output) = link.poll() {
            match output {
                Output::Send(bytes) => {
                    let _ = stream.write_all(&bytes);
                }
                Output::SnapshotEnd => link.loaded(now, Ok(())).unwrap(),
                Output::Stream(bytes) => {
                    let offset = self.data.offset + bytes.len() as u64;
                    link.applied(now, Offset(offset), None);
                    self.data.offset = offset;
                }
                Output::FullSync(position) => self.data.offset = position.unwrap().offset.0,
                Output::Source(_)
                | Output::Changes(_)
                | Output::Snapshot(_)
                | Output::Continue(_) => {}
            }
        }
        let up = alive && link.tick(now).is_ok() && link.phase() == Phase::Streaming;
        if up {
            self.data.primary_last_heard = Some(link.heard());
        }
        if self.data.primary_link_up != up {
            self.data.primary_link_up = up;
            self.handle(Event::Data(self.data.clone()));
        }
        if alive && self.source.is_some() {
            self.replication = Some((stream, link));
        }
    }
}
