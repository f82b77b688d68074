//! The data of a source, and a client that keeps writing to it. The client sends each command to all nodes, and the owner runs it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use larder_base::{Rng, Slot};
use larder_checks::servers::eventually;
use larder_testing::Client;

use super::site::Site;
use crate::stage::shared::HOME;
use crate::stage::world::World;

const BATCH: usize = 40;
const LIBRARY: &str =
    "#!lua name=answers\nredis.register_function('answer', function() return 42 end)";

/// `@` becomes one of many keys, `#` a small number, and `%` a short TTL. Many commands fail, as in any application.
const WRITES: &[&str] = &[
    "SET string:@ #",
    "SET string:@ # PX %",
    "SET string:@ # NX",
    "SET string:@ # KEEPTTL",
    "APPEND string:@ #",
    "INCR counter:@",
    "INCRBYFLOAT counter:@ 0.5",
    "SETBIT string:@ #0 1",
    "MSET string:@ # string:@ #",
    "GETDEL string:@",
    "DEL string:@ list:@",
    "PEXPIRE counter:@ %",
    "PERSIST counter:@",
    "EXPIRE string:@ 100000",
    "PEXPIRE list:@ %",
    "PERSIST list:@",
    "RPUSH list:@ # #",
    "LPOP list:@",
    "LMOVE list:@ list:@ LEFT RIGHT",
    "RENAME list:@ list:@",
    "SORT list:@ STORE list:@",
    "SADD set:@ # m#",
    "SPOP set:@",
    "SMOVE set:@ set:@ #",
    "SUNIONSTORE set:@ set:@ set:@",
    "COPY set:@ set:@ REPLACE",
    "ZADD sorted:@ #.5 m#",
    "ZINCRBY sorted:@ 1 m#",
    "ZPOPMIN sorted:@",
    "ZUNIONSTORE sorted:@ 2 sorted:@ set:@ AGGREGATE MAX",
    "HSET hash:@ # #",
    "HINCRBY hash:@ # 1",
    "HDEL hash:@ #",
    "UNLINK hash:@",
    "PFADD unique:@ # m#",
    "GEOADD places:@ # # m#",
    "HSET volatile:@ # #",
    "HINCRBY volatile:@ # 1",
    "HPEXPIRE volatile:@ % FIELDS 1 #",
    "HEXPIRE volatile:@ 100000 FIELDS 1 #",
    "HPERSIST volatile:@ FIELDS 1 #",
    "XADD stream:@ MAXLEN 5 * f #",
    "XGROUP CREATE stream:@ readers 0 MKSTREAM",
    "XREADGROUP GROUP readers c# COUNT 2 STREAMS stream:@ >",
    "XAUTOCLAIM stream:@ readers c# 0 0 COUNT 1",
    "SADD set:large n#",
    "SREM set:large n#",
    "RPUSH list:large #",
    "LPOP list:large",
    "XADD stream:large * f #",
    "EVAL redis.call('incr',KEYS[1]);redis.call('rpush',KEYS[2],1) 2 counter:{1}# list:{1}#",
];
const WRITES_TO_DATABASES: &[&str] =
    &["SELECT 0", "SELECT 1", "COPY hash:@ hash:@ DB 1 REPLACE", "MOVE set:@ 1"];

/// Sends writes that must succeed, unless another node owns their keys.
pub fn store(client: &mut Client, lines: impl Iterator<Item = String>) -> Result<()> {
    let mut lines = lines.peekable();
    while lines.peek().is_some() {
        for reply in client.try_pipeline_any(lines.by_ref().take(1000))? {
            ensure!(
                reply.as_error().is_none() || reply.is_error("MOVED"),
                "a write is refused: {reply}"
            );
        }
    }
    Ok(())
}

/// Writes about so many keys, and a key of each type that is too large for one piece.
pub fn fill(site: &Site<'_>, keys: usize, has_databases: bool) -> Result<()> {
    for port in site.primaries()? {
        let mut client = site.0.stage.admin(port)?;
        client.try_ask(["FUNCTION", "LOAD", LIBRARY])?;
        let small = (0..keys).map(|number| match number % 4 {
            0 => format!("HSET record:{number} name n{number} age 7"),
            // MIGRATE sends a relative TTL, so the move of this slot would shift the expiry time by milliseconds.
            1 if Slot::of_key(format!("session:{number}").as_bytes()) != Slot::of_key(b"{1}") => {
                format!("SET session:{number} s{number} EX 100000")
            }
            _ => format!("SET plain:{number} {number}"),
        });
        let large = (0..1200).flat_map(|number| {
            let text = format!("{number:x<1000}");
            let commands = [
                "SADD set:large",
                "RPUSH list:large",
                "APPEND string:large",
                "ZADD sorted:large 1.5",
                "XADD stream:large * f",
            ];
            commands
                .map(|command| format!("{command} {text}"))
                .into_iter()
                .chain([format!("HSET volatile:large {number} {text}")])
        });
        let details = [
            "HEXPIRE volatile:large 100000 FIELDS 2 1 2",
            "EXPIRE sorted:large 100000",
            "XGROUP CREATE stream:large readers 0",
            "XREADGROUP GROUP readers first COUNT 20 STREAMS stream:large >",
            // Ten entries stay pending although they are gone.
            "XTRIM stream:large MAXLEN 1190",
        ];
        let elsewhere = ["SELECT 1", "SET plain:1 other"].into_iter().filter(|_| has_databases);
        store(
            &mut client,
            small.chain(large).chain(details.into_iter().chain(elsewhere).map(str::to_owned)),
        )?;
    }
    Ok(())
}

pub struct Load {
    is_stopped: Arc<AtomicBool>,
    batches: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
}

impl Load {
    pub fn start(world: &World, has_databases: bool) -> Load {
        let (stage, ports) = (Arc::clone(&world.stage), world.ports(HOME));
        let (is_stopped, batches) =
            (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (stops, count) = (Arc::clone(&is_stopped), Arc::clone(&batches));
        let thread = std::thread::spawn(move || {
            let templates =
                [WRITES, if has_databases { WRITES_TO_DATABASES } else { &[] }].concat();
            let (mut rng, mut clients) =
                (Rng::new(1), ports.iter().map(|_| None).collect::<Vec<_>>());
            while !stops.load(Ordering::Relaxed) {
                let lines: Vec<String> = (0..BATCH)
                    .map(|_| draw(templates[rng.below_usize(templates.len())], &mut rng))
                    .collect();
                for (port, client) in ports.iter().zip(&mut clients) {
                    let connected = client.take().or_else(|| stage.admin(*port).ok());
                    *client = connected
                        .and_then(|mut it| it.try_pipeline_any(&lines).is_ok().then_some(it));
                }
                count.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        Load { is_stopped, batches, thread }
    }

    pub fn wait_for_batches(&self, count: usize) -> Result<()> {
        let goal = self.batches.load(Ordering::Relaxed) + count;
        (goal - count + 1..=goal).try_for_each(|next| {
            eventually(|| {
                ensure!(self.batches.load(Ordering::Relaxed) >= next, "the client is stuck");
                Ok(())
            })
        })
    }

    /// Returns the number of commands.
    pub fn stop(self) -> Result<usize> {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the client has panicked"))?;
        Ok(self.batches.load(Ordering::Relaxed) * BATCH)
    }
}

fn draw(template: &str, rng: &mut Rng) -> String {
    let part = |letter| match letter {
        '@' => format!("{{{}}}{}", rng.below(4), rng.below(6)),
        '#' => rng.below(4).to_string(),
        '%' => (1 + rng.below(400)).to_string(),
        other => other.to_string(),
    };
    template.chars().map(part).collect()
}
