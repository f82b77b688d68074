//! Plans: from a layout and a wish to the steps that fulfil it. A plan depends only on the present layout, so planning again
//! after any number of its steps continues it. It must never do I/O.

mod balance;
mod draft;
mod goal;
mod placement;
mod repair;
mod resize;
mod shape;
#[cfg(test)]
mod tests;

pub use balance::{Weights, rebalance};
pub use draft::{Draft, FailoverMode, Step};
pub use placement::{best_heir, spread_primaries};
pub use repair::{assign_unowned, close_open_slots};
pub use resize::{Refusal, add, add_replicas, create, remove};
pub use shape::{Shape, reshape};
