//! Applies the rule across regions in a command's row to a request, and refuses what regions cannot merge.

use larder_commands::rules::Touches;
pub use larder_commands::sharing::Rule;
use larder_commands::sharing::{FIELD_TTLS, LISTS_AND_STREAMS, Shared};
use larder_commands::{CommandError, json};
use larder_regions::{Mode, SOLE_QUEUE_CURE, Settings};
use larder_store::{DbIndex, Kind, View};

use crate::regions::values;
use crate::request::Request;

const MODULE_VALUES: &str = "values of module types";

/// The rule of a request that writes to a shared key.
///
/// # Errors
/// The result could not be merged.
pub fn rule_of(keys: &mut View<'_>, request: &Request<'_>) -> Result<Rule, CommandError> {
    let (args, shared) = (request.args, request.entry.command.rules.shared);
    let rule = match shared {
        Shared::Always(rule) => Ok(rule),
        Shared::Document => Ok(Rule::Edit { is_unconditional: false }),
        Shared::ByOptions(rule_of) => rule_of(args),
        Shared::Copy => unmergeable_key(keys, args.at(1)).map_or(Ok(Rule::Replace), Err),
        Shared::Payload => unmergeable_payload(args.at(3)).map_or(Ok(Rule::Replace), Err),
        Shared::Refused(what) => Err(what),
        Shared::NoWrite => Err("the writes of this command"),
    };
    rule.map_err(refusal)
}

/// Refuses to move or copy a shared key between databases.
pub fn check_databases(
    settings: &Settings,
    db: DbIndex,
    request: &Request<'_>,
) -> Result<(), CommandError> {
    let args = request.args;
    let target = match request.entry.command.rules.touches {
        Touches::TargetDatabase => args.i64(2).ok(),
        Touches::OptionalDatabase => {
            (3..args.len()).rfind(|at| args.is(*at, "DB")).and_then(|at| args.i64(at + 1).ok())
        }
        _ => None,
    };
    let crosses = target.is_some_and(|target| (target == 0) != (db == DbIndex(0)));
    let is_shared = |key: &[u8]| settings.mode_of(key) == Some(Mode::Shared);
    match crosses && request.keys.iter().any(|key| is_shared(key.name)) {
        true => Err(refusal("moves between databases")),
        false => Ok(()),
    }
}

/// The refusal of a write to a queue that relies on being the only one. Each region has its own, and no worker sees the others'.
#[cold]
pub fn sole_queue() -> CommandError {
    CommandError::new(format!(
        "ERR A write-behind queue could save an older row over another region's newer one. {SOLE_QUEUE_CURE}"
    ))
}

/// What a key holds that regions cannot merge.
fn unmergeable_key(keys: &mut View<'_>, key: &[u8]) -> Option<&'static str> {
    let source = keys.record(key).filter(|it| values::kind_of(*it).is_none())?;
    Some(match source.kind() {
        Kind::Hash => FIELD_TTLS,
        Kind::Module => MODULE_VALUES,
        _ => LISTS_AND_STREAMS,
    })
}

/// What a payload holds that regions cannot merge. It begins with its RDB type.
fn unmergeable_payload(payload: &[u8]) -> Option<&'static str> {
    match payload.first()? {
        1 | 10 | 14 | 15 | 18 | 19 | 21 | 26 | 27 => Some(LISTS_AND_STREAMS),
        22..=25 => Some(FIELD_TTLS),
        7 if json::is_payload(payload) => None,
        7 => Some(MODULE_VALUES),
        _ => None,
    }
}

fn refusal(what: &str) -> CommandError {
    CommandError::new(format!(
        "ERR {what} cannot be merged between regions: use a key without a shared prefix"
    ))
}
