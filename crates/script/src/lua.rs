//! Lua 5.1 as Redis runs it, in safe Rust. Knows nothing of Redis but the host, which it asks whether to go on.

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
