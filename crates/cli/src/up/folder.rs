//! The folder of a cluster: one subfolder for each node, named by its port. It is created for a new cluster, and tells the
//! shape of an existing one.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;

use larder_base::DatabaseSet;
use larder_cluster::NodeId;
use larder_cluster::bus::flags;
use larder_cluster::nodes_conf::{NodeLine, NodesConf};
use larder_cluster::roster::Saved;
use larder_server::cluster::conf_file::ConfFile;
use larder_server::server::held_settings::start::FirstSettings;

use super::arguments::Arguments;
use super::contents::node_ports;
use super::layout::{self, Layout, Shape};
use super::members::stands_alone;
use super::network::Ports;
use super::options::{FIRST_PORT, Options};

/// The cluster that a folder holds.
pub struct Stored {
    pub shape: Shape,
    /// The cluster configuration files by the index of their node, locked until the nodes start. A node with an empty folder has
    /// none, and starts outside the cluster.
    files: BTreeMap<u16, (ConfFile, NodesConf)>,
}

impl Stored {
    /// Reads the folder; `None` if it has no nodes. The cluster must be the one that is asked for.
    pub fn read(wanted: &Arguments, options: &Options) -> Result<Option<Stored>, String> {
        let found = node_ports(&options.folder)?;
        let Some(first) = found.first() else { return Ok(None) };
        let (folder, count) = (wanted.folder.display(), found.len());
        let (mut files, mut lost) = (BTreeMap::new(), 0);
        for (index, port) in (0..).zip(&found) {
            let ports = options.network.ports(index)?;
            if ports.name() != *port {
                return Err(format!(
                    "{folder} holds another cluster: {count} nodes from port {first} on, and none on port {}. Start it with \
                     the --port that it was made with, or choose another folder with --dir. If a node has lost its folder, \
                     create an empty one.",
                    ports.name()
                ));
            }
            if has_no_files(options, ports) {
                lost += 1;
            } else {
                files.insert(index, open(options, ports)?);
            }
        }
        if files.is_empty() {
            return Err(format!(
                "The folders of all nodes in {folder} are empty. Delete {folder} to get a new cluster, or choose another folder with --dir."
            ));
        }
        // A primary that was replaced while it was down still has the ID of its shard.
        let mut shards: BTreeMap<NodeId, u16> = BTreeMap::new();
        let (removed, members): (Vec<_>, Vec<_>) =
            files.values().map(|(_, conf)| conf).partition(|conf| stands_alone(conf));
        for node in members.into_iter().filter_map(myself) {
            *shards.entry(node.extra.shard_id.or(node.primary).unwrap_or(node.id)).or_default() +=
                1;
        }
        let shape = Shape {
            nodes_by_shard: shards.into_values().collect(),
            removed: lost + removed.iter().map(|_| 1).sum::<u16>(),
        };
        let (nodes, shards) = (shape.members(), shape.shards());
        let differs = wanted.shards.is_some_and(|wanted| wanted != shards)
            || wanted.replicas.is_some_and(|wanted| shards.checked_mul(wanted + 1) != Some(nodes));
        // An empty folder does not tell what its node was.
        if differs && lost == 0 {
            return Err(format!(
                "{folder} holds another cluster: {shape}. Leave out --shards and --replicas to start it as it is, or choose \
                 another folder with --dir."
            ));
        }
        Ok(Some(Stored { shape, files }))
    }

    /// Only a running cluster can change its mode.
    pub fn require_no_loss(&self) -> Result<(), String> {
        let mut rosters = self.files.values().filter_map(|(_, conf)| conf.roster.as_ref());
        rosters.any(Saved::is_no_loss).then_some(()).ok_or_else(|| {
            "The cluster in this folder is not in no-loss mode. Start it without --no-loss, and run \
             `larder cluster no-loss ADDRESS on`."
                .to_owned()
        })
    }

    /// The unsharded databases. Only a running cluster can change them.
    pub fn unsharded(&self, wanted: DatabaseSet) -> Result<DatabaseSet, String> {
        let all: DatabaseSet =
            self.files.values().flat_map(|(_, conf)| conf.unsharded.iter()).collect();
        match wanted.iter().find(|db| !all.contains(*db)) {
            None => Ok(all),
            Some(db) => Err(format!(
                "Database {db} of the cluster in this folder is sharded. Start it without --unsharded-databases, and run \
                 `larder cluster database unshard ADDRESS {db}`."
            )),
        }
    }

    /// Gives each node the zone that it had. The numbering of a new cluster would give other zones once its shape has changed.
    pub fn keep_zones(&self, layout: &mut Layout) {
        for (index, node) in (0..).zip(&mut layout.nodes) {
            let own = self.files.get(&index).and_then(|(_, conf)| myself(conf));
            if let Some(own) = own.filter(|own| !own.extra.zone.is_empty()) {
                node.zone.clone_from(&own.extra.zone);
            }
        }
    }

    /// Gives the nodes each other's addresses of this start. After a change of `bind` or of the bus ports, no node could
    /// reach another to tell it.
    pub fn update_addresses(self, options: &Options) -> Result<(), String> {
        let mut ports = BTreeMap::new();
        for (index, (_, conf)) in &self.files {
            let own = options.network.ports(*index)?;
            ports.extend(myself(conf).map(|node| (node.id, own)));
        }
        for (mut file, mut conf) in self.files.into_values() {
            let mut has_moved = false;
            for node in &mut conf.nodes {
                if let Some(ports) = ports.get(&node.id) {
                    has_moved |= layout::set_address(node, &options.network, *ports);
                }
            }
            if has_moved {
                file.replace(&conf.render()).map_err(|error| {
                    format!("Can't update the addresses in {}: {error}", options.folder.display())
                })?;
            }
        }
        Ok(())
    }
}

/// Creates the folders of a new cluster.
pub fn create(layout: &Layout, options: &Options) -> Result<(), String> {
    let mut paths = layout.nodes.iter().map(|node| options.nodes_conf(node.ports));
    if let Some(path) = paths.find(|path| path.exists()) {
        return Err(format!("cluster-config-file {} belongs to another cluster", path.display()));
    }
    options.of_folder.record(&options.folder)?;
    // Every node gets the secret now, so that one which is down during the first change of the settings can catch up.
    let secret = larder_admin::operation::new_secret().map_err(|failure| failure.problem)?;
    let settings = FirstSettings::new(&secret, layout.unsharded);
    for (index, node) in (0..).zip(&layout.nodes) {
        let (folder, path) = (options.node_folder(node.ports), options.nodes_conf(node.ports));
        let text = layout.nodes_conf(node, &options.network);
        fs::create_dir_all(path.parent().unwrap_or(&folder))
            .and_then(|()| fs::File::create_new(&path)?.write_all(text.as_bytes()))
            .and_then(|()| fs::create_dir_all(&folder))
            .map_err(|error| format!("Can't write {}: {error}", path.display()))?;
        settings.store(&options.node_config(index, &node.zone)?)?;
    }
    Ok(())
}

/// The ports of the cluster in a folder, or else the first port of a new cluster.
pub fn ports_in(folder: &Path) -> Vec<u16> {
    node_ports(folder).ok().filter(|ports| !ports.is_empty()).unwrap_or(vec![FIRST_PORT])
}

/// A node with data but without its cluster configuration would claim the slots of its keys, so the whole folder must be empty.
fn has_no_files(options: &Options, ports: Ports) -> bool {
    !options.nodes_conf(ports).exists()
        && fs::read_dir(options.node_folder(ports)).is_ok_and(|mut all| all.next().is_none())
}

fn open(options: &Options, ports: Ports) -> Result<(ConfFile, NodesConf), String> {
    let path = options.nodes_conf(ports);
    let missing = || {
        format!(
            "{} is missing or empty. Start the cluster with the cluster-config-file that it was made with. If this node \
             has lost that file, move its other files away.",
            path.display()
        )
    };
    if !path.is_file() {
        return Err(missing());
    }
    let (file, text) = ConfFile::open(path.clone())?;
    let conf = NodesConf::parse(&text.unwrap_or_default())
        .map_err(|error| format!("{}: {error}", path.display()))?;
    Ok((file, conf.ok_or_else(missing)?))
}

fn myself(conf: &NodesConf) -> Option<&NodeLine> {
    conf.nodes.iter().find(|node| node.flags & flags::MYSELF != 0)
}
