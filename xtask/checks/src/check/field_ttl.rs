//! TTLs of hash fields between Larder and the two servers that have them, Redis 8 and Valkey 9, whose forms differ: by snapshots,
//! append-only files, payloads and replication, each in both directions. Only what clients see is compared.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_checks::{Subject, servers};
use larder_testing::Peer::{Redis88, Valkey91};
use larder_testing::{Client, PATIENCE, Patience, Reply, Server};

use crate::foreign;

/// What is written first: fields with a TTL and without.
const BEFORE: [&str; 4] = [
    "HSET h f 1 g 2 i 3",
    "HPEXPIREAT h 4102444800000 FIELDS 2 f g",
    "SET text v",
    "HSET plain f v",
];
/// What is written while a replica follows.
const AFTER: [&str; 3] =
    ["HSET h f 4", "HPEXPIREAT h 4102444900000 FIELDS 1 i", "HPERSIST h FIELDS 1 g"];
/// How the content is looked at.
const SHOWN: [&str; 5] = [
    "HMGET h f g i",
    "HPEXPIRETIME h FIELDS 3 f g i",
    "HPEXPIRETIME copy FIELDS 3 f g i",
    "MGET text after",
    "HGETALL plain",
];

/// A server that has TTLs of fields, and the form of them that it reads.
struct Peer {
    name: &'static str,
    program: String,
    form: &'static str,
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
}

/// Plays each way with each of them.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.tested();
    let peers = [
        Peer { name: "redis-server 8", program: foreign::peer(Redis88)?, form: "redis" },
        Peer { name: "valkey-server 9", program: foreign::peer(Valkey91)?, form: "valkey" },
    ];
    for peer in &peers {
        let (ours, theirs) = (subject.as_str(), peer.program.as_str());
        for (from, to, way) in [(ours, theirs, "to"), (theirs, ours, "from")] {
            for appendonly in [false, true] {
                files(from, to, peer.form, appendonly)
                    .with_context(|| format!("files {way} {}, log: {appendonly}", peer.name))?;
            }
            payload(from, to, peer.form)
                .with_context(|| format!("a payload {way} {}", peer.name))?;
            replica(from, to, peer.form).with_context(|| format!("a copy {way} {}", peer.name))?;
        }
        println!("{}: files, logs, payloads and copies, both ways: equal", peer.name);
    }
    Ok(())
}

/// A server of ours writes the form that the peer reads; a peer knows no such option.
fn start(program: &str, form: &str, options: &[&str]) -> Result<Server> {
    let form = ["--rdb-field-ttl-format", form];
    let own: &[&str] = if program.ends_with("-server") { &[] } else { &form };
    servers::start(program, &[own, options].concat())
}

fn content(client: &mut Client) -> Result<Vec<Reply>> {
    Ok(client.try_pipeline(SHOWN)?)
}

/// Waits until the server holds this.
fn expect(client: &mut Client, expected: &[Reply]) -> Result<()> {
    let mut patience = Patience::of(PATIENCE);
    loop {
        let found = content(client);
        if found.as_ref().is_ok_and(|found| found == expected) {
            return Ok(());
        }
        ensure!(patience.nap(Duration::from_millis(50)), "{found:?} instead of {expected:?}");
    }
}

/// What one stores, the other opens.
fn files(from: &str, to: &str, form: &str, appendonly: bool) -> Result<()> {
    let folder = std::env::temp_dir().join(format!("larder-field-ttl-{}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    let dir = folder.to_str().context("a path that is no text")?;
    let options = ["--dir", dir, "--appendonly", if appendonly { "yes" } else { "no" }];
    let expected = {
        let server = start(from, form, &options)?;
        let mut client = server.try_connect()?;
        client.try_pipeline(BEFORE)?;
        if appendonly {
            client.try_ask("BGREWRITEAOF")?;
            let mut patience = Patience::of(PATIENCE);
            let busy = ["aof_rewrite_in_progress:1", "aof_rewrite_scheduled:1"];
            while let Reply::Bulk(info) = client.try_ask("INFO persistence")?
                && busy.iter().any(|line| String::from_utf8_lossy(&info).contains(line))
            {
                ensure!(patience.nap(Duration::from_millis(20)), "the rewrite does not end");
            }
            client.try_pipeline(AFTER)?;
            client.try_ask("WAITAOF 1 0 0")?;
        } else {
            client.try_ask("SAVE")?;
        }
        content(&mut client)?
    };
    let server = start(to, form, &options)?;
    let mut client = server.try_connect()?;
    expect(&mut client, &expected)?;
    drop(server);
    Ok(std::fs::remove_dir_all(&folder)?)
}

/// What one dumps, the other restores.
fn payload(from: &str, to: &str, form: &str) -> Result<()> {
    let (from, to) = (start(from, form, &[])?, start(to, form, &[])?);
    let (mut from, mut to) = (from.try_connect()?, to.try_connect()?);
    from.try_pipeline(BEFORE)?;
    for key in ["h", "text", "plain"] {
        let Reply::Bulk(payload) = from.try_ask(format!("DUMP {key}"))? else {
            bail!("{key} has no payload")
        };
        let reply = to.try_ask([b"RESTORE", key.as_bytes(), b"0", &payload])?;
        ensure!(reply == Reply::Status("OK".into()), "RESTORE {key}: {reply:?}");
    }
    expect(&mut to, &content(&mut from)?)
}

/// What one holds and does, the other repeats.
fn replica(from: &str, to: &str, form: &str) -> Result<()> {
    let (from, to) = (start(from, form, &[])?, start(to, form, &[])?);
    let port = from.port;
    let (mut from, mut to) = (from.try_connect()?, to.try_connect()?);
    from.try_pipeline(BEFORE)?;
    to.try_ask(format!("REPLICAOF 127.0.0.1 {port}"))?;
    expect(&mut to, &content(&mut from)?).context("the copy")?;
    from.try_pipeline(AFTER)?;
    let Reply::Bulk(payload) = from.try_ask("DUMP h")? else { bail!("h has no payload") };
    from.try_ask([b"RESTORE", b"copy".as_slice(), b"0", &payload])?;
    from.try_ask("SET after v")?;
    expect(&mut to, &content(&mut from)?).context("the stream")
}
