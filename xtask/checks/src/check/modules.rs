//! JSON documents and Bloom filters beside the reference: files, payloads and replication in both directions, probes of a large
//! filter, and random BF commands.

mod random;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_checks::{Subject, reference, servers};
use larder_testing::{Client, PATIENCE, Patience, Reply, Server};

use super::conformance::render;

/// What is written first.
const BEFORE: &[&str] = &[
    r#"JSON.SET small $ '{"name":"Köln","size":405.02,"big":18446744073709551615,"tags":["a",null,true],"n":1}'"#,
    "JSON.SET scalar $ 7",
    "PEXPIREAT scalar 4102444800000",
    "BF.MADD default a b c",
    "BF.INSERT grown CAPACITY 1 ERROR 0.001 EXPANSION 3 ITEMS a b c d e f",
    "BF.INSERT fixed CAPACITY 3 EXPANSION 5 NONSCALING ITEMS a b",
    "BF.RESERVE wide 0.0001 100000",
    "BF.ADD wide a",
];
/// What is written while a replica follows.
const AFTER: &[&str] = &[
    "JSON.NUMINCRBY small $.n 2.5",
    r#"JSON.ARRAPPEND small $.tags '{"x":[]}'"#,
    r#"JSON.MERGE small $ '{"new":{"a":1}}'"#,
    r#"JSON.STRAPPEND small $.name '"!"'"#,
    "JSON.ARRPOP large $ 5",
    r#"JSON.MSET later $ [1,2] scalar $ '"text"'"#,
    "BF.ADD new x",
    "BF.MADD grown g h i j k l m n o p",
    "BF.MADD fixed c d e",
    "BF.RESERVE empty 0.25 7 NONSCALING",
    "BF.INSERT wide ITEMS b c",
];
const BATCH: usize = 10_000;

#[derive(clap::Subcommand)]
pub enum Case {
    /// Documents and filters pass both ways by payloads, files and replication.
    Exchange {
        #[command(flatten)]
        subject: Subject,
        /// The number of items that are looked up in a large filter.
        #[arg(long, default_value_t = 1_000_000)]
        probes: usize,
    },
    /// Random BF commands get the same replies.
    Bloom {
        #[command(flatten)]
        subject: Subject,
        /// The number of commands.
        #[arg(long, default_value_t = 500_000)]
        commands: usize,
        /// The seed of the random choices.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
}

/// Runs the named case.
pub fn run(case: &Case) -> Result<()> {
    match case {
        Case::Exchange { subject, probes } => exchange(&subject.tested(), *probes),
        Case::Bloom { subject, commands, seed } => random::run(&subject.tested(), *commands, *seed),
    }
}

fn exchange(subject: &str, probes: usize) -> Result<()> {
    let start = |is_ours: bool| {
        let options = ["--repl-diskless-sync-delay", "0"];
        if is_ours { servers::start(subject, &options) } else { reference::start(&options) }
    };
    for (from_ours, way) in [(true, "to"), (false, "from")] {
        let source = start(from_ours)?;
        let mut from = source.try_connect()?;
        write(&mut from, BEFORE)?;
        let numbers: Vec<String> = (0..30_000).map(|it| it.to_string()).collect();
        from.try_ask(["JSON.SET", "large", "$", &format!("[{}]", numbers.join(","))])?;
        for (name, copy) in [
            ("payloads", by_payloads as fn(&Server, &mut Server) -> Result<()>),
            ("a file", by_file),
            ("replication", by_replication),
        ] {
            let mut target = start(!from_ours)?;
            copy(&source, &mut target)
                .and_then(|()| await_equal(&source, &target))
                .with_context(|| format!("{name} {way} the reference"))?;
            println!("{name} {way} the reference: equal");
        }
    }
    probe(&start(true)?, &start(false)?, probes)
}

fn write(client: &mut Client, lines: &[&str]) -> Result<()> {
    client.try_pipeline(lines)?;
    Ok(())
}

fn keys(client: &mut Client) -> Result<Vec<String>> {
    let Reply::Array(keys) = client.try_ask("KEYS *")? else { bail!("KEYS gives a list") };
    let mut keys: Vec<String> = keys.into_iter().map(|reply| reply.text()).collect();
    keys.sort();
    Ok(keys)
}

/// Each key with its type, its expiry time and all its bytes.
fn content(client: &mut Client) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for key in keys(client)? {
        let kind = client.try_ask(["TYPE", &key])?.text();
        all.push(format!("{key} {kind} {}", render(&client.try_ask(["PEXPIRETIME", &key])?)));
        if kind == "ReJSON-RL" {
            all.push(client.try_ask(["JSON.GET", &key])?.text());
            continue;
        }
        let mut iterator = 0;
        while let Reply::Array(pair) =
            client.try_ask(["BF.SCANDUMP", &key, &iterator.to_string()])?
            && let [Reply::Integer(next @ 1..), chunk] = pair.as_slice()
        {
            all.push(render(chunk));
            iterator = *next;
        }
    }
    Ok(all)
}

fn await_equal(source: &Server, target: &Server) -> Result<()> {
    let (expected, mut to) = (content(&mut source.try_connect()?)?, target.try_connect()?);
    let mut patience = Patience::of(PATIENCE);
    loop {
        let found = content(&mut to).unwrap_or_else(|error| vec![error.to_string()]);
        if found == expected {
            return Ok(());
        }
        let other = expected.iter().zip(&found).find(|(one, other)| one != other);
        ensure!(patience.nap(Duration::from_millis(100)), "{:.600}", format!("{other:?}"));
    }
}

fn by_payloads(source: &Server, target: &mut Server) -> Result<()> {
    let (mut from, mut to) = (source.try_connect()?, target.try_connect()?);
    for key in keys(&mut from)? {
        let Reply::Bulk(payload) = from.try_ask(["DUMP", &key])? else { bail!("{key} is gone") };
        let expiry = from.try_ask(["PEXPIRETIME", &key])?.as_integer().unwrap_or(0).max(0);
        let expiry = expiry.to_string();
        to.try_ask([b"RESTORE", key.as_bytes(), expiry.as_bytes(), &payload, b"ABSTTL"])?;
    }
    Ok(())
}

fn by_file(source: &Server, target: &mut Server) -> Result<()> {
    let file = |server: &Server| -> Result<String> {
        let reply = server.try_ask("CONFIG GET dir")?;
        let folder = reply.as_array().and_then(<[_]>::last).context("no folder")?;
        Ok(folder.text() + "/dump.rdb")
    };
    source.try_ask("SAVE")?;
    fs::write(file(target)?, fs::read(file(source)?)?)?;
    target.try_connect()?.try_send("SHUTDOWN NOSAVE")?;
    Ok(target.start_again()?)
}

fn by_replication(source: &Server, target: &mut Server) -> Result<()> {
    target.try_ask(["REPLICAOF", "127.0.0.1", &source.port.to_string()])?;
    await_equal(source, target).context("the full sync")?;
    let mut from = source.try_connect()?;
    write(&mut from, AFTER)?;
    // Redis propagates this command although it fails.
    from.try_ask_error("BF.ADD fixed z")?;
    write(&mut from, &["BF.ADD new last"])?;
    await_equal(source, target).context("the stream")?;
    ensure!(from.try_ask("INFO stats")?.contains("sync_full:1\r"), "a second full sync");
    Ok(())
}

/// Fills a filter on each server with a quarter of the probes, and compares the answers to all of them.
fn probe(ours: &Server, theirs: &Server, probes: usize) -> Result<()> {
    let mut clients = [ours.try_connect()?, theirs.try_connect()?];
    let mut positive = 0;
    for (command, count) in [("BF.MADD", probes / 4), ("BF.MEXISTS", probes)] {
        for first in (0..count).step_by(BATCH) {
            let items = (first..count.min(first + BATCH)).map(|it| format!("item:{it}"));
            let words: Vec<String> =
                [command.into(), "f".into()].into_iter().chain(items).collect();
            let [one, other] = clients.each_mut().map(|client| client.try_ask(&words));
            let reply = one?;
            ensure!(reply == other?, "{command} differs for the items from {first} on");
            let hits = reply.as_array().unwrap_or_default().iter().filter_map(Reply::as_integer);
            positive += if command == "BF.MEXISTS" { hits.sum() } else { 0 };
        }
    }
    await_equal(ours, theirs)?;
    println!("{probes} probes, {positive} of them positive: equal");
    Ok(())
}
