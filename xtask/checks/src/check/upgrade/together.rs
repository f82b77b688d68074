//! A release outside the window of rolling upgrades. Its nodes and the new ones refuse each other, and the way that the refusal names
//! keeps all data: stop all nodes, and start the new program on their files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use larder_checks::servers::{end_of_log, eventually};

use super::features::Features;
use super::load::{Caller, Load};
use super::site::{Site, tool};
use super::{Release, wait_for_links};

/// Each refusal has these words.
const THE_WAY: &str = "or stop all nodes, upgrade them, and start them together";

pub fn upgrade(sites: &mut [Site], release: Release, old: &str, new: &str) -> Result<String> {
    let mut load = Load::new(sites)?;
    let create = |site| (release != Release::V0_1).then(|| Features::create(site, old)).transpose();
    let mut features = sites.iter().map(create).collect::<Result<Vec<_>>>()?;
    load.run_during(|progress| {
        for site in sites.iter_mut() {
            progress.wait()?;
            let (primary, replica) = site.shards()?[0];
            site.stop(replica)?;
            expect_refusal(site, replica, new, Some(primary))?;
            site.start(replica, old, Some(primary))?;
            site.wait_until_whole()?;
        }
        progress.wait()
    })?;
    let plan = tool(new, &format!("cluster restart --yes {}", sites[0].address()));
    let plan = plan.map_err(|error| format!("{error:#}"));
    ensure!(plan.as_ref().is_err_and(|it| it.contains(THE_WAY)), "the new tool says {plan:?}");

    let shards = sites.iter().map(Site::shards).collect::<Result<Vec<_>>>()?;
    for (number, site) in sites.iter_mut().enumerate().rev() {
        site.stop_all(new)?;
        if number > 0 {
            // Only the first region still runs.
            expect_refusal(site, shards[number][0].0, new, None)?;
        }
    }
    for (site, shards) in sites.iter_mut().zip(&shards) {
        start_all(site, shards, old, new)?;
    }

    for (site, features) in sites.iter().zip(&mut features) {
        features.as_mut().map_or(Ok(()), |features| features.exercise(site, new))?;
    }
    if let [first, second] = &*sites {
        wait_for_links(new, sites)?;
        expect_newest_rules(first, second)?;
    }
    sites.iter().try_for_each(|site| eventually(|| site.compare_copies()))?;
    eventually(|| load.verify())?;
    Ok(format!("refused node by node, and upgraded together; {}", load.summary()))
}

/// Starts the new program on the files of a stopped node, which it must leave as they are.
fn expect_refusal(site: &Site, node: usize, new: &str, primary: Option<usize>) -> Result<()> {
    let folder = site.nodes[node].path("");
    let before = files(&folder)?;
    let mut refused = site.setup_of(node, new, primary).try_launch()?;
    let status = refused.wait()?;
    let is_refused = status.code() == Some(78) && end_of_log(&refused, 1).contains(THE_WAY);
    ensure!(is_refused, "the new program ends with {status} on {}", end_of_log(&refused, 10));
    ensure!(files(&folder)? == before, "the refused start has changed a file");
    Ok(())
}

/// The content of all files but the log.
fn files(folder: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else if !path.ends_with("log") {
            found.insert(path.clone(), std::fs::read(path)?);
        }
    }
    Ok(found)
}

/// In a cluster, one replica is overlooked at first, and starts the old program again.
fn start_all(site: &mut Site, shards: &[(usize, usize)], old: &str, new: &str) -> Result<()> {
    let overlooked = site.is_cluster.then_some(shards[0].1);
    for (primary, replica) in shards.iter().copied() {
        site.start(primary, new, None)?;
        if Some(replica) != overlooked {
            site.start(replica, new, Some(primary))?;
        }
    }
    if let Some(overlooked) = overlooked {
        site.start(overlooked, old, None)?;
        let line = format!("at {} is rejected", site.nodes[overlooked].address());
        for (_, node) in site.nodes.iter().enumerate().filter(|it| it.0 != overlooked) {
            eventually(|| {
                let count = node.log().matches(&line).count();
                ensure!(count == 1, "{count} rejections on {}", end_of_log(node, 10));
                Ok(node.try_ask("PING").map(drop)?)
            })?;
        }
        site.stop(overlooked)?;
        site.start(overlooked, new, None)?;
    }
    site.wait_until_whole()
}

/// The group moves on from the merge rules in its files, and shares new writes.
fn expect_newest_rules(first: &Site, second: &Site) -> Result<()> {
    Caller::new(&first.ports()[0]).ask("SET s:upgraded yes")?;
    eventually(|| {
        for node in first.nodes.iter().chain(&second.nodes) {
            let info = node.try_connect()?.try_info("regions")?;
            ensure!(info.has("region_rules", "3"), "old merge rules on {}", end_of_log(node, 10));
        }
        let value = Caller::new(&second.ports()[0]).ask("GET s:upgraded")?;
        ensure!(value == "yes", "the other region has {value}");
        Ok(())
    })
}
