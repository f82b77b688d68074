//! The lines of `INFO busyclients`. This module must never know where the figures come from.

use serde::{Deserialize, Serialize};

/// Begins the name of each line.
pub const LINE: &str = "busy_client_";

/// The connections to one node that have the same machine, user and name. `None` stands for several, or for a hidden user.
#[derive(Debug, Deserialize, Serialize)]
pub struct BusyClient {
    /// The machine's address.
    pub host: Option<String>,
    /// The user.
    pub user: Option<String>,
    /// The name from CLIENT SETNAME.
    pub name: Option<String>,
    /// The number of open connections.
    pub connections: u64,
    /// Their traffic in both directions.
    pub bytes_per_second: f64,
    /// The peak of `connections`; `None` if too many other clients had higher ones.
    pub most_connections: Option<Highest>,
    /// The same for `bytes_per_second`.
    pub most_bytes: Option<Highest>,
}

/// The highest value of the last hour.
#[derive(Debug, Deserialize, Serialize)]
pub struct Highest {
    /// The value.
    pub value: f64,
    /// The Unix time at which it was reached.
    pub time_ms: i64,
}

/// One line for each client, ended as in INFO.
#[must_use]
pub fn text(clients: &[BusyClient]) -> String {
    crate::lines::write(LINE, clients.iter())
}
