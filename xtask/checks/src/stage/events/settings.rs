//! Changes of the settings that the home site holds, while one of its nodes is down or cut off.

use anyhow::{Context, Result, ensure};

use super::super::replies::{elements, string};
use super::super::shared::{HOME, Port, nap};
use super::super::world::World;
use super::cluster::add_replica;
use super::faults::{LONG_PAUSE_MS, any_shard};

const SECRET: &str = "the-secret-of-the-swarm";
const OPTION: &str = "acllog-max-len";

/// Two users that no client needs. One is deleted, and the other gets a new password.
struct Rotation {
    number: u64,
}

impl Rotation {
    /// Gives the nodes a secret if they have none, and creates the users on all of them.
    fn prepare(world: &mut World, seed: u16) -> Result<Rotation> {
        let secret = string(&world.ask(seed, "SETTINGS SECRET")?).unwrap_or(SECRET.to_owned());
        for port in world.ports(HOME) {
            world.ask(port, &format!("SETTINGS SECRET {secret} REPLACE"))?;
        }
        change(world, seed, "USER leaver 3 reset on >old USER stayer 3 reset on >old")?;
        wait_until_equal(world)?;
        Ok(Rotation { number: 200 + world.rng.below(1000) })
    }

    fn make(&self, world: &mut World, seed: u16) -> Result<()> {
        let n = self.number;
        change(
            world,
            seed,
            &format!("DELUSER leaver USER stayer 2 resetpass >new{n} OPTION {OPTION} {n}"),
        )
    }

    /// Waits until a node has the whole change. With `is_strict` it must not accept an old login meanwhile.
    fn check(&self, world: &mut World, port: u16, is_strict: bool) -> Result<()> {
        world.eventually("settings-do-not-arrive", |world| {
            let accepts = |login: &str| -> Result<bool> {
                let mut client = world.stage.open(port, Port::Usual)?;
                Ok(client.try_ask_any(format!("AUTH {login}"))? == "OK")
            };
            let is_outdated = accepts("leaver old")? || accepts("stayer old")?;
            if is_outdated && is_strict {
                world.stage.report("old-login-accepted", format!("node {port}"));
            }
            ensure!(!is_outdated && accepts(&format!("stayer new{}", self.number))?, "node {port}");
            let value = world.ask(port, &format!("CONFIG GET {OPTION}"))?;
            ensure!(elements(&value).get(1).and_then(string) == Some(self.number.to_string()));
            Ok(())
        })
    }

    fn check_all(&self, world: &mut World) -> Result<()> {
        wait_until_equal(world)?;
        world.ports(HOME).into_iter().try_for_each(|port| self.check(world, port, true))
    }
}

/// Makes a change, again if a stall has let it time out.
fn change(world: &mut World, seed: u16, changes: &str) -> Result<()> {
    world.log(&format!("settings on {seed}: {changes}"));
    let command = format!("SETTINGS CHANGE {changes}");
    world.eventually("settings-do-not-change", |world| world.ask(seed, &command).map(drop))
}

fn wait_until_equal(world: &mut World) -> Result<()> {
    world.eventually("settings-differ", |world| {
        let digest = |port| Ok(world.info(port, "settings")?.parse("settings_digest")?);
        let digests: Vec<String> =
            world.ports(HOME).into_iter().map(digest).collect::<Result<_>>()?;
        ensure!(digests.iter().all(|digest| *digest == digests[0]), "{digests:?}");
        Ok(())
    })
}

/// A node misses the change and starts again, and in a cluster another one joins from the first template.
pub fn change_while_down(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let rotation = Rotation::prepare(world, shard.primary)?;
    let down = world.pick(&shard.replicas)?;
    world.kill(&[down])?;
    rotation.make(world, shard.primary)?;
    world.launch(&[down])?;
    rotation.check(world, down, true)?;
    world.stage.state().absent.remove(&down);
    if world.is_cluster(HOME) && world.toss() {
        add_replica(world)?;
    }
    rotation.check_all(world)
}

/// A node hears nobody during the change, and gets a change of its own. It closes the deleted user's connection when it returns.
pub fn change_while_cut_off(world: &mut World) -> Result<()> {
    let shard = any_shard(world)?;
    let rotation = Rotation::prepare(world, shard.primary)?;
    let away = world.pick(&shard.replicas)?;
    let mut leaver = world.stage.open(away, Port::Usual)?;
    leaver.try_ask("AUTH leaver old")?;
    world.stage.state().absent.insert(away);
    world.ask(away, "DEBUG DROP-CLUSTER-PACKET-FILTER -2")?;
    let mut operator = world.stage.admin(away)?;
    operator.try_send("SETTINGS CHANGE USER visitor 1 off")?;
    rotation.make(world, shard.primary)?;
    nap(world.pick(&[0, LONG_PAUSE_MS])?);
    world.ask(away, "DEBUG DROP-CLUSTER-PACKET-FILTER -1")?;
    rotation.check(world, away, false)?;
    world.eventually("deleted-user-stays", |_| {
        leaver.try_ask_any("PING").err().context("it is served")
    })?;
    world.stage.state().absent.remove(&away);
    rotation.check_all(world)
}
