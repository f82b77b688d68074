//! CLIENT FORWARDING, with which another node opens a link for the requests of its clients, and CLIENT SUBSCRIBERS, which it
//! sends on such a link. CLIENT PROXY opens the trunk of a proxy.

use std::sync::atomic::Ordering;

use larder_base::modules::Dialect;
use larder_commands::rules::{Rules, Special};
use larder_commands::{Args, Command, CommandError, Flags, Group};
use larder_forward::census;
use larder_forward::trunk::STANDS_BY;

use crate::client::connection::Departure;
use crate::client::dialect::Audience;
use crate::client::session::Via;
use crate::dispatch::runner::Call;

/// The row of the subcommand.
pub const ROW: Command = Command {
    name: "forwarding",
    arity: -3,
    since: "0.1.0",
    flags: Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE),
    summary: "Internal: marks the connection as carrying a user's forwarded requests.",
    usage: "username [STREAMS]",
    ..Command::control(Group::Connection).with(Rules::LOCAL)
};

/// The row of CLIENT SUBSCRIBERS.
pub const SUBSCRIBERS: Command = Command {
    name: "subscribers",
    arity: -4,
    since: "0.8.0",
    summary: "Internal: reports changes in the number of another node's subscribers.",
    usage: "node-id worker [space difference name [space difference name ...]]",
    rules: Rules::LOCAL.and(Special::Auxiliary).and(Special::BesideScript),
    ..ROW
};

/// The row of CLIENT PROXY. It is no administrative command, because its streams get no more than a new connection would.
pub const PROXY: Command = Command {
    name: "proxy",
    arity: -3,
    since: "0.8.0",
    flags: Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE),
    summary: "Internal: lets the connection carry the clients of `larder proxy`.",
    usage: "name [AUTHORITIES]",
    ..ROW
};

const PROXY_NAME_BYTES_MAX: usize = 300;

/// Turns the connection into a proxy's trunk. The reply has this node's ID. With AUTHORITIES it only returns the cluster's CAs.
pub fn begin_proxy(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    if !server.cluster.is_on() {
        return Err(CommandError::text("ERR This instance has cluster support disabled"));
    }
    if args.len() == 4 && args.is(3, "AUTHORITIES") {
        let tls = server.node.certificates.current();
        call.reply().bulk(tls.as_ref().map_or("", |it| it.authorities()).as_bytes());
        return Ok(());
    }
    if args.len() > 3
        || args.at(2).len() > PROXY_NAME_BYTES_MAX
        || call.in_exec
        || call.session.via == Via::Link
    {
        return Err(CommandError::SYNTAX);
    }
    let table = server.cluster.table();
    let Some(me) = table.myself().filter(|_| table.shards > 0 && !server.is_leaving()) else {
        return Err(CommandError::text(
            "TRYAGAIN This node is starting, stopping, or in no cluster with slots",
        ));
    };
    call.leave_worker(Departure::Trunk(Some(args.at(2).to_vec())))?;
    server.node.has_met_proxy.store(true, Ordering::Relaxed);
    (call.session.via, call.session.modes.no_evict) = (Via::Link, true);
    call.reply().simple(&format!("OK {}", me.id));
    Ok(())
}

/// Takes a report into the census.
pub fn take_subscribers(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    if call.session.via != Via::Link {
        return Err(CommandError::text("ERR CLIENT SUBSCRIBERS needs CLIENT FORWARDING"));
    }
    let (source, differences) = census::decode(args).ok_or(CommandError::SYNTAX)?;
    call.session.modes.reports_subscribers = true;
    let link = call.session.id;
    call.runner.server.node.change_census(|census| census.apply(source, link, &differences));
    call.reply().ok();
    Ok(())
}

/// Gives the session the rights of another user. A refusal has the code NOPERM, because a link takes ERR to mean that the server
/// lacks this command. With STREAMS, the connection becomes a trunk.
pub fn begin(call: &mut Call<'_, '_, '_>, args: Args<'_>) -> Result<(), CommandError> {
    let server = call.runner.server;
    let is_trunk = args.len() == 4 && args.is(3, "STREAMS");
    if args.len() > 3 && !is_trunk {
        return Err(CommandError::SYNTAX);
    }
    if !server.cluster.is_on() || call.session.via != Via::Direct {
        return Err(CommandError::text(
            "NOPERM CLIENT FORWARDING is accepted once per connection, on the usual port of a cluster node",
        ));
    }
    if call.session.login.user.as_ref().is_some_and(|own| !server.users.may_forward(own)) {
        let text =
            [b"NOPERM User ", call.session.username(), b" lacks the rule +client|forwarding"];
        return Err(CommandError::quoting(text.concat()));
    }
    let users = server.users.all();
    let Some(user) = users.find(args.at(2)).filter(|user| user.is_enabled()) else {
        let text = [b"NOPERM User ", args.at(2), b" does not exist or is disabled"];
        return Err(CommandError::quoting(text.concat()));
    };
    if is_trunk {
        call.leave_worker(Departure::Trunk(None))?;
    }
    call.session.log_in(user.clone());
    call.session.via = Via::Link;
    call.session.audience = Audience::Fixed(Dialect::Redis);
    // Closing a link would fail the requests of all clients that share it.
    call.session.modes.no_evict = true;
    call.reply().simple(if is_trunk { STANDS_BY } else { "OK" });
    Ok(())
}
