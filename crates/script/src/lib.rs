//! Scripts as Redis has them: the Lua interpreter, the libraries that scripts see, the cache of scripts and the registry of functions.
//!
//! Pure: no socket, thread, file, clock or key. What a script asks of the server goes through [`Host`]. The interpreter is
//! written here, in safe Rust: memory, instructions and depth are counted by itself, also within library calls.

#[cfg(test)]
mod abuse_tests;
#[cfg(test)]
mod compile_tests;
pub mod error;
pub mod functions;
#[cfg(test)]
mod functions_tests;
pub mod host;
pub mod interpreter;
mod library;
mod lua;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod reach_tests;
#[cfg(test)]
mod replies_tests;
pub mod scripts;
mod shebang;
#[cfg(test)]
mod testing;

pub use error::{Cause, ScriptError};
pub use functions::{FunctionInfo, Functions, Library, RestorePolicy};
pub use host::{Budget, Host, Interruption, LogLevel, ReplicationTargets, refusal};
pub use interpreter::{Arguments, Interpreter};
pub use lua::reach::{Argument, CommandCall, Extent, Reach};
pub use scripts::{Script, ScriptDigest, ScriptStatistics, Scripts};
pub use shebang::ScriptFlags;
