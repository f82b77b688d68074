//! `larder follow` beside one server and one PostgreSQL: its delay, its rate, its memory, and what a followed hit costs.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::postgres::{self, Follower, Postgres};
use larder_checks::{Subject, is_chosen, servers};
use larder_testing::{Client, PATIENCE, Server};

use crate::foreign;

const COMMITS_PER_SECOND: u32 = 500;
const KEYS: usize = 1000;

#[derive(clap::Args)]
pub struct Args {
    /// delay, rate, memory or hits [default: all]
    parts: Vec<String>,
    /// The rows of the update for `memory`. `rate` changes a tenth as many in each way.
    #[arg(long, default_value_t = 10_000_000)]
    rows: u64,
    #[command(flatten)]
    subject: Subject,
}

struct Bench {
    larder: String,
    database: Postgres,
    cache: Server,
}

pub fn run(args: &Args) -> Result<()> {
    let programs = postgres::installations()?.pop().context("the list is empty")?;
    let (larder, database) = (
        args.subject.measured()?,
        Postgres::start(&programs, "wal_level = logical\nmax_wal_size = 8GB\n")?,
    );
    database.run("CREATE TABLE item (id int PRIMARY KEY, stock int); CREATE TABLE bulk (id int PRIMARY KEY, stock int) WITH (autovacuum_enabled = off)")?;
    database.run(&format!("INSERT INTO item SELECT n, 0 FROM generate_series(0, {KEYS}) n"))?;
    database.set_up(&larder)?;
    let bench = Bench { cache: servers::start(&larder, &["--workers", "1"])?, larder, database };
    let is_wanted = |part| is_chosen(&args.parts, part);
    is_wanted("delay").then(|| bench.delay()).transpose()?;
    is_wanted("hits").then(|| bench.hits()).transpose()?;
    is_wanted("rate").then(|| bench.rate(args.rows / 10)).transpose()?;
    is_wanted("memory").then(|| bench.memory(args.rows)).transpose()?;
    Ok(())
}

fn store(cache: &mut Client, key: &str, tag: &str) -> Result<()> {
    let token = cache.try_ask(["CACHE.GET", key, "FORCE"])?.array()[2].text();
    let reply = cache.try_ask([
        "CACHE.SET",
        key,
        &"v".repeat(100),
        "TTL",
        "3600000",
        "TOKEN",
        &token,
        "TAGS",
        "1",
        tag,
    ])?;
    ensure!(reply.integer() == 1, "{key} is refused");
    Ok(())
}

impl Bench {
    fn follow(&self) -> Result<Follower> {
        // Without a mark, a new follower need not wait for others.
        self.cache.try_ask("CACHE.MARK pg/shop FORGET")?;
        Follower::start(&mut self.database.follow(&self.larder, &self.cache.address()))
    }

    /// Waits until the follower has passed all commits.
    fn catch_up(&self) -> Result<()> {
        self.database.run("SELECT pg_logical_emit_message(true, 'larder', 'wait end')")?;
        let mut cache = self.cache.try_connect()?;
        cache.set_timeout(20 * PATIENCE)?;
        Ok(cache.try_ask("BLPOP pg/shop/wait/end 0").map(drop)?)
    }

    /// The time from sending a commit to the notice of the deletion, which includes the commit itself.
    fn delay(&self) -> Result<()> {
        let _follower = self.follow()?;
        let mut cache = self.cache.try_connect()?;
        let mut events = self.cache.try_connect()?;
        cache.try_ask("CONFIG SET notify-keyspace-events Eg")?;
        events.try_ask("SUBSCRIBE __keyevent@0__:del")?;
        let count = 20 * COMMITS_PER_SECOND;
        let listener = std::thread::spawn(move || {
            (0..count)
                .map(|_| {
                    events.try_read().map(|it| (it.array()[2].number::<usize>(), Instant::now()))
                })
                .collect::<Result<Vec<_>, _>>()
        });
        let mut sql = self.database.connect()?;
        let began = Instant::now();
        let mut sent = Vec::new();
        for number in 0..count {
            let id = number as usize % KEYS;
            store(&mut cache, &number.to_string(), &format!("pg/shop/public.item/id={id}"))?;
            sql.run(&format!("BEGIN; UPDATE item SET stock = stock + 1 WHERE id = {id}"))?;
            std::thread::sleep(
                (Duration::from_secs(1) * number / COMMITS_PER_SECOND)
                    .saturating_sub(began.elapsed()),
            );
            sent.push(Instant::now());
            sql.run("COMMIT")?;
        }
        let rate = f64::from(count) / began.elapsed().as_secs_f64();
        let deleted = listener.join().ok().context("the listener has panicked")??;
        let mut delays: Vec<f64> =
            deleted.iter().map(|(number, at)| (*at - sent[*number]).as_secs_f64() * 1e3).collect();
        delays.sort_by(f64::total_cmp);
        let [median, high] = [50, 99].map(|it| delays[delays.len() * it / 100]);
        println!(
            "From a commit to the deletion at {rate:.0} commits a second: median {median:.2} ms, 99th percentile {high:.2} ms"
        );
        Ok(cache.try_ask(["CONFIG", "SET", "notify-keyspace-events", ""]).map(drop)?)
    }

    /// Both readers get the same backlog: the follower is stopped while it is written.
    fn rate(&self, rows: u64) -> Result<()> {
        for per_commit in [10, 1000, rows] {
            let follower = self.follow()?;
            self.database.run("TRUNCATE bulk")?;
            self.database.run("SELECT pg_create_logical_replication_slot('peer', 'pgoutput')")?;
            self.catch_up()?;
            larder_testing::signal(follower.id(), "-STOP")?;
            let insert = format!(
                "INSERT INTO bulk SELECT base + n, 0 FROM generate_series(1, {per_commit}) n"
            );
            self.database.run(&format!("DO $$ BEGIN FOR base IN 0..{rows} - 1 BY {per_commit} LOOP {insert}; COMMIT; END LOOP; END $$"))?;
            let end = self.database.run("SELECT pg_current_wal_insert_lsn()")?.concat();
            let began = Instant::now();
            larder_testing::signal(follower.id(), "-CONT")?;
            self.catch_up()?;
            let own = rows as f64 / began.elapsed().as_secs_f64();
            drop(follower);
            let mut peer = self.database.program("pg_recvlogical");
            peer.args("-d shop -S peer --start -F 0 -f - -o proto_version=1 -o publication_names=larder -o messages=true -E".split(' '));
            let began = Instant::now();
            foreign::run(peer.arg(end).stdout(Stdio::null()))?;
            let other = rows as f64 / began.elapsed().as_secs_f64();
            servers::eventually(|| {
                self.database.run("SELECT pg_drop_replication_slot('peer')").map(drop)
            })?;
            println!(
                "Rows a second in commits of {per_commit}: follower {own:.0}, pg_recvlogical {other:.0}, ratio {:.2}",
                own / other
            );
        }
        Ok(())
    }

    fn memory(&self, rows: u64) -> Result<()> {
        self.database.run("TRUNCATE bulk")?;
        self.database
            .run(&format!("INSERT INTO bulk SELECT n, 0 FROM generate_series(1, {rows}) n"))?;
        let follower = self.follow()?;
        self.database.run("UPDATE bulk SET stock = 1")?;
        let began = Instant::now();
        self.catch_up()?;
        let peak = servers::memory_field(follower.id(), "VmHWM:")? as f64 / 1e6;
        println!(
            "An update of {rows} rows: the follower's peak is {peak:.0} MB, and it catches up in {:.1} s",
            began.elapsed().as_secs_f64()
        );
        Ok(())
    }

    /// The server's CPU time for pipelined hits, in rounds that take turns. Both kinds of tags have the same length.
    fn hits(&self) -> Result<()> {
        let (_follower, mut cache) = (self.follow()?, self.cache.try_connect()?);
        let mut batches = Vec::new();
        for kind in ["xx", "pg"] {
            (0..KEYS).try_for_each(|id| {
                store(
                    &mut cache,
                    &format!("{kind}:{id}"),
                    &format!("{kind}/shop/public.item/id={id}"),
                )
            })?;
            batches.push(Vec::from_iter(
                (0..KEYS).map(|id| ["CACHE.GET".to_owned(), format!("{kind}:{id}")]),
            ));
        }
        let cpu = |cache: &mut Client| {
            Ok::<f64, std::io::Error>(
                cache.try_field::<f64>("used_cpu_user")?
                    + cache.try_field::<f64>("used_cpu_sys")?,
            )
        };
        let mut rounds = Vec::new();
        for _ in 0..31 {
            let mut pair = [0.0; 2];
            for (time, batch) in pair.iter_mut().zip(&batches) {
                let before = cpu(&mut cache)?;
                for _ in 0..200 {
                    ensure!(
                        cache.try_pipeline(batch)?[0].starts_with("hit"),
                        "an entry has lapsed"
                    );
                }
                *time = (cpu(&mut cache)? - before) * 1e9 / (200 * KEYS) as f64;
            }
            rounds.push(pair);
        }
        rounds.sort_by(|one, other| (one[1] / one[0]).total_cmp(&(other[1] / other[0])));
        let [tagged, followed] = rounds[rounds.len() / 2];
        println!(
            "CPU time of a pipelined hit: tagged {tagged:.0} ns, followed {followed:.0} ns, ratio {:.3}",
            followed / tagged
        );
        Ok(())
    }
}
