//! The one kit for tests and checks that run real servers. It must never signal a process that it did not start.
//!
//! - [`Setup`] starts a [`Server`], a replica or a [`Cluster`], of Larder or of a [`Peer`].
//! - [`Client`] sends commands and returns a typed [`Reply`]. It fails on an error that the caller did not expect.
//! - [`settled`] and [`until`] wait.
//!
//! A function that talks to a server panics at its caller's line when it fails, which suits a test. Its twin with
//! the prefix `try_` returns the error instead, which suits a check.
//!
//! The kit uses none of Larder's crates. It therefore builds in seconds, and cannot share a mistake with the server.

mod client;
mod cluster;
mod failure;
mod folder;
mod info;
mod passing;
mod patience;
mod peer;
mod ports;
mod redirected;
mod relay;
mod reply;
mod request;
mod server;
mod settle;
mod setup;
mod subject;
mod wait;

pub use client::{Client, Transport};
pub use cluster::{Cluster, ClusterSetup};
pub use folder::Folder;
pub use info::Info;
pub use passing::is_passing;
pub use patience::Patience;
pub use peer::Peer;
pub use ports::{free_port, free_ports};
pub use redirected::ClusterClient;
pub use relay::Relay;
pub use reply::Reply;
pub use request::Request;
pub use server::{Probe, Server, probe, read_log, signal};
pub use settle::{settled, try_settled, try_settled_at};
pub use setup::Setup;
pub use wait::{PATIENCE, TIMING_VARIABLE, checks_timing, try_until, until};

/// As [`or_fail`], but within [`until`] the error reply of a passing state only ends the present attempt.
#[track_caller]
fn or_retry<T>(result: std::io::Result<T>) -> T {
    or_fail(result.inspect_err(passing::end_attempt_on))
}

/// Turns an error into the failure of the calling test.
#[track_caller]
#[allow(clippy::panic, reason = "this is how a test fails")]
fn or_fail<T>(result: Result<T, impl std::fmt::Display>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}
