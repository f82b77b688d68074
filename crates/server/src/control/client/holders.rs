//! CLIENT HOLDERS and CLIENT REDIAL, with which the tools find out whom a rotation or a restart would cut off.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use larder_acl::{Digest, PasswordMark};
use larder_commands::rules::{Rules, Secrets};
use larder_commands::{Args, Command, CommandError};

use super::{ADMIN, listing};
use crate::client::session::Via;
use crate::client::trunk::Multiplexed;
use crate::client::view::ClientView;
use crate::dispatch::runner::Call;
use crate::observe::applications::{host_text, proxy_name};
use crate::server::Server;

pub(super) const HOLDERS: Command = Command {
    name: "holders",
    arity: -3,
    since: "0.9.0",
    complexity: "O(N) where N is the number of connections",
    summary: "Lists or closes the clients that have logged in as a user with any other password than these, or those of the node's files. PROXIED looks only at proxies and their clients.",
    usage: "username [password-rule [password-rule ...]] [FILES] [PROXIED] [KILL]",
    ..ADMIN.with(Rules::LOCAL.secrets(Secrets::From(3)).stands_for(&["client|kill"]))
};

pub(super) const REDIAL: Command = Command {
    name: "redial",
    arity: 2,
    since: "0.9.0",
    summary: "Asks the proxies to prove that they can connect again. INFO proxies shows which have not.",
    ..ADMIN.with(Rules::LOCAL.stands_for(&["client|kill"]))
};

pub(super) fn redial(call: &mut Call<'_, '_, '_>) {
    call.runner.server.node.connected.redials.fetch_add(1, Ordering::Relaxed);
    call.reply().ok();
}

/// The arguments of CLIENT HOLDERS after the user's name.
#[derive(Default)]
struct Question {
    kept: Vec<PasswordMark>,
    is_proxied: bool,
    kills: bool,
}

impl Question {
    fn read(server: &Server, args: Args<'_>) -> Result<Question, CommandError> {
        let (name, mut question) = (args.at(2), Question::default());
        for at in 3..args.len() {
            let kept = match args.at(at) {
                [b'>', password @ ..] => vec![Digest::of(password)],
                [b'#', hash @ ..] => vec![Digest::parse(hash).ok_or(CommandError::SYNTAX)?],
                _ if args.is(at, "FILES") => accepted_by_files(server, name),
                _ if args.is(at, "PROXIED") => {
                    question.is_proxied = true;
                    continue;
                }
                _ if args.is(at, "KILL") => {
                    question.kills = true;
                    continue;
                }
                _ => return Err(CommandError::SYNTAX),
            };
            question.kept.extend(kept.iter().map(|it| it.mark(name)));
        }
        Ok(question)
    }
}

/// Those of a user's present passwords that the node's own files accept too.
fn accepted_by_files(server: &Server, name: &[u8]) -> Vec<Digest> {
    let (users, files) = (server.users.all(), server.held_settings().file_users.lock());
    let declared = files.as_ref().and_then(|all| all.find(name));
    let mut passwords = users.find(name).map_or_else(Vec::new, |it| it.passwords().to_vec());
    passwords.retain(|password| declared.is_some_and(|user| user.admits(password)));
    passwords
}

/// The reply maps each address or proxy to the milliseconds since its last such login, or to -1 while a connection holds one.
pub(super) fn holders(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (server, name) = (call.runner.server, args.at(2));
    let Question { kept, is_proxied, kills } = Question::read(server, args)?;
    let is_other = |mark: Option<PasswordMark>| mark.is_some_and(|it| !kept.contains(&it));
    // A lane outlasts a new login as the same user, and ends with its client. So only that client's own session counts.
    let holds = |client: ClientView<'_>| {
        let session = client.session;
        !session.is_lane
            && (!is_proxied || session.is_proxied)
            && session.username() == name
            && is_other(session.login.password)
    };
    if kills {
        let killed = listing::end_others(call, holds);
        call.reply().integer(killed);
        return Ok(());
    }
    let users = server.users.all();
    let passwords = users.find(name).map_or(&[][..], |user| user.passwords());
    let others: Vec<_> =
        passwords.iter().map(|it| it.mark(name)).filter(|it| !kept.contains(it)).collect();
    let recent = server.users.logins.with(if is_proxied { &[] } else { &others }, call.runner.now);
    let mut found: BTreeMap<String, i64> =
        recent.into_iter().map(|(host, age)| (host_text(host), age.max(0))).collect();
    let states = call.others.iter().flat_map(|others| others.iter());
    let clients = states.flat_map(|it| it.clients.iter()).filter_map(|it| it.client.as_deref());
    for client in clients.filter(|it| !it.session.is_gone()) {
        let (holder, password) = match &client.connection.multiplexed {
            // Its open trunks may be older than its files.
            Some(Multiplexed::Trunk(trunk)) if trunk.proxy.is_some() => {
                (proxy_name(trunk), trunk.last_dial.lock().password)
            }
            _ if client.session.via == Via::Link || client.session.is_lane => continue,
            _ if is_proxied && !client.session.is_proxied => continue,
            _ => (host_text(client.session.remote.address.host()), client.session.login.password),
        };
        if password.is_some_and(|it| others.contains(&it)) {
            found.insert(holder, -1);
        }
    }
    let mut reply = call.reply();
    reply.map(found.len());
    for (holder, age) in found {
        reply.bulk(holder.as_bytes());
        reply.integer(age);
    }
    Ok(())
}
