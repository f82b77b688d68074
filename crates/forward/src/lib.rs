//! Forwarding without I/O: how a node serves a client that sees the cluster as one server.
//!
//! [`request`] reads from a command's row where the command runs. [`plan`] turns a request into [`part`]s, one for each slot or
//! node, and [`join`] makes one reply of their replies. A client's [`queue`] keeps the replies in order, and decides when a part
//! is sent, repeated or given up. A [`link`] is the state of one session on another node. Between Larder nodes, links are
//! the streams of a [`trunk`]. The node's [`line`](mod@line) orders the requests of all clients that wait for an owner.
//!
//! The crate knows no sockets, clock or keys. The server's workers feed it bytes and time.

pub mod buffer;
pub mod census;
pub mod clients;
mod combine;
pub mod copies;
pub mod frame;
pub mod gather;
pub mod info;
pub mod join;
pub mod line;
pub mod link;
pub mod losses;
pub mod messages;
pub mod part;
pub mod plan;
mod pops;
pub mod queue;
mod refusal;
mod rename;
pub mod request;
pub mod rota;
pub mod scan;
pub mod sequence;
pub mod split;
pub mod subscriptions;
pub mod ticket;
pub mod topology;
pub mod transaction;
pub mod trunk;
pub mod waiting;
pub mod written;

#[cfg(test)]
mod tests;
