//! The stage starts, operates and breaks clusters, and its ledger judges their clients. A [`Recipe`] says what to start, a [`World`]
//! has the processes, and a [`round::Round`] lets clients work during events. The swarm draws its rounds, and other checks fix theirs.

pub mod app;
pub mod clients;
mod entrance;
pub mod events;
pub mod features;
mod forming;
pub mod ledger;
pub mod node;
pub mod profile;
pub mod recipe;
pub mod replies;
pub mod round;
pub mod settle;
pub mod shared;
pub mod tool;
pub mod world;

use anyhow::{Context, Result};

use self::recipe::Recipe;
use self::world::World;

/// Forms a cluster, and plays a scene on it. The logs and files stay if the scene fails.
pub fn play(recipe: Recipe, scene: impl FnOnce(&mut World) -> Result<()>) -> Result<()> {
    let mut world = World::new(recipe)?;
    let played = world.form().and_then(|()| scene(&mut world));
    // An exit explains whatever else has gone wrong.
    let played = world.check_processes().and(played).and_then(|()| world.stage.verdict());
    let folder = world.recipe.folder.clone();
    drop(world);
    played.with_context(|| format!("the logs and files are in {}", folder.display()))?;
    Ok(std::fs::remove_dir_all(folder)?)
}
