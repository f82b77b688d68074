//! The commands that the user has been denied. They are not sent again, because each denial counts as an error and enters the ACL log.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use larder_admin::{Connection, Error, Value};

/// The command that names the other nodes.
pub const SURVEY: &str = "CLUSTER NODES";
/// The command that measures a key.
pub const KEY_SIZE: &str = "MEMORY USAGE";

/// The nodes of a cluster have the same users, so one denial counts for all.
#[derive(Default)]
pub struct Rights(Mutex<BTreeSet<String>>);

impl Rights {
    pub fn is_denied(&self, command: &str) -> bool {
        self.denied().contains(command)
    }

    pub fn deny(&self, command: &str) {
        self.denied().insert(command.to_owned());
    }

    /// Remembers if one of these replies to `command` is a denial.
    pub fn note(&self, command: &str, replies: &[Value]) {
        if replies.iter().any(|it| matches!(it, Value::Error(text) if text.starts_with(b"NOPERM")))
        {
            self.deny(command);
        }
    }

    /// The reply to a command that is written with blanks; `None` if it is denied or fails.
    pub fn ask(&self, link: &mut Connection, command: &str) -> Result<Option<Value>, Error> {
        if self.is_denied(command) {
            return Ok(None);
        }
        let mut replies = link.pipeline(&[command.split(' ').collect::<Vec<_>>()])?;
        self.note(command, &replies);
        Ok(replies.pop().filter(|reply| !reply.is_error()))
    }

    fn denied(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
