//! `larder follow` on each PostgreSQL that is installed: its set-up as the manual has it, and its promise through faults of the
//! database, of the follower and of the cluster.

mod setup;
mod shop;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Context, Result, ensure};
use larder_checks::postgres::{self, Follower, Postgres};
use larder_checks::{Subject, is_chosen};
use larder_testing::signal;

use self::shop::{BOUND_MS, Counts, SCHEMA, Shop};
use crate::stage::events::{EVENTS, regions};
use crate::stage::features::{
    ALL_COLD, AOF_ALWAYS, Features, INIT_FILES, LONE, NO_LOSS, ONE_SHARD, REGIONS, THREE_SHARDS,
    UNSHARDED, VOTES,
};
use crate::stage::recipe::{Recipe, Route};
use crate::stage::round::{Actor, Round};
use crate::stage::shared::{ABROAD, HOME, Port, nap};
use crate::stage::world::World;

#[derive(clap::Args)]
pub struct Args {
    /// `setup`, or shapes of the cluster: deployed, no-loss, unsharded, lone, votes, regions [default: all]
    parts: Vec<String>,
    /// The seed of the writes, the reads and the events.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    subject: Subject,
}

/// A cluster, and the stage's events that strike it.
struct Shape {
    name: &'static str,
    features: &'static [&'static str],
    route: Route,
    events: &'static [&'static str],
}

const SHAPES: &[Shape] = &[
    Shape {
        name: "deployed",
        features: &[THREE_SHARDS, INIT_FILES],
        route: Route::Proxy,
        events: &[
            "kill-cut-off-primary",
            "pause",
            "cluster-add",
            "cluster-rebalance",
            "cluster-restart",
            "restart-without-data",
            "kill-all",
        ],
    },
    Shape {
        name: "no-loss",
        features: &[ONE_SHARD, NO_LOSS, AOF_ALWAYS],
        route: Route::Direct,
        events: &["kill-primary", "kill-all"],
    },
    Shape {
        name: "unsharded",
        features: &[THREE_SHARDS, UNSHARDED, ALL_COLD],
        route: Route::Direct,
        events: &["cluster-add", "kill-cut-off-primary"],
    },
    Shape { name: "lone", features: &[LONE], route: Route::Direct, events: &["kill-replica"] },
    // Only here do slots move key by key.
    Shape {
        name: "votes",
        features: &[THREE_SHARDS, VOTES],
        route: Route::Direct,
        events: &["cluster-fix", "lagging-replicas"],
    },
    Shape {
        name: "regions",
        features: &[ONE_SHARD, REGIONS],
        route: Route::Direct,
        events: &["cut-region-link", "kill-primary"],
    },
];

/// The database and its followers.
struct Source {
    database: Postgres,
    /// The last one is the home site's.
    followers: Vec<Follower>,
}

/// A fault of the database or of a follower, and whether it may drop the entries of unchanged rows.
type Fault = (&'static str, bool, fn(&mut Source, &World) -> Result<()>);

const FAULTS: &[Fault] = &[
    ("frozen-follower", false, |source, _| {
        let id = source.followers.last().context("one runs")?.id();
        signal(id, "-STOP")?;
        nap(3 * BOUND_MS);
        Ok(signal(id, "-CONT")?)
    }),
    ("replaced-follower", false, |source, world| {
        source.start_follower(world, HOME)?;
        source.followers.remove(0);
        Ok(())
    }),
    ("killed-follower", true, |source, world| {
        source.followers.clear();
        nap(2 * BOUND_MS);
        source.start_follower(world, HOME)
    }),
    ("lost-query-connection", false, |source, _| {
        let others =
            "pg_stat_activity WHERE usename = 'larder' AND backend_type = 'client backend'";
        source.database.run(&format!("SELECT pg_terminate_backend(pid) FROM {others}")).map(drop)
    }),
    ("crashed-database", true, |source, _| {
        source.database.crash().and_then(|()| source.database.launch())
    }),
    ("rewritten-column", false, |source, _| {
        source
            .database
            .run("ALTER TABLE account ALTER stamp TYPE bigint USING stamp + 1000000")
            .map(drop)
    }),
    ("changed-view", true, |source, _| {
        source
            .database
            .run("CREATE OR REPLACE VIEW profile AS SELECT id, -stamp AS stamp FROM account")
            .map(drop)
    }),
    ("detached-partition", false, |source, _| {
        source.database.run("ALTER TABLE visit DETACH PARTITION visit_low")?;
        nap(2 * BOUND_MS);
        source
            .database
            .run("ALTER TABLE visit ATTACH PARTITION visit_low FOR VALUES FROM (0) TO (6)")
            .map(drop)
    }),
    ("published-during-a-write", false, |source, _| {
        let mut writer = source.database.connect()?;
        writer.run("BEGIN; UPDATE late SET stamp = nextval('stamps')")?;
        source.database.run("ALTER PUBLICATION larder ADD TABLE late")?;
        nap(BOUND_MS);
        writer.run("COMMIT").map(drop)
    }),
    ("invisible-commit", false, |source, _| {
        let require = |name: &str| {
            source
                .database
                .run(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"))?;
            source.database.run("SELECT pg_reload_conf(), pg_sleep(0.3)")
        };
        let mut writer = source.database.connect()?;
        require("absent")?;
        let write = std::thread::spawn(move || {
            writer.run("SET synchronous_commit = on; UPDATE late SET stamp = nextval('stamps')")
        });
        nap(BOUND_MS / 2);
        require("")?;
        write.join().ok().context("the writer has panicked")?.map(drop)
    }),
];

impl Source {
    fn start_follower(&mut self, world: &World, site: usize) -> Result<()> {
        let mut command = self.database.follow(&world.recipe.subject, &world.address(site));
        world.add_login(command.current_dir(&world.recipe.folder), world.stage.operator);
        self.followers.push(Follower::start(&mut command)?);
        Ok(())
    }
}

pub fn run(args: &Args) -> Result<()> {
    let is_known = |part: &String| part == "setup" || SHAPES.iter().any(|it| it.name == part);
    ensure!(args.parts.iter().all(is_known), "there is no such part");
    for (number, programs) in postgres::installations()?.iter().enumerate() {
        println!("== {}", programs.display());
        if is_chosen(&args.parts, "setup") {
            setup::check(programs, &args.subject.tested())?;
        }
        // The other shapes differ only on Larder's side.
        let shapes = SHAPES.iter().take(if number == 0 { SHAPES.len() } else { 1 });
        for shape in shapes.filter(|it| is_chosen(&args.parts, it.name)) {
            play(programs, shape, args).context(shape.name)?;
        }
    }
    Ok(())
}

fn play(programs: &Path, shape: &Shape, args: &Args) -> Result<()> {
    let database = Postgres::start(programs, "wal_level = logical\nsynchronous_commit = local\n")?;
    database.run(SCHEMA)?;
    database.set_up(&args.subject.tested())?;
    database.run("ALTER PUBLICATION larder DROP TABLE late")?;
    let recipe = Recipe {
        features: Features::named(shape.features),
        route: shape.route,
        options: format!("cache-follow-bound {BOUND_MS}"),
        seed: args.seed,
        ..Recipe::deployed(&args.subject.tested(), "follow")
    };
    let counts = Arc::<Counts>::default();
    let client = Box::new(Shop::new(database.port, Arc::clone(&counts)));
    let ports = vec![if shape.route == Route::Proxy { Port::Entrance } else { Port::Usual }];
    let mut round = Round::new(vec![Actor { name: "shop", client, ports }]);
    let mut source = Source { database, followers: Vec::new() };
    crate::stage::play(recipe, |world| {
        if world.features.has(REGIONS) {
            regions::set_up(world)?;
            source.start_follower(world, ABROAD)?;
        }
        source.start_follower(world, HOME)?;
        let has_faults = ["deployed", "lone"].contains(&shape.name);
        for (name, resets, fault) in FAULTS.iter().filter(|_| has_faults) {
            round.phase(world, name, |world| {
                around(world, &counts, !resets, |world| fault(&mut source, world))
            })?;
        }
        for name in shape.events {
            let event = EVENTS.iter().find(|it| it.row.name == *name).context(*name)?;
            let keeps_entries =
                ["cluster-add", "cluster-rebalance", "cluster-restart"].contains(name);
            round.phase(world, name, |world| around(world, &counts, keeps_entries, event.play))?;
        }
        Ok(())
    })
    .with_context(|| source.followers.iter().map(Follower::log).collect::<String>())?;
    let [hits, extended, longest] =
        [&counts.hits, &counts.extended, &counts.longest_ms].map(|it| it.load(Relaxed));
    println!(
        "{}: {hits} hits, {extended} of them older than the bound; the worst was outdated for {longest} ms of {BOUND_MS}",
        shape.name
    );
    Ok(())
}

/// Plays a fault between two times at which the entries of all quiet rows have outlived the bound.
fn around(
    world: &mut World,
    counts: &Counts,
    keeps_entries: bool,
    fault: impl FnOnce(&mut World) -> Result<()>,
) -> Result<()> {
    let await_extension = |world: &mut World| {
        let passes = counts.quiet_passes.load(Relaxed);
        world.eventually("not-followed", |_| {
            ensure!(
                counts.quiet_passes.load(Relaxed) > passes + 1,
                "the entries do not outlive the bound"
            );
            Ok(counts.quiet_since.load(Relaxed))
        })
    };
    let before = await_extension(world)?;
    fault(world)?;
    world.heal()?;
    // A later write would hide a lost invalidation.
    counts.holds_writes.store(true, Relaxed);
    nap(2 * BOUND_MS);
    let after = await_extension(world)?;
    counts.holds_writes.store(false, Relaxed);
    ensure!(
        !keeps_entries || after == before,
        "entries are gone although their rows have not changed"
    );
    Ok(())
}
