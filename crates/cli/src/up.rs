//! `larder up`: a whole cluster on this machine, started by one command. Each node is a server process of its own in a folder of its
//! own; this process starts them, restarts those that exit, and stops them. Only its proxy connects to them as a client, so no server
//! option can lock it out: nodes report over a private socket and are stopped by a signal.

mod arguments;
mod background;
mod choice;
mod contents;
mod extra_ports;
mod folder;
mod following;
mod layout;
mod login;
mod members;
mod memory;
mod network;
mod options;
mod process;
mod proxy;
mod record;
mod regions;
mod restarts;
mod watch;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use larder_base::DatabaseSet;
use larder_cluster::roster::{KEEPERS_MIN, Mode};
use larder_server::config::TlsAuthClients;
use larder_server::system::supervisor::Supervisor;

pub use arguments::{Arguments, DEFAULT_FOLDER, split as split_arguments};
pub use background::{DownArguments, down};
pub use choice::{check_default_port, meant_cluster};
use folder::Stored;
pub use folder::ports_in;
use layout::Layout;
use options::Options;
pub use process::end_with_parent;
use process::{Process, say};
use record::Claim;
pub use record::Running;

use crate::display::plural;
use crate::endpoint::DEFAULT_PORT;
use crate::follow::embedded::Embedded;
use crate::profile::Profile;
use crate::tls_init;

/// Runs a cluster until it is told to end. `for_nodes` are the server options of the command line.
pub fn run(mut wanted: Arguments, for_nodes: Vec<String>) -> Result<(), String> {
    wanted.options = for_nodes;
    let wanted = &wanted;
    if Running::in_folder(&wanted.folder).is_some() {
        let (folder, down) = (wanted.folder.display(), background::down_command(&wanted.folder));
        return Err(format!(
            "A larder up already runs in {folder}. Stop it with `{down}`, or choose another --dir and --port."
        ));
    }
    if wanted.detach && !background::enter() {
        return background::start(&wanted.folder, &*watch_signals()?);
    }
    if let Some(count) = regions::count(wanted)? {
        return regions::run(wanted, count, &watch_signals()?);
    }
    let mut options = Options::new(wanted)?;
    let follower = wanted.follow.as_deref().map(Embedded::prepare).transpose()?;
    let ended = watch_signals()?;
    let layout = prepare(wanted, &mut options)?;
    let claim = Claim::take(&wanted.folder, &ended)?;
    let mut nodes = Vec::new();
    let served = serve(&mut nodes, &layout, wanted, &options, follower, &claim, &ended);
    let stopped = process::stop_all(&mut nodes, &claim);
    process::remove_configs(&nodes);
    claim.release(served.and(stopped))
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
    layout.unsharded = wanted.unsharded_databases.iter().copied().collect();
    let count = options.config.cluster_databases;
    if let Some(db) = layout.unsharded.iter().find(|db| u16::from(*db) >= count) {
        return Err(format!(
            "The nodes have no database {db}, because cluster-databases is {count}. Raise that, or change --unsharded-databases."
        ));
    }
    if let Some(stored) = &stored {
        layout.unsharded = stored.unsharded(layout.unsharded)?;
    }
    if wanted.no_loss {
        options.check_no_loss()?;
        match &stored {
            Some(stored) => stored.require_no_loss()?,
            None => layout.plan_keepers(Mode::NoLoss)?,
        }
    } else if stored.is_none() && layout.nodes.len() >= KEEPERS_MIN {
        layout.plan_keepers(Mode::Keepers)?;
    }
    let note = if stored.is_some() { ", with the data that is there" } else { "" };
    match stored {
        Some(stored) => {
            stored.update_addresses(options)?;
            options.of_folder.record(&options.folder)?.iter().for_each(|notice| say(notice));
        }
        None => folder::create(&layout, options)?,
    }
    options.give_seeds(shape.nodes())?;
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
    if options.config.daemonize && !wanted.detach {
        say(
            "The configuration file says daemonize yes, but larder up stays in the foreground without --detach.",
        );
    }
    Ok(layout)
}

/// Starts the nodes and watches them until `ended` is set. The caller stops them.
fn serve(
    nodes: &mut Vec<Process>,
    layout: &Layout,
    wanted: &Arguments,
    options: &Options,
    follower: Option<Embedded>,
    claim: &Claim,
    ended: &AtomicBool,
) -> Result<(), String> {
    // One socket for each node. If the system refuses, starting a node fails with the reason.
    let _ = larder_net::raise_descriptor_limit(layout.nodes.len() as u64 + 64);
    let supervisor = Supervisor::find(options.config.supervised);
    let begun = Instant::now();
    for (index, node) in (0..).zip(&layout.nodes) {
        nodes.push(Process::start(index, node, options)?);
    }
    let serves = watch::until_ready(nodes, options, ended)?;
    if !ended.load(Ordering::Acquire) {
        watch::show(nodes, options);
        say(&memory::describe(nodes.iter()));
        let entry = first_member(nodes);
        let (_proxy, about_proxy) = proxy::start(nodes, options);
        let _follower = follower.map(|it| following::start(it, nodes, options)).transpose()?;
        let extra = describe_ports(layout, options, entry, &about_proxy);
        let place = if wanted.detach { "" } else { " in another terminal" };
        let stop = background::how_to_stop(&wanted.folder, wanted.detach);
        if serves {
            say(&format!(
                "{extra}\nReady after {:.1} s. Try it{place}:\n\n    {} set hello world\n{}\n{stop}",
                begun.elapsed().as_secs_f64(),
                client_command(wanted, layout, options, entry)?,
                profile_notice(),
            ));
        } else {
            say(&format!("{}\n{stop}", watch::about_outage(nodes, options)?));
        }
        publish(claim, nodes, options, serves)?;
        if serves {
            supervisor.ready();
        }
        watch::supervise(nodes, options, !wanted.no_restart, ended)?;
    }
    supervisor.stopping();
    say("Stopping all nodes");
    Ok(())
}

/// The index of the node that clients are told to use. A node outside the cluster serves no key.
fn first_member(nodes: &[Process]) -> u16 {
    (0..)
        .zip(nodes)
        .find(|(_, node)| !node.is_removed && !node.has_lost_files)
        .map_or(0, |(index, _)| index)
}

/// The further ports of the node `entry`, and what differs there from a single server.
fn describe_ports(layout: &Layout, options: &Options, entry: u16, about_proxy: &str) -> String {
    let lines = options.network.announce_extra_ports(entry) + about_proxy;
    let (config, mut text) =
        (&options.config, if lines.is_empty() { lines } else { format!("\n{lines}") });
    if layout.shards > 1 && (config.forward_port != 0 || config.forward_tls_port != 0) {
        let fate = if config.forward_split_transactions { "are not atomic" } else { "are refused" };
        let cure = match layout.unsharded {
            DatabaseSet::EMPTY => "Many programs need one shard, such as job queues, locks and cache tags: in a new folder, leave out --shards, or add --unsharded-databases 0.".to_owned(),
            list => format!("These databases are unsharded, and behave as on a single server: {list}."),
        };
        text += &format!(
            "\nWith several shards, transactions across slots {fate} on the address for plain clients.\n{cure}\n"
        );
    }
    text
}

/// Lets the other tools find the cluster.
fn publish(
    claim: &Claim,
    nodes: &[Process],
    options: &Options,
    serves: bool,
) -> Result<(), String> {
    let entry = |(index, node): (u16, &Process)| record::Node {
        address: node.address.to_string(),
        forwarding: options
            .network
            .forwarding_port(index)
            .map(|port| SocketAddr::new(node.address.ip(), port).to_string()),
    };
    // The tools take the first node that answers.
    let (outside, members): (Vec<_>, Vec<_>) =
        (0..).zip(nodes).partition(|(_, it)| it.is_removed || it.has_lost_files);
    claim.publish(
        members.into_iter().chain(outside).map(entry).collect(),
        tls_options(&options.folder, options)?,
        serves,
    )
}

/// The command that reaches the whole cluster, or else the node `entry`. It holds no password.
fn client_command(
    wanted: &Arguments,
    layout: &Layout,
    options: &Options,
    entry: u16,
) -> Result<String, String> {
    let (config, network) = (&options.config, &options.network);
    // With an address alone, the tool would still send the profile's login, over the profile's TLS.
    let has_profile = Profile::inherited().is_some();
    let mut words = Vec::from_iter(has_profile.then(|| "LARDER_PROFILE=".to_owned()));
    words.push("larder cli".to_owned());
    words.extend(tls_options(&wanted.folder, options)?);
    if options.needs_login {
        let user = if config.requirepass.is_empty() { "--user NAME " } else { "" };
        words.push(format!("{user}--askpass"));
    }
    if network.host != Ipv4Addr::LOCALHOST {
        words.push(format!("-h {}", network.host));
    }
    let port = (entry.into()..layout.nodes.len())
        .find_map(|index| network.forwarding_port(index.try_into().ok()?));
    let port = port.unwrap_or(network.ports(entry)?.name());
    words.extend((port != DEFAULT_PORT || has_profile).then(|| format!("-p {port}")));
    Ok(words.join(" "))
}

/// Why the suggested commands clear LARDER_PROFILE; empty if they do not.
fn profile_notice() -> &'static str {
    match Profile::inherited() {
        Some(_) => {
            "\nLARDER_PROFILE is set, so the tools use that profile's cluster and login. Unset it to work with this cluster.\n"
        }
        None => "",
    }
}

/// The options of a tool for nodes that take only TLS. `folder` is that of the cluster.
fn tls_options(folder: &Path, options: &Options) -> Result<Vec<String>, String> {
    if options.network.ports(0)?.plain != 0 {
        return Ok(Vec::new());
    }
    let config = &options.config;
    // The files that `larder up` has made are shown as short as the user has named their folder.
    let file = |path: &String| match Path::new(path).strip_prefix(&options.folder) {
        Ok(inner) => folder.join(inner).display().to_string(),
        Err(_) => path.clone(),
    };
    let ca = config.tls_ca_cert_file.as_ref().or(config.tls_ca_cert_dir.as_ref());
    let mut words =
        vec!["--tls".to_owned(), "--cacert".to_owned(), file(ca.unwrap_or(&config.tls_cert_file))];
    let (certificate, key) = match options.makes_certificates {
        true => tls_init::client_files(&folder.join("tls")),
        false if config.tls_auth_clients == TlsAuthClients::Yes => (
            file(config.tls_client_cert_file.as_ref().unwrap_or(&config.tls_cert_file)),
            file(config.tls_client_key_file.as_ref().unwrap_or(&config.tls_key_file)),
        ),
        false => return Ok(words),
    };
    words.extend(["--cert".to_owned(), certificate, "--key".to_owned(), key]);
    Ok(words)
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
