//! From arguments and configuration file to a running server: reads them, opens the listeners, starts
//! the workers, says what it does, and waits for the end.

pub mod deletions;
mod features;
pub mod launcher;
pub mod memcached;
mod plain_members;
pub mod rehearsal;
mod timer;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use larder_engine::restrictions::Restriction;
use larder_net::{Mailbox, Reactor, TlsConfig};
use larder_persist::folder::Load;

use self::memcached::AsMemcached;
use self::timer::Timer;
use crate::cluster;
use crate::config::{Config, RawConfig, Supervision};
use crate::control::{settings, table};
use crate::durability::leftovers::{self, warn_unless_writable};
use crate::durability::{aof, aof_load, data_folder, save};
use crate::node::Node;
use crate::node::certificates;
use crate::node::listening::{self, BoundListeners};
use crate::node::memory::MemoryProbe;
use crate::node::worker_messages::WorkerHandle;
use crate::regions;
use crate::replication::lifecycle;
use crate::server::validation::{self, without_tls};
use crate::server::{Server, acl_file, held_settings, liveness, protected_mode, shutdown};
use crate::system::clock;
use crate::system::delays::{Passing, stretch};
use crate::system::descriptors::clients_possible;
use crate::system::log::{notice, warning};
use crate::system::supervisor::Supervisor;
use crate::system::threads;
use crate::system::{arguments, daemon, memory_limit};
use crate::worker::Worker;
use crate::worker::own_appends::Bench;

/// Why a server has not started, or has failed later.
pub enum StartError {
    /// Another program listens on one of its ports. A supervisor that tried again would take the port when that program restarts.
    PortTaken(String),
    /// Any other reason.
    Other(String),
}

impl From<String> for StartError {
    fn from(reason: String) -> StartError {
        StartError::Other(reason)
    }
}

/// Runs a server until it is told to end. Only `larder memcached` passes `memcached`.
///
/// # Errors
/// A text that says what could not be opened.
pub fn serve(
    raw: &RawConfig,
    memory: MemoryProbe,
    mut memcached: Option<AsMemcached>,
) -> Result<(), StartError> {
    let (config, _) = validation::parse(raw, &table::registry(&[]), table::catalog())?;
    let supervisor = Supervisor::find(config.supervised);
    // A supervised server stays where the supervisor sees it, as in Redis.
    let background = config.daemonize && supervisor == Supervisor::Nobody;
    if background {
        if !daemon::is_here() {
            return Ok(daemon::start(&raw.input)?);
        }
        daemon::leave_terminal();
    }
    let hidden = arguments::blot_out(&raw.secret_arguments());
    // From there the paths of log, socket and pidfile go, too.
    std::env::set_current_dir(&config.dir)
        .map_err(|error| format!("Can't chdir to '{}': {error}", config.dir))?;
    // A client that asks for the folder, or a start from a rewritten file, may be somewhere else.
    let here = std::env::current_dir().ok();
    let config = match here.as_deref().and_then(Path::to_str) {
        Some(dir) => config.with_dir(dir),
        None => config,
    };
    if let Some(memcached) = &mut memcached {
        memcached.give_up_root(&config)?;
    }
    begin_log(raw, &config)?;
    if let Err(error) = hidden {
        warning(&format!(
            "WARNING: ps shows the password among the arguments to everybody: {error}"
        ));
    }
    // The log is all that is read of a server in the background.
    let bus = cluster::settings::port(&config).ok().filter(|_| config.cluster_enabled);
    if let Some(reason) = listening::find_taken_port(&config, bus) {
        warning(&reason);
        return Err(StartError::PortTaken(reason));
    }
    crate::system::log::start_writer()
        .map_err(|error| format!("No thread for the log: {error}"))?;
    let result = run(raw, config, memory, supervisor, background, memcached);
    if let Err(StartError::PortTaken(reason) | StartError::Other(reason)) = &result {
        warning(reason);
    }
    crate::system::log::flush();
    result
}

/// The same from the moment on when there is a log.
fn run(
    raw: &RawConfig,
    config: Config,
    memory: MemoryProbe,
    supervisor: Supervisor,
    background: bool,
    mut memcached: Option<AsMemcached>,
) -> Result<(), StartError> {
    let tls = memcached.as_mut().and_then(AsMemcached::take_certificates);
    let stored = held_settings::start::read(raw, config)?;
    let (server, reactors) = open(raw, stored.config(), memory, tls)?;
    acl_file::load_at_start(&server, raw, stored.files())?;
    stored.install(&server);
    let pid_file = PidFile::write(server.node.config().pidfile.clone(), background);
    settle(&server.node, supervisor);
    if !memcached.as_ref().is_some_and(AsMemcached::is_pure_cache) {
        leftovers::remove(Path::new("."), &server.node.config().dbfilename);
        warn_unless_writable(&server.node.config().dir);
        server.durability.last_backup.load(&server.node.config().dbfilename);
        server.durability.incomplete.load(&server.node.config().dbfilename);
    }
    let snapshot_limit = server.node.budget.limit.load(Ordering::Relaxed) as u64;
    if let Some(advice) = memory_limit::advice(server.node.config().maxmemory, snapshot_limit) {
        warning(&advice);
    }
    save::start(&(Arc::clone(&server) as _))
        .map_err(|error| format!("No thread to save: {error}"))?;
    crate::tier::start(&server)?;
    // The first figure is `used_memory_startup`, which must not include data.
    server.note_memory();
    let mut features = features::Features::new();
    features
        .start_used(&server)
        .map_err(|error| format!("No thread to tend the memory: {error}"))?;
    server.durability.load_progress.begin(0);
    server.node.engine.restrictions.set(Restriction::Loading, true);
    lifecycle::prepare(&*server);
    let mut timer =
        Timer::new(&server).map_err(|error| format!("Cannot watch for signals: {error}"))?;
    if let Some(memcached) = &memcached {
        memcached.watch_signals(&timer.signalled)?;
    }
    crate::http::start(&server)?;
    notice(&format!("PID: {} - Server initialized", std::process::id()));
    if background {
        daemon::tell_starter();
    }
    let mut workers = Workers { idle: reactors, running: Vec::new(), benches: Vec::new() };
    let mut voter = None;
    let has_loaded =
        load_unless_ended(&server, &timer.signalled, (&mut workers, &mut voter), supervisor)?;
    let mut bus = None;
    if has_loaded {
        crate::http::history::skip_replay(&server);
        regions::begin(&*server)?;
        // Before `lifecycle::begin` ends the loading state: a node that answers PING must know its cluster.
        bus = server
            .cluster
            .is_on()
            .then(|| cluster::bus::start(&(Arc::clone(&server) as _), voter))
            .transpose()?;

        data_folder::restart::begin(&*server);
        lifecycle::begin(&(Arc::clone(&server) as _))
            .map_err(|error| format!("No thread to follow a primary: {error}"))?;
        workers.start(&server)?;
        liveness::start(&server, supervisor)
            .map_err(|error| format!("No thread to probe the workers: {error}"))?;
        shutdown::review_drain(&server);
        announce(&server);
        crate::startup::launcher::start_reports(&server)?;
        keep_running(&server, &mut timer, &workers, supervisor, memcached, features);
    }
    supervisor.stopping();
    workers.join()?;
    if has_loaded {
        keep_data(&server);
    }
    // Its last act is to write nodes.conf.
    if bus.is_some_and(|bus| bus.join().is_err()) {
        return Err("The cluster bus panicked".to_owned().into());
    }
    cluster::no_loss::note_orderly_end(&*server);
    if let Some(Err(error)) = server.tier.get().map(|tier| tier.folder.clear()) {
        warning(&format!("The files of the storage tier were not deleted: {error}"));
    }
    drop(pid_file);
    notice("Larder is now ready to exit, bye bye...");
    // Tools take the closed port for the end, and then read the log.
    crate::system::log::flush();
    server.listeners.close();
    // The system takes all memory at once; giving back every record by itself would take seconds.
    std::mem::forget(server);
    Ok(())
}

fn begin_log(raw: &RawConfig, config: &Config) -> Result<(), String> {
    if let Some(path) = &config.logfile {
        crate::system::log::open(path)
            .map_err(|error| format!("Can't open the log file {path}: {error}"))?;
    }
    crate::system::log::set_level(config.loglevel.into());
    crate::system::log::set_form(config.log_format, config.log_time);
    crate::system::log::set_role(config.replicaof.is_some());
    let version = env!("CARGO_PKG_VERSION");
    notice(&format!("Larder {version} is starting, PID {}", std::process::id()));
    for line in raw.notices().into_iter().chain(config.notices()) {
        notice(&line);
    }
    Ok(())
}

/// The server with its listeners, and the event loops that its workers are to run. `tls` has certificates that are read
/// already.
fn open(
    raw: &RawConfig,
    mut config: Config,
    memory: MemoryProbe,
    tls: Option<TlsConfig>,
) -> Result<(Arc<Server>, Vec<Reactor>), StartError> {
    validation::check_options(&config)?;
    let count = worker_count(&config);
    lower_maxclients(&mut config, count);
    let stamps = certificates::stamps(&config);
    let tls = match tls {
        Some(tls) => Some(tls),
        None => certificates::read(&config).map_err(|reason| without_tls(&reason))?,
    };
    if let Some(tls) = tls.as_ref().filter(|_| config.cluster_enabled && config.tls_cluster) {
        plain_members::require_none(&config, tls)?;
    }
    let listeners = BoundListeners::open(&config, tls.as_ref())?;
    let (mut reactors, mut workers) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let reactor = Reactor::new().map_err(|error| format!("No event loop: {error}"))?;
        workers.push(WorkerHandle::new(Mailbox::new(reactor.waker())));
        reactors.push(reactor);
    }
    let seed = [random()?, random()?];
    let commands = table::command_set(&config.renamed_commands);
    let server = Server::new(config, raw.clone(), commands, listeners, workers, memory, seed);
    server.node.certificates.set(&mut server.node.certificates.hold(), stamps, tls);
    if server.cluster.is_on() {
        server.node.connected.count_from(larder_forward::clients::first_id(random()?));
    }
    Ok((server.share(), reactors))
}

fn worker_count(config: &Config) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    if config.workers == 0 { cores } else { config.workers }
}

/// Gives the process the memory and the score that are configured.
fn settle(node: &Node, supervisor: Supervisor) {
    let config = node.config();
    if config.huge_pages {
        (node.memory.pause_huge)(crate::node::reclaiming::is_small(&config));
        (node.memory.make_huge)();
    }
    if let Err(error) = node.oom_score.apply(&config) {
        warning(&format!("Unable to write oom_score_adj: {error}"));
    }
    match config.supervised {
        Supervision::Systemd if supervisor == Supervisor::Nobody => {
            warning("WARNING: supervised by systemd, but NOTIFY_SOCKET is not in the environment");
        }
        Supervision::Upstart => warning("WARNING: upstart is not told that the server is ready"),
        Supervision::Systemd | Supervision::Auto | Supervision::No => {}
    }
}

/// The worker threads. Until they run, new connections wait in the listen queue.
struct Workers {
    idle: Vec<Reactor>,
    running: Vec<JoinHandle<io::Result<()>>>,
    benches: Vec<Arc<Bench>>,
}

impl Workers {
    /// Waits until all have ended.
    fn join(self) -> Result<(), String> {
        self.running.into_iter().try_for_each(|worker| match worker.join() {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(format!("A worker's event loop broke: {error}")),
            Err(_) => Err("A worker panicked".to_owned()),
        })
    }

    /// Starts them, unless they run already.
    fn start(&mut self, server: &Arc<Server>) -> Result<(), String> {
        // Logins depend on the settings, also during a load.
        if !self.idle.is_empty() {
            settings::runtime::start(server)?;
        }
        for (number, reactor) in self.idle.drain(..).enumerate() {
            let worker = Box::new(Worker::new(Arc::clone(server), number, reactor, random()?));
            let (server, bench) = (Arc::clone(server), Arc::<Bench>::default());
            self.benches.push(Arc::clone(&bench));
            let thread = std::thread::Builder::new().name(format!("worker-{number}"));
            let thread = thread.spawn(move || {
                let result = worker.run(&bench);
                // One worker that breaks ends the server: half a server answers half its clients.
                server.node.stop();
                result
            });
            self.running.push(thread.map_err(|error| format!("No thread for a worker: {error}"))?);
        }
        Ok(())
    }
}

/// What has changed goes to the replicas and to the disk, once nobody changes anything any more.
fn keep_data(server: &Arc<Server>) {
    lifecycle::finish(&**server);
    server.durability.aof.end(&**server);
    if server.durability.saves.is_wanted_at_end()
        && let Err(error) = save::save_at_end(&**server)
    {
        warning(&format!("The data was not saved: {error}"));
    }
    // One in the background would leave what it has written behind.
    server.durability.saves.give_up_running(save::GIVING_UP_MAX);
    lifecycle::note_needs_sync(&**server);
}

/// What is due from time to time, until the end.
fn keep_running(
    server: &Arc<Server>,
    timer: &mut Timer,
    workers: &Workers,
    supervisor: Supervisor,
    mut memcached: Option<AsMemcached>,
    mut features: features::Features,
) {
    /// A little less than a second, so that each second has one such round at any pace.
    const SLOW_ROUND: Duration = Duration::from_millis(950);
    let (mut rounds, mut slow_round_at) = (0u32, clock::Instant::now());
    let mut shown = None;
    let mut unaware = Some(supervisor);
    let mut charts = crate::http::history::Recorder::start(server);
    while !server.node.stopping.load(Ordering::Acquire) {
        // A supervisor would kill a node that waits for its secret, and so keep the operator from bringing it.
        if let Some(supervisor) =
            unaware.take_if(|_| server.held_settings().access().accepts_logins)
        {
            supervisor.ready();
        }
        rounds = rounds.wrapping_add(1);
        if slow_round_at.elapsed() >= SLOW_ROUND {
            slow_round_at = clock::Instant::now();
            report_work(server, supervisor, &mut shown);
            save::tick(&**server);
            server.review_readers();
            server.node.review_spare_memory();
            data_folder::tick(&**server);
            server.node.key_stats.tick(crate::system::clock::Instant::now());
            server.node.engine.keyspace.history().review(crate::system::clock::now());
            server.busy_clients.tick(crate::system::clock::now());
            if server.replication.kept.load(Ordering::Acquire) {
                server.node.keep_backlog(&server.node.config());
            }
            server.node.certificates.look(&server.node.config(), &server.listeners);
        }
        if let Err(error) = features.start_used(server)
            && rounds.is_multiple_of(100)
        {
            warning(&format!("A background thread cannot be started: {error}"));
        }
        lifecycle::tick(&**server);
        data_folder::restart::tick(&**server, server.cluster.operators.any());
        workers.benches.iter().for_each(|bench| bench.review(server));
        server.review_disk_stall();
        cluster::disk::review_marker(&**server);
        crate::node::reclaiming::tick(&server.node);
        crate::server::delayed_flush::tick(server);
        crate::server::damaged_values::tick(server);
        if let Some(memcached) = &mut memcached {
            memcached.tick(server);
        }
        regions::tick(&(Arc::clone(server) as _));
        server.node.engine.keyspace.tags().tick(crate::system::clock::now());
        server.sample_applier_rates();
        if let Some(charts) = &mut charts {
            charts.tick();
        }
        timer.sleep(server);
        if server.node.stopping.load(Ordering::Acquire) {
            // A second signal, as a supervisor sends it after SHUTDOWN, asks for nothing more to be saved.
            return;
        }
        if let Some(signal) = timer.take_signal() {
            shutdown::ask_by_signal(server, signal);
        }
        shutdown::tick(server);
        cluster::sentinel::review_switch(&**server);
    }
}

/// Loads in a thread of its own: whoever wants the server to end meanwhile need not wait, since nothing is to be saved
/// yet. False if it is to end; the thread ends with the process then.
///
/// Only if there is a data file and it takes a while to load are the workers started early, to answer `-LOADING`, and the bus, to vote.
fn load_unless_ended(
    server: &Arc<Server>,
    signalled: &AtomicUsize,
    (workers, voter): (&mut Workers, &mut Option<cluster::bus::Voter>),
    supervisor: Supervisor,
) -> Result<bool, String> {
    const LOOK: Duration = Duration::from_millis(100);
    let has_files = has_data_files(&server.node.config());
    let mut shown = None;
    let (done, result) = sync_channel(1);
    let theirs = Arc::clone(server);
    threads::spawn("load", move || done.send(load(&theirs)))
        .map_err(|error| format!("No thread to load the data: {error}"))?;
    loop {
        match result.recv_timeout(LOOK) {
            Ok(Ok(())) => return Ok(true),
            Ok(Err(reason)) if !server.node.stopping.load(Ordering::Acquire) => {
                server.node.stop();
                return Err(format!("Fatal error loading the DB: {reason}"));
            }
            Err(RecvTimeoutError::Disconnected) => return Err("Loading panicked".to_owned()),
            Ok(Err(_)) | Err(RecvTimeoutError::Timeout) => {}
        }
        if signalled.load(Ordering::Acquire) != 0 {
            notice("Received shutdown signal during loading, exiting now.");
            server.node.stop();
        }
        if server.node.stopping.load(Ordering::Acquire) {
            return Ok(false);
        }
        if has_files {
            report_work(server, supervisor, &mut shown);
            shutdown::review_drain(server);
            if server.cluster.is_on() && workers.running.is_empty() {
                *voter = cluster::bus::start_voter(&(Arc::clone(server) as _));
            }
            workers.start(server)?;
        }
    }
}

/// Shows the supervisor how far the oldest long work is. `shown` is what it has last been told.
fn report_work(server: &Server, supervisor: Supervisor, shown: &mut Option<String>) {
    let status = server.long_work().iter().find(|work| work.is_long()).map(ToString::to_string);
    if status != *shown {
        supervisor.show(&status.as_deref().unwrap_or("Running"));
        *shown = status;
    }
}

fn has_data_files(config: &Config) -> bool {
    let exists = |name: &str| Path::new(name).exists();
    let has_log = || exists(&config.appenddirname) || exists(&config.appendfilename);
    exists(&config.dbfilename) || (config.appendonly && has_log())
}

/// Fills the keyspace from the log or the snapshot, as configured, and lets the log be written on.
fn load(server: &Arc<Server>) -> Result<(), String> {
    stretch(Passing::Load);
    let log = match data_folder::start(&**server)? {
        wanted if server.node.config().appendonly => Some(aof_load::start(&**server, wanted)?),
        Load::Snapshot => save::load_at_start(&**server).map(|()| None)?,
        Load::Nothing | Load::Aof => None,
    };
    // The cluster bus must know it from its first heartbeat on.
    server.replication.state().differs = server.durability.folder.needs_sync();
    server.configure_cluster();
    aof::start(&(Arc::clone(server) as _), Arc::clone(&server.aof_lending), log)
        .map_err(|error| format!("No thread for the log: {error}"))
}

/// The file with the process's number, removed at an orderly end.
struct PidFile {
    path: Option<String>,
}

impl PidFile {
    /// Writes it if one is configured, or wanted by those who look for a server in the background. Without it the server
    /// serves all the same.
    fn write(path: Option<String>, background: bool) -> PidFile {
        const IN_BACKGROUND: &str = "/var/run/redis.pid";
        let path = path.or_else(|| background.then(|| IN_BACKGROUND.to_owned()));
        let text = format!("{}\n", std::process::id());
        let written = path.filter(|path| match std::fs::write(path, &text) {
            Ok(()) => true,
            Err(error) => {
                warning(&format!("WARNING: can't write the pidfile {path}: {error}"));
                false
            }
        });
        PidFile { path: written }
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if let Some(path) = &self.path
            && let Err(error) = std::fs::remove_file(path)
        {
            warning(&format!("Can't remove the pidfile {path}: {error}"));
        }
    }
}

/// What an operator must know at once: where it listens, where data is, what is unsafe.
fn announce(server: &Server) {
    let config = server.node.config();
    for bound in server.listeners.all().iter_mut() {
        notice(&format!("Listening on {}", bound.place));
    }
    notice(&format!(
        "{} workers, {} databases",
        server.node.workers.len(),
        config.databases_in_use()
    ));
    if config.appendonly {
        let fsync = config.appendfsync.name();
        notice(&format!(
            "Changes are logged in {}/{} (appendfsync {fsync})",
            config.dir, config.appenddirname
        ));
    } else if config.save.is_empty() {
        notice("Data is in memory only: it is kept on disk by SAVE and BGSAVE alone");
    } else {
        notice(&format!("Data is saved to {}/{}", config.dir, config.dbfilename));
    }
    let has_password = server.protected.load(Ordering::Acquire);
    if !has_password {
        warning("WARNING: no password is set (requirepass)");
    }
    if let Some(text) = protected_mode::warning(config.protected_mode, has_password) {
        warning(text);
    }
    if config.maxmemory == 0 {
        warning("WARNING: maxmemory is 0: memory is not limited");
    }
    // Tools wait for these two lines.
    notice("Ready to accept connections");
}

/// Lowers `maxclients` to what the system grants descriptors for.
fn lower_maxclients(config: &mut Config, workers: usize) {
    let possible = clients_possible(config.maxclients, workers);
    if possible < config.maxclients
        && let Ok((lowered, _)) = config.set(&[(b"maxclients", possible.to_string().as_bytes())])
    {
        warning(&format!(
            "WARNING: the system grants too few open files for maxclients {}: it is {possible} now",
            config.maxclients
        ));
        *config = lowered;
    }
}

fn random() -> Result<u64, String> {
    getrandom::u64().map_err(|error| format!("The system gives no randomness: {error}"))
}
