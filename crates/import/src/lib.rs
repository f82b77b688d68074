//! Copies the data of a running server or cluster into another one, follows its changes, and compares two of them. It must never
//! know the terminal or the server's internals, and it never writes to a source.
//!
//! One rule keeps the copy right: any doubt is settled by copying again. A doubtful key is read again from the source. After a
//! gap in the changes, all keys of the shard are, and the target's keys that the source lacks are deleted. That ends for good when a
//! client writes to the target after a switch was called safe (`fence`). From then on the import only watches the source.
//!
//! | Job | Modules | I/O |
//! |---|---|---|
//! | Decide | `plan`, `advice`, `selection`, `replay`, `ledger`, `changes`, `clearance`, `activity`, `signs`, `piece`, `fingerprint` | None |
//! | Read | `side`, `sentinel`, `databases`, `wire`, `abilities`, `walk`, `reader`, `pages`, `groups`, `unpack`, `spool`, `feed`, `memcached`, `memcached_stats` | Blocking |
//! | Write | `fence`, `writer`, `copier`, `staging`, `merging`, `sweep`, `room`, `functions`, `indexes`, `users` | Blocking |
//! | Run | `inspect`, `compatibility`, `rights`, `surplus`, `resume`, `run`, `supervisor`, `worker`, `scanning`, `replica`, `crawling`, `compare` | A thread for each shard of the source |
//!
//! A value of a further type travels as a DUMP payload, and its commands are replayed by their rows in the command table.

mod abilities;
mod activity;
mod advice;
mod changes;
mod clearance;
mod compare;
mod compatibility;
mod copier;
mod crawling;
mod databases;
mod feed;
mod fence;
mod fingerprint;
mod functions;
mod groups;
mod headroom;
mod indexes;
mod inspect;
mod ledger;
mod marking;
mod memcached;
mod memcached_stats;
mod merging;
mod notifications;
mod pages;
mod piece;
mod plan;
mod protection;
mod reader;
mod replay;
mod replica;
mod resume;
mod rights;
mod room;
mod run;
mod scanning;
mod selection;
mod sentinel;
mod side;
mod signs;
mod spool;
mod spreading;
mod staging;
mod stop;
mod supervisor;
mod surplus;
mod sweep;
mod unpack;
mod users;
mod walk;
mod wire;
mod worker;
mod writer;

pub use compare::{Comparison, Finding, compare};
pub use memcached::parse_listed_key;
pub use plan::{Existing, Method};
pub use replay::CommandTable;
pub use run::{Request, import};
pub use selection::Patterns;
pub use sentinel::SentinelOptions;
pub use side::{Endpoint, Protocol};
pub use supervisor::Ending;
