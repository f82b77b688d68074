//! The server's side of following a database. A *mark* says that a slot holds no entry that a commit up to some position and time has
//! outdated. This crate has the rules by which marks move, and their formats. It must never know keys, sockets or the clock.

mod known;
mod marks;
pub mod record;
pub mod request;
pub mod tags;

pub use known::Known;
pub use marks::{Advance, Change, Mark, Marks, Need, Outcome};
