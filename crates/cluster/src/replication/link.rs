//! A replica's side of one link to its primary: handshake, full or partial resynchronisation, then the
//! stream. Bytes and time go in, [`Output`]s come out; it knows neither sockets nor what the bytes of the
//! snapshot and of the stream mean.
//!
//! Use: `connected` once the transport stands, `received` for its bytes while [`Link::wants_bytes`],
//! `loaded` when a snapshot was taken over, `applied` after each applied part of the stream, `tick` about
//! ten times a second; after each call drain `poll`. A failed link is dropped, and a new one made.

use std::collections::VecDeque;

use larder_base::number;
use larder_base::replication::{Offset, ReplicationId};
use larder_base::time::Millis;
use thiserror::Error;

use super::position::Position;
use super::snapshot_feed::{Fed, SnapshotFeed};
use super::source::{PrimaryDescription, Source};
use crate::node_id::NodeId;

/// How a link introduces itself.
#[derive(Clone, Debug, Default)]
pub struct LinkConfig {
    /// User (none: the default user) and password for the primary.
    pub auth: Option<(Option<String>, String)>,
    /// Port on which this node serves.
    pub listening_port: u16,
    /// Address to announce, if not the socket's.
    pub announce_ip: Option<String>,
    /// The version told to a Valkey primary.
    pub version: String,
    /// Milliseconds without a byte after which the link is given up (`repl-timeout`).
    pub timeout_ms: i64,
    /// What this node holds already: asks for a partial resynchronisation.
    pub position: Option<Position>,
    /// Asks the other side to lead (the hand-over of FAILOVER).
    pub failover: bool,
    /// This node is in a cluster: the link finds out which server it has reached, see [`Output::Source`].
    pub in_cluster: bool,
    /// This node's ID in its cluster, by which the primary recognises an earlier link.
    pub node: Option<NodeId>,
    /// This node's options forbid its promotion, so the primary need not slow its writers for it.
    pub is_never_promoted: bool,
    /// In no-loss mode: this node's credentials for `REPLCONF larder-member`, and whether a snapshot may replace its data.
    pub member: Option<(String, bool)>,
}

/// What the driver is to do.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    /// Send these bytes to the primary.
    Send(Vec<u8>),
    /// The server that was reached. The next output sends PSYNC: drop the link instead if that server must not be replicated.
    Source(Source),
    /// A full resynchronisation begins: a snapshot as of this position follows. `None`: an old primary
    /// (SYNC) that names none.
    FullSync(Option<Position>),
    /// A primary of our kind sends what changed since the position that was asked for: a snapshot of those keys
    /// alone follows, as of this position.
    Changes(Position),
    /// The next bytes of the snapshot.
    Snapshot(Vec<u8>),
    /// The snapshot is complete: load it, then call [`Link::loaded`].
    SnapshotEnd,
    /// A partial resynchronisation: the stream goes on where this node stood, under this history.
    Continue(ReplicationId),
    /// The next bytes of the stream.
    Stream(Vec<u8>),
}

/// Why a link ended.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum LinkError {
    /// The primary cannot serve now (it loads, or has lost its own primary): try again later.
    #[error("the primary is not ready: {0}")]
    NotReady(String),
    /// It refused the password, or the user's rights.
    #[error("the primary refused: {0}")]
    Refused(String),
    /// It said something that the protocol does not allow here.
    #[error("unexpected reply from the primary: {0}")]
    Protocol(String),
    /// It was silent for too long.
    #[error("no data from the primary for {0} ms")]
    Timeout(i64),
    /// The snapshot could not be taken over.
    #[error("the snapshot was refused: {0}")]
    Snapshot(String),
}

/// Where a link stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Not connected yet.
    Connecting,
    /// Introducing itself.
    Handshake,
    /// Waiting for the answer to PSYNC, or for the snapshot to begin.
    Waiting,
    /// Receiving the snapshot.
    Receiving,
    /// The driver loads the snapshot.
    Loading,
    /// Receiving the stream.
    Streaming,
}

/// What a line of the handshake answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    Ping,
    Auth,
    /// Whatever it says, we go on: older primaries know fewer options.
    Option,
    /// As `Option`; success tells that the primary is of our kind.
    OwnKind,
    /// `REPLCONF larder-node`.
    Description,
    /// `CLUSTER MYID`, of a server that gives no description.
    NodeId,
    /// The line behind the length of that reply.
    NodeIdText,
    /// `DBSIZE`, of the server with this ID.
    KeyCount(Option<NodeId>),
    Psync,
    /// The announcement of a snapshot.
    Announcement,
}

/// Longest line of the handshake.
const LINE_MAX: usize = 4096;
/// Milliseconds between two acknowledgements, and between two signs of life while loading.
const ACK_EVERY_MS: i64 = 1000;
/// The least time between two acknowledgements that a Larder primary neither asks nor waits for. Each one wakes a thread there.
pub const ACK_GAP_MS: i64 = 10;

/// The state machine of a replica's link to its primary.
#[derive(Debug)]
pub struct Link {
    config: LinkConfig,
    phase: Phase,
    asked: VecDeque<Asked>,
    line: Vec<u8>,
    feed: Option<SnapshotFeed>,
    diskless: bool,
    /// The primary is a Larder: it is told of progress without asking.
    is_larder: bool,
    primary_holds_settings: bool,
    /// Progress was made since the last acknowledgement.
    has_news: bool,
    /// See [`Link::take_urgency`].
    is_awaited: bool,
    /// End of what was received of the stream.
    offset: Offset,
    applied: Offset,
    durable: Option<Offset>,
    heard: Millis,
    acked: Millis,
    /// Bytes that came together with the end of a snapshot; they are stream.
    early: Vec<u8>,
    outputs: VecDeque<Output>,
}

impl Link {
    /// The answer to `REPLCONF larder` of a primary outside a cluster that holds settings.
    pub const HOLDS_SETTINGS: &str = "OK SETTINGS";

    /// Whether the primary has given that answer.
    #[must_use]
    pub fn primary_holds_settings(&self) -> bool {
        self.primary_holds_settings
    }

    /// A link that is about to connect.
    #[must_use]
    pub fn new(config: LinkConfig, now: Millis) -> Link {
        let offset = config.position.map_or(Offset(0), |position| position.offset);
        Link {
            config,
            phase: Phase::Connecting,
            asked: VecDeque::new(),
            line: Vec::new(),
            feed: None,
            diskless: false,
            is_larder: false,
            primary_holds_settings: false,
            has_news: false,
            is_awaited: false,
            offset,
            applied: offset,
            durable: None,
            heard: now,
            acked: now,
            early: Vec::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Where it stands.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// End of the stream received so far.
    #[must_use]
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// When the primary was last heard of.
    #[must_use]
    pub fn heard(&self) -> Millis {
        self.heard
    }

    /// False while a snapshot is loaded: let the transport hold the bytes back.
    #[must_use]
    pub fn wants_bytes(&self) -> bool {
        self.phase != Phase::Loading
    }

    /// Whether some of the stream was applied, and is not known to be on this node's disk yet.
    #[must_use]
    pub fn awaits_disk(&self) -> bool {
        self.durable.is_some_and(|durable| durable < self.applied)
    }

    /// The next thing to do.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The transport stands.
    pub fn connected(&mut self, now: Millis) {
        self.heard = now;
        self.phase = Phase::Handshake;
        self.ask(Asked::Ping, &["PING"]);
    }

    /// Bytes from the primary.
    ///
    /// # Errors
    /// When the link is of no more use.
    pub fn received(&mut self, now: Millis, mut bytes: &[u8]) -> Result<(), LinkError> {
        self.heard = now;
        while !bytes.is_empty() {
            match self.phase {
                Phase::Connecting => {
                    return Err(LinkError::Protocol("data before the connection".to_owned()));
                }
                Phase::Handshake | Phase::Waiting => {
                    let Some((line, rest)) = self.take_line(bytes)? else { return Ok(()) };
                    bytes = rest;
                    self.on_line(&line)?;
                }
                Phase::Receiving => bytes = self.on_snapshot(bytes),
                Phase::Loading => {
                    // Only what came in the same read as the snapshot's end; the driver reads no more.
                    self.early.extend_from_slice(bytes);
                    return Ok(());
                }
                Phase::Streaming => {
                    self.on_stream(bytes);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Like [`Link::received`] in the phase `Streaming`, for bytes that the driver has read into its own input. It gets an empty
    /// [`Output::Stream`] in their place.
    pub fn received_in_place(&mut self, now: Millis, len: usize) {
        assert_eq!(self.phase, Phase::Streaming, "other bytes must be parsed here");
        (self.heard, self.offset) = (now, self.offset.plus(len as u64));
        self.outputs.push_back(Output::Stream(Vec::new()));
    }

    /// The snapshot was taken over (or why not); the stream begins.
    ///
    /// # Errors
    /// `LinkError::Snapshot` with the reason given.
    pub fn loaded(&mut self, now: Millis, result: Result<(), String>) -> Result<(), LinkError> {
        result.map_err(LinkError::Snapshot)?;
        self.heard = now;
        self.phase = Phase::Streaming;
        self.applied = self.offset;
        // A diskless primary holds the stream back until it hears this.
        self.acknowledge(now);
        let early = std::mem::take(&mut self.early);
        if !early.is_empty() {
            self.on_stream(&early);
        }
        Ok(())
    }

    /// The stream was applied up to here, and is on this node's disk up to `durable`, if it keeps one.
    pub fn applied(&mut self, now: Millis, offset: Offset, durable: Option<Offset>) {
        self.has_news |= offset > self.applied || durable > self.durable;
        // WAITAOF asks only once, usually before the sync.
        self.is_awaited |= durable > self.durable;
        self.applied = self.applied.max(offset);
        self.durable = durable;
        // In no-loss mode, the primary's replies wait for each acknowledgement.
        let is_due =
            self.config.member.is_some() || !(0..ACK_GAP_MS).contains(&now.since(self.acked));
        if self.owes_acknowledgement() && is_due {
            self.report(now);
        }
    }

    /// Whether [`Link::applied`] will send an acknowledgement once [`ACK_GAP_MS`] have passed.
    #[must_use]
    pub fn owes_acknowledgement(&self) -> bool {
        self.is_larder && self.has_news
    }

    /// The primary asks for an acknowledgement (`REPLCONF GETACK *` in the stream).
    pub fn acknowledge(&mut self, now: Millis) {
        self.is_awaited = true;
        self.report(now);
    }

    /// Whether the primary may be waiting for one of the acknowledgements since the last call. Redis and Valkey get so few that
    /// each of them counts as awaited.
    pub fn take_urgency(&mut self) -> bool {
        std::mem::take(&mut self.is_awaited) || !self.is_larder
    }

    fn report(&mut self, now: Millis) {
        self.acked = now;
        self.has_news = false;
        let offset = self.applied.to_string();
        let mut words = vec!["REPLCONF", "ACK", &offset];
        let durable = self.durable.map(|offset| offset.to_string());
        if let Some(durable) = &durable {
            words.extend(["FACK", durable]);
        }
        self.send(&words);
    }

    /// Silence is borne so long from now on.
    pub fn set_timeout(&mut self, timeout_ms: i64) {
        self.config.timeout_ms = timeout_ms;
    }

    /// Time passes.
    ///
    /// # Errors
    /// `LinkError::Timeout` when the primary was silent for too long.
    pub fn tick(&mut self, now: Millis) -> Result<(), LinkError> {
        // The clock may have been set back: what lies ahead of it was just now.
        self.heard = self.heard.min(now);
        let silence = now.since(self.heard);
        if self.phase != Phase::Loading && silence > self.config.timeout_ms {
            return Err(LinkError::Timeout(silence));
        }
        if !(0..ACK_EVERY_MS).contains(&now.since(self.acked)) {
            match self.phase {
                Phase::Streaming => self.report(now),
                Phase::Loading => {
                    // An empty line keeps the primary from giving us up.
                    self.acked = now;
                    self.outputs.push_back(Output::Send(b"\n".to_vec()));
                }
                Phase::Connecting | Phase::Handshake | Phase::Waiting | Phase::Receiving => {}
            }
        }
        Ok(())
    }

    /// The time until [`Link::tick`] sends the next regular acknowledgement.
    #[must_use]
    pub fn until_acknowledgement(&self, now: Millis) -> std::time::Duration {
        let left = u64::try_from(ACK_EVERY_MS - now.since(self.acked));
        std::time::Duration::from_millis(left.unwrap_or(0))
    }

    /// A whole line, without its end, and what follows it. Bare newlines are signs of life: skipped.
    #[expect(clippy::type_complexity, reason = "a line and a rest, or neither")]
    fn take_line<'b>(&mut self, bytes: &'b [u8]) -> Result<Option<(Vec<u8>, &'b [u8])>, LinkError> {
        let mut bytes = bytes;
        loop {
            let Some(end) = memchr::memchr(b'\n', bytes) else {
                self.line.extend_from_slice(bytes);
                if self.line.len() > LINE_MAX {
                    return Err(LinkError::Protocol("a line without an end".to_owned()));
                }
                return Ok(None);
            };
            let (head, rest) = bytes.split_at_checked(end + 1).unwrap_or((bytes, &[]));
            self.line.extend_from_slice(head);
            bytes = rest;
            let mut line = std::mem::take(&mut self.line);
            while line.last().is_some_and(|byte| matches!(byte, b'\n' | b'\r')) {
                line.pop();
            }
            if line.len() > LINE_MAX {
                return Err(LinkError::Protocol("a line too long".to_owned()));
            }
            if !line.is_empty() {
                return Ok(Some((line, bytes)));
            }
            if bytes.is_empty() {
                return Ok(None);
            }
        }
    }

    fn on_line(&mut self, line: &[u8]) -> Result<(), LinkError> {
        let text = || String::from_utf8_lossy(line).into_owned();
        let is_error = line.first() == Some(&b'-');
        match self.asked.pop_front() {
            Some(Asked::Ping) => {
                // A primary that wants a password first may say so even to PING.
                let fine = !is_error
                    || [&b"-NOAUTH"[..], b"-NOPERM", b"-ERR operation not permitted"]
                        .iter()
                        .any(|prefix| line.starts_with(prefix));
                if !fine {
                    return Err(LinkError::NotReady(text()));
                }
                self.introduce();
                Ok(())
            }
            Some(Asked::Auth) if is_error => {
                // Tools look for these words.
                Err(LinkError::Refused(format!("Unable to AUTH to PRIMARY: {}", text())))
            }
            Some(Asked::Auth | Asked::Option) => Ok(()),
            Some(Asked::OwnKind) => {
                self.is_larder = !is_error;
                self.primary_holds_settings =
                    line.strip_prefix(b"+") == Some(Link::HOLDS_SETTINGS.as_bytes());
                match self.config.in_cluster {
                    true => self.ask(Asked::Description, &["REPLCONF", "larder-node", "1"]),
                    false => self.ask_for_sync(),
                }
                Ok(())
            }
            Some(Asked::Description | Asked::NodeId | Asked::KeyCount(_)) if is_not_ready(line) => {
                Err(LinkError::NotReady(text()))
            }
            Some(Asked::Description) => {
                match line.strip_prefix(b"+").and_then(PrimaryDescription::parse) {
                    Some(description) => self.identified(Source::Described(description)),
                    None => self.ask(Asked::NodeId, &["CLUSTER", "MYID"]),
                }
                Ok(())
            }
            Some(Asked::NodeId) if line.starts_with(b"$") => {
                self.asked.push_back(Asked::NodeIdText);
                Ok(())
            }
            Some(Asked::NodeId | Asked::NodeIdText) => {
                self.ask(Asked::KeyCount(NodeId::parse(line)), &["DBSIZE"]);
                Ok(())
            }
            Some(Asked::KeyCount(node)) => {
                let keys = line.strip_prefix(b":").and_then(number::parse_u64);
                self.identified(Source::Other { node, keys });
                Ok(())
            }
            Some(Asked::Psync) => self.on_sync_reply(line),
            Some(Asked::Announcement) => {
                let Some(feed) = SnapshotFeed::announced(line) else {
                    return Err(LinkError::Protocol(text()));
                };
                self.diskless = feed.is_diskless();
                self.feed = Some(feed);
                self.phase = Phase::Receiving;
                // An empty snapshot of known length ends at once.
                self.on_snapshot(&[]);
                Ok(())
            }
            None => Err(LinkError::Protocol(text())),
        }
    }

    /// What this replica is; one packet, answered in order.
    fn introduce(&mut self) {
        if let Some((user, password)) = self.config.auth.clone() {
            match user {
                Some(user) => self.ask(Asked::Auth, &["AUTH", &user, &password]),
                None => self.ask(Asked::Auth, &["AUTH", &password]),
            }
        }
        let port = self.config.listening_port.to_string();
        self.ask(Asked::Option, &["REPLCONF", "listening-port", &port]);
        if let Some(address) = self.config.announce_ip.clone() {
            self.ask(Asked::Option, &["REPLCONF", "ip-address", &address]);
        }
        self.ask(Asked::Option, &["REPLCONF", "capa", "eof", "capa", "psync2"]);
        let version = self.config.version.clone();
        self.ask(Asked::Option, &["REPLCONF", "version", &version]);
        if let Some((credentials, _)) = self.config.member.clone() {
            self.ask(Asked::Option, &["REPLCONF", "larder-member", &credentials]);
        }
        let mut words = vec!["REPLCONF", "larder", "1"];
        if self.config.is_never_promoted {
            words.extend(["capa", "never-promoted"]);
        }
        let node = self.config.node.map(|id| format!("node-{id}"));
        words.extend(node.iter().flat_map(|word| ["capa", word]));
        self.ask(Asked::OwnKind, &words);
    }

    fn identified(&mut self, source: Source) {
        self.outputs.push_back(Output::Source(source));
        self.ask_for_sync();
    }

    fn ask_for_sync(&mut self) {
        self.phase = Phase::Waiting;
        match self.config.position {
            Some(Position { id, offset }) => {
                let next = offset.plus(1).to_string();
                let words = ["PSYNC", id.as_str(), &next, "FAILOVER"];
                let count = if self.config.failover { 4 } else { 3 };
                self.ask(Asked::Psync, words.get(..count).unwrap_or(&words));
            }
            None => self.ask(Asked::Psync, &["PSYNC", "?", "-1"]),
        }
    }

    fn on_sync_reply(&mut self, line: &[u8]) -> Result<(), LinkError> {
        let text = || String::from_utf8_lossy(line).into_owned();
        let mut words = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
        let keeps_data = self.config.member.as_ref().is_some_and(|(_, may_copy)| !may_copy);
        match words.next().unwrap_or(&[]) {
            word if keeps_data && word != b"+CONTINUE" => return Err(LinkError::NotReady(text())),
            b"+FULLRESYNC" => {
                let id = words.next().and_then(ReplicationId::parse);
                let offset = words.next().and_then(Offset::parse);
                let (Some(id), Some(offset)) = (id, offset) else {
                    return Err(LinkError::Protocol(text()));
                };
                (self.offset, self.applied) = (offset, offset);
                self.outputs.push_back(Output::FullSync(Some(Position { id, offset })));
                self.asked.push_back(Asked::Announcement);
            }
            b"+CHANGES" if self.config.position.is_some() => {
                let id = words.next().and_then(ReplicationId::parse);
                let offset = words.next().and_then(Offset::parse);
                let (Some(id), Some(offset)) = (id, offset) else {
                    return Err(LinkError::Protocol(text()));
                };
                (self.offset, self.applied) = (offset, offset);
                self.outputs.push_back(Output::Changes(Position { id, offset }));
                self.asked.push_back(Asked::Announcement);
            }
            b"+CONTINUE" => {
                let Some(position) = self.config.position else {
                    return Err(LinkError::Protocol(text()));
                };
                let id = match words.next() {
                    Some(word) => {
                        ReplicationId::parse(word).ok_or_else(|| LinkError::Protocol(text()))?
                    }
                    None => position.id,
                };
                self.outputs.push_back(Output::Continue(id));
                self.phase = Phase::Streaming;
                if self.config.member.is_some() {
                    // The primary's replies wait for the first acknowledgement of its term.
                    self.acknowledge(self.heard);
                }
            }
            _ if is_not_ready(line) => return Err(LinkError::NotReady(text())),
            b"-NOAUTH" | b"-NOPERM" => return Err(LinkError::Refused(text())),
            word if word.first() == Some(&b'-') && self.config.failover => {
                return Err(LinkError::Refused(text()));
            }
            word if word.first() == Some(&b'-') => {
                // Before 2.8 there was only SYNC, which names no history.
                (self.offset, self.applied) = (Offset(0), Offset(0));
                self.outputs.push_back(Output::FullSync(None));
                self.ask(Asked::Announcement, &["SYNC"]);
            }
            _ => return Err(LinkError::Protocol(text())),
        }
        Ok(())
    }

    fn on_snapshot<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let Some(feed) = &mut self.feed else { return &[] };
        let mut part = Vec::with_capacity(bytes.len());
        let fed = feed.feed(bytes, &mut part);
        if !part.is_empty() {
            self.outputs.push_back(Output::Snapshot(part));
        }
        match fed {
            Fed::More => &[],
            Fed::End { rest } => {
                self.feed = None;
                self.phase = Phase::Loading;
                self.outputs.push_back(Output::SnapshotEnd);
                bytes.get(bytes.len() - rest.min(bytes.len())..).unwrap_or(&[])
            }
        }
    }

    fn on_stream(&mut self, bytes: &[u8]) {
        self.offset = self.offset.plus(bytes.len() as u64);
        self.outputs.push_back(Output::Stream(bytes.to_vec()));
    }

    fn ask(&mut self, asked: Asked, words: &[&str]) {
        self.asked.push_back(asked);
        self.send(words);
    }

    fn send(&mut self, words: &[&str]) {
        let mut bytes = Vec::new();
        larder_protocol::encode_command(&mut bytes, words);
        match self.outputs.back_mut() {
            Some(Output::Send(before)) => before.extend_from_slice(&bytes),
            _ => self.outputs.push_back(Output::Send(bytes)),
        }
    }
}

/// Whether a reply says that the server cannot serve a replica at the moment.
fn is_not_ready(line: &[u8]) -> bool {
    let code = line.split(|byte| *byte == b' ').next();
    matches!(code, Some(b"-NOMASTERLINK" | b"-LOADING" | b"-BUSY"))
}

#[cfg(test)]
#[path = "link_tests.rs"]
mod tests;
