//! The metrics of the section Settings. They reveal no name, value or secret.

use larder_settings::Standing;

use crate::observe::metric::Metric;
use crate::observe::metric::Unit::Number;
use crate::observe::metric::Value::{Count, Text};
use crate::server::Server;
use crate::server::held_settings::conflicts;

/// The rows.
pub const SETTINGS: &[Metric] = &[
    Metric::text(
        "settings_state",
        "Whether this node has its cluster's users and options: unused, current, comparing, unconfirmed, diverged, no-secret or ignored.",
        |s| Text(state(s.server).into()),
    ),
    Metric::text("settings_digest", "Nodes with equal digests hold equal settings.", |s| {
        Text(s.server.held_settings().state().stored.map.digest().to_string())
    }),
    Metric::gauge(
        "settings_version",
        Number,
        "The number of the last change of the settings.",
        |s| Count(s.server.held_settings().state().stored.map.version()),
    ),
    Metric::gauge(
        "settings_entries",
        Number,
        "Users, options, limits and search indexes that the settings define.",
        |s| {
            let state = s.server.held_settings().state();
            Count(state.stored.map.iter().filter(|(_, entry)| entry.value.is_some()).count() as u64)
        },
    ),
    Metric::text(
        "settings_secret",
        "The source of the cluster's secret: none, configured or stored.",
        |s| Text(secret(s.server).into()),
    ),
    Metric::gauge(
        "settings_need_secret",
        Number,
        "1 if the settings hold more than search indexes, so that nodes need the secret to get them.",
        |s| Count((!s.server.held_settings().state().stored.map.is_public()).into()),
    ),
    Metric::gauge(
        "settings_stored",
        Number,
        "0 while this node cannot write the settings that it applies.",
        |s| Count(s.server.held_settings().access().is_stored.into()),
    ),
    Metric::gauge(
        "settings_conflicts",
        Number,
        "Settings that are not in force on this node.",
        |s| Count(conflicts::find(s.server).len() as u64),
    ),
];

fn state(server: &Server) -> &'static str {
    let held = server.held_settings();
    match held.access().standing {
        _ if held.is_ignored() => "ignored",
        Standing::Comparing => "comparing",
        Standing::Unconfirmed => "unconfirmed",
        Standing::Diverged => "diverged",
        Standing::NoSecret => "no-secret",
        Standing::Unused | Standing::Current if held.state().stored.map.is_empty() => "unused",
        Standing::Unused | Standing::Current => "current",
    }
}

fn secret(server: &Server) -> &'static str {
    match server.held_settings().state().stored.secret {
        _ if !server.node.config().cluster_secret.is_empty() => "configured",
        Some(_) => "stored",
        None => "none",
    }
}
