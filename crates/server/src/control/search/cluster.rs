//! What the FT commands of a client do differently in a cluster. `parts` answers other nodes.

use larder_commands::{Args, CommandError};
use larder_search::Change;

use crate::client::session::Via;
use crate::control::settings;
use crate::dispatch::outcome::Retry;
use crate::dispatch::runner::Call;
use crate::search::rights::Proposal;
use crate::server::held_settings::{Request, indexes};

/// Whether this node's keys are all that a request needs. If not, the request is forwarded.
///
/// # Errors
/// The request cannot wait for other nodes.
pub(super) fn has_all_keys(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
) -> Result<bool, CommandError> {
    let cluster = &call.runner.server.cluster;
    if !cluster.is_on()
        || cluster.are_all_open_to(call.session.port) && cluster.is_before_deadline(call.runner.now)
    {
        return Ok(true);
    }
    if call.in_exec || call.session.via == Via::Link {
        return Err(not_nested(args, "needs the keys of other nodes"));
    }
    call.retry = Some(Retry::Forward);
    Ok(false)
}

/// Refuses a change that a cluster cannot make.
pub(super) fn check(
    call: &Call<'_, '_, '_>,
    args: Args<'_>,
    change: &Change,
) -> Result<(), CommandError> {
    if call.in_exec {
        return Err(not_nested(args, "changes all nodes of the cluster"));
    }
    if matches!(change, Change::Create(definition) if definition.schema.temporary.is_some()) {
        return Err(CommandError::text(
            "ERR TEMPORARY is not supported in a cluster. Leave it out, and drop the index with FT.DROPINDEX",
        ));
    }
    indexes::check_members(call.runner.server)
}

/// Hands a change to the settings, whose thread replies.
pub(super) fn commit(
    call: &mut Call<'_, '_, '_>,
    args: Args<'_>,
    proposal: Proposal,
) -> Result<(), CommandError> {
    settings::hand_over(call, args, Request::Index(Box::new(proposal)))
}

pub(super) fn not_nested(args: Args<'_>, reason: &str) -> CommandError {
    let name = String::from_utf8_lossy(args.at(0)).to_ascii_uppercase();
    CommandError::new(format!(
        "ERR {name} {reason}, so it cannot run in a transaction or a script. Send it by itself"
    ))
}
