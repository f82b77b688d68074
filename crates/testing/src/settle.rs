//! The one definition of when a group of servers is ready for a test.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::client::Client;
use crate::info::Info;
use crate::or_fail;
use crate::server::Server;
use crate::wait::try_until;

/// Waits until the running nodes of one cluster, or a primary and its replicas, have settled:
///
/// - No node is loading, and every replication link is up at both ends.
/// - All nodes of Larder hold the same settings, and none is still comparing them.
/// - In a cluster, all nodes serve, are connected to each other, suspect none of the others, and agree on ports, roles and
///   slots. A node that is left out must own no slots, so leaving out a killed primary waits for its failover.
///
/// It does not wait until replicas have received the latest writes; WAIT does that.
#[track_caller]
pub fn settled<'s>(servers: impl IntoIterator<Item = &'s Server>) {
    or_fail(try_settled(servers));
}

/// Waits as [`settled`] does. The error says which node lacked what.
pub fn try_settled<'s>(servers: impl IntoIterator<Item = &'s Server>) -> io::Result<()> {
    let servers: Vec<&Server> = servers.into_iter().collect();
    wait(|| servers.iter().map(|server| Report::of(server.port, server.try_connect()?)).collect())
}

/// The same for nodes that are known by their ports, such as those of `larder up`. [`Client::try_to`] is the
/// simplest `connect`.
pub fn try_settled_at(
    ports: impl IntoIterator<Item = u16>,
    connect: impl Fn(u16) -> io::Result<Client>,
) -> io::Result<()> {
    let ports: Vec<u16> = ports.into_iter().collect();
    wait(|| ports.iter().map(|port| Report::of(*port, connect(*port)?)).collect())
}

fn wait(reports: impl Fn() -> io::Result<Vec<Report>>) -> io::Result<()> {
    try_until("the servers settle", || {
        let reports = reports()?;
        check_settings(&reports)?;
        check_views(&reports)
    })
}

/// What a node says that is ready as far as it can tell alone.
struct Report {
    port: u16,
    info: Info,
    /// The reply to CLUSTER NODES, which is empty outside a cluster.
    view: String,
}

impl Report {
    fn of(port: u16, mut client: Client) -> io::Result<Report> {
        let info = client.try_info("")?;
        require(!info.has("loading", "1"), port, "is loading")?;
        let is_linked = info.has("role", "master") || info.has("master_link_status", "up");
        require(is_linked, port, "has no link to its primary")?;
        let are_online = info.numbered("slave").all(|replica| replica.contains("state=online"));
        require(are_online, port, "has a replica that is not online")?;
        let mut view = String::new();
        if info.has("cluster_enabled", "1") {
            let state = Info::from(client.try_ask("CLUSTER INFO")?);
            require(state.has("cluster_state", "ok"), port, "says that the cluster is down")?;
            view = client.try_ask("CLUSTER NODES")?.text();
        }
        Ok(Report { port, info, view })
    }
}

fn check_settings(reports: &[Report]) -> io::Result<()> {
    let mut digests = BTreeSet::new();
    for Report { port, info, .. } in reports {
        if let Some(state) = info.get("settings_state").filter(|state| *state != "ignored") {
            require(
                matches!(state, "unused" | "current"),
                *port,
                &format!("has settings_state:{state}"),
            )?;
            digests.insert(info.get("settings_digest"));
            require(digests.len() == 1, *port, "has other settings than the nodes before it")?;
        }
    }
    Ok(())
}

fn check_views(reports: &[Report]) -> io::Result<()> {
    let lines = reports.iter().flat_map(|report| report.view.lines());
    let ids: BTreeSet<&str> = lines
        .filter(|line| line.contains("myself"))
        .filter_map(|line| line.split(' ').next())
        .collect();
    let mut layouts = BTreeSet::new();
    for Report { port, view, .. } in reports {
        let mut layout = BTreeMap::new();
        for line in view.lines() {
            let complaint = format!("lists {line}");
            let words: Vec<&str> = line.split_whitespace().collect();
            let [id, address, flags, primary, _, _, _, link, slots @ ..] = words.as_slice() else {
                return require(false, *port, &complaint);
            };
            // A slot in brackets is being moved, which only the two nodes concerned know.
            let slots: Vec<&str> =
                slots.iter().copied().filter(|slot| !slot.starts_with('[')).collect();
            if ids.contains(id) {
                let is_suspect =
                    flags.split(',').any(|flag| matches!(flag, "fail" | "fail?" | "noaddr"));
                require(*link == "connected" && !is_suspect, *port, &complaint)?;
                // An announced port arrives later than the node itself.
                let port = address.split('@').next().and_then(|it| it.rsplit(':').next());
                layout.insert(*id, (port, flags.contains("master"), *primary, slots));
            } else {
                require(slots.is_empty() && !flags.contains("handshake"), *port, &complaint)?;
            }
        }
        layouts.insert(layout);
        require(
            layouts.len() == 1,
            *port,
            &format!("disagrees on ports, roles or slots: {layouts:?}"),
        )?;
    }
    Ok(())
}

pub(crate) fn require(holds: bool, port: u16, complaint: &str) -> io::Result<()> {
    if holds {
        Ok(())
    } else {
        Err(io::Error::other(format!("the node on port {port} {complaint}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn views_must_agree_and_show_only_healthy_owners() {
        let first =
            "a :1 myself,master - 0 0 1 connected 0-16383 [5->-c]\nb :2 slave a 0 0 1 connected";
        let agrees = |others: &str| {
            let views =
                [first.to_owned(), format!("b :2 myself,slave a 0 0 1 connected\n{others}")];
            check_views(&views.map(|view| Report { port: 1, info: Info::default(), view })).is_ok()
        };
        let healthy = "a :1 master,nofailover - 0 0 1 connected 0-16383";
        assert!(agrees(healthy));
        assert!(agrees(&format!("{healthy}\nc :3 master,fail - 0 0 0 disconnected")));
        assert!(!agrees(&format!("{healthy}\nc :3 handshake - 0 0 0 connected")));
        assert!(!agrees(""));
        for (right, wrong) in
            [("nofailover", "fail?"), ("16383", "9"), ("conn", "disconn"), ("master", "slave")]
        {
            assert!(!agrees(&healthy.replace(right, wrong)), "{wrong}");
        }
    }
}
