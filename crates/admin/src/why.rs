//! What became of a key, for `larder why` and the key browser. All nodes are asked, because a former primary, or the shard that the
//! key's slot came from, may know what the present primary does not. It must never change anything.
//!
//! Only the records of the present primary can prove that a removal was the last one. Any other removal is a true event, after which
//! the key may have been written and removed again.

mod inquiry;
mod replies;
#[cfg(test)]
mod tests;
mod wording;

use std::time::Duration;

use larder_base::sort::CompactSort;
use larder_remote::Error;
use serde::Serialize;

pub use self::inquiry::{Finding, Question, ask};
use self::replies::{Report, Role};
use crate::{Address, Pool};

/// A node that is silent for this long is left out, because people ask during incidents.
pub const NODE_TIME: Duration = Duration::from_secs(2);
/// The most flushes and large invalidations that an explanation names.
const POSSIBLE_CAUSES_MAX: usize = 3;

/// Whether a key is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Its primary has it.
    Present,
    /// Its primary lacks it.
    Absent,
    /// Its primary has not answered.
    Unknown,
}

/// The removal of a key, or of many. A part is `None` if it does not apply, is forgotten, or is hidden from the user who asks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Removal {
    /// When it happened, by the clock of its node.
    pub time_ms: i64,
    /// A word such as `expired`, `evicted` or `deleted`.
    pub reason: String,
    /// The command, in upper case.
    pub command: Option<String>,
    /// Whether a script has called that command.
    pub in_script: bool,
    /// The client's user.
    pub user: Option<String>,
    /// The client's address.
    pub client: Option<String>,
    /// The client's name.
    pub client_name: Option<String>,
    /// The node that has recorded it.
    pub node: String,
}

/// All that the nodes know about a key.
#[derive(Clone, Debug, Serialize)]
pub struct Explanation {
    /// The key's name, in printable form.
    pub key: String,
    /// Its database.
    pub db: u8,
    /// Whether the key is there.
    pub state: State,
    /// The TTL of a key that is there and has one.
    pub ttl_ms: Option<i64>,
    /// Its newest known removal.
    pub removal: Option<Removal>,
    /// No other removal can have come after that one.
    pub is_last_removal: bool,
    /// Later flushes and large invalidations, the newest first. The key need not have existed then.
    pub possible_causes: Vec<Removal>,
    /// All removals since this time are known; `None` if there is no such time.
    pub complete_since_ms: Option<i64>,
    /// The same for people, one sentence or two each.
    pub sentences: Vec<String>,
}

/// The nodes to ask: all members of the cluster of `seed`, or the primary and the replicas of a single server.
///
/// # Errors
/// That node does not answer, or refuses the login.
pub fn nodes(pool: &mut Pool, seed: &Address) -> Result<Vec<Address>, Error> {
    pool.ask_for_migrations(false);
    match pool.survey(seed) {
        Ok(survey) => {
            let nodes = survey.layout.nodes.into_iter();
            let nodes = nodes.filter(|node| node.address.is_known() && !node.is_witness);
            let nodes: Vec<Address> = nodes.map(|node| node.address).collect();
            let silent = nodes.iter().filter(|node| !pool.members.contains(node));
            pool.expect_silence(silent.cloned().collect());
            Ok(nodes)
        }
        // The user may still ask the node that it has named.
        Err(error) if error.has_code("NOPERM") => Ok(vec![seed.clone()]),
        Err(error) => Err(error),
    }
}

fn join(reports: &[Report], failures: &[Error]) -> Explanation {
    // A primary that was replaced a moment ago may not know that yet.
    let owner = reports.iter().filter(|it| it.role == Role::Owner).max_by_key(|it| it.since_ms);
    let ends: Vec<&Report> = reports.iter().filter(|it| it.role == Role::Moving).collect();
    let stored = match owner {
        Some(owner) if owner.stored.is_some() => owner.stored.as_ref(),
        _ => ends.iter().find_map(|end| end.stored.as_ref()),
    };
    let state = match stored {
        Some(_) => State::Present,
        None if owner.is_some() && ends.is_empty() => State::Absent,
        None => State::Unknown,
    };
    let witness = owner.filter(|_| ends.is_empty());
    let own = witness.and_then(|owner| {
        owner.removal.as_ref().filter(|it| owner.is_last || it.time_ms >= owner.since_ms)
    });
    let others = || reports.iter().filter_map(|it| it.removal.as_ref()).max_by_key(|it| it.time_ms);
    let removal = own.or_else(others);
    let mut possible_causes: Vec<Removal> = match witness.filter(|_| own.is_some()) {
        Some(owner) => owner.mass_removals.clone(),
        None => {
            let all = reports.iter().flat_map(|it| &it.mass_removals);
            all.filter(|it| removal.is_none_or(|known| it.time_ms >= known.time_ms))
                .cloned()
                .collect()
        }
    };
    possible_causes.compact_sort_by_key(|it| std::cmp::Reverse(it.time_ms));
    possible_causes.truncate(POSSIBLE_CAUSES_MAX);
    let is_complete = own.is_some() && witness.is_some_and(|owner| owner.is_last);
    let mut explanation = Explanation {
        key: String::new(),
        db: 0,
        state,
        ttl_ms: stored.map(|it| it.ttl_ms).filter(|ttl| *ttl >= 0),
        removal: removal.cloned(),
        is_last_removal: is_complete && possible_causes.is_empty(),
        possible_causes,
        complete_since_ms: witness.filter(|it| it.is_recording).map(|it| it.reach_ms),
        sentences: Vec::new(),
    };
    let context = wording::Context {
        now_ms: owner.or(reports.first()).map_or(0, |it| it.now_ms),
        owner: witness,
        is_moving: !ends.is_empty(),
        is_complete,
        note: stored.map_or("", |it| &it.note),
        failures,
    };
    explanation.sentences = wording::sentences(&explanation, &context);
    explanation
}
