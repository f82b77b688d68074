//! The thread `settings`: it drives the state machine of the crate `settings`, and does the I/O that the machine asks for.

use std::collections::{BTreeSet, VecDeque};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use larder_base::limits::MIB;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_cluster::membership::Event;
use larder_commands::{Args, CommandError};
use larder_engine::restrictions::Restriction;
use larder_protocol::reply::Reply;
use larder_settings::map::MAP_BYTES_MAX;
use larder_settings::{
    ChangeError, Edit, Host, Key, Machine, Map, Peer, Place, Secret, SecretError, Standing, Stored,
    Subject, Summary,
};

use super::peers::Peers;
use super::{BUSY, applying, changes};
use crate::blocking::Waiter;
use crate::config::rewrite::replace_file;
use crate::node::worker_messages::WorkerMessage;
use crate::server::held_settings::{
    Caller, Input, NO_SECRET, News, Request, State, databases, indexes,
};
use crate::server::{Server, shutdown};
use crate::system::clock::{now, uptime};
use crate::system::log::{notice, warning};
use crate::system::threads;
use crate::telemetry::change_log;

const TICK: Duration = Duration::from_millis(100);
const CHANGES_MAX: usize = 64;
const SECRET_BYTES_MIN: usize = 16;
const SECRET_BYTES_MAX: usize = 1024;

/// A change that waits.
enum Wanted {
    /// SETTINGS CHANGE, whose arguments are in the waiter.
    Settings(Caller),
    Index(Box<crate::search::rights::Proposal>),
}

/// The server as the state machine sees it.
struct Runtime {
    server: Arc<Server>,
    /// The clients whose changes wait, the oldest first.
    changes: VecDeque<(Wanted, Arc<Waiter>)>,
    /// The answer to the SETTINGS EXCHANGE that is being handled.
    answer: Option<Vec<u8>>,
    peers: Peers,
    /// The messages of this step for former primaries, whose addresses the machine knows.
    to_former: Vec<(u64, Vec<u8>)>,
    /// While the node loads its data at the start: the entries that must wait for the end of that.
    deferred: Option<BTreeSet<Key>>,
    /// The state that was logged last.
    standing: Option<Standing>,
    /// Set while the machine discards the settings of a removed node.
    is_resetting: bool,
}

/// Takes the first step, so that clients are let in only as far as the machine allows, and starts the thread.
///
/// # Errors
/// What to tell the operator.
pub fn start(server: &Arc<Server>) -> Result<(), String> {
    let mut nonce_key = [0; 32];
    getrandom::fill(&mut nonce_key)
        .map_err(|error| format!("The system gives no randomness: {error}"))?;
    let held = server.held_settings();
    let mut news = held.wait(Some(Duration::ZERO));
    let is_loading =
        server.node.engine.restrictions.has(Restriction::Loading) && !server.cluster.is_started();
    let mut peers = Peers::new(Arc::clone(server));
    let place = match news.view.take() {
        Some(view) => Place::Cluster(view),
        None if server.cluster.is_on() => peers.list_voters(),
        None => place_outside_cluster(server),
    };
    let mut machine = Machine::new(held.take_first(), place, held.policy(), nonce_key, clock());
    let server = Arc::clone(server);
    let mut runtime = Runtime {
        server,
        changes: VecDeque::new(),
        answer: None,
        peers,
        to_former: Vec::new(),
        deferred: is_loading.then(BTreeSet::new),
        standing: None,
        is_resetting: false,
    };
    runtime.step(&mut machine, news);
    let run = move || {
        while !runtime.server.node.is_stopping() {
            let is_busy = !machine.is_idle() || runtime.deferred.is_some();
            let news = runtime.server.held_settings().wait(is_busy.then_some(TICK));
            runtime.step(&mut machine, news);
        }
    };
    threads::spawn("settings", run)
        .map(drop)
        .map_err(|error| format!("No thread for the settings: {error}"))
}

/// `cluster-secret`, if it is set.
pub(super) fn configured_secret(server: &Server) -> Option<Secret> {
    Secret::new(server.node.config().cluster_secret.reveal().as_bytes())
}

/// A clock that never jumps.
fn clock() -> Millis {
    Millis(i64::try_from(uptime().as_millis()).unwrap_or(i64::MAX))
}

fn place_outside_cluster(server: &Server) -> Place {
    let mut digits = server.run_id.bytes();
    match &server.node.config().replicaof {
        Some((host, port)) => Place::Replica(format!("{host}:{port}")),
        None => Place::Primary(std::array::from_fn(|_| digits.next().unwrap_or(b'0'))),
    }
}

impl Runtime {
    fn step(&mut self, machine: &mut Machine, news: News) {
        let server = Arc::clone(&self.server);
        machine.configure(configured_secret(&server));
        let has_loaded =
            news.view.is_some() || !server.node.engine.restrictions.has(Restriction::Loading);
        if let Some(keys) = self.deferred.take_if(|_| has_loaded) {
            applying::apply(&server, &machine.stored().map.in_force(), keys, true);
        }
        if let Some(view) = news.view {
            machine.observe(Place::Cluster(view), clock());
        } else if !server.cluster.is_on() {
            let place = place_outside_cluster(&server);
            if !matches!(place, Place::Replica(_)) {
                self.peers.leave_primary();
            }
            machine.observe(place, clock());
        }
        if news.must_reset {
            self.is_resetting = true;
            machine.reset(self);
            self.is_resetting = false;
            if server.node.engine.restrictions.has_any([Restriction::Unsharded]) {
                // The requests of the last clients still need the list.
                shutdown::await_drain(&server);
                databases::discard(&server);
            }
        }
        machine.advance(self, clock());
        if let Some(input) = news.input {
            match input {
                Input::Message(from, message) => machine.receive(self, from, &message),
                Input::PrimaryUnsupported => machine.primary_is_unsupported(),
                Input::PrimaryHolds(holds) => machine.primary_holds_settings(self, holds),
                Input::PrimaryDown => machine.primary_is_down(),
                Input::FormerPrimaryDown(number) => machine.former_primary_is_down(self, number),
                Input::FetchedSecret(secret) => machine.take_fetched_secret(self, secret),
                Input::Request(request, waiter) => self.handle(machine, request, waiter),
            }
            machine.advance(self, clock());
        }
        for (number, message) in self.to_former.drain(..) {
            if let Some(address) = machine.former_primary(number) {
                self.peers.send_to_former(number, address, message);
            }
        }
        self.publish_secret(machine.stored());
        let (held, access) = (server.held_settings(), machine.access());
        if held.set_access(&server.node.engine.restrictions, access, machine.is_starting()) {
            // Wakes the workers, whose clients may have waited.
            server.refresh_pause();
            self.log_standing(access.standing);
        }
        if server.node.engine.restrictions.set(Restriction::Unelectable, !access.is_electable) {
            server.node.exclusively_unless(&server.node.stopping, |_| server.configure_cluster());
        }
    }

    fn log_standing(&mut self, standing: Standing) {
        match (self.standing.replace(standing), standing) {
            (Some(before), _) if before == standing => {}
            (_, Standing::Comparing) => {
                notice("Clients wait while this node compares its settings")
            }
            (_, Standing::Unconfirmed) => warning(
                "No majority or primary answers, so this node goes by its stored users and options, which may be outdated",
            ),
            (_, Standing::Diverged) => warning(
                "A replica holds settings that its primary lacks. Both keep theirs until 'larder cluster settings keep' chooses",
            ),
            (_, Standing::NoSecret) => warning(NO_SECRET),
            (
                Some(
                    Standing::Comparing
                    | Standing::NoSecret
                    | Standing::Unconfirmed
                    | Standing::Diverged,
                ),
                _,
            ) => {
                notice("The settings are compared, and clients are served");
            }
            _ => {}
        }
    }

    fn handle(&mut self, machine: &mut Machine, request: Request, waiter: Arc<Waiter>) {
        let argument = waiter.args.get(2).map_or(&[][..], Vec::as_slice);
        match request {
            Request::Change(_) | Request::Index(_) if self.changes.len() >= CHANGES_MAX => {
                self.refuse(&waiter, BUSY);
            }
            Request::Change(caller) => {
                self.changes.push_back((Wanted::Settings(caller), waiter));
                machine.request_change(Subject::Administration, clock());
            }
            Request::Index(change) => {
                self.changes.push_back((Wanted::Index(change), waiter));
                machine.request_change(Subject::Indexes, clock());
            }
            Request::Secret(caller) => {
                let result = self.set_secret(machine, argument, waiter.args.len() > 3);
                self.conclude(&waiter, &caller, "set the cluster's secret", result);
            }
            Request::Dump => {
                let given = waiter.args.get(3).and_then(|text| Secret::new(text));
                let secret = given
                    .or_else(|| configured_secret(&self.server))
                    .or_else(|| machine.stored().secret.clone());
                let map = if argument.is_empty() {
                    machine.stored().map.clone()
                } else {
                    machine.renewed_map()
                };
                self.reply(&waiter, |reply| {
                    reply.bulk(&Stored { secret, map, ..Stored::default() }.encode())
                });
            }
            Request::Restore(caller) => {
                let result = self.restore(machine, argument);
                self.conclude(&waiter, &caller, "replaced all settings", result);
            }
            Request::Exchange => {
                machine.receive(self, Peer::Client, argument);
                match self.answer.take() {
                    Some(answer) => self.reply(&waiter, |reply| reply.bulk(&answer)),
                    None => self.refuse(
                        &waiter,
                        "TRYAGAIN The message belongs to no exchange that this node can answer",
                    ),
                }
            }
        }
    }

    fn set_secret(
        &mut self,
        machine: &mut Machine,
        text: &[u8],
        replaces: bool,
    ) -> Result<(), String> {
        let is_usable = |secret: &Secret| {
            // With REPLACE a tool passes on the secret that the other nodes have configured, however short.
            ((replaces || text.len() >= SECRET_BYTES_MIN) && text.len() <= SECRET_BYTES_MAX)
                || configured_secret(&self.server).as_ref() == Some(secret)
        };
        let secret = Secret::new(text).filter(is_usable).ok_or_else(|| {
            format!("ERR A secret needs {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} bytes. Use a long random text")
        })?;
        machine.set_secret(self, secret, replaces).map_err(|error| match error {
            SecretError::Configured => {
                "SECRETDIFFERS This node's cluster-secret is another one. Change its configuration"
                    .to_owned()
            }
            SecretError::Stored => {
                "SECRETDIFFERS This node has stored another secret. REPLACE overwrites it"
                    .to_owned()
            }
            SecretError::Disk(reason) => format!("IOERR {reason}"),
        })
    }

    fn refuse(&self, waiter: &Waiter, error: &str) {
        self.server.count_error(error);
        self.reply(waiter, |reply| reply.error(error));
    }

    fn reply(&self, waiter: &Waiter, write: impl FnOnce(&mut Reply<'_>)) {
        if waiter.end() {
            let mut out = Vec::new();
            write(&mut Reply::new(&mut out, waiter.version));
            let address = waiter.address;
            self.server
                .node
                .post(address.worker, WorkerMessage::Served(address.token, out.into(), None));
            self.server.node.wake_all();
        }
    }

    fn restore(&mut self, machine: &mut Machine, payload: &[u8]) -> Result<(), String> {
        let stored = Stored::decode(payload)
            .map_err(|error| format!("ERR The payload is refused: {error}"))?;
        machine.restore(self, stored.map, stored.secret).map_err(|reason| format!("IOERR {reason}"))
    }

    /// Answers a request that changes only this node.
    fn conclude(&self, waiter: &Waiter, caller: &Caller, action: &str, result: Result<(), String>) {
        match result {
            Ok(()) => {
                change_log::record(&caller.actor, action);
                self.reply(waiter, |reply| reply.ok());
            }
            Err(error) => self.refuse(waiter, &error),
        }
    }

    /// The map is published when it is applied.
    fn publish_secret(&self, stored: &Stored) {
        let held = self.server.held_settings();
        if held.state().stored.secret != stored.secret {
            let mut state = State::clone(&held.state());
            state.stored.secret.clone_from(&stored.secret);
            held.set_state(state);
        }
    }
}

impl Host for Runtime {
    fn store(&mut self, stored: &Stored) -> Result<(), String> {
        let held = self.server.held_settings();
        let path = &held.origins().path;
        make_private(path).and_then(|()| replace_file(path, |_| Ok(stored.encode()))).map_err(
            |error| {
                format!(
                    "Cannot write the settings file {}: {error}. Check the folder that 'dir' names",
                    path.display()
                )
            },
        )?;
        self.publish_secret(stored);
        Ok(())
    }

    fn apply(&mut self, map: &Map, is_first: bool) {
        let (map, before) = (map.in_force(), self.server.held_settings().state());
        let mut keys: BTreeSet<Key> = map.differences(&before.stored.map).cloned().collect();
        if let Some(deferred) = &mut self.deferred {
            deferred.extend(keys.iter().filter(|key| !applying::concerns_logins(key)).cloned());
            keys.retain(applying::concerns_logins);
        }
        if self.is_resetting && !keys.is_empty() {
            // Clients reconnect after a closed connection, but not after NOPERM or WRONGPASS.
            shutdown::await_drain(&self.server);
        }
        applying::apply(&self.server, &map, keys, is_first);
    }

    fn announce(&mut self, summary: Summary, is_urgent: bool) {
        self.server.cluster.tell(Event::AnnounceSettings { summary: summary.encode(), is_urgent });
    }

    fn send(&mut self, to: Peer, bytes: Vec<u8>) {
        match to {
            Peer::Member(name) => {
                let Some(to) = NodeId::parse(&name) else {
                    unreachable!("the bus has named this member")
                };
                self.server.cluster.tell(Event::SendSettings { to, bytes });
            }
            Peer::Primary => self.peers.send_to_primary(bytes),
            Peer::Listed(_) => self.peers.send_to_listed(to, bytes),
            Peer::Former(number) => self.to_former.push((number, bytes)),
            Peer::Client => self.answer = Some(bytes),
        }
    }

    fn fetch_secret(&mut self, from: Peer) {
        self.peers.fetch_secret(from);
    }

    fn return_secret(&mut self, secret: &Secret) {
        self.peers.return_secret(secret);
    }

    fn prepare(&mut self, map: &Map) -> Option<Vec<Edit>> {
        let (wanted, waiter) = self.changes.front()?;
        let words: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
        let args = Args::new(&words);
        let edits = match wanted {
            Wanted::Index(change) => indexes::edits(map, change),
            // The first round may have brought the deletion of the caller's own user.
            Wanted::Settings(caller) => match self.server.users.all().find(&caller.user) {
                Some(_) => changes::plan(&self.server, &map.in_force(), args, caller)
                    .map(|plan| plan.edits),
                None => Err(CommandError::text("NOPERM The user has been deleted")),
            },
        };
        match edits {
            Ok(edits) => Some(edits),
            Err(error) => {
                self.refuse(waiter, &String::from_utf8_lossy(error.as_bytes()));
                self.changes.pop_front();
                None
            }
        }
    }

    fn finish(&mut self, result: Result<(), ChangeError>) {
        let Some((wanted, waiter)) = self.changes.pop_front() else { return };
        let digest = self.server.held_settings().state().stored.map.digest().to_string();
        if let (Wanted::Settings(caller), Ok(()) | Err(ChangeError::Uncertain)) = (&wanted, &result)
        {
            let words: Vec<&[u8]> = waiter.args.iter().map(Vec::as_slice).collect();
            for change in changes::parse(Args::new(&words)).iter().flatten() {
                change_log::record(&caller.actor, &change.describe());
                self.server.note_event(change.event().by(caller.cause.clone()));
            }
        }
        match (wanted, result) {
            (Wanted::Settings(_), Ok(())) => {
                self.reply(&waiter, |reply| reply.bulk(digest.as_bytes()));
            }
            (Wanted::Index(_), Ok(())) => self.reply(&waiter, |reply| reply.ok()),
            (Wanted::Index(_), Err(ChangeError::Unsupported(name))) => {
                self.refuse(&waiter, &indexes::unsupported(&name));
            }
            (_, Err(error)) => self.refuse(&waiter, &explain(&error)),
        }
    }

    fn warn(&mut self, line: &str) {
        warning(line);
    }

    fn wall_clock(&self) -> i64 {
        now().0
    }
}

/// A new file takes over the mode of the old one, which an operator may have copied here with a wider mode.
fn make_private(path: &Path) -> std::io::Result<()> {
    match std::fs::metadata(path) {
        Ok(found) if found.permissions().mode() & 0o777 != 0o600 => {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The reply to a change that has failed.
pub(super) fn explain(error: &ChangeError) -> String {
    match error {
        ChangeError::NoSecret => "NOSECRET This node has no secret. Set cluster-secret on all nodes, or give them one with \
                                  SETTINGS SECRET"
            .to_owned(),
        ChangeError::Unsupported(name) => format!(
            "MIXED The node {} is Redis or Valkey, and cannot hold settings. Change each node by itself",
            name.escape_ascii()
        ),
        ChangeError::Replica => "READONLY A replica follows the settings of its primary. Change them there".to_owned(),
        ChangeError::Diverged => "DIVERGED A replica holds settings that this primary lacks. Choose between them with \
                                  'larder cluster settings keep'"
            .to_owned(),
        ChangeError::NoVoters => "NOQUORUM The cluster has no slots yet. Create it first".to_owned(),
        ChangeError::NoMajority => "NOQUORUM The majority of the keepers or primaries did not answer, or has another \
                                    secret. Nothing has changed"
            .to_owned(),
        ChangeError::TooLarge => format!("ERR The settings may take {} MiB at most", MAP_BYTES_MAX / MIB),
        ChangeError::Disk(reason) => format!("IOERR {reason}"),
        ChangeError::Uncertain => "UNCERTAIN This node has stored the change, but the majority has not confirmed it. It may \
                                   still spread. Repeat it when the nodes are back"
            .to_owned(),
    }
}
