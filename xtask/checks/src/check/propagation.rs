//! What is repeated to replicas: the conformance scripts once more, with a raw replica at Larder and one at
//! Redis 7.4, and what the two hear compared line by line. It compares no replies, and applies nothing.
//!
//! Left out: SELECT (each effect is shown with its database instead), PING and REPLCONF. Also XGROUP CREATECONSUMER,
//! which Larder sends for every consumer that received nothing, and Redis only for some. Moments within a day of
//! now are shown as `<soon>`. Differences that are meant stand in `tests/propagation-waivers.txt`.

use std::io::Read;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use larder_checks::{Subject, servers};
use larder_testing::{Client, Peer, Reply, Server};

use crate::check::conformance::{self, Observer, Tally};
use crate::check::differential::waivers::Waivers;
use crate::foreign;

/// Families that cut replicas off or restart what they run on.
const LEFT_OUT: &[&str] = &["replication", "persistence", "debug"];

/// What both are told. The last three are Larder's defaults: UNLINK for what goes by itself, where redis-server says DEL.
const COMMON: &[&str] = &[
    "--repl-timeout",
    "3600",
    "--repl-diskless-sync",
    "no",
    "--lazyfree-lazy-expire",
    "yes",
    "--lazyfree-lazy-eviction",
    "yes",
    "--lazyfree-lazy-server-del",
    "yes",
];

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The scripts to play, such as `string`; all by default.
    families: Vec<String>,
}

/// Plays the named families, or all that leave their server alone.
pub fn run(args: &Args) -> Result<()> {
    let (subject, families) = (args.subject.tested(), &args.families);
    let waivers = Waivers::read("tests/propagation-waivers.txt")?;
    // With one worker an effect is recorded before the next line is read, as with redis-server.
    let ours = servers::start(&subject, &[COMMON, &["--workers", "1"]].concat())?;
    let oracle = servers::start(&foreign::peer(Peer::Redis74)?, COMMON)?;
    let mut pair = Pair {
        ours: Ear::attach(&ours)?,
        oracle: Ear::attach(&oracle)?,
        servers: (&ours, &oracle),
        waivers: &waivers,
        equal: 0,
        different: 0,
        cut: 0,
    };
    let scripts = conformance::scripts(families)?;
    conformance::require_all(families, &scripts)?;
    for (family, script) in scripts {
        if families.is_empty() && LEFT_OUT.contains(&family.as_str()) {
            continue;
        }
        for server in [&ours, &oracle] {
            // What goes by itself goes at no fixed moment.
            server.try_ask("DEBUG SET-ACTIVE-EXPIRE 0")?;
        }
        let mut replies = Tally { quiet: true, ..Tally::default() };
        conformance::play(&script, "2", (&ours, &oracle), &mut replies, &mut pair)?;
    }
    waivers.print();
    let Pair { equal, different, cut, .. } = pair;
    println!("{equal} lines repeated alike, {different} not; links cut by the scripts {cut} times");
    if different > 0 || equal == 0 || cut > 20 {
        bail!("Larder and redis-server repeat different things");
    }
    Ok(())
}

/// A listener at each server.
struct Pair<'w> {
    ours: Ear,
    oracle: Ear,
    servers: (&'w Server, &'w Server),
    waivers: &'w Waivers,
    equal: usize,
    different: usize,
    cut: usize,
}

impl Pair<'_> {
    /// What both have heard since the last call. A script may have cut a link (CLIENT KILL): both begin anew.
    fn hear(&mut self) -> Result<Option<(String, String)>> {
        if let (Ok(ours), Ok(oracle)) = (self.ours.hear(), self.oracle.hear()) {
            return Ok(Some((ours, oracle)));
        }
        self.cut += 1;
        self.ours = Ear::attach(self.servers.0)?;
        self.oracle = Ear::attach(self.servers.1)?;
        Ok(None)
    }
}

impl Observer for Pair<'_> {
    fn played(&mut self, place: &str, command: &str) -> Result<()> {
        let Some((ours, oracle)) = self.hear()? else { return Ok(()) };
        if ours == oracle {
            // Most lines only read.
            self.equal += usize::from(!ours.is_empty());
        } else if !self.waivers.cover_line(command, &ours, &oracle) {
            self.different += 1;
            println!("{place}\n   Larder {ours}\n   Redis  {oracle}");
        }
        Ok(())
    }

    fn played_alone(&mut self) -> Result<()> {
        self.hear().map(drop)
    }
}

/// A replica that takes the snapshot and then only listens.
struct Ear {
    /// Asks how far the stream has come.
    admin: Client,
    stream: Client,
    /// The offset of the last byte that was taken.
    offset: u64,
    db: String,
}

impl Ear {
    fn attach(server: &Server) -> Result<Ear> {
        let mut stream = server.try_connect()?;
        stream.try_ask("REPLCONF capa psync2")?;
        let answer = stream.try_ask("PSYNC ? -1")?.text();
        let offset = answer.strip_prefix("FULLRESYNC ").and_then(|rest| rest.split(' ').nth(1));
        let offset = offset.with_context(|| answer.clone())?.parse()?;
        // Newlines keep the link alive while the snapshot is made.
        let mut length = String::new();
        while length.is_empty() {
            length = stream.try_read_line()?;
        }
        let length = length.strip_prefix('$').with_context(|| length.clone())?.parse()?;
        stream.read_exact(&mut vec![0; length])?;
        stream.try_send(format!("REPLCONF ACK {offset}"))?;
        Ok(Ear { admin: server.try_connect()?, stream, offset, db: "0".to_owned() })
    }

    /// What has been repeated since the last call, in one line.
    fn hear(&mut self) -> Result<String> {
        let Reply::Array(role) = self.admin.try_ask("ROLE")? else { bail!("ROLE is no array") };
        let Some(Reply::Integer(end)) = role.get(1) else { bail!("ROLE without an offset") };
        let end = u64::try_from(*end)?;
        let mut heard = Vec::new();
        while self.offset < end {
            let mut frame = Vec::new();
            let command = self.stream.try_read_frame(&mut frame)?;
            self.offset += frame.len() as u64;
            heard.extend(self.show(&command));
        }
        Ok(heard.join("; "))
    }

    fn show(&mut self, value: &Reply) -> Option<String> {
        let Reply::Array(items) = value else { return None };
        let mut words = items.iter().map(|item| match item {
            Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
            other => conformance::render(other),
        });
        let name = words.next()?.to_ascii_uppercase();
        let words: Vec<String> = words.map(|word| soon(&word).unwrap_or(word)).collect();
        match name.as_str() {
            "SELECT" => words.first()?.clone_into(&mut self.db),
            "PING" | "REPLCONF" => {}
            "XGROUP" if words.first()?.eq_ignore_ascii_case("CREATECONSUMER") => {}
            "MULTI" | "EXEC" => return Some(name),
            // Redis repeats these to replicas with the database of whoever came before.
            "PUBLISH" | "SPUBLISH" => return Some(format!("{name} {}", words.join(" "))),
            _ => {
                return Some(format!("[{}] {name} {}", self.db, words.join(" ")).trim().to_owned());
            }
        }
        None
    }
}

/// How a moment near now is shown, also as the first part of a stream ID.
fn soon(word: &str) -> Option<String> {
    const DAY: i128 = 86_400_000;
    let number: i128 = word.split('-').next()?.parse().ok()?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_millis() as i128;
    let near = |moment: i128| (moment - now).abs() < DAY;
    if near(number) || near(number * 1000) { Some("<soon>".to_owned()) } else { None }
}
