//! The gate of a port's role: the reader port takes no writes, and the Sentinel port only the commands of a Sentinel.

use larder_commands::rules::{Special, Touches};
use larder_commands::{Args, CommandError, Flags};
use larder_engine::registry::Entry;

use super::gates::unknown_command;
use crate::client::session::{PortRole, Session};
use crate::replication::READ_ONLY_FAULT;

/// A client without a login may hold only a few kilobytes. A Sentinel has fewer channels than this, and shorter ones.
const ANONYMOUS_CHANNELS_MAX: usize = 64;
const ANONYMOUS_CHANNEL_BYTES_MAX: usize = 64;

#[inline]
pub(super) fn check(session: &Session, entry: Entry, args: Args<'_>) -> Result<(), CommandError> {
    match session.port {
        PortRole::Reader if entry.command.row(args).flags.has(Flags::WRITE) => Err(READ_ONLY_FAULT),
        PortRole::General | PortRole::Reader => Ok(()),
        PortRole::Sentinel => check_sentinel(session, entry, args),
    }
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
