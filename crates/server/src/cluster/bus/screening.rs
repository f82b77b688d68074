//! Rejects the links of nodes that are outside the window of rolling upgrades.
//!
//! A rejected link stays open and carries nothing, because its node would connect again at once. An upgrade of that node ends it.

use larder_base::release;
use larder_cluster::membership::Event;

use super::Bus;
use crate::system::log::warning;

/// Most nodes that the log names. Anybody who reaches the bus port can make up IDs.
const LOGGED_MAX: usize = 1024;

impl Bus {
    /// Gives the core those bytes of a link that its screen lets pass.
    pub(super) fn screen(&mut self, token: u64, bytes: Vec<u8>) {
        let Some(link) = self.links.get_mut(&token) else { return };
        let (bytes, rejected) = link.screen.pass(bytes);
        if let Some(id) = rejected.map(|header| header.sender)
            && self.rejected.len() < LOGGED_MAX
            && self.rejected.insert(id)
        {
            let peer = link.stream.peer();
            warning(&release::refusal(&format!("The node {id} at {peer} is rejected. It")));
        }
        if !bytes.is_empty() {
            let link = link.id;
            self.tell(Event::Received { link, bytes });
        }
    }
}
