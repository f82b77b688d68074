//! The data folder: what it holds, and which of its files are loaded, set aside or deleted.
//!
//! [`Folder::look`] reads the [`Contents`], [`decide`] makes a [`Plan`] from them, and [`Folder::carry_out`] takes its steps. Nothing here
//! may judge by file times, which a copy does not keep. The order of the files within the AOF is the job of `aof::set`.

mod contents;
mod decision;
mod steps;
#[cfg(test)]
mod tests;

pub use contents::{AofFiles, Contents, Gap, Lineage, Owner, Snapshot, restart_mark};
pub use decision::{AofOption, Event, Load, Options, Part, Plan, Refusal, Role, Step, decide};

/// The endings of the folders for the first and for the newest copy of an AOF that has lost to a primary's data.
pub const DIVERGED: [&str; 2] = ["diverged", "diverged-newest"];
/// The ending of a file or folder that was set aside unread. Further copies add a number to it.
pub const UNLOADED: &str = "unloaded";

/// A data folder, with the names that the options give to its files.
pub struct Folder<'n, D> {
    /// The folder itself (`dir`).
    pub disk: D,
    /// `dbfilename`.
    pub snapshot: &'n str,
    /// `appenddirname`.
    pub aof_folder: &'n str,
    /// `appendfilename`.
    pub aof_file: &'n str,
}

impl<D> Folder<'_, D> {
    /// The user's snapshot, while that of a planned restart has its name.
    pub fn displaced_name(&self) -> String {
        format!("{}.displaced", self.snapshot)
    }

    /// An empty file that exists while a replica lacks a write that it could not run.
    fn needs_sync_name(&self) -> String {
        format!("{}.needs-sync", self.snapshot)
    }

    /// The folders for the first and for the newest copy of a diverged AOF.
    pub fn diverged_names(&self) -> [String; 2] {
        DIVERGED.map(|ending| format!("{}.{ending}", self.aof_folder))
    }

    fn manifest_name(&self) -> String {
        format!("{}.manifest", self.aof_file)
    }
}

/// The name of the copy with this number, from 1 on, of a file or folder that is set aside.
fn unloaded_name(name: &str, number: usize) -> String {
    match number {
        1 => format!("{name}.{UNLOADED}"),
        _ => format!("{name}.{UNLOADED}-{number}"),
    }
}
