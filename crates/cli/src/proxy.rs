//! `larder proxy`: its options, its start and its end. The crate `proxy` decides everything about clients and nodes.

mod dialing;
mod event_loop;
mod known_nodes;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use larder_admin::Address;
use larder_net::{Listener, Stream, raise_descriptor_limit};
use larder_proxy::Settings;
use larder_server::config::Supervision;
use larder_server::system::log;
use larder_server::system::supervisor::Supervisor;
use signal_hook::consts::{SIGINT, SIGTERM};

use self::dialing::{Dialer, Source};
use self::event_loop::{Entrance, EventLoop};
use self::known_nodes::KnownNodes;
use crate::login::Login;

/// The file of a proxy's folder that has the URLs of the nodes, with the proxy's login.
pub const NODES_FILE: &str = "nodes";
const BACKLOG: i32 = 4096;
const DESCRIPTORS_WANTED: u64 = 1 << 18;

#[derive(clap::Args)]
pub struct Arguments {
    /// The folder `proxy` that `larder init` has written, or the address or URL of one or more nodes
    #[arg(required = true, value_name = "FOLDER|NODE")]
    nodes: Vec<String>,
    /// The port that leads to the primaries; 0 = none
    #[arg(long, default_value_t = 6379)]
    port: u16,
    /// The port for reads that may be stale; 0 = none [default: the next one after --port]
    #[arg(long)]
    reader_port: Option<u16>,
    /// The loopback address to listen on [default: 127.0.0.1, and ::1 if the machine has it]
    #[arg(long, value_name = "ADDRESS")]
    bind: Option<IpAddr>,
    /// A Unix socket that leads to the primaries. Any user with access to its folder can connect
    #[arg(long, value_name = "PATH")]
    unixsocket: Option<PathBuf>,
    /// A Unix socket for reads that may be stale
    #[arg(long, value_name = "PATH")]
    reader_unixsocket: Option<PathBuf>,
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
    #[arg(long, value_name = "MB", default_value_t = 256, value_parser = clap::value_parser!(u32).range(16..))]
    maxmemory: u32,
    /// The folder in which the proxy remembers the nodes [default: STATE_DIRECTORY, or ~/.local/state/larder]
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    login: Login,
}

/// Serves until SIGTERM or SIGINT.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let source = Source::of(&arguments.nodes, &arguments.login)?;
    let seeds = source.seeds()?;
    let entrances = Arc::new(listen(arguments)?);
    // A lower limit only means fewer clients, and the log says when it is reached.
    let _ = raise_descriptor_limit(DESCRIPTORS_WANTED);
    let is_ending = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&is_ending))
            .map_err(|error| format!("Can't handle signals: {error}"))?;
    }
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = arguments.name.clone().unwrap_or_else(|| format!("{host}/{}", arguments.port));
    let known = KnownNodes::new(arguments.dir.as_deref(), &seeds);
    let settings = Settings {
        seeds,
        zone: arguments.zone.clone().unwrap_or_default(),
        memory_max: ((arguments.maxmemory as usize) << 20) / usize::from(arguments.threads),
    };
    let (dialer, members) =
        (Arc::new(Dialer { source, name, has_connected: AtomicBool::new(false) }), known.read());
    let mut known = Some(known);
    let mut begin = |members: BTreeMap<_, Address>| {
        let parts = (Arc::clone(&entrances), Arc::clone(&dialer), known.take());
        EventLoop::new(settings.clone(), members, parts)
            .map_err(|error| format!("Can't start: {error}"))
    };
    let loops: Vec<EventLoop> =
        (0..arguments.threads).map(|_| begin(members.clone())).collect::<Result<_, _>>()?;
    log::start_writer().map_err(|error| format!("Can't start: {error}"))?;
    entrances.iter().for_each(|it| log::notice(&it.describe()));
    // The last event loop to begin its drain closes the ports.
    drop(entrances);
    Supervisor::find(Supervision::Auto).ready();
    let result = std::thread::scope(|scope| {
        let threads: Vec<_> =
            loops.into_iter().map(|it| scope.spawn(|| it.run(&is_ending))).collect();
        threads.into_iter().try_for_each(|it| it.join().map_err(|_| "An event loop has failed.")?)
    });
    log::flush();
    result
}

fn listen(arguments: &Arguments) -> Result<Vec<Entrance>, String> {
    if let Some(address) = arguments.bind.filter(|it| !it.is_loopback()) {
        return Err(format!(
            "The proxy has no TLS for its clients, so it listens only on loopback, and not on {address}. Run one on each application's machine."
        ));
    }
    let next = arguments.port.checked_add(1).filter(|_| arguments.port > 0).unwrap_or(0);
    let ports = [(false, arguments.port), (true, arguments.reader_port.unwrap_or(next))];
    let hosts =
        arguments.bind.map_or(vec!["127.0.0.1".into(), "::1".into()], |it| vec![it.to_string()]);
    let mut entrances = Vec::new();
    for (is_reader, port) in ports.into_iter().filter(|(_, port)| *port > 0) {
        for (at, host) in hosts.iter().enumerate() {
            let place = Address::new(host, port).to_string();
            match Listener::tcp(host, port, BACKLOG) {
                Ok(listener) => entrances.push(Entrance { listener, is_reader, place }),
                Err(error) if at > 0 && error.kind() != std::io::ErrorKind::AddrInUse => {}
                Err(error) => {
                    let option = if is_reader { "--reader-port" } else { "--port" };
                    return Err(format!(
                        "Can't listen on {place}: {error}. Choose another {option}."
                    ));
                }
            }
        }
    }
    for (is_reader, path) in [(false, &arguments.unixsocket), (true, &arguments.reader_unixsocket)]
    {
        entrances.extend(path.as_deref().map(|path| unix_entrance(path, is_reader)).transpose()?);
    }
    if entrances.is_empty() {
        return Err("With --port 0, the proxy needs --unixsocket.".to_owned());
    }
    Ok(entrances)
}

fn unix_entrance(path: &Path, is_reader: bool) -> Result<Entrance, String> {
    let place = path.display().to_string();
    // Listening replaces the file of a socket.
    if Stream::connect_unix(&place).is_ok() {
        return Err(format!(
            "Another program listens on {place}. Stop it, or choose another path."
        ));
    }
    // Like a loopback port, it is open to all local users, who must still log in.
    let listener = Listener::unix(path, 0o666, None, BACKLOG)
        .map_err(|error| format!("Can't listen on {place}: {error}."))?;
    Ok(Entrance { listener, is_reader, place })
}
