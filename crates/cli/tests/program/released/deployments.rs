//! The regions, no-loss clusters and unsharded databases that earlier releases stored. Each node starts as a plain server on its files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use larder_testing::{Client, Folder, Server, free_ports, try_settled_at, until};

use super::{assert_holds, content, copy, indexes, releases};
use crate::harness::larder;

/// The folder of each node below `stored`, by the port that it had.
fn nodes_in(stored: &Path) -> BTreeMap<u16, PathBuf> {
    let paths = fs::read_dir(stored).unwrap().map(|entry| entry.unwrap().path());
    paths.filter_map(|path| Some((path.file_name()?.to_str()?.parse().ok()?, path))).collect()
}

/// Starts copies of stored clusters on free ports, and returns the nodes of each once they have settled.
fn start(clusters: &[PathBuf], folder: &Folder) -> Vec<Vec<Server>> {
    let clusters: Vec<_> = clusters.iter().map(|it| nodes_in(it)).collect();
    let ports: BTreeMap<u16, u16> =
        clusters.iter().flatten().map(|(old, _)| (*old, free_ports(1))).collect();
    let launch = |(old, stored): (&u16, &PathBuf)| {
        let own = folder.path(&old.to_string());
        copy(stored, &own);
        for path in ["nodes.conf", "regions.conf"].map(|name| own.join(name)) {
            let Ok(mut text) = fs::read_to_string(&path) else { continue };
            for (old, new) in &ports {
                let (old_bus, new_bus) = (old + 10_000, new + 10_000);
                text = text.replace(&format!(":{old}@{old_bus}"), &format!(":{new}@{new_bus}"));
                text = text.replace(&format!(":{old}\n"), &format!(":{new}\n"));
            }
            fs::write(path, text).unwrap();
        }
        let setup = larder().cluster_enabled().port(ports[old]).dir(own);
        setup.option("appendonly", "yes").option("cluster-databases", 16).try_launch().unwrap()
    };
    let clusters: Vec<Vec<Server>> =
        clusters.iter().map(|nodes| nodes.iter().map(launch).collect()).collect();
    for nodes in &clusters {
        try_settled_at(nodes.iter().map(|node| node.port), Client::try_to).unwrap();
    }
    clusters
}

fn primaries(nodes: &[Server]) -> impl Iterator<Item = &Server> {
    nodes.iter().filter(|node| node.ask("ROLE")[0] == "master")
}

fn assert_primaries_hold(clusters: &[Vec<Server>], databases: u16, stored: &Path) {
    let primaries = clusters.iter().flat_map(|nodes| primaries(nodes));
    let found = primaries
        .flat_map(|node| [content(&mut node.connect(), databases), indexes(node)].concat());
    assert_holds(found.collect(), stored, "the primaries");
}

fn stored(name: &str) -> Vec<PathBuf> {
    releases().map(|release| release.join(name)).filter(|path| path.is_dir()).collect()
}

#[test]
#[ignore = "needs several servers"]
fn the_regions_of_earlier_releases_open_and_go_on_merging() {
    let all = stored("regions");
    assert!(all.len() >= 8, "a group was not looked at");
    for stored in all {
        let folder = Folder::new("released-regions");
        let regions = start(&["region-1", "region-2"].map(|name| stored.join(name)), &folder);
        assert_primaries_hold(&regions, 1, &stored);
        let [first, second] = [0, 1].map(|at| primaries(&regions[at]).next().unwrap());
        // The counter holds 3 from one region and 4 from the other.
        for (writer, reader, sum) in [(first, second, "8"), (second, first, "9")] {
            writer.ask("INCR visits");
            until("the other region has the sum", || reader.ask("GET visits") == sum);
        }
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_no_loss_cluster_of_an_earlier_release_has_all_its_members_again() {
    let all = stored("no-loss");
    assert!(!all.is_empty());
    for stored in all {
        let folder = Folder::new("released-no-loss");
        let clusters = start(std::slice::from_ref(&stored), &folder);
        for node in clusters.iter().flatten() {
            until("it is a member", || node.ask("INFO cluster").contains("no_loss_in_sync:1"));
        }
        assert_primaries_hold(&clusters, 1, &stored);
    }
}

#[test]
#[ignore = "needs several servers"]
fn an_unsharded_database_of_an_earlier_release_stays_whole() {
    let all = stored("unsharded");
    assert!(!all.is_empty());
    for stored in all {
        let folder = Folder::new("released-unsharded");
        assert_primaries_hold(&start(std::slice::from_ref(&stored), &folder), 2, &stored);
    }
}
