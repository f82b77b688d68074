//! The simulated replication link. It asks the cores what the server asks them: who the other side is, and whether a full sync may
//! replace the replica's data.

use super::world::World;
use crate::membership::Event;
use crate::replication::Source;
use crate::routing::Role;

impl World {
    /// The replication link of one replica goes on.
    pub fn replicate(&mut self, node: usize) {
        if !self.nodes[node].is_up(self.now) || self.nodes[node].lags {
            return;
        }
        let source = self.nodes[node].follows.as_deref().and_then(|host| self.node_at(host));
        let Some(source) = source.filter(|source| *source != node) else { return };
        if self.nodes[source].is_loading {
            self.nodes[node].primary_reached = Some(self.nodes[node].clock(self.now));
        }
        let reachable = self.nodes[source].is_up(self.now)
            && self.passes(node, source)
            && self.passes(source, node);
        let (this, other) = (&self.nodes[node], &self.nodes[source]);
        let continues = this.data.continues(&other.data);
        if this.link_up {
            if !reachable || !continues || this.source_life != other.life {
                return self.set_link(node, false);
            }
        } else if self.now < this.connect_from {
            return;
        } else if !reachable || !self.shake_hands(node, source, continues) {
            self.nodes[node].connect_from = self.now + self.reconnect_ms;
            return;
        }
        self.nodes[node].data = self.nodes[source].data.clone();
        self.nodes[node].source_life = self.nodes[source].life;
        self.nodes[node].last_heard = Some(self.nodes[node].clock(self.now));
        self.set_link(node, true);
    }

    /// Whether both sides agree to a sync.
    fn shake_hands(&mut self, node: usize, source: usize, is_partial: bool) -> bool {
        self.report(source);
        let described = self.nodes[source].core.as_ref().map(|core| core.describe_primary());
        let Some(Ok(description)) = described else { return false };
        self.report(node);
        self.handle(node, Event::Source(Source::Described(description)));
        let Some(core) = &self.nodes[node].core else { return false };
        if core.check_source().is_err() || (!is_partial && core.check_full_sync().is_err()) {
            return false;
        }
        let role = core.routing().role.clone();
        assert_eq!(role, Role::Replica { primary: description.node }, "node {node} syncs");
        if !is_partial {
            self.log(node, &format!("copies everything from node {source}"));
        }
        true
    }

    fn set_link(&mut self, node: usize, up: bool) {
        if std::mem::replace(&mut self.nodes[node].link_up, up) != up {
            self.report(node);
        }
    }

    fn report(&mut self, node: usize) {
        let report = self.nodes[node].report(self.now);
        self.handle(node, Event::Data(report));
    }
}
