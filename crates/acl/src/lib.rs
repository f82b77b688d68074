//! Users and their rights, as Redis 7.0 and Valkey 9 have them: the rules of `ACL SETUSER`, users described in their
//! canonical form, ACL files, and the judgement of a request. It never knows a socket, a thread, a file or a clock; the
//! commands that there are come in as a [`Catalog`].
//!
//! A user without limits costs nothing: [`User::is_unlimited`] is known when the user changes, not at each request.

mod absent;
mod catalog;
mod error;
mod file;
mod password;
mod selector;
mod user;
mod users;

#[cfg(test)]
mod tests;

pub use absent::is_known_elsewhere;
pub use catalog::{CATEGORIES, Catalog, CatalogRow, CommandId, category};
pub use error::{PATTERN_BYTES_MAX, RuleError};
pub use file::{FileError, declare, read_file, write_file};
pub use password::{Digest, PasswordMark};
pub use selector::{Defaults, Selector};
pub use user::{Call, ChannelUse, Databases, Denial, KeyUse, User, join_selectors};
pub use users::{DEFAULT, SetError, Users};
