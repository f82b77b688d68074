//! The file in which a proxy remembers the nodes, so that it still finds the cluster when all that it was given have been replaced.
//! Each line has a node's ID and address. Losing the file costs only that.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use larder_admin::Address;
use larder_cluster::NodeId;

use super::state::StateFolder;

pub struct KnownNodes(PathBuf);

impl KnownNodes {
    pub fn new(state: &StateFolder, seeds: &[Address]) -> KnownNodes {
        let seeds: Vec<String> = seeds.iter().map(Address::to_string).collect();
        KnownNodes(state.file(seeds.join(" ").as_bytes(), "nodes"))
    }

    pub fn read(&self) -> BTreeMap<NodeId, Address> {
        let member = |line: &str| {
            let (id, address) = line.split_once(' ')?;
            Some((NodeId::parse(id.as_bytes())?, address.parse().ok()?))
        };
        fs::read_to_string(&self.0).unwrap_or_default().lines().filter_map(member).collect()
    }

    pub fn write(&self, members: &BTreeMap<NodeId, Address>) -> Result<(), String> {
        let text: String =
            members.iter().map(|(id, address)| format!("{id} {address}\n")).collect();
        StateFolder::write(&self.0, text.as_bytes()).map_err(|error| {
            format!(
                "Can't remember the nodes in {}: {error}. After a restart, the proxy needs one of the nodes that it was given. Choose another --dir.",
                self.0.display()
            )
        })
    }
}
