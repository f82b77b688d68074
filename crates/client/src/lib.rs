//! The application's side of Larder: a driver and caching patterns. Knows no crate of the server.
#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod backlog;
mod bounds;
pub mod cache;
mod client;
mod command;
mod commands;
mod config;
mod connection;
mod decode;
mod discovery;
mod error;
mod exclusive;
mod join;
mod node;
mod pubsub;
mod replicas;
mod routing;
mod scatter;
mod script;
mod stats;
#[cfg(feature = "tls")]
mod tls;
mod topology;
mod transaction;
mod upkeep;
mod value;
mod wait;

pub use client::Client;
pub use command::{Command, ToArg, cmd};
pub use config::{Config, ReadFrom};
pub use error::{Error, Result, ServerError};
pub use pubsub::{Notice, Subscription};
pub use script::Script;
pub use stats::Stats;
#[cfg(feature = "tls")]
pub use tls::Tls;
pub use transaction::Watched;
pub use value::{Element, FromValue, Value};
