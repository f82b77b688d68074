//! What became of a key (/api/why). The nodes check the viewer's rights, so a viewer who may not open a key may still get an answer.

use larder_admin::keys::readings;
use larder_admin::why::{self, Question};
use larder_admin::{Address, Pool};
use larder_diagnostics::timeline::Topology;

use super::{Browser, Problem, link, to_json};
use crate::query;

impl Browser<'_> {
    /// The explanation for the key `name`, or for the one that a typed `text` means.
    pub fn why(&self) -> Result<String, Problem> {
        let names = &match query::parameter(self.query, "text") {
            Some(text) => readings(text.as_bytes()),
            None => vec![self.name()?],
        };
        if !self.viewer.may_run(&["KEYHISTORY", "0", ""]) {
            return Err(Problem::Permission(
                "The history of a key needs the permission to run KEYHISTORY.".into(),
            ));
        }
        let mut pool = Pool::new(self.access.clone(), why::NODE_TIME);
        pool.on_thread_start(self.host.thread_start());
        let others = (0..=u8::MAX).take(self.host.databases()).filter(|db| *db != self.db);
        let databases: &Vec<u8> = &std::iter::once(self.db).chain(others).collect();
        let found = self.nodes(&mut pool);
        let found =
            found.and_then(|nodes| why::ask(&mut pool, &nodes, &Question { names, databases }));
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
