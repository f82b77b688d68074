//! The clients of an upgrade: some of the stage's, and one that checks exact expiry times and old keys in every site.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use crate::check::conformance::render;
use crate::stage::app::App;
use crate::stage::clients::{CLIENTS, Workload};
use crate::stage::ledger::{Outcome, Promise, Tally};
use crate::stage::replies::number;
use crate::stage::round::Actor;
use crate::stage::shared::{Port, nap};
use crate::stage::world::World;

/// The last one needs regions.
const OF_THE_STAGE: [&str; 5] =
    ["shared-counters", "keys-with-ttls", "transactions", "documents", "invalidations"];
/// A version expires at this moment plus its number, so that its value tells its expiry time.
const END_MS: i64 = 4_000_000_000_000;

/// Keys that each site gets before the upgrade, and that nothing changes: the write, the read, and its reply.
const FIXED: [[&str; 3]; 6] = [
    ["RPUSH list a b", "LRANGE list 0 -1", "*[$a, $b]"],
    ["XADD stream 1 f v", "XRANGE stream - +", "*[*[$1-0, *[$f, $v]]]"],
    ["HSET s:hash f v", "HGETALL s:hash", "*[$f, $v]"],
    ["SADD s:set a", "SMEMBERS s:set", "*[$a]"],
    ["ZADD s:scores 2 a", "ZSCORE s:scores a", "$2"],
    ["PFADD s:old-hll a b", "PFCOUNT s:old-hll", ":2"],
];

/// Stores the fixed keys, and returns the clients.
pub fn actors(world: &World) -> Result<Vec<Actor>> {
    let mut app = App::new(&world.stage, Port::Usual, 0);
    for site in 0..world.sites.len() {
        FIXED.iter().try_for_each(|[write, ..]| ask(&mut app, site, write).map(drop))?;
    }
    let mut actors = Vec::new();
    for (name, port) in [("direct", Port::Usual), ("forwarded", Port::Forwarding)] {
        let client = Box::new(Writer { name, ..Writer::default() });
        actors.push(Actor { name, client, ports: vec![port] });
    }
    let names = &OF_THE_STAGE[..OF_THE_STAGE.len() - usize::from(world.sites.len() == 1)];
    for kind in CLIENTS.iter().filter(|it| names.contains(&it.row.name)) {
        let (name, ports) = (kind.row.name, vec![Port::Usual, Port::Forwarding]);
        let clients = (kind.make)().into_iter();
        actors.extend(clients.map(|client| Actor { name, client, ports: ports.clone() }));
    }
    Ok(actors)
}

/// Sends a command whose second word is its key.
fn ask(app: &mut App<'_>, site: usize, line: &str) -> Result<larder_testing::Reply> {
    app.insist(site, line.split(' ').nth(1).unwrap_or_default(), line)
}

/// Writes in every site, and enters at a new node each time.
#[derive(Default)]
struct Writer {
    name: &'static str,
    version: i64,
    /// By site and key.
    counters: BTreeMap<(usize, String), Tally>,
    /// The last acknowledged version of each key with a TTL. It is 0 for those that all sites write.
    sessions: BTreeMap<String, i64>,
    /// The keys that must expire in all sites.
    brief: Vec<String>,
}

impl Workload for Writer {
    fn step(&mut self, app: &mut App<'_>) {
        self.version += 1;
        let (name, version) = (self.name, self.version);
        let (site, tag) = (app.site(), app.tag());
        let mut write = |key: &str, line: String| {
            app.forget_route(site, key);
            let outcome = app.run(site, key, &line);
            if matches!(outcome, Outcome::Unknown) && app.last_error().contains("UNCERTAIN") {
                app.stage.report("unexpected-error", format!("{line}: {}", app.last_error()));
            }
            outcome
        };
        for prefix in ["l", "s"] {
            let key = format!("{prefix}:{tag}count-{name}-{site}");
            let outcome = write(&key, format!("INCR {key}"));
            self.counters.entry((site, key)).or_default().record(&outcome, 1);
        }
        let own = format!("s:{tag}version-{name}-{site}");
        for (key, least) in [(own, version), (format!("s:{tag}contended"), 0)] {
            let line = format!("SET {key} {version} PXAT {}", END_MS + version);
            if write(&key, line).reply().is_some() {
                self.sessions.insert(key, least);
            }
        }
        let key = format!("s:{tag}brief-{name}-{version}");
        write(&key, format!("SET {key} 1 PX 300"));
        self.brief.push(key);
        nap(5);
    }

    fn naps(&self) -> bool {
        false
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        let read = |app: &mut App<'_>, site, line: String| -> Result<i64> {
            Ok(number(&ask(app, site, &line)?).unwrap_or(0))
        };
        for ((site, key), tally) in &mut self.counters {
            let value = read(app, *site, format!("GET {key}"))?;
            app.note(tally.audit(key, value, promise.keeps(key)));
        }
        let (stage, brief) = (app.stage, std::mem::take(&mut self.brief));
        let sites = stage.state().sites.len();
        for site in 0..sites {
            for (key, least) in &self.sessions {
                let version = read(app, site, format!("GET {key}"))?;
                let end = read(app, site, format!("PEXPIRETIME {key}"))?;
                ensure!(
                    version >= *least && end == END_MS + version,
                    "site {site}: {key} is {version} after {least}, and expires at {end}"
                );
            }
            for key in &brief {
                stage.eventually("does-not-expire", || {
                    ensure!(read(app, site, format!("EXISTS {key}"))? == 0, "site {site}: {key}");
                    Ok(())
                })?;
            }
            for [_, line, wanted] in FIXED {
                let reply = render(&ask(app, site, line)?);
                ensure!(reply == wanted, "site {site}: {line} gives {reply}, not {wanted}");
            }
        }
        Ok(())
    }
}
