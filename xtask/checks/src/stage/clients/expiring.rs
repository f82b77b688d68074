//! Clients whose keys must go away: keys with TTLs, leases and invalidations.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::Result;

use super::super::app::App;
use super::super::ledger::{Keeps, Promise};
use super::super::replies::{elements, number, string};
use super::super::shared::{ABROAD, HOME};
use super::Workload;

/// Sessions and rate limiters that all regions use. No request leaves such a key without a TTL.
#[derive(Default)]
pub struct Sessions {
    begun: Option<Instant>,
    keys: BTreeSet<String>,
}

const TTL_MS: u128 = 400;
/// Scripts separate their words by tabs, because spaces separate arguments.
const IF_EXISTS: &str = "if\tredis.call('EXISTS',KEYS[1])==1\tthen\treturn\tredis.call(ARGV[1],KEYS[1],unpack(ARGV,2))\tend";

const TTLS: &str = "local\tall={}\tfor\ti,key\tin\tipairs(KEYS)\tdo\tall[i]=redis.call('PTTL',key)\tend\treturn\tall";

impl Workload for Sessions {
    fn step(&mut self, app: &mut App<'_>) {
        // Each key is used for a short while, so that its last state is audited. Only its first moments create it.
        let now = self.begun.get_or_insert_with(Instant::now).elapsed().as_millis() / TTL_MS;
        let (site, age) = (app.site(), app.pick(&[0, 0, 1, 2]));
        let kind = app.pick(&["session", "revocable", "limiter"]);
        let key = format!("s:{{g}}{kind}-{}", now.saturating_sub(age));
        let expire = format!("PEXPIRE {key} {TTL_MS}");
        let field = format!("f{site} {}", app.rng.below(100));
        let commands = match (kind, age, app.rng.below(3)) {
            ("limiter", 0, _) => vec![format!("SET {key} 0 NX PX {TTL_MS}"), format!("INCR {key}")],
            (_, 0, 0) => vec![format!("HSET {key} {field}"), expire],
            ("revocable", _, 0) => vec![format!("DEL {key}")],
            (_, 2, _) => vec![expire],
            ("limiter", ..) => vec![format!("EVAL {IF_EXISTS} 1 {key} INCR")],
            _ => vec![format!("EVAL {IF_EXISTS} 1 {key} HSET {field}")],
        };
        match &commands[..] {
            [command] => app.run(site, &key, command),
            _ => app.transact(site, &key, &commands),
        };
        self.keys.insert(key);
    }

    fn audit(&mut self, app: &mut App<'_>, _promise: &Promise) -> Result<()> {
        let keys = Vec::from_iter(std::mem::take(&mut self.keys));
        let script = format!("EVAL {TTLS} {} {}", keys.len(), keys.join(" "));
        let Some(first) = keys.first() else { return Ok(()) };
        for (key, ttl) in keys.iter().zip(elements(&app.insist(HOME, first, &script)?)) {
            if number(ttl) == Some(-1) {
                let name =
                    if key.contains("revocable") { "ttl-lost-after-del" } else { "ttl-lost" };
                app.stage.report(name, format!("{key} has no TTL"));
                app.insist(HOME, key, &format!("DEL {key}"))?;
            }
        }
        Ok(())
    }
}

/// Cache-aside with leases. A load that began before an acknowledged DEL must not be stored.
#[derive(Default)]
pub struct Leases {
    loads: u64,
    outdated: Option<String>,
}

impl Workload for Leases {
    fn step(&mut self, app: &mut App<'_>) {
        self.loads += 1;
        let key = format!("l:{}lease-{}", app.tag(), self.loads);
        let Some(reply) = app.run(HOME, &key, &format!("CACHE.GET {key} WAIT 50")).reply() else {
            return;
        };
        let Some(token) = elements(&reply).get(2).and_then(string) else {
            return app.stage.report("wrong-value", format!("CACHE.GET of a new key: {reply:?}"));
        };
        let is_deleted =
            app.rng.below(2) == 0 && app.run(HOME, &key, &format!("DEL {key}")).reply().is_some();
        let stored = app.run(HOME, &key, &format!("CACHE.SET {key} loaded TTL 200 TOKEN {token}"));
        if is_deleted && stored.reply().as_ref().and_then(number) == Some(1) {
            self.outdated = Some(format!("{key} was stored with a token from before its DEL"));
        }
        if !is_deleted {
            // A lease whose store was refused would otherwise expire in the middle of a later comparison.
            app.run(HOME, &key, &format!("CACHE.RELEASE {key} {token}"));
        }
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        if let Some(text) = self.outdated.take().filter(|_| promise.local == Keeps::Acknowledged) {
            app.stage.report("outdated-load-stored", text);
        }
        Ok(())
    }
}

/// Caches a page in both regions, and removes it in one. It must then go in the other too.
#[derive(Default)]
pub struct Invalidations {
    pages: u64,
    /// The region that must lose the key, the key, and the command that removed it.
    removed: Vec<(usize, String, &'static str)>,
}

const REMOVALS: [&str; 6] = [
    "DEL KEY",
    "UNLINK KEY",
    "GETDEL KEY",
    "PEXPIREAT KEY 1",
    "GETEX KEY PXAT 1",
    "SET KEY gone PXAT 1",
];

impl Workload for Invalidations {
    fn step(&mut self, app: &mut App<'_>) {
        self.pages += 1;
        let key = format!("p:{}page-{}", app.tag(), self.pages);
        let ((here, there), removal) =
            (app.pick(&[(HOME, ABROAD), (ABROAD, HOME)]), app.pick(&REMOVALS));
        let fill = format!("SET {key} cached");
        if app.run(there, &key, &fill).reply().is_some()
            && app.transact(here, &key, &[fill, removal.replace("KEY", &key)]).reply().is_some()
        {
            self.removed.push((there, key, removal));
        }
    }

    fn audit(&mut self, app: &mut App<'_>, promise: &Promise) -> Result<()> {
        for (site, key, removal) in std::mem::take(&mut self.removed) {
            let exists = number(&app.insist(site, &key, &format!("EXISTS {key}"))?) == Some(1);
            if exists && promise.shared == Keeps::Acknowledged {
                let text = format!("region {site} still has {key} after `{removal}` in the other");
                app.stage.report("not-invalidated", text);
            }
        }
        Ok(())
    }
}
