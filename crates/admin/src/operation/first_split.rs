//! What a second shard will break: the requests that have used keys of several slots at once, which only one shard allows. It must
//! never change a node.

use std::collections::BTreeMap;

use super::failure::Failure;
use super::session::Session;
use super::settings::Change;
use crate::info::Info;
use crate::plan::Draft;

/// The nodes remember such requests only since their start, and earlier releases not at all.
pub(crate) const CROSS_SLOT_WARNING: &str = "With more than one shard, transactions, scripts and atomic commands such as RENAME get CROSSSLOT if their keys \
                       are in several slots, also on the forwarding port. Give such keys a common hash tag first.";
const NO_OPTION: &str = "none";

/// One kind of request, as INFO names it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Use {
    user: String,
    db: String,
    command: String,
    option: String,
}

/// Refuses a first split that would break requests of the last day. Returns the warnings otherwise.
pub(super) fn check(
    session: &mut Session,
    draft: &Draft,
    changes: &[Change],
) -> Result<Vec<String>, Failure> {
    if session.layout().owners().count() != 1
        || draft.layout.owners().count() == 1
        || !draft.has_moves()
    {
        return Ok(Vec::new());
    }
    let (mut warnings, mut broken) = (vec![CROSS_SLOT_WARNING.to_owned()], Vec::new());
    for (Use { user, db, command, option }, count) in uses(session)? {
        let seen = format!(
            "User {user} has sent {} with keys of several slots in database {db}, {count} times.",
            command.to_uppercase()
        );
        if option == NO_OPTION {
            broken.push(format!("{seen} Only a common hash tag would allow that."));
        } else if is_in_force(session, draft, &option, changes) {
            warnings.push(format!(
                "{seen} With {option}, that goes on working, but is no longer atomic."
            ));
        } else {
            broken.push(format!("{seen} `{option} yes` would allow that, without atomicity."));
        }
    }
    if !broken.is_empty() && !session.options.allows_cross_slot {
        let problem = format!(
            "A second shard would answer CROSSSLOT to requests that the nodes have seen within the last day.\n  - {}",
            broken.join("\n  - ")
        );
        return Err(Failure::new(problem).advise(
            "Job queues need one shard, so keep them here and move the cache to a second cluster. Otherwise change the keys or set \
             the option. To go on as it is, add --allow-crossslot, or set allowCrossslot in the file or the chart.",
        ));
    }
    warnings.extend(broken.into_iter().map(|line| format!("This will get CROSSSLOT: {line}")));
    Ok(warnings)
}

/// Replicas are asked too, because they may have been the primary, and serve the reader port.
fn uses(session: &mut Session) -> Result<BTreeMap<Use, u64>, Failure> {
    let mut uses = BTreeMap::new();
    for node in session.layout().nodes.clone() {
        if session.survey().info(node.id).is_none() {
            continue;
        }
        let info = Info::parse(&session.pool.text(&node.address, &["INFO", "userstats"])?);
        for (number, count) in info.figures("multi_slot_", "count") {
            let part = |name| {
                info.part(&format!("multi_slot_{number}"), name)
                    .unwrap_or("")
                    .escape_debug()
                    .to_string()
            };
            let kind = Use {
                user: part("user"),
                db: part("db"),
                command: part("command"),
                option: part("option"),
            };
            *uses.entry(kind).or_default() += count;
        }
    }
    Ok(uses)
}

fn is_in_force(session: &mut Session, draft: &Draft, option: &str, changes: &[Change]) -> bool {
    let declared = changes.iter().rev().find_map(|change| match change {
        Change::SetOption { name, value } if name.eq_ignore_ascii_case(option) => {
            Some(value.eq_ignore_ascii_case("yes"))
        }
        Change::UnsetOption { name } if name.eq_ignore_ascii_case(option) => Some(false),
        _ => None,
    });
    let mut entries =
        draft.layout.nodes.iter().filter(|node| !node.health.is_down() && !node.is_witness);
    declared.unwrap_or_else(|| {
        entries.all(|node| {
            session.option(node.id, option).is_ok_and(|value| value.as_deref() == Some("yes"))
        })
    })
}
