//! Opens the bus: for good once the data is loaded, and during the load if this node is needed as a voter.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use larder_base::time::Millis;
use larder_cluster::membership::{Core, DataReport, Event, Start};
use larder_config::Config;
use larder_engine::restrictions::Restriction;
use larder_net::{Interest, Listener, Mailbox, Reactor, Token};

use super::{Bus, LISTENERS_MAX};
use crate::cluster::conf_file::ConfFile;
use crate::cluster::host::ClusterHost;
use crate::cluster::moves::Moves;
use crate::cluster::next_table::NextTable;
use crate::cluster::reporting::report;
use crate::cluster::resolver::Resolver;
use crate::cluster::settings::{port, priority_warning, settings};
use crate::cluster::{disk, held_settings, no_loss};
use crate::system::log::{notice, warning};
use crate::system::threads;

/// The bus of a node that votes while it loads. Its thread returns the listeners, unless it had to close them.
pub struct Voter(JoinHandle<Vec<Listener>>);

/// Lets this node vote until [`start`], if nodes.conf allows that. Whatever fails here fails there again, and is reported then.
pub fn start_voter(server: &Arc<dyn ClusterHost>) -> Option<Voter> {
    let (config, cluster) = (server.node().config(), server.cluster());
    let path = Some(PathBuf::from(&config.cluster_config_file)).filter(|path| path.exists())?;
    let (conf, nodes_conf) = ConfFile::open(path).ok()?;
    let start =
        Start { nodes_conf, data: DataReport::while_loading(false), ..random_start().ok()? };
    let core = Core::while_loading(settings(&config), start, cluster.clock())?;
    let bus = Bus { is_voter: true, ..Bus::open(server, conf, listen(&config).ok()?).ok()? };
    *cluster.voter.lock() = Some(core);
    notice("This node votes in its cluster while it loads its data");
    threads::spawn("cluster", move || bus.vote()).ok().map(Voter)
}

/// Opens the bus and starts its thread, which ends with the server. The data is loaded, and no client is served yet.
///
/// # Errors
/// What to tell the operator.
pub fn start(
    server: &Arc<dyn ClusterHost>,
    voter: Option<Voter>,
) -> Result<JoinHandle<()>, String> {
    let (config, cluster) = (server.node().config(), server.cluster());
    // The port stays open in between, because a refusal would look like a crash.
    let mut listeners = Vec::new();
    if let Some(Voter(thread)) = voter {
        cluster.has_loaded.store(true, Ordering::Release);
        listeners = thread.join().map_err(|_| "The cluster bus panicked")?;
    }
    let (conf, text) = ConfFile::open(PathBuf::from(&config.cluster_config_file))?;
    let listeners = if listeners.is_empty() { listen(&config)? } else { listeners };
    let mut bus = Bus::open(server, conf, listeners)?;
    let mut data = report(&**server);
    data.loaded.take_if(|_| no_loss::has_lost_its_aof(&**server, text.as_deref()));
    let start = Start { nodes_conf: text, data, ..random_start()? };
    if let Some(text) = priority_warning(&config) {
        warning(&text);
    }
    let mut settings = settings(&config);
    settings.replica_no_failover |= server.engine().restrictions.has(Restriction::Unelectable);
    let mut core = Core::new(settings, start, cluster.clock()).map_err(|error| {
        format!(
            "Unrecoverable error: corrupted cluster config file {}: {error}",
            config.cluster_config_file
        )
    })?;
    core.number_messages(server.node().messages.lock().last_own());
    server.node().expect_proxies();
    let summary = server.first_settings_summary().encode();
    core.handle(cluster.clock(), Event::AnnounceSettings { summary, is_urgent: false });
    // A client that asks before the first turn is told what the node knows already.
    *cluster.core.lock() = Some(core);
    let _ = cluster.inbox.set(Mailbox::new(bus.reactor.waker()));
    bus.obey();
    held_settings::observe(&**server);
    notice(&format!("The cluster bus listens on port {}", port(&config)?));
    threads::spawn("cluster", move || bus.run())
        .map_err(|error| format!("No thread for the cluster: {error}"))
}

fn listen(config: &Config) -> Result<Vec<Listener>, String> {
    let (port, mut listeners) = (port(config)?, Vec::new());
    for host in &config.bind {
        let (optional, host) = match host.strip_prefix('-') {
            Some(host) => (true, host),
            None => (false, host.as_str()),
        };
        match Listener::tcp(host, port, config.tcp_backlog) {
            Ok(listener) => listeners.push(listener),
            Err(error) if optional && error.kind() != io::ErrorKind::AddrInUse => {}
            Err(error) if larder_net::lacks_protocol(&error) => {}
            Err(error) => {
                return Err(format!(
                    "Could not listen on {host} port {port}, the cluster bus: {error}"
                ));
            }
        }
    }
    Ok(listeners)
}

fn random_start() -> Result<Start, String> {
    let mut nonce_key = [0; 32];
    let seed = getrandom::fill(&mut nonce_key).and_then(|()| getrandom::u64());
    let seed = seed.map_err(|error| format!("The system gives no randomness: {error}"))?;
    Ok(Start { seed, nonce_key, ..Start::default() })
}

impl Bus {
    /// Also starts the thread that writes nodes.conf.
    fn open(
        server: &Arc<dyn ClusterHost>,
        conf: ConfFile,
        listeners: Vec<Listener>,
    ) -> Result<Bus, String> {
        let config = server.node().config();
        let reactor = Reactor::new().map_err(|error| format!("No event loop: {error}"))?;
        for (token, listener) in (0..).zip(&listeners) {
            reactor
                .register(listener, Token(token), Interest::Read)
                .map_err(|error| format!("Cannot watch the cluster bus: {error}"))?;
        }
        let saver = server.cluster().saver.start(conf, PathBuf::from(&config.cluster_config_file));
        Ok(Bus {
            server: Arc::clone(server),
            is_voter: false,
            resolver: Resolver::new(reactor.waker()),
            rejected: HashSet::new(),
            reactor,
            listeners,
            links: HashMap::new(),
            tokens: HashMap::new(),
            next_token: LISTENERS_MAX,
            saver: saver.map_err(|error| format!("No thread for the cluster: {error}"))?,
            is_saving: false,
            waiters: HashMap::new(),
            next_ticket: 0,
            moves: Moves::default(),
            queue_max: config.cluster_link_sendbuf_limit,
            events: Vec::new(),
            buffer: vec![0; 64 * 1024],
            left: Vec::new(),
            gathering: HashSet::new(),
            refused: None,
            is_unsaved: false,
            next_table: NextTable::default(),
            ticked_offset: 0,
        })
    }

    /// Runs the core of a loading node. It ends like a process that crashes: what it has promised is on disk, and nothing else is kept.
    fn vote(mut self) -> Vec<Listener> {
        /// The end of the load is noticed within this time.
        const LOOK_MS: i64 = 20;
        let (server, mut happened) = (Arc::clone(&self.server), Vec::new());
        let cluster = server.cluster();
        let has_stopped = || cluster.voter.lock().as_ref().is_none_or(Core::has_stopped_voting);
        while !self.is_ending() && !has_stopped() {
            self.obey();
            let next = cluster.voter.lock().as_ref().map_or(Millis(0), Core::next_tick);
            let wait = if self.left.is_empty() { next.since(cluster.clock()) } else { 0 };
            self.poll(Duration::from_millis(wait.clamp(0, LOOK_MS).unsigned_abs()), &mut happened);
            for attempt in self.resolver.take_resolved(&mut self.events) {
                self.connect(attempt);
            }
            self.serve_links(&mut happened);
            if cluster.clock() >= next {
                self.close_silent();
                self.tell(Event::Data(DataReport::while_loading(disk::cannot_save(&*server))));
                self.tell(Event::Tick);
            }
        }
        if has_stopped() {
            notice("This node has another role now, and votes again when its data is loaded");
            self.listeners.clear();
        }
        self.tokens.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.close(id));
        *cluster.voter.lock() = None;
        cluster.saver.end();
        assert!(self.saver.join().is_ok(), "the thread that saves nodes.conf has panicked");
        self.listeners
    }
}
