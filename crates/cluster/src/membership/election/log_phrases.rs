//! The beginnings of log lines about elections that test suites and monitoring rules written for Redis and Valkey search for. They
//! are an interface and must not be reworded. The rest of each line is free.

/// Followed by `N milliseconds (rank #R`.
pub const ELECTION_DELAYED: &str = "Start of election delayed for";
/// Followed by the epoch.
pub const ELECTION_STARTED: &str = "Starting a failover election for epoch";
/// A replica has become primary.
pub const ELECTION_WON: &str = "Failover election won";
/// Followed by the candidate's ID.
pub const VOTE_GRANTED: &str = "Failover auth granted to";
/// Followed by the candidate's ID.
pub const VOTE_DENIED: &str = "Failover auth denied to";
/// Followed by the reason.
pub const NOT_STANDING: &str = "Currently unable to failover";
