//! Shows what happens to the nodes of a cluster: which are ready, which exit, and which take over. It changes nothing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use larder_server::startup::launcher::{Report, Role};

use super::options::Options;
use super::process::{Process, say, way};

const LOOK: Duration = Duration::from_millis(50);
/// How long the nodes may take to serve once all have loaded their data, besides the time of an election.
const AGREEMENT_MAX: Duration = Duration::from_secs(30);
/// How long a cluster that serves waits for its replicas before it is called ready.
const SYNC_MAX: Duration = Duration::from_secs(5);

/// Waits until all nodes serve, or until `ended` is set.
///
/// # Errors
/// A node has exited, or the time is over.
pub fn until_ready(
    nodes: &mut [Process],
    options: &Options,
    ended: &AtomicBool,
) -> Result<(), String> {
    let election = Duration::from_millis(options.config.cluster_node_timeout).saturating_mul(4);
    let (mut loaded, mut serving) = (None, None);
    while !ended.load(Ordering::Acquire) {
        for node in nodes.iter_mut() {
            if let Some(status) = node.poll() {
                let (address, reason) = (node.address, node.last_words());
                return Err(format!("{address} ended at its start ({}): {reason}", way(status)));
            }
        }
        let is_down = |node: &&Process| !node.report.as_ref().is_some_and(|report| report.serves);
        if let Some(node) = nodes.iter().find(is_down) {
            if nodes.iter().all(|node| node.report.is_some())
                && loaded.get_or_insert_with(Instant::now).elapsed()
                    > AGREEMENT_MAX.saturating_add(election)
            {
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
    Ok(())
}

/// Lists the nodes with their roles, and says why replicas are not in sync.
pub fn show(nodes: &[Process], options: &Options) {
    for node in nodes {
        let role = match role(node) {
            Some(Role::Primary { slots }) if slots.is_empty() => "primary without slots".to_owned(),
            Some(Role::Primary { slots }) => format!("primary, slots {slots}"),
            Some(Role::Replica { primary_port, in_sync }) => {
                format!("replica of {primary_port}{}", if *in_sync { "" } else { ", NOT in sync" })
            }
            None => "loading".to_owned(),
        };
        say(&format!("  {}  {}  {role}", node.address, node.zone));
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

/// Shows which nodes exit and which take over, until `ended` is set or no node is left.
pub fn tell_changes(nodes: &mut [Process], ended: &AtomicBool) {
    let mut lost = None;
    let mut was_warned: Vec<bool> = nodes.iter().map(lags).collect();
    while !ended.load(Ordering::Acquire) && nodes.iter().any(Process::is_running) {
        std::thread::sleep(LOOK);
        for (node, was_warned) in nodes.iter_mut().zip(&mut was_warned) {
            let before = role(node).cloned();
            if let Some(status) = node.poll() {
                lost = lost.or(Some(Instant::now()));
                say(&format!("{} died ({})", node.address, way(status)));
            }
            match role(node).filter(|role| before.as_ref() != Some(role)) {
                Some(Role::Primary { slots }) if !slots.is_empty() => {
                    let after = lost.take().map_or(String::new(), |since: Instant| {
                        format!(" after {:.1} s", since.elapsed().as_secs_f64())
                    });
                    say(&format!("{} has the slots {slots} now{after}", node.address));
                }
                Some(Role::Replica { in_sync: true, .. }) if std::mem::take(was_warned) => {
                    say(&format!("{} is in sync now", node.address));
                }
                _ => {}
            }
        }
    }
}

fn role(node: &Process) -> Option<&Role> {
    node.report.as_ref().map(|Report { role, .. }| role)
}

fn lags(node: &Process) -> bool {
    matches!(role(node), Some(Role::Replica { in_sync: false, .. }))
}
