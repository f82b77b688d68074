//! Lua 5.1 as Redis runs it, in safe Rust. Knows nothing of Redis but the host, which it asks whether to go on.
//!
//! Instructions, memory and depth are also counted inside library calls, and no script can catch an exhausted budget. A
//! script's objects live in arenas that are dropped when it ends, so no object reaches the next script. The objects of a
//! function library are collected between its calls.
//!
//! The register instructions and the layout of tables follow the design of PUC-Rio's Lua 5.1. LICENSE-LUA in this crate has its
//! notice.

mod bytes;
pub mod c_string;
pub mod compile;
pub mod heap;
pub mod names;
pub mod number;
pub mod op;
pub mod reach;
pub mod syntax;
pub mod table;
pub mod value;
pub mod vm;

pub use table::Table;
pub use value::{Native, TableId, Value};
pub use vm::{Args, Raise, Returned, Vm};
