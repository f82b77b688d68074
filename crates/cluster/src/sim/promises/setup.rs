//! The cluster that a seed draws: its mode, its shape and its options.

use larder_base::Rng;

use super::network::host;
use crate::bus::ClusterSecret;
use crate::membership::{Persistence, Seed, Settings};

/// The failover mode of the cluster. It also determines when a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The primaries vote.
    Votes,
    Keepers,
    /// The keepers decide, and replies wait for all members of the shard.
    NoLoss,
}

impl Mode {
    pub const fn of(seed: u64) -> Mode {
        match seed % 3 {
            0 => Mode::Keepers,
            1 => Mode::NoLoss,
            _ => Mode::Votes,
        }
    }
}

/// Everything about a cluster that stays the same during a run.
#[derive(Clone, Debug)]
pub struct Setup {
    pub mode: Mode,
    pub shards: usize,
    pub copies: usize,
    pub has_witness: bool,
    pub timeout: i64,
    /// `appendonly yes`. A node without it saves its data only at a shutdown.
    pub has_aof: bool,
    /// What the nodes report of that. With save points, a snapshot is saved at a shutdown and after a full sync.
    pub persistence: Persistence,
    /// `appendfsync always`.
    pub syncs: bool,
    /// Every other machine has the opposite of `syncs`.
    pub mixes_syncs: bool,
    /// `aof-rely-on-replicas`.
    pub batches: bool,
    pub requires_secret: bool,
    /// The usual time of a sync of a file.
    pub fsync_ms: i64,
    pub delay_ms_max: u64,
    pub load_ms: i64,
    pub votes_while_loading: bool,
    pub full_sync_ms: i64,
    /// For how long a replica's AOF is incomplete after a full sync.
    pub rewrite_ms: i64,
}

impl Setup {
    pub fn draw(rng: &mut Rng, mode: Mode) -> Setup {
        let recommended = (1, 3, false);
        let shapes = [(1, 2, true), (2, 2, false), (3, 2, false), (2, 3, false), (1, 5, false)];
        let (shards, copies, has_witness) = pick(rng, &[&[recommended; 7][..], &shapes].concat());
        let syncs = rng.below(6) == 0;
        let drawn = Setup {
            mode,
            shards,
            copies,
            has_witness,
            timeout: pick(rng, &[1000, 3000, 3000, 3000, 3000, 15_000]),
            has_aof: true,
            persistence: Persistence::Aof,
            syncs,
            mixes_syncs: false,
            batches: !syncs && rng.below(4) > 0,
            requires_secret: rng.below(4) > 0,
            fsync_ms: pick(rng, &[0, 0, 0, 20, 200]),
            delay_ms_max: pick(rng, &[1, 1, 30]),
            load_ms: pick(rng, &[50, 1000, 1000, 4000]),
            votes_while_loading: false,
            full_sync_ms: pick(rng, &[100, 3000]),
            rewrite_ms: pick(rng, &[0, 0, 3000]),
        };
        match mode {
            Mode::Keepers => drawn,
            // With fewer than three primaries, the others are no majority.
            Mode::Votes => {
                Setup { shards: 3, copies: pick(rng, &[2, 2, 2, 3]), has_witness: false, ..drawn }
            }
            Mode::NoLoss => drawn.vary_disks(rng),
        }
    }

    /// No-loss mode promises something with any kind of persistence, and its rules depend on that kind.
    fn vary_disks(self, rng: &mut Rng) -> Setup {
        let has_aof = rng.below(5) > 0;
        let syncs = has_aof && rng.below(3) == 0;
        Setup {
            has_aof,
            syncs,
            mixes_syncs: has_aof && rng.below(4) == 0,
            votes_while_loading: rng.below(2) == 0,
            // A replica that syncs every write becomes a member only if two syncs take well under 0.4 s.
            fsync_ms: self.fsync_ms.min(100),
            ..self
        }
    }

    pub const fn syncs_on(&self, machine: usize) -> bool {
        self.syncs != (self.mixes_syncs && machine % 2 == 1)
    }

    pub fn zone_of(&self, machine: usize) -> usize {
        machine / self.shards
    }

    pub fn settings(&self, machine: usize, is_witness: bool) -> Settings {
        let mut settings = Settings {
            node_timeout_ms: self.timeout.unsigned_abs(),
            port: 7000,
            bus_port: 17_000,
            zone: zone_name(self.zone_of(machine)),
            require_full_coverage: false,
            allow_replica_migration: false,
            ..Settings::default()
        };
        let seeds = (0..self.shards * self.copies + usize::from(self.has_witness)).map(host);
        settings.upkeep.seeds = seeds.map(|host| Seed { host, bus_port: 17_000 }).collect();
        settings.upkeep.secret = ClusterSecret::new("the secret of the simulation");
        settings.upkeep.requires_secret = self.requires_secret;
        settings.upkeep.is_witness = is_witness;
        settings
    }
}

pub fn zone_name(zone: usize) -> String {
    format!("zone-{zone}")
}

pub fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below_usize(choices.len())]
}
