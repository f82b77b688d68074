//! Status reports to `larder up`, if that started this node. They travel over the socket that the node has as its standard
//! input, so they do not depend on passwords, ACL rules, renamed commands, TLS or the addresses that the node listens on.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use larder_cluster::routing::ClusterState;

use crate::config::Config;
use crate::replication::primary::LinkState;
use crate::server::Server;
use crate::system::threads;

/// The environment variable that `larder up` sets for its nodes.
pub const VARIABLE: &str = "LARDER_ENDS_WITH_PARENT";

/// Begins the line with the node's `maxmemory`, which precedes each report.
pub const MAXMEMORY: &str = "maxmemory,";

/// Begins the line with the user and the password with which the node logs in to the others, in hexadecimal and with a comma
/// between them. The proxy of `larder up` uses them too, and so outlives a rotation.
pub const LOGIN: &str = "login,";

/// The time between two checks for a change.
const INTERVAL: Duration = Duration::from_millis(50);

/// What a node reports about itself. Each change is sent as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Whether the node sees `cluster_state:ok`.
    pub serves: bool,
    /// The role of the node.
    pub role: Role,
}

/// The role of a node in its shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// A primary.
    Primary {
        /// Its slot ranges, as CLUSTER NODES shows them.
        slots: String,
    },
    /// A replica.
    Replica {
        /// The port that it replicates from.
        primary_port: u16,
        /// Whether the replication link is up and, in no-loss mode, the replica is a member.
        in_sync: bool,
    },
}

impl Report {
    fn of(server: &Server) -> Report {
        let table = server.cluster.table();
        let roster = server.cluster.roster_status().filter(|roster| roster.is_no_loss);
        let is_member = roster.is_none_or(|roster| roster.is_member);
        let state = server.replication.state();
        let replica = state.primary.as_ref().map(|primary| Role::Replica {
            primary_port: primary.port,
            in_sync: state.link == LinkState::Connected && is_member,
        });
        drop(state);
        let role = replica.unwrap_or_else(|| {
            let ranges = table.own_slots.ranges().map(|range| match range.into_inner() {
                (first, last) if first == last => first.to_string(),
                (first, last) => format!("{first}-{last}"),
            });
            Role::Primary { slots: ranges.collect::<Vec<_>>().join(" ") }
        });
        Report {
            serves: table.state == ClusterState::Ok && (is_member || table.own_slots.is_empty()),
            role,
        }
    }

    fn line(&self) -> String {
        match &self.role {
            Role::Primary { slots } => format!("{},primary,{slots}\n", self.serves),
            Role::Replica { primary_port, in_sync } => {
                format!("{},replica,{primary_port},{in_sync}\n", self.serves)
            }
        }
    }

    /// Reads a line that a node has sent.
    pub fn parse(line: &str) -> Option<Report> {
        let (serves, role) = line.trim_end().split_once(',')?;
        let role = match *role.split(',').collect::<Vec<_>>() {
            ["primary", slots] => Role::Primary { slots: slots.to_owned() },
            ["replica", port, in_sync] => {
                Role::Replica { primary_port: port.parse().ok()?, in_sync: in_sync.parse().ok()? }
            }
            _ => return None,
        };
        Some(Report { serves: serves.parse().ok()?, role })
    }
}

fn login(config: &Config) -> String {
    let has_own = !config.primaryauth.is_empty();
    let password = if has_own { &config.primaryauth } else { &config.requirepass };
    let user = config.primaryuser.as_deref().filter(|_| has_own).unwrap_or_default();
    format!("{},{}", hex::encode(user), hex::encode(password.reveal()))
}

/// Starts the thread that sends the reports, if they are wanted. The data must be loaded.
///
/// # Errors
/// The system has no descriptor or thread left.
pub fn start_reports(server: &Arc<Server>) -> Result<(), String> {
    if std::env::var_os(VARIABLE).is_none() {
        return Ok(());
    }
    let failed = |error| format!("Can't report to larder up: {error}");
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().map_err(failed)?);
    let server = Arc::clone(server);
    let send = move || {
        let mut sent = None;
        loop {
            let report = Report::of(&server);
            let config = server.node.config();
            let (limit, login) = (config.maxmemory, login(&config));
            let lines = format!("{MAXMEMORY}{limit}\n{LOGIN}{login}\n{}", report.line());
            if sent.as_ref() != Some(&lines) && socket.write_all(lines.as_bytes()).is_err() {
                // `larder up` has exited.
                return;
            }
            sent = Some(lines);
            server.node.calm.sleep(INTERVAL, INTERVAL);
        }
    };
    threads::spawn("reports", send).map(drop).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_read_as_they_were_written() {
        let primary = |slots: &str| Role::Primary { slots: slots.to_owned() };
        let replica = |in_sync| Role::Replica { primary_port: 7000, in_sync };
        for role in [primary(""), primary("0-5 9"), replica(true), replica(false)] {
            for serves in [true, false] {
                let report = Report { serves, role: role.clone() };
                assert_eq!(Report::parse(&report.line()), Some(report));
            }
        }
        assert_eq!(Report::parse("true,replica,7000"), None);
    }
}
