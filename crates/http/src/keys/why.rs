//! What became of a key (/api/why). The nodes check the viewer's rights, so a viewer who may not open a key may still get an answer.

use larder_admin::{Address, Pool, why};
use larder_diagnostics::timeline::Topology;

use super::{Browser, Problem, link, to_json};
use crate::query;

impl Browser<'_> {
    /// The explanation for the key `name`.
    pub fn why(&self) -> Result<String, Problem> {
        let name = query::parameter(self.query, "name");
        let name = query::name_of(&name.ok_or_else(|| Problem::Request("Name a key.".into()))?);
        if !self.viewer.may_run(&["KEYHISTORY", "0", ""]) {
            return Err(Problem::Permission(
                "The history of a key needs the permission to run KEYHISTORY.".into(),
            ));
        }
        let mut pool = Pool::new(self.access.clone(), why::NODE_TIME);
        let found = self.nodes(&mut pool);
        let found = found.and_then(|nodes| why::explain(&mut pool, &nodes, self.db, &name));
        to_json(&found.map_err(|error| link::problem(&error))?)
    }

    /// In a cluster this node knows the others, so the viewer needs no right to list them.
    fn nodes(&self, pool: &mut Pool) -> Result<Vec<Address>, larder_admin::Error> {
        let Topology::Cluster(table) = self.host.topology() else {
            return why::nodes(pool, &self.own);
        };
        let nodes = table.nodes.iter().map(|node| match Some(node.id) == self.host.id() {
            true => self.own.clone(),
            false => Address::new(&node.host, node.ports.choose(self.access.tls.is_some())),
        });
        Ok(nodes.collect())
    }
}
