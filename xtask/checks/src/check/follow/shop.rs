//! The client of the check: it writes at random, caches queries, and judges each hit by what the database has answered so far.
//!
//! One thread does all of that. Its loads take several steps, so that commits and their invalidations fall into them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use anyhow::Result;
use larder_checks::postgres::Sql;
use larder_testing::Reply;

use crate::stage::app::App;
use crate::stage::clients::Workload;
use crate::stage::ledger::Outcome;
use crate::stage::shared::{HOME, Port};

pub const BOUND_MS: u64 = 1500;
const ROWS: u64 = 12;

/// `note` has no key, so the set-up must leave it out. Nothing changes `quiet`.
pub const SCHEMA: &str = r#"CREATE SEQUENCE stamps; CREATE SCHEMA "Other Schema";
    CREATE TABLE account (id int PRIMARY KEY, email text, team smallint, stamp bigint, bio text); CREATE INDEX ON account (email); CREATE INDEX ON account (team);
    ALTER TABLE account ALTER bio SET STORAGE EXTERNAL; CREATE VIEW profile AS SELECT id, 0::bigint AS stamp FROM account;
    CREATE TABLE "Other Schema"."to.ken" (id uuid PRIMARY KEY, owner varchar(20), stamp bigint); CREATE INDEX ON "Other Schema"."to.ken" (owner);
    ALTER TABLE "Other Schema"."to.ken" REPLICA IDENTITY FULL;
    CREATE TABLE visit (id bigint PRIMARY KEY, stamp bigint) PARTITION BY RANGE (id);
    CREATE TABLE visit_low PARTITION OF visit FOR VALUES FROM (0) TO (6); CREATE TABLE visit_high (stamp bigint, id bigint NOT NULL);
    ALTER TABLE visit ATTACH PARTITION visit_high FOR VALUES FROM (6) TO (9999);
    CREATE TABLE note (stamp bigint); CREATE TABLE late (id int PRIMARY KEY, stamp bigint); INSERT INTO late VALUES (0, 0);
    CREATE TABLE quiet (id int PRIMARY KEY)"#;

/// What the client shares with the faults.
#[derive(Default)]
pub struct Counts {
    pub holds_writes: AtomicBool,
    pub hits: AtomicU64,
    pub extended: AtomicU64,
    pub longest_ms: AtomicU64,
    /// How often all entries of `quiet` were hits beyond the bound.
    pub quiet_passes: AtomicU64,
    /// When the newest of them was loaded.
    pub quiet_since: AtomicU64,
}

struct Query {
    /// An expression for its result as one word.
    sql: String,
    tag: String,
    result: String,
    /// For each former result, a time after its end.
    ended: HashMap<String, Instant>,
}

pub struct Shop {
    port: u16,
    sql: Option<Sql>,
    queries: Vec<Query>,
    counts: Arc<Counts>,
    began: Instant,
    /// The site, the key and the command of each load that is yet to be stored.
    loads: Vec<(usize, String, String)>,
    /// The number of each pass over `quiet`.
    pass: u64,
}

fn uuid(number: u64) -> String {
    format!("abcdef00-0000-0000-0000-{number:012}")
}

impl Shop {
    pub fn new(port: u16, counts: Arc<Counts>) -> Shop {
        Shop {
            port,
            sql: None,
            queries: Vec::new(),
            counts,
            began: Instant::now(),
            loads: Vec::new(),
            pass: 0,
        }
    }

    fn run(&mut self, sql: &str) -> Result<Vec<String>> {
        let mut session = self.sql.take().map_or_else(|| Sql::connect(self.port, "shop"), Ok)?;
        let rows = session.run(sql)?;
        self.sql = Some(session);
        Ok(rows)
    }

    /// The database hashes the strings, so the check shares no code with the follower.
    fn list_queries(&mut self) -> Result<()> {
        let hashes = self.run(&format!("SELECT left(encode(sha256(convert_to('é' || n, 'UTF8')), 'hex'), 16) FROM generate_series(0, {ROWS}) n"))?;
        let mut add = |rows: String, tag: String| {
            let sql = format!(
                "(SELECT left(md5(concat(array_agg(t::text ORDER BY t::text))), 12) FROM (SELECT * FROM {rows}) t)"
            );
            self.queries.push(Query {
                sql,
                tag: format!("pg/shop/{tag}"),
                result: String::new(),
                ended: HashMap::new(),
            });
        };
        let (tokens, quoted) = (r#""Other Schema"."to.ken""#, "Other%20Schema.to%2Eken");
        for (n, hash) in (0..ROWS).zip(hashes) {
            add(format!("account WHERE id = {n}"), format!("public.account/id={n}"));
            add(format!("profile WHERE id = {n}"), format!("public.account/id={n}"));
            add(format!("account WHERE email = 'é{n}'"), format!("public.account/email={hash}"));
            add(
                format!("account WHERE team = {n} - 2"),
                format!("public.account/team={}", n.cast_signed() - 2),
            );
            add(format!("{tokens} WHERE id = '{}'", uuid(n)), format!("{quoted}/id={}", uuid(n)));
            add(format!("{tokens} WHERE owner = 'é{n}'"), format!("{quoted}/owner={hash}"));
            add(format!("visit WHERE id = {n}"), format!("public.visit/id={n}"));
            add("late".to_owned(), "public.late/*".to_owned());
        }
        add("note".to_owned(), "public.note/*".to_owned());
        add("account WHERE stamp % 2 = 0".to_owned(), "public.account/stamp=0".to_owned());
        Ok(())
    }

    fn write(&mut self, app: &mut App<'_>) -> Result<()> {
        let id = app.rng.below(ROWS);
        let other = app.rng.below(ROWS);
        let tokens = r#""Other Schema"."to.ken""#;
        let (token, next) = (uuid(id), "nextval('stamps')");
        let statement = match app.rng.below(40) {
            0..6 => format!(
                "INSERT INTO account VALUES ({id}, 'é{other}', {other} - 2, {next}, repeat('x', 3000)) ON CONFLICT DO NOTHING"
            ),
            6..10 => {
                format!("UPDATE account SET email = 'é{other}', stamp = {next} WHERE id = {id}")
            }
            10..12 => format!(
                "UPDATE account SET id = {other} WHERE id = {id} AND NOT EXISTS (SELECT FROM account WHERE id = {other})"
            ),
            12..14 => format!("DELETE FROM account WHERE id = {id}"),
            14..22 => format!(
                "INSERT INTO {tokens} VALUES ('{token}', 'é{other}', {next}) ON CONFLICT (id) DO UPDATE SET owner = excluded.owner"
            ),
            22..24 => format!("UPDATE {tokens} SET owner = NULL WHERE id = '{token}'"),
            24..26 => format!("DELETE FROM {tokens} WHERE id = '{token}'"),
            26..32 => format!(
                "INSERT INTO visit VALUES ({id}, {next}) ON CONFLICT (id) DO UPDATE SET stamp = excluded.stamp"
            ),
            32..35 => format!("UPDATE visit SET id = {other} WHERE id = {id}"),
            35 => format!(
                "INSERT INTO visit SELECT n, {next} FROM generate_series(1500, 6, -1) n ON CONFLICT DO NOTHING; DELETE FROM visit WHERE id >= {ROWS}"
            ),
            36 => format!("TRUNCATE {}", app.pick(&["visit_high", tokens])),
            _ => format!("DELETE FROM note; INSERT INTO note VALUES ({next})"),
        };
        self.run(&format!(
            "BEGIN; {statement}; {}",
            app.pick(&["COMMIT", "COMMIT", "COMMIT", "ROLLBACK"])
        ))
        .map(drop)
    }

    /// Reads all results. An end is recorded late if anything, so a slow machine causes no false alarm.
    fn observe(&mut self) -> Result<()> {
        let all: Vec<&str> = self.queries.iter().map(|it| it.sql.as_str()).collect();
        let results = self.run(&format!("SELECT unnest(ARRAY[{}])", all.join(",")))?;
        for (query, result) in self.queries.iter_mut().zip(results) {
            query.ended.insert(std::mem::replace(&mut query.result, result), Instant::now());
            query.ended.remove(&query.result);
        }
        Ok(())
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    fn read(
        &mut self,
        app: &mut App<'_>,
        number: usize,
        site: usize,
    ) -> Result<Option<(usize, String, Instant)>> {
        let (key, asked) = (format!("p:{number}"), Instant::now());
        let Outcome::Done(reply) = app.run(site, &key, &format!("CACHE.GET {key} LEASE 1000"))
        else {
            return Ok(None);
        };
        let [state, value, token] = reply.array() else { return Ok(None) };
        if let Some(token) = token.as_str() {
            let result = self.run(&format!("SELECT {}", self.queries[number].sql))?.concat();
            let (loaded, tag) = (self.now_ms(), &self.queries[number].tag);
            let store =
                format!("CACHE.SET {key} {result}@{loaded} TTL 3600000 TOKEN {token} TAGS 1 {tag}");
            self.loads.push((site, key, store));
        }
        Ok((state.text() == "hit").then(|| (number, value.text(), asked)))
    }

    /// Asks any node for a copy, which replicas judge by themselves.
    fn peek(&self, app: &mut App<'_>) -> Vec<(usize, String, Instant)> {
        let nodes = app.stage.state().sites[HOME].nodes.clone();
        let (node, asked) = (app.pick(&nodes), Instant::now());
        if app.stage.state().absent.contains(&node) {
            return Vec::new();
        }
        let commands = (0..self.queries.len()).map(|number| format!("CACHE.PEEK p:{number}"));
        let replies = app.connect_to(node, Port::Usual).and_then(|mut wire| {
            // A server outside a cluster refuses this, and needs none.
            wire.try_ask_any("READONLY")?;
            Ok(wire.try_pipeline_any(commands)?)
        });
        let hit = |(number, reply): (usize, &Reply)| match reply.as_array()? {
            [state, value, _] if state.text() == "hit" => Some((number, value.text(), asked)),
            _ => None,
        };
        replies.unwrap_or_default().iter().enumerate().filter_map(hit).collect()
    }

    fn judge(&self, app: &App<'_>, (number, value, asked): (usize, String, Instant)) {
        let (query, (result, loaded)) =
            (&self.queries[number], value.split_once('@').unwrap_or_default());
        let outdated_ms = query
            .ended
            .get(result)
            .map_or(0, |end| asked.saturating_duration_since(*end).as_millis() as u64);
        let is_extended = loaded.parse().is_ok_and(|it: u64| it + BOUND_MS < self.now_ms());
        self.counts.hits.fetch_add(1, Relaxed);
        self.counts.extended.fetch_add(is_extended.into(), Relaxed);
        self.counts.longest_ms.fetch_max(outdated_ms, Relaxed);
        if outdated_ms > BOUND_MS {
            app.stage.report(
                "outdated-hit",
                format!("p:{number} with the tag {} was outdated for {outdated_ms} ms", query.tag),
            );
        }
    }

    /// Looks at the entries of unchanged rows. A lapse deletes nothing, so only those that are gone are loaded again.
    fn visit_quiet(&mut self, app: &mut App<'_>) {
        let mut newest = Some(0);
        for number in 0..8 {
            let key = format!("p:quiet{number}");
            let mut ask = |command: String| match app.run(HOME, &key, &command) {
                Outcome::Done(reply) => reply.texts(),
                _ => Vec::new(),
            };
            let loaded = ask(format!("CACHE.GET {key} LEASE 0"))
                .get(1)
                .and_then(|it| it.parse::<u64>().ok());
            newest = newest.zip(loaded).map(|(one, other)| one.max(other));
            // One that was stored without a mark is never extended, and that shows only after the bound.
            let is_detached = |head: Vec<String>| head.concat().bytes().all(|it| it == 0);
            if loaded.is_none()
                && is_detached(ask(format!("GETRANGE {key} 64 71")))
                && let Some(token) =
                    ask(format!("CACHE.GET {key} LEASE 1000")).get(2).filter(|it| *it != "nil")
            {
                ask(format!(
                    "CACHE.SET {key} {} TTL 3600000 TOKEN {token} TAGS 1 pg/shop/public.quiet/id={number}",
                    self.now_ms()
                ));
            }
        }
        if let Some(newest) = newest.filter(|it| it + BOUND_MS + 200 < self.now_ms()) {
            self.counts.quiet_since.store(newest, Relaxed);
            self.counts.quiet_passes.fetch_add(1, Relaxed);
        }
    }

    fn try_step(&mut self, app: &mut App<'_>) -> Result<()> {
        if self.queries.is_empty() {
            self.list_queries()?;
        }
        // Rows change seldom, so that the next write does not repair a lost invalidation.
        if !self.counts.holds_writes.load(Relaxed) && app.rng.below(2) == 0 {
            // A write may fail, as into a detached partition.
            let _ = self.write(app);
        }
        for (site, key, store) in
            self.loads.extract_if(.., |_| app.rng.below(2) == 0).collect::<Vec<_>>()
        {
            app.run(site, &key, &store);
        }
        self.pass += 1;
        let mut hits = if self.pass.is_multiple_of(3) { self.peek(app) } else { Vec::new() };
        for _ in 0..20 {
            let (number, site) = (app.rng.below_usize(self.queries.len()), app.site());
            hits.extend(self.read(app, number, site)?);
        }
        self.visit_quiet(app);
        self.observe()?;
        hits.into_iter().for_each(|hit| self.judge(app, hit));
        Ok(())
    }
}

impl Workload for Shop {
    fn step(&mut self, app: &mut App<'_>) {
        // The database may be down. If it stays so, nothing is confirmed, which the faults notice.
        let _ = self.try_step(app);
    }
}
