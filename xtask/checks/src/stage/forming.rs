//! Turns empty nodes into the deployment that a recipe describes.

use anyhow::Result;

use super::features::{NO_LOSS, ONE_SHARD, UNSHARDED, VOTES};
use super::node::Node;
use super::recipe::Route;
use super::shared::HOME;
use super::world::{World, addresses};

/// The nodes that can join behind HAProxy.
const RESERVED_NODES: usize = 2;

impl World {
    /// Starts the home site and its entrance, and waits until it is whole.
    pub fn form(&mut self) -> Result<()> {
        let usual = if self.features.has(ONE_SHARD) { (1, 2) } else { (3, 1) };
        let (shards, replicas) = self.recipe.shape.unwrap_or(usual);
        if self.is_cluster(HOME) {
            self.form_cluster(shards, replicas)
        } else {
            self.form_lone(HOME, replicas)
        }
    }

    /// Starts a site that is no cluster: a primary with so many replicas.
    pub fn form_lone(&mut self, site: usize, replicas: usize) -> Result<()> {
        let primary = self.add_nodes(site, 1 + replicas)?[0];
        self.appoint(primary)?;
        self.eventually("does-not-heal", |world| world.shards(site)).map(drop)
    }

    /// The nodes of the home site: the primaries in the order of their slots, and then their replicas in the same order.
    pub fn nodes_in_order(&mut self) -> Result<Vec<u16>> {
        let mut shards = self.heal()?;
        if self.is_cluster(HOME) {
            let ranges = self.ask(self.ports(HOME)[0], "CLUSTER SLOTS")?;
            shards.sort_by_key(|shard| {
                let own =
                    ranges.array().iter().filter(|it| it[2][1].number::<u16>() == shard.primary);
                own.map(|it| it[0].number::<u16>()).min()
            });
        }
        let replicas = shards.iter().flat_map(|shard| shard.replicas.clone());
        Ok(shards.iter().map(|shard| shard.primary).chain(replicas).collect())
    }

    /// Makes the home site a new cluster of this shape. Its former nodes end.
    pub fn form_cluster(&mut self, shards: usize, replicas: usize) -> Result<()> {
        self.sites.get_mut(HOME).into_iter().for_each(Vec::clear);
        let nodes = addresses(&self.add_nodes(HOME, shards * (1 + replicas))?, " ");
        // Without a file, `apply` knows only the default way to fail over.
        let command = match (self.features.has(NO_LOSS), self.features.has(VOTES)) {
            (true, _) => "create --no-loss".to_owned(),
            (false, true) => "create --no-keepers".to_owned(),
            (false, false) => format!("apply --shards {shards}"),
        };
        self.tool(&format!("cluster {command} {nodes} --replicas {replicas} --allow-risk"))?;
        self.stage.state().is_no_loss = self.features.has(NO_LOSS);
        if self.features.has(UNSHARDED) {
            self.tool(&format!("cluster database unshard {} 0", self.address(HOME)))?;
        }
        self.publish();
        self.heal()?;
        if self.recipe.route == Route::Haproxy {
            self.reserved_ports = (0..RESERVED_NODES).map(|_| Node::free_ports()).collect();
        }
        self.open_entrance()
    }
}
