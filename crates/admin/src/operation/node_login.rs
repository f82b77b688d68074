//! Finds out before a plan begins whether the nodes may move slots to each other. A source logs in to its target as the
//! replication user, not as the operator. It must never change a node.

use std::collections::{BTreeMap, BTreeSet};

use larder_cluster::{NodeId, SlotSet};

use super::failure::Failure;
use super::session::Session;
use super::slot_moves::whole_slots_only;
use crate::replies;

const MOVE: [&str; 3] = ["CLUSTER", "SYNCSLOTS", "ESTABLISH"];
const RULE: &str = "+cluster|syncslots";

/// Refuses a plan whose slots must move whole although the replication user may not move them. Where they can move key by key
/// instead, it chooses that and returns a warning. `incoming` has the slots that each target is to get.
pub(super) fn check_moves(
    session: &mut Session,
    incoming: &BTreeMap<NodeId, SlotSet>,
) -> Result<Option<String>, Failure> {
    let Some(user) = user_without_right(session, incoming) else { return Ok(None) };
    let user = user.escape_debug();
    let problem = format!("The replication user {user} lacks the right {RULE}.");
    let cure = format!("Give it that right with `larder cluster user set ADDRESS {user} '{RULE}'`");
    if let Some(reason) = whole_slots_only(session.survey()) {
        let failure = Failure::new(format!("{problem} {reason}"));
        return Err(failure.advise(format!("{cure}, and run the command again.")));
    }
    session.options.key_by_key = true;
    Ok(Some(format!("{problem} Slots move key by key, which is slower. {cure}.")))
}

/// The replication user of a source, if its target would refuse the move. A node that refuses CONFIG GET or ACL DRYRUN gets the
/// benefit of the doubt.
fn user_without_right(
    session: &mut Session,
    incoming: &BTreeMap<NodeId, SlotSet>,
) -> Option<String> {
    let survey = session.survey().clone();
    let is_able = |id: NodeId| survey.state(id).is_some_and(|state| state.moves_whole_slots);
    if session.options.key_by_key {
        return None;
    }
    let mut asked = BTreeSet::new();
    for source in survey.layout.owners().filter(|owner| is_able(owner.id)) {
        let takes =
            |(to, slots): &(&NodeId, &SlotSet)| is_able(**to) && source.slots.intersects(slots);
        let targets: Vec<NodeId> = incoming.iter().filter(takes).map(|(to, _)| *to).collect();
        if targets.is_empty() {
            continue;
        }
        let Some(user) = replication_user(session, source.id) else { continue };
        for target in targets {
            // A node that has yet to join is to get the users of the cluster.
            let has_joined = survey.state(source.id).is_some_and(|it| it.line(target).is_some());
            let judge = if has_joined { target } else { source.id };
            let question = [&["ACL", "DRYRUN", &user], &MOVE[..]].concat();
            if asked.insert((judge, user.clone()))
                && session.call(judge, &question).is_ok_and(|answer| replies::text(&answer) != "OK")
            {
                return Some(user);
            }
        }
    }
    None
}

/// The user as which a node logs in to others.
fn replication_user(session: &mut Session, id: NodeId) -> Option<String> {
    let has_password = !session.option(id, "masterauth").ok()??.is_empty();
    let name = session.option(id, "masteruser").ok()??;
    Some(if has_password && !name.is_empty() { name } else { "default".to_owned() })
}
