//! How the requests of those who only look at a cache are told from the requests of applications.

/// The name of the connections with which the status page asks the nodes.
pub const PAGE: &str = "larder-status-page";
/// The name of the connections of `larder top` and `larder keys`.
pub const TOOL: &str = "larder-observer";

/// Whether a connection with this name is an observer's.
#[must_use]
pub fn is_named(name: &[u8]) -> bool {
    name == PAGE.as_bytes() || name == TOOL.as_bytes()
}

/// Whether a command, named like `get` or `config|get`, counts as a request of an application. Monitoring tools and other nodes
/// send the rest.
#[must_use]
pub fn is_request(command: &str) -> bool {
    !matches!(
        command.split('|').next().unwrap_or_default(),
        "acl"
            | "auth"
            | "cluster"
            | "config"
            | "info"
            | "keyhistory"
            | "keystats"
            | "latency"
            | "psync"
            | "replconf"
            | "settings"
            | "slowlog"
    )
}
