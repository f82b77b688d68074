//! Watches the nodes of a cluster: shows which are ready, which exit and which take over, and restarts those that have exited.

use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use larder_admin::{Address, Connection};
use larder_base::Slot;
use larder_cluster::nodes_conf::NodeLine;
use larder_server::startup::launcher::{Report, Role};

use super::options::Options;
use super::process::{Process, say, way};
use super::restarts::{DEATHS_MAX, Restarts};

const LOOK: Duration = Duration::from_millis(50);
/// How long the nodes may take to serve once all have loaded their data, besides the time of an election.
const AGREEMENT_MAX: Duration = Duration::from_secs(30);
/// The same after a loss of files, when a shard may never serve again.
const LOSS_WAIT: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a cluster that serves waits for its replicas before it is called ready.
const SYNC_MAX: Duration = Duration::from_secs(5);

/// The bounds on how long the restart of a primary waits for its replica to take over.
const FAILOVER_WAIT_MIN: Duration = Duration::from_secs(10);
const FAILOVER_WAIT_MAX: Duration = Duration::from_secs(60);

/// Waits until all nodes serve, or until `ended` is set. Returns false if a shard stays down because nodes or their files are gone.
///
/// # Errors
/// A node has exited, or the time is over.
pub fn until_ready(
    nodes: &mut [Process],
    options: &Options,
    ended: &AtomicBool,
) -> Result<bool, String> {
    let election = Duration::from_millis(options.config.cluster_node_timeout).saturating_mul(4);
    let has_loss =
        nodes.iter().any(|node| node.has_lost_files) || !absent_members(nodes).is_empty();
    // A replica that has restarted waits for up to four node timeouts before it takes over.
    let patience =
        if has_loss { election + LOSS_WAIT } else { AGREEMENT_MAX.saturating_add(election) };
    let (mut loaded, mut serving) = (None, None);
    while !ended.load(Ordering::Acquire) {
        for node in nodes.iter_mut() {
            if let Some(status) = node.poll() {
                let (address, reason) = (node.address, node.last_words());
                return Err(format!("{address} ended at its start ({}): {reason}", way(status)));
            }
        }
        let is_down = |node: &&Process| {
            !node.report.as_ref().is_some_and(|report| report.serves || node.is_removed)
        };
        if let Some(node) = nodes
            .iter()
            .find(is_down)
            .or_else(|| nodes.first().filter(|_| !covers_all_slots(nodes)))
        {
            if nodes.iter().all(|node| node.report.is_some())
                && loaded.get_or_insert_with(Instant::now).elapsed() > patience
            {
                if has_loss {
                    // The others need `larder cluster fix`, for which they must run.
                    return Ok(covers_all_slots(nodes));
                }
                let (address, log) = (node.address, node.log.display());
                let reason = node.last_warning("").unwrap_or_default();
                return Err(format!("{address} does not get ready; see {log}: {reason}"));
            }
        } else if !nodes.iter().any(lags)
            || serving.get_or_insert_with(Instant::now).elapsed() > SYNC_MAX
        {
            break;
        }
        std::thread::sleep(LOOK);
    }
    Ok(true)
}

/// The members that `larder up` has not started, each with whether it accepts connections.
fn other_members(nodes: &[Process]) -> Vec<(NodeLine, bool)> {
    let member = nodes.iter().find(|node| !node.is_removed && !node.has_lost_files);
    let listens = |line: &NodeLine| {
        let address = Address::new(&line.host, line.bus_port);
        Connection::connect(&address, PROBE_TIMEOUT).is_ok()
    };
    let lines = member.map(|node| node.other_members(nodes)).unwrap_or_default();
    lines.into_iter().map(|line| (line.clone(), listens(&line))).collect()
}

fn absent_members(nodes: &[Process]) -> Vec<NodeLine> {
    other_members(nodes).into_iter().filter(|(_, listens)| !listens).map(|(line, _)| line).collect()
}

/// Whether every slot has a primary that serves. A node's own report leaves out the other shards.
fn covers_all_slots(nodes: &[Process]) -> bool {
    let reports =
        nodes.iter().filter_map(|node| node.report.as_ref()).filter(|report| report.serves);
    let ranges = reports.flat_map(|report| match &report.role {
        Role::Primary { slots } => slots.split_whitespace(),
        Role::Replica { .. } => "".split_whitespace(),
    });
    let size = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(last.parse::<usize>().ok()?.checked_sub(first.parse().ok()?)? + 1)
    };
    let own: usize = ranges.filter_map(size).sum();
    let elsewhere = || {
        other_members(nodes).into_iter().filter(|it| it.1).map(|it| it.0.slots.len()).sum::<usize>()
    };
    own >= Slot::COUNT || own + elsewhere() >= Slot::COUNT
}

/// Says what to do about a shard that stays down.
pub fn about_outage(nodes: &[Process], options: &Options) -> Result<String, String> {
    let member =
        nodes.iter().find(|node| !node.is_removed && !node.has_lost_files).or(nodes.first());
    let address = member.map(|node| node.address.to_string());
    let to =
        Vec::from_iter(address.into_iter().chain(super::tls_options(&options.folder, options)?))
            .join(" ");
    Ok(format!(
        "\nThe cluster is DOWN, because a shard has no node with its data. The nodes keep running. Stop them and put the lost files back, \
         or give up what is lost:\n\n    larder cluster fix {to} --accept-loss\n"
    ))
}

/// Lists the nodes with their roles, and says why replicas are not in sync.
pub fn show(nodes: &[Process], options: &Options) {
    for node in nodes {
        let role = match role(node) {
            Some(Role::Primary { slots }) if slots.is_empty() && node.has_lost_files => {
                "without its files".to_owned()
            }
            _ if node.is_removed => "removed from the cluster".to_owned(),
            Some(Role::Primary { slots }) if slots.is_empty() => "primary without slots".to_owned(),
            Some(Role::Primary { slots }) => format!("primary, slots {slots}"),
            Some(Role::Replica { primary_port, in_sync }) => {
                format!("replica of {primary_port}{}", if *in_sync { "" } else { ", NOT in sync" })
            }
            None => "loading".to_owned(),
        };
        say(&format!("  {}  {}  {role}", node.address, node.zone));
    }
    for node in nodes.iter().filter(|node| node.has_lost_files) {
        tell_loss(node);
    }
    for NodeLine { host, port, .. } in absent_members(nodes) {
        say(&format!(
            "\nWARNING: the member {host}:{port} is not running. If it has lost its folder, create an empty one named {port}, and run larder up again."
        ));
    }
    for about in ["is not loaded, because", "until you delete it"] {
        if let Some(text) = nodes.iter().find_map(|node| node.last_warning(about)) {
            say(&format!("\nWARNING: {}.", text.trim_start_matches("WARNING: ")));
        }
    }
    if let Some(node) = nodes.iter().find(|node| lags(node)) {
        let reason = node.last_warning("link to the primary");
        let reason = reason.unwrap_or_else(|| format!("see {}", node.log.display()));
        say(&format!("\nWARNING: {} does not replicate yet: {reason}", node.address));
        if options.needs_login {
            say(
                "Replicas log in with --masteruser and --masterauth; that user needs +psync +replconf +ping.",
            );
        }
    }
}

fn tell_loss(lost: &Process) {
    say(&format!(
        "\nWARNING: {} has lost its files. It finds the cluster again, and gets the data from its shard if a copy is left.",
        lost.address
    ));
}

/// What is known of one node between two looks.
struct Watched {
    restarts: Restarts,
    /// Whether its last exit was a shutdown.
    was_orderly: bool,
    /// Whether to say so once it replicates.
    awaits_sync: bool,
}

/// Shows which nodes exit and which take over, and restarts nodes if `restart` is set. Returns when `ended` is set, or when all
/// nodes have shut down.
///
/// # Errors
/// No node is left, and some kept dying.
pub fn supervise(
    nodes: &mut [Process],
    options: &Options,
    restart: bool,
    ended: &AtomicBool,
) -> Result<(), String> {
    let failover = Duration::from_millis(options.config.cluster_node_timeout).saturating_mul(4);
    let failover = failover.clamp(FAILOVER_WAIT_MIN, FAILOVER_WAIT_MAX);
    let watch = |node: &Process| Watched {
        restarts: Restarts::new(Instant::now()),
        was_orderly: false,
        awaits_sync: lags(node),
    };
    let mut watched: Vec<Watched> = nodes.iter().map(watch).collect();
    let mut lost = None;
    while !ended.load(Ordering::Acquire) {
        let followed: Vec<u16> = nodes.iter().filter_map(followed_port).collect();
        let mut restarted = Vec::new();
        for (node, watched) in nodes.iter_mut().zip(&mut watched) {
            let before = role(node).cloned();
            if let Some(status) = node.poll() {
                if has_slots(node) && !status.success() {
                    lost = lost.or(Some(Instant::now()));
                }
                tell_exit(node, status, watched, restart.then_some(failover));
            }
            if before.as_ref() != role(node) {
                tell_role(node, watched, before.is_none(), &mut lost);
            }
            // A primary that is back before its replica has noticed would only delay the failover.
            let awaits_failover =
                has_slots(node) && followed.iter().any(|port| node.ports.contains(port));
            if watched.restarts.take_due(Instant::now(), awaits_failover) {
                watched.awaits_sync = true;
                restarted.push(node.address);
                if let Err(error) = node.restart() {
                    let next = match watched.restarts.plan(Instant::now(), false, failover) {
                        Some(delay) => format!("next attempt in {} s", delay.as_secs()),
                        None => "it stays down until the next larder up".to_owned(),
                    };
                    say(&format!("Can't restart {}: {error}; {next}", node.address));
                }
            }
        }
        for node in nodes.iter().filter(|it| it.has_lost_files && restarted.contains(&it.address)) {
            tell_loss(node);
        }
        let is_dead = |it: &Watched| it.restarts.is_planned() && !it.was_orderly;
        if !nodes.iter().any(Process::is_running) && !watched.iter().any(is_dead) {
            return match watched.iter().any(|it| it.restarts.has_given_up()) {
                true => {
                    Err("No node is left. Remove the cause above, and run larder up again.".into())
                }
                false => Ok(()),
            };
        }
        std::thread::sleep(LOOK);
    }
    Ok(())
}

/// Plans the restart of a node that has exited, if `failover` says how long it may wait for its replica.
fn tell_exit(
    node: &Process,
    status: ExitStatus,
    watched: &mut Watched,
    failover: Option<Duration>,
) {
    watched.was_orderly = status.success();
    let what = match (status.code(), &node.report) {
        (Some(0), _) => "has shut down".to_owned(),
        (Some(_), None) => format!("ended at its start ({}): {}", way(status), node.last_words()),
        _ => format!("died ({})", way(status)),
    };
    let next = match failover {
        _ if node.is_removed => "; it was removed from the cluster, and stays down".to_owned(),
        None => String::new(),
        Some(failover) => match watched.restarts.plan(Instant::now(), status.success(), failover) {
            Some(delay) => {
                let or_later = if has_slots(node) { ", or after the failover" } else { "" };
                format!("; it restarts in {} s{or_later}", delay.as_secs())
            }
            None => format!(
                "; after {DEATHS_MAX} deaths in a row, it stays down until the next larder up"
            ),
        },
    };
    say(&format!("{} {what}{next}", node.address));
    if watched.restarts.has_died_again() {
        say(&format!("{} keeps dying. {}", node.address, node.likely_cause(status)));
    }
}

/// `lost` is when a primary died whose slots no other node has taken yet.
fn tell_role(node: &Process, watched: &mut Watched, is_back: bool, lost: &mut Option<Instant>) {
    let address = node.address;
    if is_back {
        // Its files may still say that it is a primary, until its peers correct that.
        say(&format!("{address} is running again"));
        lost.take_if(|_| has_slots(node));
    }
    match role(node) {
        Some(Role::Primary { slots }) if !slots.is_empty() && !is_back => {
            let after = lost.take().map(|since| since.elapsed().as_secs_f64());
            let after = after.map_or(String::new(), |seconds| format!(" after {seconds:.1} s"));
            say(&format!("{address} has the slots {slots} now{after}"));
        }
        Some(Role::Replica { in_sync: true, primary_port }) if watched.awaits_sync => {
            watched.awaits_sync = false;
            say(&format!("{address} is in sync now, as a replica of {primary_port}"));
        }
        _ => {}
    }
}

fn has_slots(node: &Process) -> bool {
    matches!(role(node), Some(Role::Primary { slots }) if !slots.is_empty())
}

/// The port of the primary that a running replica replicates from.
fn followed_port(node: &Process) -> Option<u16> {
    match role(node).filter(|_| node.is_running())? {
        Role::Replica { primary_port, .. } => Some(*primary_port),
        Role::Primary { .. } => None,
    }
}

fn role(node: &Process) -> Option<&Role> {
    node.report.as_ref().map(|Report { role, .. }| role)
}

fn lags(node: &Process) -> bool {
    matches!(role(node), Some(Role::Replica { in_sync: false, .. }))
}
