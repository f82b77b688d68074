//! `larder up`: a whole cluster on this machine, started by one command. Each node is a server process of its own in a folder of its
//! own; this process starts them, says what happens to them, and ends them. It serves nothing itself.

mod layout;
mod watch;

use std::ffi::OsString;
use std::fs;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use larder_net::{KeyFile, TlsConfig};
use layout::{Layout, Node};

use crate::{link, tls_init};

const USAGE: &str = "\
Usage: larder up [--shards N] [--replicas N] [--zones N] [--port PORT] [--dir FOLDER] [--tls] [--OPTION VALUE ...]

Starts a cluster on this machine: 3 shards with 1 replica each, in 3 zones, on the ports from 7000 on. Its data stays in FOLDER
(larder-cluster) for the next start. With --tls all connections are encrypted, those among the nodes too, by certificates that it
makes in FOLDER/tls. All other options go to each node as `larder server` takes them.";

/// Set for the nodes: they end with this process.
const PARENT: &str = "LARDER_ENDS_WITH_PARENT";

/// How long the nodes may take to serve, and to end.
const START_MAX: Duration = Duration::from_secs(30);
const END_MAX: Duration = Duration::from_secs(20);

/// What was asked for.
#[derive(Debug, PartialEq, Eq)]
struct Wanted {
    shards: u16,
    replicas: u16,
    zones: u16,
    port: u16,
    folder: PathBuf,
    tls: bool,
    options: Vec<String>,
}

/// Runs a cluster until it is told to end.
pub fn run(args: &[OsString]) -> ExitCode {
    if args.iter().any(|arg| arg == "--help" || arg == "-h" || arg == "help") {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    match read(args).and_then(|wanted| up(&wanted)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            super::complain(&reason);
            ExitCode::from(1)
        }
    }
}

/// A node of a cluster that `larder up` started ends when that does, however that ends.
pub fn end_with_parent() {
    if std::env::var_os(PARENT).is_some() {
        // It may have died already; the worst is a node that has to be ended by hand.
        follow_parent();
    }
}

#[cfg(target_os = "linux")]
fn follow_parent() {
    let signal = Some(rustix::process::Signal::TERM);
    let _ = rustix::process::set_parent_process_death_signal(signal);
}

/// No signal comes elsewhere, but whose parent has died gets another.
#[cfg(not(target_os = "linux"))]
fn follow_parent() {
    use rustix::process::{Signal, getpid, getppid, kill_process};
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            std::thread::sleep(Duration::from_secs(1));
        }
        let _ = kill_process(getpid(), Signal::TERM);
    };
    drop(std::thread::Builder::new().name("parent".to_owned()).spawn(watch));
}

fn read(args: &[OsString]) -> Result<Wanted, String> {
    let mut wanted = Wanted {
        shards: 3,
        replicas: 1,
        zones: 3,
        port: 7000,
        folder: PathBuf::from("larder-cluster"),
        tls: false,
        options: Vec::new(),
    };
    let mut args = args.iter().map(|arg| arg.to_str().ok_or("An argument is not valid UTF-8"));
    while let Some(name) = args.next().transpose()? {
        let Some(option) = name.strip_prefix("--") else {
            return Err(format!(
                "'{name}' is no option of larder up; options begin with --\n\n{USAGE}"
            ));
        };
        if let Some((option, value)) = option.split_once('=') {
            return Err(format!(
                "--{option}={value}: write the value apart, as --{option} {value}"
            ));
        }
        if option == "tls" {
            wanted.tls = true;
            continue;
        }
        let value = args.next().transpose()?.ok_or(format!("--{option} needs a value"))?;
        let number = |least: u16, most: u16| {
            let number = value.parse().ok().filter(|number| (least..=most).contains(number));
            number.ok_or(format!("--{option} takes a number from {least} to {most}, not '{value}'"))
        };
        match option {
            "shards" => wanted.shards = number(1, 1000)?,
            "replicas" => wanted.replicas = number(0, 10)?,
            "zones" => wanted.zones = number(1, 100)?,
            "port" => wanted.port = number(1, 55_535)?,
            "dir" => wanted.folder = PathBuf::from(value),
            "cluster-enabled"
            | "cluster-port"
            | "cluster-config-file"
            | "daemonize"
            | "unixsocket"
            | "pidfile"
            | "logfile" => {
                return Err(format!(
                    "--{option} cannot be the same for all nodes; larder up sets it"
                ));
            }
            _ => wanted.options.extend([name.to_owned(), value.to_owned()]),
        }
    }
    Ok(wanted)
}

fn up(wanted: &Wanted) -> Result<(), String> {
    let layout = Layout::new(wanted.shards, wanted.replicas, wanted.zones, wanted.port)?;
    let is_new = prepare(&layout, &wanted.folder)?;
    let tls = wanted.tls.then(|| certificates(&wanted.folder)).transpose()?;
    let ended = watch_signals()?;
    let folder = wanted.folder.display();
    println!(
        "Starting {} nodes in {folder}: {} shards, {} replica{} each, {} zone{}{}",
        layout.nodes.len(),
        wanted.shards,
        wanted.replicas,
        if wanted.replicas == 1 { "" } else { "s" },
        wanted.zones,
        if wanted.zones == 1 { "" } else { "s" },
        if is_new { "" } else { ", with the data that is there" },
    );
    let begun = Instant::now();
    let mut nodes = Vec::new();
    for node in &layout.nodes {
        match start(node, wanted) {
            Ok(child) => {
                let (port, tls) = (node.port, tls.clone());
                nodes.push(Running { port, child, tls, over: false });
            }
            Err(reason) => {
                end(&mut nodes);
                return Err(reason);
            }
        }
    }
    let result = watch::until_ready(&mut nodes, &wanted.folder, begun + START_MAX, &ended);
    if let Err(reason) = result {
        end(&mut nodes);
        return Err(reason);
    }
    if !ended.load(Ordering::Acquire) {
        watch::show(&mut nodes);
        println!(
            "\nReady after {:.1} s. Try it in another terminal:\n",
            begun.elapsed().as_secs_f64()
        );
        let tls = match wanted.tls {
            true => format!("{} ", tls_init::client_options(&tls_folder(&wanted.folder))),
            false => String::new(),
        };
        println!("    redis-cli {tls}-c -p {} set hello world\n", wanted.port);
        println!("Ctrl-C ends all nodes; their data stays in {folder} for the next larder up.");
        watch::tell_changes(&mut nodes, &ended);
    }
    println!("Stopping all nodes");
    end(&mut nodes);
    Ok(())
}

/// A node's process.
struct Running {
    port: u16,
    child: Child,
    /// How it is spoken with, if by TLS.
    tls: Option<TlsConfig>,
    /// It has ended.
    over: bool,
}

fn tls_folder(folder: &Path) -> PathBuf {
    folder.join("tls")
}

/// Makes certificates for the cluster, unless it has some; with them this process speaks to the nodes.
fn certificates(folder: &Path) -> Result<TlsConfig, String> {
    let folder = tls_folder(folder);
    if !folder.join("ca.crt").exists() {
        tls_init::make(&folder, &[])?;
    }
    let (certificate, key) = (folder.join("client.crt"), folder.join("client.key"));
    let shown = KeyFile { certificate, key, pass: String::new() };
    TlsConfig::to_connect(&folder.join("ca.crt"), Some(&shown))
}

/// What makes a node encrypt everything.
fn tls_options(folder: &Path, port: u16) -> Result<Vec<String>, String> {
    // The nodes live in folders of their own.
    let folder = std::path::absolute(tls_folder(folder)).map_err(|error| error.to_string())?;
    let file = |name: &str| folder.join(name).display().to_string();
    let (port, yes) = (port.to_string(), "yes".to_owned());
    let options = [
        ("--port", "0".to_owned()),
        ("--tls-port", port),
        ("--tls-cluster", yes.clone()),
        ("--tls-replication", yes),
        ("--tls-cert-file", file("server.crt")),
        ("--tls-key-file", file("server.key")),
        ("--tls-ca-cert-file", file("ca.crt")),
    ];
    Ok(options.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect())
}

/// Makes the nodes' folders; false if they are there already.
fn prepare(layout: &Layout, folder: &Path) -> Result<bool, String> {
    for node in &layout.nodes {
        for port in [node.port, node.port + 10_000] {
            TcpListener::bind(("127.0.0.1", port)).map_err(|error| {
                format!("Port {port} cannot be had ({error}); choose others with --port")
            })?;
        }
    }
    let failed = |error| format!("Can't use the folder {}: {error}", folder.display());
    fs::create_dir_all(folder).map_err(failed)?;
    let mut there: Vec<u16> = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        there.extend(
            entry.map_err(failed)?.file_name().to_str().and_then(|name| name.parse::<u16>().ok()),
        );
    }
    there.sort_unstable();
    let ports: Vec<u16> = layout.nodes.iter().map(|node| node.port).collect();
    if there == ports {
        return Ok(false);
    }
    if !there.is_empty() {
        let (first, count) = (there.first().copied().unwrap_or(0), there.len());
        return Err(format!(
            "{} holds another cluster: {count} nodes from port {first} on. Start it with the options that it was made with, \
             or choose another folder with --dir.",
            folder.display()
        ));
    }
    for node in &layout.nodes {
        let own = folder.join(node.port.to_string());
        fs::create_dir(&own).map_err(failed)?;
        fs::write(own.join("nodes.conf"), layout.nodes_conf(node)).map_err(failed)?;
    }
    Ok(true)
}

fn start(node: &Node, wanted: &Wanted) -> Result<Child, String> {
    let own = wanted.folder.join(node.port.to_string());
    let program =
        std::env::current_exe().map_err(|error| format!("Can't find this program: {error}"))?;
    let log = fs::OpenOptions::new().create(true).append(true).open(own.join("log"));
    let log = log.map_err(|error| format!("Can't write into {}: {error}", own.display()))?;
    let errors = log.try_clone().map_err(|error| error.to_string())?;
    let port = match wanted.tls {
        true => tls_options(&wanted.folder, node.port)?,
        false => vec!["--port".to_owned(), node.port.to_string()],
    };
    let mut command = Command::new(program);
    command
        .arg("server")
        .args(port)
        .args(["--cluster-enabled", "yes"])
        .args(["--dir", &own.display().to_string(), "--availability-zone", &node.zone])
        // Many nodes share this machine, and failures are to be seen while one looks.
        .args(["--workers", "1", "--cluster-node-timeout", "1000"])
        .args(&wanted.options)
        .env(PARENT, "1")
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        // Ctrl-C is for this process, which ends the nodes in order.
        .process_group(0);
    command.spawn().map_err(|error| format!("Can't start a node: {error}"))
}

/// Asks all nodes to end, which save their data then, and waits for that.
fn end(nodes: &mut [Running]) {
    // All at once: nobody is to take over for a node that ends a little earlier. One that has ended meanwhile needs nothing.
    std::thread::scope(|scope| {
        for node in nodes.iter().filter(|node| !node.over) {
            let (port, tls) = (node.port, node.tls.clone());
            scope.spawn(move || link::ask(port, tls.as_ref(), &["SHUTDOWN", "NOW"]));
        }
    });
    let until = Instant::now() + END_MAX;
    for node in nodes.iter_mut().filter(|node| !node.over) {
        while Instant::now() < until && matches!(node.child.try_wait(), Ok(None)) {
            std::thread::sleep(Duration::from_millis(20));
        }
        if let Ok(None) = node.child.try_wait() {
            println!("127.0.0.1:{} does not end by itself: it is killed", node.port);
            let _ = node.child.kill();
            let _ = node.child.wait();
        }
    }
}

fn watch_signals() -> Result<Arc<AtomicBool>, String> {
    let ended = Arc::new(AtomicBool::new(false));
    for signal in
        [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM, signal_hook::consts::SIGHUP]
    {
        signal_hook::flag::register(signal, Arc::clone(&ended))
            .map_err(|error| format!("Cannot watch for signals: {error}"))?;
    }
    Ok(ended)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(line: &str) -> Result<Wanted, String> {
        read(&line.split_whitespace().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn options_are_taken_or_passed_on() {
        let wanted = given("--shards 5 --maxmemory 10mb --port 9000").unwrap();
        assert_eq!((wanted.shards, wanted.port, wanted.replicas), (5, 9000, 1));
        assert_eq!(wanted.options, ["--maxmemory", "10mb"]);
    }

    #[test]
    fn what_is_wrong_is_named_with_its_cure() {
        for (line, part) in [
            ("--shards 0", "a number from 1 to 1000, not '0'"),
            ("--shards", "--shards needs a value"),
            ("shards 3", "options begin with --"),
            ("--shards=3", "--shards 3"),
            ("--port 60000", "from 1 to 55535"),
            ("--cluster-enabled no", "larder up sets it"),
        ] {
            let error = given(line).unwrap_err();
            assert!(error.contains(part), "{line}: {error}");
        }
    }
}
