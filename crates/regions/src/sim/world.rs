//! The simulated regions and the passing of time.

use std::collections::{BTreeMap, BTreeSet};

use larder_base::rng::Rng;
use larder_base::time::Millis;

use super::network::{Network, STEP_MS};
use super::server::{Key, Server, slot_of};
use crate::{Member, Mode, RegionId, Settings, Slots, State};

/// No two clocks differ by this much.
pub const MARGIN_MS: u32 = 3000;

pub struct World {
    pub rng: Rng,
    /// The true time.
    pub now: Millis,
    /// The settings, without a name of their own.
    pub group: Settings,
    /// A server whose region was removed stays in the list, and owns nothing.
    pub servers: Vec<Server>,
    pub network: Network,
    /// Whether faults may lose data in this run.
    pub is_lossy: bool,
    /// Whether the eviction policy spares the keys without a TTL.
    pub is_volatile: bool,
    /// The regions that joined later, and so needed a repair.
    pub latecomers: BTreeSet<String>,
    /// Every delta that was ever written, without the floor that a creation adds.
    pub history: BTreeMap<Key, Vec<State>>,
    pub logs: bool,
}

impl World {
    pub fn new(seed: u64) -> World {
        let prefixes = vec![(b"i".to_vec(), Mode::Invalidate), (b"s".to_vec(), Mode::Shared)];
        let mut world = World {
            rng: Rng::new(seed),
            now: Millis(1_000_000),
            group: Settings { group: 1, prefixes, ..Settings::default() },
            servers: Vec::new(),
            network: Network::default(),
            is_lossy: !seed.is_multiple_of(3),
            is_volatile: (seed / 4).is_multiple_of(2),
            latecomers: BTreeSet::new(),
            history: BTreeMap::new(),
            logs: std::env::var_os("LARDER_SIM_SEED").is_some(),
        };
        for _ in 0..2 + seed % 4 {
            world.add_region();
        }
        world
    }

    pub fn log(&self, text: std::fmt::Arguments<'_>) {
        if self.logs {
            println!("{} {text}", self.now.0);
        }
    }

    pub fn chance(&mut self, one_in: u64) -> bool {
        self.rng.below(one_in) == 0
    }

    /// The clocks differ by whole steps, so that a failover can repeat a stamp.
    pub fn random_skew(&mut self) -> i64 {
        (self.rng.below(7).cast_signed() - 3) * STEP_MS
    }

    /// Adds an empty region of one to three shards, and returns its name.
    pub fn add_region(&mut self) -> String {
        self.group.epoch += 1;
        let is_free = |id: &RegionId| self.group.members.iter().all(|member| member.id != *id);
        let id = (0..8).filter_map(RegionId::new).find(is_free).unwrap();
        let (joined, addresses) = (self.group.epoch, vec!["host:1".to_owned()]);
        let name = format!("r{joined}");
        self.group.members.push(Member { name: name.clone(), id, joined, addresses });
        let shards = 1 + u16::try_from(self.rng.below(3)).unwrap();
        for shard in 0..shards {
            let end = |shard: u16| if shard == shards { 16_384 } else { 16_384 / shards * shard };
            let settings = Settings { own_name: name.clone(), ..self.group.clone() };
            let owned = Slots::of_ranges([end(shard)..=end(shard + 1) - 1]);
            let mut server = Server::new(settings, owned, self.random_skew());
            server.now = self.now.saturating_add(server.skew_ms);
            (server.is_volatile, server.may_lose_data) = (self.is_volatile, self.is_lossy);
            // A region that has left may have used this id.
            server.begin_run(self.now);
            self.servers.push(server);
        }
        self.spread_settings();
        name
    }

    pub fn spread_settings(&mut self) {
        for server in &mut self.servers {
            server.settings.members.clone_from(&self.group.members);
            if server.settings.own().is_none() {
                server.owned = Slots::default();
            }
            server.restart_links(self.rng.next_u64() | 1);
        }
    }

    /// The numbers of the servers that belong to a region.
    pub fn members(&self) -> Vec<usize> {
        (0..self.servers.len()).filter(|at| self.servers[*at].settings.own().is_some()).collect()
    }

    /// The owner of a key in each region.
    pub fn owners(&self, key: &[u8]) -> Vec<usize> {
        (0..self.servers.len()).filter(|at| self.servers[*at].owned.get(slot_of(key))).collect()
    }

    pub fn step(&mut self) -> Result<(), String> {
        self.now = self.now.saturating_add(STEP_MS);
        for at in self.members() {
            let server = &mut self.servers[at];
            server.now = self.now.saturating_add(server.skew_ms);
            if self.is_lossy {
                server.recent.push_front(server.data.clone());
                server.recent.truncate(4);
            }
            if self.rng.below(2) == 0 {
                server.beat(MARGIN_MS);
                self.expire_due(at);
            }
        }
        self.network.step(&mut self.servers, self.now, &mut self.rng)?;
        for (key, delta) in self.servers.iter_mut().flat_map(|it| it.reactions.drain(..)) {
            self.history.entry(key).or_default().push(delta);
        }
        Ok(())
    }

    /// Ends all cuts, and runs until every tombstone should be gone.
    pub fn heal(&mut self) -> Result<(), String> {
        self.log(format_args!("heal"));
        self.network.cuts.clear();
        for step in 0..400 {
            self.step()?;
            if step >= 24 && step % 8 == 0 && self.check_quiet().is_ok() {
                break;
            }
        }
        self.check_quiet()
    }
}
