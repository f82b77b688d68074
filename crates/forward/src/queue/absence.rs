//! How long a request for all nodes waits for a silent one, and what it answers then.

use larder_base::time::Millis;
use larder_cluster::NodeId;

use super::{Network, Progress, Queue, State, Ticket};
use crate::frame::{error, integer};
use crate::part::{Absence, Target};

/// How long a question waits. Other requests of its connection, such as broadcasts, wait behind it.
const QUESTION_MS: i64 = 500;
/// How long a change waits.
const CHANGE_MS: i64 = 3000;
/// A longer time between two looks counts only this much, because this node may have been the one that was paused.
const STEP_MS_MAX: i64 = 100;

/// How long a part has waited for its node.
#[derive(Default)]
pub(super) struct Silence {
    looked: Option<Millis>,
    millis: i64,
}

impl Queue {
    /// Stops waiting for a part whose link was closed because the client needs its node no longer.
    pub fn leave_out(&mut self, ticket: Ticket) {
        if self.progress(ticket).is_some_and(|it| it.is_for_node() && it.link().is_some()) {
            self.finish(ticket, b"");
        }
    }

    /// Whether a part for one node is given up.
    pub(super) fn is_absent(
        &mut self,
        ticket: Ticket,
        network: &mut dyn Network,
        now: Millis,
    ) -> Option<bool> {
        let Silence { looked, millis } = &mut self.progress_mut(ticket)?.silence;
        *millis += looked.replace(now).map_or(0, |last| now.since(last).clamp(0, STEP_MS_MAX));
        let (place, own) = (self.places.get(self.position(ticket)?)?, self.progress(ticket)?);
        let (Target::Node(node), State::Unsent(_) | State::Sent(..)) = (own.part.target, own.state)
        else {
            return Some(false);
        };
        let is_late = own.silence.millis >= QUESTION_MS;
        Some(
            now >= own.deadline
                || match own.part.absence {
                    Absence::Awaited => false,
                    Absence::Ignored => is_late && network.leaves_out(node, own.link()),
                    Absence::IgnoredIfFound => is_late && place.parts.iter().any(has_found),
                    Absence::Fails => own.silence.millis >= CHANGE_MS,
                },
        )
    }
}

fn has_found(progress: &Progress) -> bool {
    let reply = &progress.part.bytes;
    progress.state == State::Done
        && (reply == b"+OK\r\n" || integer(reply).is_some_and(|count| count > 0))
}

/// What stands for the reply of an absent node. A join passes over an empty one.
pub(super) fn reply(absence: Absence, node: NodeId) -> Vec<u8> {
    match absence {
        Absence::Awaited | Absence::Ignored | Absence::IgnoredIfFound => Vec::new(),
        Absence::Fails => error(&format!(
            "ERR Node {node} has not confirmed the change, which other nodes have made. \
             Repeat the command when that node is back, or has been removed"
        )),
    }
}
