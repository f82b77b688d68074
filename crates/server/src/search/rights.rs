//! The rights to change an index. A change affects every application that searches the index, so it needs the right to write all keys
//! under each of the index's prefixes.

use std::sync::Arc;

use larder_acl::{CommandId, Databases, KeyUse, User};
use larder_base::modules::Dialect;
use larder_commands::{Args, CommandError};
use larder_engine::registry::Entry;
use larder_search::{Change, Definition, shown};

use super::fault;
use crate::client::session::Session;

/// A client's change with the rights of its user. A cluster checks them again when it has the newest definitions.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The change.
    pub change: Change,
    /// `None` if the user may do everything.
    pub author: Option<Author>,
    /// That of the client.
    pub dialect: Dialect,
}

/// A limited user, and the command that it has sent.
#[derive(Clone, Debug)]
pub struct Author {
    user: Arc<User>,
    command: CommandId,
    argument: Vec<u8>,
}

impl Proposal {
    /// The change that a session asks for with this request.
    pub fn new(
        change: Change,
        session: &Session,
        dialect: Dialect,
        entry: Entry,
        args: Args<'_>,
    ) -> Proposal {
        let user = session.login.user.clone().filter(|_| session.login.is_limited);
        let author = user.map(|user| Author {
            user,
            command: CommandId(entry.number(args)),
            argument: args.at(1).to_vec(),
        });
        Proposal { change, author, dialect }
    }

    /// Makes the change in a list of all definitions.
    ///
    /// # Errors
    /// The reply to the client, if the change does not fit them.
    pub fn apply(&self, all: &mut Vec<Definition>) -> Result<(), CommandError> {
        self.change.apply(all).map_err(|error| fault(error.in_dialect(self.dialect)))
    }

    /// The pattern of keys that the user would need for this change of these definitions, and lacks.
    pub fn missing_pattern(&self, all: &[Definition]) -> Option<Vec<u8>> {
        let Author { user, command, argument } = self.author.as_ref()?;
        let mut prefixes = self.change.affected(all).into_iter().flat_map(|it| &it.schema.prefixes);
        let prefix = prefixes
            .find(|prefix| !user.writes_prefix(&acl_call(*command, argument, &[]), prefix))?;
        Some([prefix, &b"*"[..]].concat())
    }
}

/// The reply to a user who lacks this pattern.
pub fn refusal(pattern: &[u8]) -> CommandError {
    CommandError::new(format!(
        "NOPERM No permissions to change this index. The user needs the right to write all its keys: ~{}",
        shown(pattern)
    ))
}

/// An FT command on an index, as ACLs see it.
pub fn acl_call<'a>(
    command: CommandId,
    index: &'a [u8],
    keys: &'a [KeyUse<'a>],
) -> larder_acl::Call<'a> {
    let databases = Databases::These(&[0]);
    larder_acl::Call {
        command,
        is_free: false,
        argument: Some(index),
        keys,
        channels: &[],
        databases,
    }
}
