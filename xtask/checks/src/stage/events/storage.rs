//! The storage tier: a disk that misbehaves, and what must hold for the tier after every event.

use anyhow::{Result, ensure};

use super::super::features::STORAGE;
use super::super::shared::{HOME, nap};
use super::super::world::World;

/// Reports damaged values, and files beyond `maxstorage`. The first phase must have moved values to disk, or else the round would
/// not test the tier. Later ones may have restarted every node.
pub fn check(world: &mut World, is_first_phase: bool) -> Result<()> {
    if !world.features.has_any(STORAGE) {
        return Ok(());
    }
    world.eventually("nothing-moves-to-disk", |world| {
        let mut spilled = 0;
        for port in world.ports(HOME) {
            let info = world.info(port, "storage")?;
            let number = |name| info.parse::<u64>(name);
            let (damaged, files) =
                (number("storage_damaged_values")?, number("storage_file_bytes")?);
            if damaged > 0 {
                world.stage.report("damaged-on-disk", format!("node {port} has {damaged} values"));
            }
            if files > number("storage_limit_bytes")? {
                world.stage.report("files-outgrow-limit", format!("node {port} has {files} bytes"));
            }
            spilled += number("storage_spilled_values")?;
        }
        ensure!(spilled > 0 || !is_first_phase, "no node has moved a value");
        Ok(())
    })
}

/// The disks of all nodes fail to write, are full, and are slow, in turn. None of that may lose a write or fail a read.
pub fn bad_disk(world: &mut World) -> Result<()> {
    for fault in ["write-error", "full", "slow", "none"] {
        for port in world.ports(HOME) {
            world.ask(port, &format!("DEBUG STORAGE FAULT {fault}"))?;
        }
        nap(400);
    }
    Ok(())
}
