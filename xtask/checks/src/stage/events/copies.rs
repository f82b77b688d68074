//! `larder cluster backup` and `restore`.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;

use super::super::app::App;
use super::super::features::{ALLKEYS_LRU, Features, REGIONS, TLS, USERS};
use super::super::node::{Node, Surroundings};
use super::super::replies::string;
use super::super::settle::{Contents, contents, same};
use super::super::shared::{ABROAD, HOME, Port};
use super::super::world::World;

/// Makes a backup, and returns its RDB files.
fn back_up(world: &mut World) -> Result<Vec<PathBuf>> {
    world.heal()?;
    world.tool(&format!("cluster backup {} backup", world.address(HOME)))?;
    let mut files = Vec::new();
    for entry in fs::read_dir(world.recipe.folder.join("backup"))? {
        files.extend(
            Some(entry?.path()).filter(|path| path.extension().is_some_and(|it| it == "rdb")),
        );
    }
    Ok(files)
}

/// A backup under load. Each file starts an ordinary server, and together they hold every earlier write.
pub fn backup(world: &mut World) -> Result<()> {
    let mut missing = world.kept_keys.clone();
    let login = world.features.0.iter().copied().filter(|it| [TLS, USERS].contains(&it.row.name));
    let (login, stage) = (Features(login.collect()), Arc::clone(&world.stage));
    for file in back_up(world)? {
        let mut scratch = Node::new(&world.recipe, Node::free_ports());
        let alone =
            Surroundings { features: &login, is_cluster: false, app_password: "unused", seeds: "" };
        scratch.configure(&world.recipe, &alone)?;
        fs::copy(&file, scratch.folder.join("dump.rdb"))?;
        scratch.launch(&world.recipe)?;
        let (keys, info) = stage.eventually("backup-does-not-load", || {
            let mut wire = stage.admin(scratch.port)?;
            Ok((contents(&mut wire)?, wire.try_info("regions")?))
        })?;
        if info.has("regions_enabled", "1") {
            let text = format!("a server started from it is region {:?}", info.get("region_name"));
            stage.report("backup-is-not-ordinary", text);
        }
        missing.retain(|key| !keys.contains_key(key));
    }
    if let Some(key) = missing.first().filter(|_| !world.features.has(ALLKEYS_LRU)) {
        stage.report("backup-lacks-keys", format!("{key} and {} more", missing.len() - 1));
    }
    Ok(())
}

/// A backup, some changes, and a restore. The site must then hold the backup. A region may refuse by name instead, but
/// it must not roll the other regions back without a warning.
pub fn restore(world: &mut World) -> Result<()> {
    const CHANGED: &str = "s:{a}restored";
    const ADDED: &str = "l:{a}after-backup";
    let stage = Arc::clone(&world.stage);
    let mut app = App::new(&stage, Port::Usual, 0);
    app.insist(HOME, CHANGED, &format!("SET {CHANGED} old"))?;
    let before = world.settle()?;
    back_up(world)?;
    app.insist(HOME, CHANGED, &format!("SET {CHANGED} new"))?;
    app.insist(HOME, ADDED, &format!("SET {ADDED} 1"))?;
    world.settle()?;

    let (is_region, replaces) = (world.features.has(REGIONS), world.toss());
    let option = if replaces { "--replace" } else { "--merge" };
    let scope = if is_region { " --all-keys" } else { "" };
    let line =
        format!("cluster restore {} backup {option}{scope} --allow-crossslot", world.address(HOME));
    let run = world.tool_unless(&line, |run| is_region && run.is_refusal("region"))?;
    let after = world.settle()?;
    if world.features.has(ALLKEYS_LRU) {
        return Ok(());
    }
    let lasting = |all: &Contents| -> Contents {
        let is_lasting = |key: &str| key.contains("kept") || (key == CHANGED && !is_region);
        all.clone().into_iter().filter(|(key, _)| is_lasting(key)).collect()
    };
    if let Err(error) = same(&lasting(&before), &lasting(&after)) {
        stage.report("false-success", format!("before and after {line}: {error}"));
    }
    if after.contains_key(ADDED) == (replaces && run.is_success) {
        stage.report("false-success", format!("{line} is wrong about a key that the backup lacks"));
    }
    if is_region {
        let abroad = string(&app.insist(ABROAD, CHANGED, &format!("GET {CHANGED}"))?);
        if abroad.as_deref() != Some("new") && !(run.is_success && run.output.contains("region")) {
            stage.report("restore-rolls-regions-back", format!("{line} has not warned"));
        }
    }
    Ok(())
}
