//! JSON documents and Bloom filters beside the reference: files, payloads and replication in both directions, probes of a large
//! filter, and random BF commands.

mod random;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use larder_protocol::response::Value;
use larder_testing::PATIENCE;

use super::conformance::{render, split};
use crate::process::{Client, Patience, Server, text_of, wait_until_loaded};
use crate::{foreign, reference};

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

/// The number after an option, or a default.
pub fn number(args: &[String], option: &str, default: usize) -> Result<usize> {
    let given = args.iter().skip_while(|word| *word != option).nth(1);
    given.map_or(Ok(default), |text| text.parse().with_context(|| format!("{option} {text}")))
}

/// Runs the named case.
pub fn run(args: &[String]) -> Result<()> {
    let subject = foreign::subject(args)?;
    match args.first().map(String::as_str) {
        Some("exchange") => exchange(&subject, number(args, "--probes", 1_000_000)?),
        Some("bloom") => {
            let seed = number(args, "--seed", 1)? as u64;
            random::run(&subject, number(args, "--commands", 500_000)?, seed)
        }
        _ => bail!("name a case: exchange or bloom"),
    }
}

fn exchange(subject: &str, probes: usize) -> Result<()> {
    let start = |is_ours: bool| {
        let options = ["--repl-diskless-sync-delay", "0"];
        if is_ours { Server::start_with(subject, &options) } else { reference::start(&options) }
    };
    for (from_ours, way) in [(true, "to"), (false, "from")] {
        let source = start(from_ours)?;
        let mut from = source.connect()?;
        write(&mut from, BEFORE)?;
        let numbers: Vec<String> = (0..30_000).map(|it| it.to_string()).collect();
        from.expect(&["JSON.SET", "large", "$", &format!("[{}]", numbers.join(","))])?;
        for (name, copy) in [
            ("payloads", by_payloads as fn(&Server, &Server) -> Result<()>),
            ("a file", by_file),
            ("replication", by_replication),
        ] {
            let target = start(!from_ours)?;
            copy(&source, &target)
                .and_then(|()| await_equal(&source, &target))
                .with_context(|| format!("{name} {way} the reference"))?;
            println!("{name} {way} the reference: equal");
        }
    }
    probe(&start(true)?, &start(false)?, probes)
}

fn write(client: &mut Client, lines: &[&str]) -> Result<()> {
    lines.iter().try_for_each(|line| client.expect(&split(line).context("quotes")?).map(drop))
}

fn keys(client: &mut Client) -> Result<Vec<String>> {
    let Value::Array(keys) = client.expect(&["KEYS", "*"])? else { bail!("KEYS gives a list") };
    let mut keys: Vec<String> = keys.into_iter().map(text_of).collect();
    keys.sort();
    Ok(keys)
}

/// Each key with its type, its expiry time and all its bytes.
fn content(client: &mut Client) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for key in keys(client)? {
        let kind = client.text(&["TYPE", &key])?;
        all.push(format!("{key} {kind} {}", render(&client.expect(&["PEXPIRETIME", &key])?)));
        if kind == "ReJSON-RL" {
            all.push(client.text(&["JSON.GET", &key])?);
            continue;
        }
        let mut iterator = 0;
        while let Value::Array(pair) =
            client.expect(&["BF.SCANDUMP", &key, &iterator.to_string()])?
            && let [Value::Integer(next @ 1..), chunk] = pair.as_slice()
        {
            all.push(render(chunk));
            iterator = *next;
        }
    }
    Ok(all)
}

fn await_equal(source: &Server, target: &Server) -> Result<()> {
    let (expected, mut to) = (content(&mut source.connect()?)?, target.connect()?);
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

fn by_payloads(source: &Server, target: &Server) -> Result<()> {
    let (mut from, mut to) = (source.connect()?, target.connect()?);
    for key in keys(&mut from)? {
        let Value::Bulk(payload) = from.expect(&["DUMP", &key])? else { bail!("{key} is gone") };
        let expiry = from.expect(&["PEXPIRETIME", &key])?.as_integer().unwrap_or(0).max(0);
        let expiry = expiry.to_string();
        let reply =
            to.call(&[b"RESTORE", key.as_bytes(), expiry.as_bytes(), &payload, b"ABSTTL"])?;
        ensure!(!reply.is_error(), "RESTORE {key}: {}", render(&reply));
    }
    Ok(())
}

fn by_file(source: &Server, target: &Server) -> Result<()> {
    let file = |server: &Server| -> Result<String> {
        let reply = server.connect()?.expect(&["CONFIG", "GET", "dir"])?;
        let folder = reply.as_array().and_then(<[_]>::last).context("no folder")?;
        Ok(text_of(folder.clone()) + "/dump.rdb")
    };
    source.connect()?.expect(&["SAVE"])?;
    fs::write(file(target)?, fs::read(file(source)?)?)?;
    target.connect()?.send(&["SHUTDOWN", "NOSAVE"])?;
    target.start_again()?;
    wait_until_loaded(&mut target.connect()?)
}

fn by_replication(source: &Server, target: &Server) -> Result<()> {
    target.connect()?.expect(&["REPLICAOF", "127.0.0.1", &source.port.to_string()])?;
    await_equal(source, target).context("the full sync")?;
    let mut from = source.connect()?;
    write(&mut from, AFTER)?;
    // Redis propagates this command although it fails.
    ensure!(from.call(&["BF.ADD", "fixed", "z"])?.is_error(), "the filter is not full");
    write(&mut from, &["BF.ADD new last"])?;
    await_equal(source, target).context("the stream")?;
    ensure!(from.text(&["INFO", "stats"])?.contains("sync_full:1\r"), "a second full sync");
    Ok(())
}

/// Fills a filter on each server with a quarter of the probes, and compares the answers to all of them.
fn probe(ours: &Server, theirs: &Server, probes: usize) -> Result<()> {
    let mut clients = [ours.connect()?, theirs.connect()?];
    let mut positive = 0;
    for (command, count) in [("BF.MADD", probes / 4), ("BF.MEXISTS", probes)] {
        for first in (0..count).step_by(BATCH) {
            let items = (first..count.min(first + BATCH)).map(|it| format!("item:{it}"));
            let words: Vec<String> =
                [command.into(), "f".into()].into_iter().chain(items).collect();
            let [one, other] = clients.each_mut().map(|client| client.expect(&words));
            let reply = one?;
            ensure!(reply == other?, "{command} differs for the items from {first} on");
            let hits = reply.as_array().unwrap_or_default().iter().filter_map(Value::as_integer);
            positive += if command == "BF.MEXISTS" { hits.sum() } else { 0 };
        }
    }
    await_equal(ours, theirs)?;
    println!("{probes} probes, {positive} of them positive: equal");
    Ok(())
}
