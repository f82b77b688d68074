//! Chooses the link for a client of the reader port: to the nearest copy that can be reached.

use larder_cluster::NodeId;
use larder_forward::part::{LinkId, Part, Target};
use larder_forward::queue::Choice;

use super::ClientNetwork;

impl ClientNetwork<'_> {
    /// A replica that has become unfit redirects the part to its primary.
    pub(super) fn choose_for_reader(&mut self, part: &Part, redirect: Option<NodeId>) -> Choice {
        let copy = if redirect.is_none() { self.choose_copy(part) } else { None };
        match copy.unwrap_or_else(|| self.choose_link(part, redirect)) {
            Choice::Link(link, node) if part.has_script() && !self.refuses_writes(link) => {
                Choice::Refused(format!(
                    "ERR Node {node} must run Larder to run scripts of the reader port. Replace it, or use the forwarding port"
                ))
            }
            choice => choice,
        }
    }

    fn choose_copy(&mut self, part: &Part) -> Option<Choice> {
        let Target::Slot(slot) = part.target else { return None };
        let owner = self.view.table.owner(slot).filter(|_| part.may_use_copy())?;
        let copies = self.view.copies.nearest(owner.id, self.token);
        copies.map(|node| self.choose_link(part, Some(node))).find(|choice| {
            matches!(
                choice,
                Choice::Link(..) | Choice::Later | Choice::Connecting { is_slow: false }
            )
        })
    }

    /// Whether a node knows that a link belongs to the reader port. Any other primary would let a script write.
    /// The trunk's handshake shows that, which gossip may bring only seconds later.
    fn refuses_writes(&mut self, link: LinkId) -> bool {
        self.links.get(link).is_some_and(|channel| channel.link.is_stream())
    }
}
