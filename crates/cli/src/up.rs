//! `larder up`: a whole cluster on this machine, started by one command. Each node is a server process of its own in a folder of its
//! own; this process starts them, restarts those that exit, and stops them. It never connects to them as a client, so no server
//! option can lock it out: nodes report over a private socket and are stopped by a signal.

mod arguments;
mod contents;
mod extra_ports;
mod folder;
mod layout;
mod network;
mod options;
mod process;
mod regions;
mod restarts;
mod watch;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use larder_cluster::roster::Mode;
use larder_server::config::TlsAuthClients;
use larder_server::system::supervisor::Supervisor;

pub use arguments::{Arguments, DEFAULT_FOLDER, split as split_arguments};
use folder::Stored;
pub use folder::ports_in;
use layout::Layout;
pub use layout::plural;
use options::Options;
pub use process::end_with_parent;
use process::{Process, say};

use crate::tls_init;

/// Runs a cluster until it is told to end. `for_nodes` are the server options of the command line.
pub fn run(mut wanted: Arguments, for_nodes: Vec<String>) -> Result<(), String> {
    wanted.options = for_nodes;
    let wanted = &wanted;
    if let Some(count) = regions::count(wanted)? {
        return regions::run(wanted, count, &*watch_signals()?);
    }
    let mut options = Options::new(wanted)?;
    let ended = watch_signals()?;
    let layout = prepare(wanted, &mut options)?;
    let mut nodes = Vec::new();
    let served = serve(&mut nodes, &layout, wanted, &options, &ended);
    let stopped = process::stop_all(&mut nodes);
    process::remove_configs(&nodes);
    served.and(stopped)
}

/// Creates the folder of a new cluster or checks that of an existing one, and announces the cluster.
fn prepare(wanted: &Arguments, options: &mut Options) -> Result<Layout, String> {
    options.network.check_free(1)?;
    let stored = Stored::read(wanted, options)?;
    let shape = match &stored {
        Some(stored) => stored.shape.clone(),
        None => wanted.new_shape(),
    };
    options.network.check_free(shape.nodes())?;
    options.prepare_tls()?;
    let zone = |number: u16| match &options.zone {
        Some(zone) => zone.clone(),
        None => format!("zone-{}", number % wanted.zones.unwrap_or(3) + 1),
    };
    let mut layout = Layout::new(&shape, &options.network, zone)?;
    if let (Some(stored), None, None) = (&stored, wanted.zones, &options.zone) {
        stored.keep_zones(&mut layout);
    }
    if wanted.no_loss {
        options.check_no_loss()?;
        match &stored {
            Some(stored) => stored.require_no_loss()?,
            None => layout.plan_keepers(Mode::NoLoss)?,
        }
    } else if stored.is_none() && layout.needs_keepers() {
        layout.plan_keepers(Mode::Keepers)?;
    }
    let note = if stored.is_some() { ", with the data that is there" } else { "" };
    match stored {
        Some(stored) => stored.update_addresses(options)?,
        None => folder::create(&layout, options)?,
    }
    let zones: BTreeSet<&str> = layout.nodes.iter().map(|node| node.zone.as_str()).collect();
    say(&format!(
        "Starting {} in {}: {shape}, {}{note}",
        plural(layout.nodes.len(), "node"),
        wanted.folder.display(),
        plural(zones.len(), "zone"),
    ));
    for notice in options.network.claim_extra_ports(shape.nodes())? {
        say(&notice);
    }
    if options.config.daemonize {
        say("The configuration file says daemonize yes, but larder up stays in the foreground.");
    }
    Ok(layout)
}

/// Starts the nodes and watches them until `ended` is set. The caller stops them.
fn serve(
    nodes: &mut Vec<Process>,
    layout: &Layout,
    wanted: &Arguments,
    options: &Options,
    ended: &AtomicBool,
) -> Result<(), String> {
    // One socket for each node. If the system refuses, starting a node fails with the reason.
    let _ = larder_net::raise_descriptor_limit(layout.nodes.len() as u64 + 64);
    let supervisor = Supervisor::find(options.config.supervised);
    let begun = Instant::now();
    for (index, node) in (0..).zip(&layout.nodes) {
        nodes.push(Process::start(index, node, options)?);
    }
    watch::until_ready(nodes, options, ended)?;
    if !ended.load(Ordering::Acquire) {
        watch::show(nodes, options);
        let extra = describe_ports(layout, options);
        say(&format!(
            "{extra}\nReady after {:.1} s. Try it in another terminal:\n\n    {} set hello world\n\n\
             Ctrl-C ends all nodes; their data stays in {} for the next larder up.",
            begun.elapsed().as_secs_f64(),
            client_command(wanted, options)?,
            wanted.folder.display(),
        ));
        supervisor.ready();
        watch::supervise(nodes, options, !wanted.no_restart, ended);
    }
    supervisor.stopping();
    say("Stopping all nodes");
    Ok(())
}

/// The further ports, and what differs there from a single server.
fn describe_ports(layout: &Layout, options: &Options) -> String {
    let (config, mut text) = (&options.config, options.network.announce_extra_ports());
    if layout.shards > 1 && (config.forward_port != 0 || config.forward_tls_port != 0) {
        let fate = if config.forward_split_transactions { "are not atomic" } else { "are refused" };
        text += &format!(
            "\nWith several shards, transactions across slots {fate} on the address for plain clients.\n\
             Job queues need one shard: add --shards 1, in a new folder.\n"
        );
    }
    text
}

/// The command that connects to the first node. It holds no password.
fn client_command(wanted: &Arguments, options: &Options) -> Result<String, String> {
    let (config, ports) = (&options.config, options.network.ports(0)?);
    let mut words = vec!["larder cli".to_owned()];
    if ports.plain == 0 && options.makes_certificates {
        words.push(tls_init::client_options(&wanted.folder.join("tls")));
    } else if ports.plain == 0 {
        words.push(match (&config.tls_ca_cert_file, &config.tls_ca_cert_dir) {
            (None, Some(folder)) => format!("--tls --cacert {folder}"),
            (file, _) => {
                format!("--tls --cacert {}", file.as_ref().unwrap_or(&config.tls_cert_file))
            }
        });
        if config.tls_auth_clients == TlsAuthClients::Yes {
            let certificate = config.tls_client_cert_file.as_ref().unwrap_or(&config.tls_cert_file);
            let key = config.tls_client_key_file.as_ref().unwrap_or(&config.tls_key_file);
            words.push(format!("--cert {certificate} --key {key}"));
        }
    }
    if options.needs_login {
        let user = if config.requirepass.is_empty() { "--user NAME " } else { "" };
        words.push(format!("{user}--askpass"));
    }
    if options.network.host != Ipv4Addr::LOCALHOST {
        words.push(format!("-h {}", options.network.host));
    }
    words.push(format!("-p {}", ports.name()));
    Ok(words.join(" "))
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
