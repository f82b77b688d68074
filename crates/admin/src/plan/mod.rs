//! Plans: from a layout and a wish to the steps that fulfil it. A plan depends only on the present layout, so planning again
//! after any number of its steps continues it. It must never do I/O.

mod balance;
mod by_bytes;
mod by_misses;
mod draft;
mod empty_slots;
mod goal;
mod placement;
mod pressure;
mod repair;
mod resize;
mod shape;
mod shares;
mod sizes;
#[cfg(test)]
mod tests;
mod weights;

pub use balance::{Basis, rebalance};
pub use draft::{Draft, FailoverMode, Step};
pub use placement::{best_heir, spread_primaries};
pub use pressure::{Curve, Point};
pub use repair::{assign_unowned, close_open_slots};
pub use resize::{Refusal, add, add_replicas, create, remove};
pub use shape::{Shape, reshape};
pub use weights::{Estimate, Fullness, Limits, Source, Weights};
