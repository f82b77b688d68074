//! `larder proxy`: its options, its start and its end. The crate `proxy` decides everything about clients and nodes.

mod authorities;
mod crew;
mod dialing;
pub mod embedded;
mod entrances;
mod event_loop;
mod known_nodes;
mod state;
mod succession;

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use larder_http::probes::{self, Subject};
use larder_net::{Reactor, raise_descriptor_limit};
use larder_proxy::Settings;
use larder_server::config::Supervision;
use larder_server::system::log;
use larder_server::system::supervisor::Supervisor;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use self::crew::{Crew, Member};
use self::dialing::{Dialer, Source};
use self::entrances::{ClientTls, Entrance, Places, Purpose};
use self::event_loop::EventLoop;
use self::known_nodes::KnownNodes;
use self::state::StateFolder;
use self::succession::Predecessor;
use crate::login::Login;

/// The file of a proxy's folder that has the URLs of the nodes, with the proxy's login.
pub const NODES_FILE: &str = "nodes";
const MAXMEMORY_MB: u32 = 256;
const DESCRIPTORS_WANTED: u64 = 1 << 18;
/// So many descriptors are kept for trunks, dials and files, but no more than half of all.
const DESCRIPTORS_KEPT: u64 = 256;
const LOOK_EVERY: Duration = Duration::from_millis(50);
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// A successor that reaches no node for so long gives up.
const SUCCESSION_MAX: Duration = Duration::from_secs(20);

#[derive(clap::Args)]
pub struct Arguments {
    /// The folder `proxy` that `larder init` has written, or the address or URL of one or more nodes
    #[arg(required = true, value_name = "FOLDER|NODE")]
    nodes: Vec<String>,
    #[command(flatten)]
    places: Places,
    /// Replace the proxy that runs with the same ports and --dir, without refusing a connection
    #[arg(long)]
    take_over: bool,
    /// This machine's availability zone, whose nodes then serve the reads
    #[arg(long)]
    zone: Option<String>,
    /// The name under which `larder cluster status` lists this proxy [default: the host name and the port]
    #[arg(long)]
    name: Option<String>,
    /// Event loops, each with its own connection to every node
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: u8,
    /// The megabytes of replies that clients may leave unread in all, before the slowest is closed
    #[arg(long, value_name = "MB", default_value_t = MAXMEMORY_MB, value_parser = clap::value_parser!(u32).range(16..))]
    maxmemory: u32,
    /// The folder in which the proxy remembers the nodes and their CAs [default: STATE_DIRECTORY, or ~/.local/state/larder]
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
    /// A file with the password. It is read for each dial, so a rotation needs no restart
    #[arg(long, value_name = "FILE", conflicts_with_all = ["pass", "askpass"])]
    pass_file: Option<PathBuf>,
    #[command(flatten)]
    login: Login,
}

/// Serves until SIGTERM or SIGINT, or until a successor takes over.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let cannot_start = |error: io::Error| format!("Can't start: {error}");
    let (places, state) = (&arguments.places, StateFolder::new(arguments.dir.as_deref()));
    let source =
        Source::of(&arguments.nodes, &arguments.login, arguments.pass_file.clone(), &state)?;
    let (seeds, tls) = (source.seeds()?, places.tls()?);
    let succession = state.file(places.identity().as_bytes(), "sock");
    let asked = arguments.take_over.then(|| Predecessor::ask(&succession)).transpose();
    let asked =
        asked.map_err(|error| format!("Can't take over at {}: {error}.", succession.display()))?;
    let (predecessor, inherited) = asked.flatten().unzip();
    let entrances = Arc::new(places.listen(inherited.unwrap_or_default())?);
    let signals = Signals::watch().map_err(cannot_start)?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = arguments.name.clone().unwrap_or_else(|| format!("{host}/{}", places.port));
    let settings = Settings {
        seeds,
        zone: arguments.zone.clone().unwrap_or_default(),
        memory_max: ((arguments.maxmemory as usize) << 20) / usize::from(arguments.threads),
    };
    log::start_writer().map_err(cannot_start)?;
    let parts = Parts { settings, dialer: Dialer::new(source, name), tls, state };
    let mut loops = Loops::start(parts, &entrances, arguments.threads).map_err(cannot_start)?;
    for entrance in entrances.iter() {
        if entrance.purpose == Purpose::Http {
            let socket = entrance.listener.as_fd().try_clone_to_owned().map_err(cannot_start)?;
            probes::start(socket.into(), Arc::clone(&loops.crew) as _).map_err(cannot_start)?;
        }
        log::notice(&entrance.describe());
    }
    // The last event loop to begin its drain closes the ports.
    let entrances = Arc::downgrade(&{ entrances });
    let result = oversee(&loops.crew, &signals, predecessor, (&succession, entrances));
    let result = loops.end().and(result);
    log::flush();
    result
}

/// What the event loops of a proxy are made of.
struct Parts {
    settings: Settings,
    dialer: Dialer,
    tls: Option<ClientTls>,
    state: StateFolder,
}

/// The running event loops of a proxy. They drain and end when this is dropped.
pub struct Loops {
    crew: Arc<Crew>,
    threads: Vec<JoinHandle<Result<(), String>>>,
}

impl Loops {
    fn start(parts: Parts, entrances: &Arc<Vec<Entrance>>, count: u8) -> io::Result<Loops> {
        let reactors = (0..count).map(|_| Reactor::new()).collect::<io::Result<Vec<_>>>()?;
        let crew = Arc::new(crew_of(&reactors, parts.tls)?);
        let known = KnownNodes::new(&parts.state, &parts.settings.seeds);
        let (dialer, members) = (Arc::new(parts.dialer), known.read());
        let mut known = Some(known);
        let mut loops = Loops { crew, threads: Vec::new() };
        for (number, reactor) in reactors.into_iter().enumerate() {
            let event_loop = EventLoop::new(
                (Arc::clone(&loops.crew), number, reactor),
                parts.settings.clone(),
                members.clone(),
                (Arc::clone(entrances), Arc::clone(&dialer), known.take()),
            )?;
            loops.threads.push(std::thread::Builder::new().spawn(|| event_loop.run())?);
        }
        Ok(loops)
    }

    fn end(&mut self) -> Result<(), String> {
        self.crew.is_ending.store(true, Ordering::Relaxed);
        let join = |it: JoinHandle<_>| it.join().map_err(|_| "An event loop has failed.")?;
        self.threads.drain(..).map(join).fold(Ok(()), Result::and)
    }
}

impl Drop for Loops {
    fn drop(&mut self) {
        self.end().unwrap_or_else(|reason| log::warning(&reason));
    }
}

fn crew_of(reactors: &[Reactor], tls: Option<ClientTls>) -> io::Result<Crew> {
    let limit = raise_descriptor_limit(DESCRIPTORS_WANTED)?;
    let kept = (DESCRIPTORS_KEPT * reactors.len() as u64).min(limit / 2);
    Ok(Crew {
        members: reactors.iter().map(|it| Member::new(it.waker())).collect(),
        tls,
        clients_max: usize::try_from(limit - kept).unwrap_or(usize::MAX),
        accepted: AtomicU64::new(0),
        refused: AtomicU64::new(0),
        is_ending: AtomicBool::new(false),
    })
}

#[derive(Default)]
struct Signals {
    end: Arc<AtomicBool>,
    renew: Arc<AtomicBool>,
}

impl Signals {
    fn watch() -> io::Result<Signals> {
        let signals = Signals::default();
        for (signal, flag) in
            [(SIGINT, &signals.end), (SIGTERM, &signals.end), (SIGHUP, &signals.renew)]
        {
            signal_hook::flag::register(signal, Arc::clone(flag))?;
        }
        Ok(signals)
    }
}

/// The work of the main thread. It returns when the proxy must end.
fn oversee(
    crew: &Arc<Crew>,
    signals: &Signals,
    predecessor: Option<Predecessor>,
    (succession, entrances): (&Path, Weak<Vec<Entrance>>),
) -> Result<(), String> {
    let goes_on = || {
        std::thread::sleep(LOOK_EVERY);
        !signals.end.load(Ordering::Relaxed) && !crew.is_ending.load(Ordering::Relaxed)
    };
    if let Some(predecessor) = predecessor {
        let begun = Instant::now();
        while crew.readiness().is_err() {
            if !goes_on() || begun.elapsed() > SUCCESSION_MAX {
                return Err("This proxy reaches no node, so the running one stays.".to_owned());
            }
        }
        Supervisor::find(Supervision::Auto).succeed();
        predecessor.dismiss();
        entrances
            .upgrade()
            .iter()
            .flat_map(|all| all.iter())
            .for_each(|it| it.listener.own_file(true));
    }
    if let Err(error) = succession::offer(succession, entrances, Arc::clone(crew)) {
        log::warning(&format!(
            "Can't listen on {}: {error}. No new proxy can take over from this one. Choose another --dir.",
            succession.display()
        ));
    }
    Supervisor::find(Supervision::Auto).ready();
    let mut renewed_at = Instant::now();
    while goes_on() {
        if signals.renew.swap(false, Ordering::Relaxed) || renewed_at.elapsed() > RENEW_EVERY {
            crew.tls.iter().for_each(ClientTls::renew);
            renewed_at = Instant::now();
        }
    }
    Ok(())
}
