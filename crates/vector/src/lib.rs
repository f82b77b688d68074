//! Nearest-neighbour search for a cache, where vectors come and go all the time.
//!
//! An [`Index`] holds 8 bits per dimension and each vector's rounding error, but no originals. A
//! [`Search`] therefore hands out candidates, and its caller checks them against the originals.
//! The rounding errors bound the distance of every other vector, so a scan can prove its answer
//! exact. A candidate that the caller drops is replaced, so no answer is short.
//!
//! An HNSW index adds a graph. New vectors are scanned until the caller has them linked. All work
//! comes in short steps, and the index may change between any two of them.
//!
//! This crate knows nothing of keys, locks, threads or the clock.

mod centre;
mod codes;
mod error;
mod graph;
mod index;
mod kernels;
mod ranking;
mod rows;
mod search;
mod space;
#[cfg(test)]
mod tests;

pub use error::Error;
pub use graph::Hnsw;
pub use index::{Algorithm, Index, Link};
pub use search::{Filter, Goal, Hit, Search, Step};
pub use space::{Element, Metric, Space, Vector};

/// The most dimensions of a vector.
pub const DIMENSIONS_MAX: usize = 32_768;
/// The largest M of a graph.
pub const M_MAX: usize = 512;
/// The largest EF_CONSTRUCTION of a graph.
pub const EF_CONSTRUCTION_MAX: usize = 4096;
/// The links of a vector on each upper layer of a graph. The lowest layer has twice as many.
pub const DEFAULT_M: usize = 16;
/// The candidates that are considered while a vector is linked.
pub const DEFAULT_EF_CONSTRUCTION: usize = 200;
/// The candidates that a query keeps while it walks the graph.
pub const DEFAULT_EF_RUNTIME: usize = 64;
/// How far beyond its radius a range query walks the graph, as a share of the radius.
pub const DEFAULT_EPSILON: f64 = 0.01;
