//! Runs of clusters with keepers that have only snapshots, or keep no data on disk. No operator helps them.

use super::faults::{Fault, Kind};
use super::setup::Setup;
use super::world::World;
use crate::membership::Persistence;

fn world_without_aof(seed: u64, print: bool, adjust: fn(Setup) -> Setup) -> Result<World, String> {
    let persistence = [Persistence::None, Persistence::Snapshots][usize::from(seed % 2 == 1)];
    World::adjusted(seed, print, |drawn| Setup {
        has_aof: false,
        syncs: false,
        persistence,
        ..adjust(drawn)
    })
}

/// One kill keeps the data. After more, the cluster is whole again.
pub fn run_without_aof(seed: u64, print: bool) -> Result<(), String> {
    let mut world = world_without_aof(seed, print, |drawn| drawn)?;
    let played = (0..3).try_for_each(|round| {
        let mut plan = world.draw_plan();
        if round == 0 {
            let (machine, ms) = (Some(world.any_member()), world.span(&[1, 25, 120]));
            (plan, world.audit.is_lossless) =
                (vec![Fault { at: 0, kind: Kind::Kill, machine, ms }], true);
        }
        world.play(&plan, &world.images())?;
        if world.setup.persistence == Persistence::Snapshots {
            // With save points an empty node needs consent, and the only snapshot may have gone with its folder.
            world.audit.members.iter_mut().for_each(|member| member.may_lead = false);
            world.promote_if_no_replica_may_lead()?;
        }
        world.await_healing()
    });
    played.inspect_err(|_| world.log_nodes())
}

/// All nodes are killed, and the primary returns only after a replica has taken over. Its snapshot is the newest.
pub fn serve_without_the_former_primary(seed: u64, print: bool) -> Result<(), String> {
    let recommended = |drawn| Setup { shards: 1, copies: 3, has_witness: false, ..drawn };
    let mut world = world_without_aof(seed, print, recommended)?;
    for machine in [1, 2, 0] {
        let this = &mut world.machines[machine];
        let snapshot = this.process.as_ref().map(|it| it.aof());
        this.files.aof = snapshot.filter(|_| this.persistence == Persistence::Snapshots);
        world.run(500)?;
    }
    (0..3).for_each(|machine| world.begin(Kind::Kill, machine));
    (1..3).for_each(|machine| world.end(Kind::Kill, machine));
    let serves = |world: &World| world.primary_of(0).map(drop).ok_or(String::new());
    world.run_until("a replica serves", world.healing_ms(), serves)?;
    if world.setup.persistence == Persistence::Snapshots && world.primary_of(0) != Some(2) {
        return Err("the older snapshot has won".to_owned());
    }
    world.run(500)?;
    world.end(Kind::Kill, 0);
    world.await_healing()
}
