//! The rights to invalidate. They follow from the arguments alone, so a refusal comes before any deletion and reveals no key.

use larder_acl::{CommandId, Databases, KeyUse};
use larder_base::time::Millis;
use larder_commands::cache::selection::{Selection, literal_prefix};
use larder_commands::{Args, CommandError};

use crate::client::view::ClientView;
use crate::dispatch::rights::{check_request, note_missing_keys};
use crate::request::Request;
use crate::server::Server;

/// Judges the `words` after the command's name, which ask for this selection. ACL LOG gets a refusal too.
pub(super) fn check(
    server: &Server,
    client: ClientView<'_>,
    words: &[&[u8]],
    selection: Selection<'_>,
    now: Millis,
) -> Result<(), CommandError> {
    check_as(b"cache.invalidate", server, client, words, selection, now)
}

/// Whether the client may read an entry. A refusal is not logged, because the client has not named the key.
pub(super) fn may_read(server: &Server, client: ClientView<'_>, name: &[u8]) -> bool {
    let login = &client.session.login;
    let Some(user) = login.user.as_ref().filter(|_| login.is_limited) else { return true };
    let Some(entry) = server.node.engine.registry.find_recorded(b"cache.mark") else {
        unreachable!("a recorded command cannot be renamed away")
    };
    let call = larder_acl::Call {
        command: CommandId(entry.number(Args::new(&[b"cache.mark"]))),
        is_free: false,
        argument: None,
        keys: &[KeyUse { name, reads: true, writes: false }],
        channels: &[],
        databases: Databases::These(&[u32::from(client.session.db.0)]),
    };
    user.judge(&call).is_ok()
}

/// The same as [`check`] for the command with this name.
pub(super) fn check_as(
    name: &[u8],
    server: &Server,
    client: ClientView<'_>,
    words: &[&[u8]],
    selection: Selection<'_>,
    now: Millis,
) -> Result<(), CommandError> {
    let login = &client.session.login;
    let Some(user) = login.user.as_ref().filter(|_| login.is_limited) else { return Ok(()) };
    let check_command = |name: &[u8], words: &[&[u8]]| {
        let engine = &server.node.engine;
        let Some(entry) = engine.registry.find_recorded(name) else {
            unreachable!("a recorded command cannot be renamed away")
        };
        let words = [&[name][..], words].concat();
        let request = Request::resolve(&engine.keyspace, entry, Args::new(&words), None);
        check_request(server, client, &request, now).map(|()| CommandId(entry.number(request.args)))
    };
    let databases = [u32::from(client.session.db.0)];
    // A part has passed the gate without this right.
    let command = check_command(name, words)?;
    let call = || larder_acl::Call {
        command,
        is_free: false,
        argument: words.first().copied(),
        keys: &[],
        channels: &[],
        databases: Databases::These(&databases),
    };
    let missing = match selection {
        Selection::Tags(tags) => tags.iter().find_map(|name| {
            let keys = [KeyUse { name, reads: false, writes: true }];
            user.judge(&larder_acl::Call { keys: &keys, ..call() }).is_err().then(|| name.to_vec())
        }),
        Selection::Pattern(pattern) => {
            let prefix = literal_prefix(pattern);
            if prefix.is_empty() && check_command(b"flushdb", &[]).is_err() {
                return Err(CommandError::text(
                    "NOPERM A pattern without a fixed prefix needs the right to FLUSHDB",
                ));
            }
            (!user.writes_prefix(&call(), &prefix)).then(|| [&prefix[..], &b"*"[..]].concat())
        }
    };
    let Some(missing) = missing else { return Ok(()) };
    note_missing_keys(server, client, &missing, now);
    Err(CommandError::new(format!(
        "NOPERM This invalidation needs the right to write the keys ~{}",
        larder_search::shown(&missing)
    )))
}
