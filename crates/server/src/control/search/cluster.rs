//! What the FT commands of a client do differently in a cluster. `parts` answers other nodes.

use larder_commands::{Args, CommandError};
use larder_search::Change;

use crate::control::all_slots::not_nested;
use crate::control::settings;
use crate::dispatch::runner::Call;
use crate::search::rights::Proposal;
use crate::server::held_settings::{Request, indexes};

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
