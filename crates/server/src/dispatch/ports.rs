//! The gate of a port's role: the reader port takes no writes, and the Sentinel port only the commands of a Sentinel. The ports on
//! which a cluster acts as one server take no command that would change only one of its nodes.

use larder_commands::rules::{ClientsForm, Forwarding, Special, Touches};
use larder_commands::{Args, CommandError, Flags};
use larder_engine::registry::Entry;
use larder_forward::clients::names_its_clients;
use larder_forward::subscriptions::EVENTS_OPTION;

use super::gates::unknown_command;
use crate::client::session::{PortRole, Session, Via};
use crate::client::view::ClientView;
use crate::replication::READ_ONLY_FAULT;
use crate::server::Server;

/// A client without a login may hold only a few kilobytes. A Sentinel has fewer channels than this, and shorter ones.
const ANONYMOUS_CHANNELS_MAX: usize = 64;
const ANONYMOUS_CHANNEL_BYTES_MAX: usize = 64;

#[inline]
pub(super) fn check(
    server: &Server,
    client: ClientView<'_>,
    entry: Entry,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let session = client.session;
    match session.port {
        PortRole::Reader if entry.command.row(args).flags.has(Flags::WRITE) => Err(READ_ONLY_FAULT),
        PortRole::General | PortRole::Reader
            if session.via == Via::Forwarding && entry.control.is_some() =>
        {
            check_reach(server, client, entry, args)
        }
        PortRole::General | PortRole::Reader => Ok(()),
        PortRole::Sentinel => check_sentinel(session, entry, args),
    }
}

fn check_reach(
    server: &Server,
    client: ClientView<'_>,
    entry: Entry,
    args: Args<'_>,
) -> Result<(), CommandError> {
    // The forwarder passes a command on to the other nodes only outside a transaction.
    let is_queued = client.session.multi.is_some();
    let sets_events = || {
        entry.command.rules.forwarding == Forwarding::SpreadEvents
            && args.len() == 4
            && args.is(2, EVENTS_OPTION)
    };
    let advice = match entry.command.row(args).rules.forwarding {
        Forwarding::OneNode(_) if sets_events() && !is_queued => return Ok(()),
        Forwarding::OneNode(advice) => advice,
        Forwarding::Clients(ClientsForm::Kill) if !names_its_clients(args) => {
            "Find the clients with CLIENT LIST, and name them by ID"
        }
        Forwarding::Clients(ClientsForm::Kill | ClientsForm::ById) if is_queued => {
            "Send it outside MULTI"
        }
        _ => return Ok(()),
    };
    // A memcached client knows each node as a server of its own.
    let is_memcached = client.connection.is_some_and(|it| it.codec.is_memcached());
    if is_memcached || !server.cluster.is_on() || server.cluster.table().nodes.len() <= 1 {
        return Ok(());
    }
    let name = super::rights::full_name(entry, args);
    Err(CommandError::new(format!(
        "ERR '{name}' would reach only one node of this cluster. {advice}. For a single node, connect to its own port"
    )))
}

#[cold]
fn check_sentinel(session: &Session, entry: Entry, args: Args<'_>) -> Result<(), CommandError> {
    let rules = &entry.command.row(args).rules;
    if !rules.has(Special::OnSentinelPort) {
        return Err(unknown_command(args));
    }
    let names = args.from(1);
    let is_excessive = matches!(rules.touches, Touches::Channels | Touches::ChannelPatterns)
        && (session.subscription_count() + names.len() > ANONYMOUS_CHANNELS_MAX
            || names.iter().any(|name| name.len() > ANONYMOUS_CHANNEL_BYTES_MAX));
    if is_excessive && !session.login.authenticated {
        return Err(CommandError::text("NOAUTH Log in to subscribe to more or longer channels."));
    }
    Ok(())
}
