//! Append-only files between us and a real server: random data, written by the server and loaded by us, written on by us
//! and loaded by the server, compared key by key with what each answers. Both rewrite now and then. It knows
//! nothing of how either keeps its data.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_base::Rng;
use larder_checks::{Subject, servers};
use larder_testing::{Client, Reply, Server};

use crate::check::crash::saves::begin_rewrite;
use crate::check::rdb_matrix::{Pictures, Words, ask, bytes, data_set, forms, same, words};
use crate::foreign;

/// Data sets in one log: starts of servers are what takes time.
const TOGETHER: u64 = 25;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The other server, in place of Redis 7.0.
    #[arg(long, value_name = "PROGRAM", value_parser = foreign::absolute)]
    peer: Option<String>,
    /// The number of random data sets.
    #[arg(long, default_value_t = 20)]
    sets: u64,
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Plays as many data sets as the arguments say, each way.
pub fn run(args: &Args) -> Result<()> {
    let Args { sets, seed, .. } = *args;
    let peer =
        args.peer.clone().map_or_else(|| foreign::peer(larder_testing::Peer::Redis70), Ok)?;
    let subject = args.subject.tested();
    let folder = std::env::temp_dir().join(format!("larder-aof-matrix-{}", std::process::id()));
    let (begun, mut keys) = (Instant::now(), 0);
    let logs = sets.div_ceil(TOGETHER);
    for log in 0..logs {
        std::fs::create_dir_all(&folder)?;
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9).wrapping_add(log));
        let dir = folder.to_str().context("folder's name")?;
        let count = TOGETHER.min(sets - log * TOGETHER);
        keys += play(&subject, &peer, dir, count, &mut rng)
            .with_context(|| format!("log {log} of --seed {seed}; see {dir}"))?;
        std::fs::remove_dir_all(&folder)?;
    }
    println!(
        "{peer}: {sets} data sets in {logs} logs written by it and loaded by us, as many written behind them by us and loaded \
         by it; {keys} keys compared, 0 differences, all logs accepted by its tool; {:.0} s",
        begun.elapsed().as_secs_f64()
    );
    Ok(())
}

/// There and back again.
fn play(subject: &str, peer: &str, dir: &str, count: u64, rng: &mut Rng) -> Result<usize> {
    let mut options = vec!["--dir", dir, "--appendonly", "yes", "--appendfsync", "always"];
    for name in ["--aof-use-rdb-preamble", "--aof-timestamp-enabled"] {
        options.extend([name, if rng.below(2) == 0 { "yes" } else { "no" }]);
    }
    let server = servers::start(peer, &options)?;
    let mut client = server.try_connect()?;
    let written = work(&mut client, count, rng)?;
    end(server, client, rng)?;

    let server = servers::start(subject, &options)?;
    let mut client = server.try_connect()?;

    same(&written, &pictures(&mut client)?).context("their log, loaded by us")?;
    let ours = work(&mut client, count, rng)?;
    end(server, client, rng)?;
    let manifest = format!("{dir}/appendonlydir/appendonly.aof.manifest");
    let tool = Command::new(format!("{}-check-aof", peer.trim_end_matches("-server")))
        .arg(&manifest)
        .output()?;
    ensure!(tool.status.success(), "{}", String::from_utf8_lossy(&tool.stdout));
    let check = Command::new(subject).args(["check", &manifest]).output()?;
    ensure!(check.status.success(), "{}", String::from_utf8_lossy(&check.stderr));

    let server = servers::start(peer, &options)?;
    let mut client = server.try_connect()?;

    same(&ours, &pictures(&mut client)?).context("our log, loaded by them")?;
    Ok(written.len() + ours.len())
}

/// So many data sets, rewrites among them; returns what is there then.
fn work(client: &mut Client, count: u64, rng: &mut Rng) -> Result<Pictures> {
    for _ in 0..count {
        // The first of these commands empties the databases.
        client.try_pipeline(forms(rng).get(1..).unwrap_or(&[]))?;
        if rng.below(8) == 0 {
            begin_rewrite(client)?;
        }
        let mut commands = data_set(rng);
        // What is there of another type goes first.
        let mut gone: Vec<Words> = Vec::new();
        for command in &commands {
            if let Some(key) = command.get(1)
                && rng.below(4) == 0
            {
                gone.push([words(&["DEL"]), vec![key.clone()]].concat());
            }
        }
        let keys: Vec<Vec<u8>> = commands.iter().filter_map(|args| args.get(1).cloned()).collect();
        let clear = keys.iter().map(|key| [words(&["DEL"]), vec![key.clone()]].concat());
        client.try_pipeline(&clear.collect::<Vec<_>>())?;
        if rng.below(3) == 0 {
            commands.insert(0, words(&["MULTI"]));
            commands.push(words(&["EXEC"]));
        }
        client.try_pipeline(&commands)?;
        client.try_pipeline(&gone)?;
        client.try_pipeline([words(&["INCR", "counter"]), words(&["APPEND", "text", "more"])])?;
        let other = [words(&["SELECT", "3"]), words(&["INCR", "counter"]), words(&["SELECT", "0"])];
        client.try_pipeline(&other)?;
        if rng.below(4) == 0 {
            client.try_ask("SWAPDB 3 5")?;
        }
    }
    let until = Instant::now() + larder_testing::PATIENCE;
    loop {
        let info = client.try_ask("INFO persistence")?;
        if info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0") {
            ensure!(info.contains("aof_last_bgrewrite_status:ok"), "a rewrite failed");
            break;
        }
        ensure!(Instant::now() < until, "a rewrite takes for ever");
        std::thread::sleep(Duration::from_millis(10));
    }
    pictures(client)
}

/// What is there, of all databases in use.
fn pictures(client: &mut Client) -> Result<Pictures> {
    let mut found = Pictures::new();
    for db in ["3", "5", "0"] {
        client.try_ask(["SELECT", db])?;
        let keys: Vec<Vec<u8>> = match client.try_pipeline([words(&["KEYS", "*"])])?.pop() {
            Some(Reply::Array(keys)) => keys.iter().map(bytes).collect::<Result<_>>()?,
            other => bail!("KEYS answers {other:?}"),
        };
        for (key, picture) in ask(client, &keys)? {
            found.insert([db.as_bytes(), b":", &key].concat(), picture);
        }
    }
    Ok(found)
}

/// An orderly end, or a death: everything was forced to disk.
fn end(mut server: Server, mut client: Client, rng: &mut Rng) -> Result<()> {
    if rng.below(2) == 0 {
        client.try_send("SHUTDOWN")?;
        server.wait()?;
    }
    drop(server);
    Ok(())
}
