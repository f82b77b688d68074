//! The process and the operating system: clocks, the log, priorities, limits and supervisors. The lowest layer; it knows
//! neither clients nor data.

pub mod arguments;
pub mod clock;
pub mod cpu_stopwatch;
pub mod daemon;
pub mod delays;
pub mod descriptors;
pub mod dialing;
pub mod io_uring;
pub mod log;
mod log_queue;
pub mod memory_limit;
pub mod oom_score;
pub mod resident;
pub mod supervisor;
pub mod thread_priority;
pub mod threads;
pub mod watchdog;
pub mod writeback;
