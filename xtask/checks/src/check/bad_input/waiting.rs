//! Clients that wait for keys while much happens to them at once, on several workers: keys that become ready together,
//! connections that are killed or told to give up in the moment they are served (the class of CVE-2026-23479).

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use larder_testing::{Client, Reply, Server};

use super::{Attack, Scene};

pub const ATTACKS: &[Attack] = &[
    Attack { name: "ready together", options: FOUR, growth_mib_max: 64, run: ready_together },
    Attack { name: "killed while served", options: FOUR, growth_mib_max: 64, run: killed },
    Attack { name: "told to give up", options: FOUR, growth_mib_max: 64, run: give_up },
];
const FOUR: &[&str] = &["--workers", "4", "--spread-connections", "yes"];
/// Each attack comes from so many threads, each of which plays so many rounds.
const GROUPS: usize = 4;
const ROUNDS: usize = 2000;

/// Runs rounds of an attack in several threads, each with a number of its own.
fn in_groups(scene: &mut Scene, round: impl Fn(&Server, usize) -> Result<()> + Sync) -> Result<()> {
    let (server, round) = (&scene.server, &round);
    let results: Vec<Result<()>> = std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..GROUPS).map(|group| scope.spawn(move || round(server, group))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| bail!("a group panicked")))
            .collect()
    });
    results.into_iter().collect::<Result<()>>()?;
    scene.wait_for("blocked_clients", 0)
}

/// One waits for one key, another for that and a second one; both keys get an element at the same time, so both are
/// served, whoever tries first and finds nothing for one of them.
fn ready_together(scene: &mut Scene) -> Result<()> {
    in_groups(scene, |server, group| {
        let (one, two) = (format!("one:{group}"), format!("two:{group}"));
        let mut clients = Vec::new();
        for _ in 0..4 {
            clients.push(server.try_connect()?);
        }
        let [short, long, first, second] = &mut clients[..] else { bail!("not four") };
        let (short_id, long_id) = (id_of(short)?, id_of(long)?);
        for round in 0..ROUNDS {
            short.try_send(["BZPOPMIN", &one, "0"])?;
            until_it_waits(first, short_id)?;
            long.try_send(["BZPOPMIN", &one, &two, "0"])?;
            until_it_waits(first, long_id)?;
            first.try_send(["ZADD", &one, "1", "x"])?;
            second.try_send(["ZADD", &two, "1", "x"])?;
            first.try_read()?;
            second.try_read()?;
            for client in [&mut *short, &mut *long] {
                client.try_read().with_context(|| format!("not served in round {round}"))?;
            }
        }
        Ok(())
    })
}

/// A client is killed while another one serves it: what was taken for it is delivered or lies at its place again, once.
/// It may come back a little later, so each round has a key of its own, which is looked at once more at the end.
fn killed(scene: &mut Scene) -> Result<()> {
    in_groups(scene, |server, group| {
        let (mut first, mut second) = (server.try_connect()?, server.try_connect()?);
        let mut keys = Vec::new();
        for _ in 0..ROUNDS {
            let key = format!("list:{group}:{}", keys.len());
            let mut waits = server.try_connect()?;
            let id = id_of(&mut waits)?;
            waits.try_send_all([words(&["PING"]), words(&["BLPOP", &key, "0"])])?;
            waits.try_read()?;
            first.try_send(["RPUSH", &key, "x"])?;
            second.try_send(["CLIENT", "KILL", "ID", &id.to_string()])?;
            first.try_read()?;
            second.try_read()?;
            at_most_one(&mut first, &key)?;
            keys.push(key);
        }
        std::thread::sleep(Duration::from_millis(200));
        keys.iter().try_for_each(|key| at_most_one(&mut first, key))
    })
}

/// One element was pushed there, for somebody who may have got it.
fn at_most_one(client: &mut Client, key: &str) -> Result<()> {
    let len = client.try_ask(["LLEN", key])?;
    if !matches!(len, Reply::Integer(0 | 1)) {
        bail!("{len:?} elements of one");
    }
    Ok(())
}

/// A client that waits is told to give up while its keys come and go within transactions: it waits, so it is told.
fn give_up(scene: &mut Scene) -> Result<()> {
    in_groups(scene, |server, group| {
        let key = format!("set:{}", group % 2);
        let mut other = server.try_connect()?;
        let mut waits = server.try_connect()?;
        let id = id_of(&mut waits)?;
        let comes_and_goes =
            [&["MULTI"][..], &["ZADD", &key, "1", "x"], &["DEL", &key], &["EXEC"]].map(words);
        for _ in 0..ROUNDS {
            waits.try_send_all([words(&["PING"]), words(&["BZMPOP", "0", "1", &key, "MIN"])])?;
            waits.try_read()?;
            until_it_waits(&mut other, id)?;
            other.try_send_all(&comes_and_goes)?;
            for _ in &comes_and_goes {
                other.try_read()?;
            }
            let told = other.try_ask(["CLIENT", "UNBLOCK", &id.to_string()])?;
            if told != Reply::Integer(1) {
                bail!("CLIENT UNBLOCK of a client that waits: {told:?}");
            }
            waits.try_read()?;
        }
        Ok(())
    })
}

fn id_of(client: &mut Client) -> Result<i64> {
    let Reply::Integer(id) = client.try_ask("CLIENT ID")? else { bail!("no id") };
    Ok(id)
}

/// Asks the server: that a request is answered does not say that the one behind it has run.
fn until_it_waits(asker: &mut Client, id: i64) -> Result<()> {
    let end = Instant::now() + larder_testing::PATIENCE;
    while Instant::now() < end {
        let line = asker.try_ask(["CLIENT", "LIST", "ID", &id.to_string()])?;
        if line.contains(" flags=b") {
            return Ok(());
        }
    }
    bail!("client {id} does not begin to wait")
}

fn words(line: &[&str]) -> Vec<Vec<u8>> {
    line.iter().map(|word| word.as_bytes().to_vec()).collect()
}
