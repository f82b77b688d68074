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

pub(super) const HOLDERS: Command = Command {
    name: "holders",
    arity: -4,
    since: "0.9.0",
    complexity: "O(N) where N is the number of connections",
    summary: "Lists or closes the clients that have logged in as a user with any other password than these.",
    usage: "username password [AND password ...] [KILL]",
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

/// The reply maps each address or proxy to the milliseconds since its last such login, or to -1 while a connection holds one.
pub(super) fn holders(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let (server, name) = (call.runner.server, args.at(2));
    let (mut kept, mut next) = (vec![Digest::of(args.at(3)).mark(name)], 4);
    while next + 1 < args.len() && args.is(next, "AND") {
        kept.push(Digest::of(args.at(next + 1)).mark(name));
        next += 2;
    }
    let is_other = |mark: Option<PasswordMark>| mark.is_some_and(|it| !kept.contains(&it));
    // A lane outlasts a new login as the same user, and ends with its client. So only that client's own session counts.
    let holds = |client: ClientView<'_>| {
        let session = client.session;
        !session.is_lane && session.username() == name && is_other(session.login.password)
    };
    if args.len() > next {
        if args.len() > next + 1 || !args.is(next, "KILL") {
            return Err(CommandError::SYNTAX);
        }
        let killed = listing::end_others(call, holds);
        call.reply().integer(killed);
        return Ok(());
    }
    let users = server.users.all();
    let passwords = users.find(name).map_or(&[][..], |user| user.passwords());
    let others: Vec<_> =
        passwords.iter().map(|it| it.mark(name)).filter(|it| !kept.contains(it)).collect();
    let recent = server.users.logins.with(&others, call.runner.now);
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
