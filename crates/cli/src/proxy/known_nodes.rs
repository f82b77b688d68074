//! The file in which a proxy remembers the nodes, so that it still finds the cluster when all that it was given have been replaced.
//! Each line has a node's ID and address. Losing the file costs only that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use larder_admin::Address;
use larder_cluster::NodeId;
use larder_server::config::folder::{Draft, PRIVATE};
use sha2::{Digest, Sha256};

pub struct KnownNodes(PathBuf);

impl KnownNodes {
    /// Proxies of different clusters may share a folder, so the name depends on the seeds.
    pub fn new(folder: Option<&Path>, seeds: &[Address]) -> KnownNodes {
        let of_user = || env::home_dir().unwrap_or_else(env::temp_dir).join(".local/state/larder");
        let folder =
            folder.map(Path::to_owned).or(env::var_os("STATE_DIRECTORY").map(PathBuf::from));
        let seeds: Vec<String> = seeds.iter().map(Address::to_string).collect();
        let digest = hex::encode(Sha256::digest(seeds.join(" ")).split_at(8).0);
        KnownNodes(folder.unwrap_or_else(of_user).join(format!("proxy-{digest}.nodes")))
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
        let write = || -> io::Result<()> {
            self.0.parent().map_or(Ok(()), fs::create_dir_all)?;
            let draft = self.0.with_extension(std::process::id().to_string());
            Draft::write(&draft, PRIVATE, text.as_bytes())?.commit(&self.0)
        };
        write().map_err(|error| {
            format!(
                "Can't remember the nodes in {}: {error}. After a restart, the proxy needs one of the nodes that it was given. Choose another --dir.",
                self.0.display()
            )
        })
    }
}
