//! One server under measurement: it builds fixtures, gives writes their own copies, and times requests.

use std::io::{self, BufRead};
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use larder_testing::{Client, Server, Setup};

use super::cases::{Case, Effect};
use super::neighbour::{self, Waits};
use super::template::{Batch, SMALL, Scope, Template};
use super::written::{Fixture, LIBRARY, SCRIPT};
use crate::compare::cpu;

/// Requests in a pipeline, so that system calls do not hide the cost of a short command.
const DEPTH: usize = 256;
/// The start of the fixture's own keys. They lie in the slot of the first copy.
const ORIGINAL: &str = "{0}original";

/// A result, or the server's error reply.
pub type Answer<T> = Result<Result<T, String>>;

/// What surrounds the measured requests.
#[derive(clap::Args, Clone, Copy, Default)]
pub struct Surroundings {
    /// Keep each cache at its maxmemory, and give it a replica. This and --contended do not apply to slot-move and CLUSTER.
    #[arg(long)]
    pub full: bool,
    /// Let the neighbour read from that replica.
    #[arg(long, requires = "full")]
    pub on_replica: bool,
    /// Let a third client keep asking for the busy slot.
    #[arg(long)]
    pub contended: bool,
}

pub struct Bench {
    pub server: Server,
    replica: Option<Server>,
    surroundings: Surroundings,
    /// Prepares data. Measured requests get a new connection, because they may change its state.
    pub operator: Client,
    /// The values of placeholders that depend on the server.
    pub named: Vec<(&'static str, Vec<u8>)>,
    /// The fixture that the server holds intact, and the number of its elements.
    fixture: Option<&'static Fixture>,
    elements: usize,
    copies: usize,
    /// The number of requests that the copies have received.
    sent: usize,
    fillers: usize,
}

impl Bench {
    /// Starts a lone server. A full cache has room for a few values of this many elements.
    pub fn start(setup: &Setup, surroundings: Surroundings, elements: usize) -> Result<Bench> {
        let mut bench = Bench { surroundings, ..Bench::of(setup.try_start()?)? };
        if surroundings.full {
            // Only the fillers have a TTL, so the fixtures stay.
            bench.operator.try_ask(format!(
                "CONFIG SET maxmemory {} maxmemory-policy volatile-lru",
                (128 << 20) + 600 * elements
            ))?;
            let replica = setup.clone().option("tls-port", 0);
            bench.replica = Some(replica.try_start_replica_of(&bench.server)?);
        }
        Ok(bench)
    }

    pub fn of(server: Server) -> Result<Bench> {
        let mut operator = server.try_connect()?;
        operator.try_ask(["FUNCTION", "LOAD", LIBRARY])?;
        let named = vec![
            ("SCRIPT", SCRIPT.into()),
            ("LIBRARY", LIBRARY.into()),
            ("SHA", operator.try_ask(["SCRIPT", "LOAD", SCRIPT])?.text().into()),
            ("FUNCTIONS", operator.try_ask("FUNCTION DUMP")?.bytes().into()),
            ("ID", operator.try_ask_any("CLUSTER MYID")?.text().into()),
        ];
        Ok(Bench {
            server,
            replica: None,
            surroundings: Surroundings::default(),
            operator,
            named,
            fixture: None,
            elements: SMALL,
            copies: 0,
            sent: 0,
            fillers: 0,
        })
    }

    /// Checks that the server accepts a case, and finds out whether its request can be repeated on the same key.
    pub fn try_out(&mut self, case: &Case) -> Answer<Effect> {
        if let Err(refusal) = self.begin(case, SMALL)? {
            return Ok(Err(refusal));
        }
        let (mut client, batches) = self.prepare(case, 1)?;
        if let Err(refusal) = exchange(&mut client, &batches)? {
            return Ok(Err(refusal));
        }
        let consumes = case.effect == Effect::Writes
            && (self.operator.try_ask("EXISTS {0}A {0}D")? == 0
                || exchange(&mut client, &batches)?.is_err());
        Ok(Ok(if consumes { Effect::Consumes } else { case.effect }))
    }

    /// Provides what a case needs. It must precede the case's measurements.
    pub fn begin(&mut self, case: &Case, elements: usize) -> Answer<()> {
        let command = case.name.split(' ').next().unwrap_or_default();
        if self.operator.try_ask(["COMMAND", "INFO", command])?[0].is_nil() {
            return Ok(Err("no such command".to_owned()));
        }
        self.remove_copies()?;
        if (self.fixture, self.elements) != (Some(case.fixture), elements) {
            self.elements = elements;
            self.build(case.fixture)?;
        }
        self.send("SCRIPT LOAD $SCRIPT ; FUNCTION LOAD REPLACE $LIBRARY", 0..1)?;
        if case.line.contains("$DUMP") {
            self.dump("A")?;
        }
        Ok(Ok(()))
    }

    /// The CPU time of all threads for some requests, including what they leave to the background.
    pub fn cpu(&mut self, case: &Case, requests: usize) -> Answer<Duration> {
        let (mut client, batches) = self.prepare(case, requests)?;
        let before = cpu::total(self.server.child.id())?;
        let answer = exchange(&mut client, &batches)?;
        wait_until_idle(&self.server)?;
        let spent = cpu::total(self.server.child.id())? - before;
        Ok(answer.map(|()| spent))
    }

    /// The neighbour's longest wait beside one request.
    pub fn wait(&mut self, case: &Case) -> Answer<Duration> {
        let (mut client, batches) = self.prepare(case, 1)?;
        let mut answer = Ok(());
        let waits = self.beside(Duration::from_micros(200), |bench| {
            answer = exchange(&mut client, &batches)?;
            bench.settle()
        })?;
        Ok(answer.map(|()| waits.longest()))
    }

    /// The waits of a neighbour that pauses for this long between two GETs, during some work.
    pub fn beside(
        &mut self,
        pause: Duration,
        work: impl FnOnce(&mut Bench) -> Result<()>,
    ) -> Result<Waits> {
        let Surroundings { on_replica, contended, .. } = self.surroundings;
        let port = self.replica.as_ref().filter(|_| on_replica).unwrap_or(&self.server).port;
        self.operator.try_ask(["SET", neighbour::KEY, "1"])?;
        neighbour::during(port, neighbour::KEY, pause, || match contended {
            true => neighbour::during(port, "{0}other", pause, || work(self)).map(drop),
            false => work(self),
        })
    }

    /// Makes the next request work on new copies.
    pub fn remove_copies(&mut self) -> Result<()> {
        let keys = std::mem::take(&mut self.copies);
        let batches = self.encode("DEL $A $B $D", 0..keys, 0, copy_prefix)?;
        self.require(&batches)?;
        self.sent = 0;
        // MOVE leaves its keys in the next database, which a cluster node lacks.
        if keys > 0 && self.operator.try_ask_any("SELECT 1")? == "OK" {
            self.send("FLUSHDB SYNC ; SELECT 0", 0..1)?;
        }
        self.send("DEL $D", 0..1)
    }

    /// Sends a request for each of these numbers. All must succeed.
    pub fn send(&mut self, line: &str, numbers: Range<usize>) -> Result<()> {
        let batches = self.encode(line, numbers, 0, |_| ORIGINAL.to_owned())?;
        self.require(&batches).with_context(|| line.to_owned())
    }

    /// Fills a cache that is meant to be full until it evicts.
    pub fn fill_up(&mut self) -> Result<()> {
        if self.surroundings.full {
            let evicted = |client: &mut Client| client.try_info("stats")?.parse("evicted_keys");
            let before: u64 = evicted(&mut self.operator)?;
            let line = format!("SET filler:$I {} EX 100000", "x".repeat(1000));
            while evicted(&mut self.operator)? == before {
                self.send(&line, self.fillers..self.fillers + 1000)?;
                self.fillers += 1000;
            }
        }
        self.settle()
    }

    fn build(&mut self, fixture: &'static Fixture) -> Result<()> {
        self.operator.try_ask_any("FT.DROPINDEX index")?;
        self.operator.try_ask("FLUSHALL SYNC")?;
        if fixture.is_one_key() {
            self.build_from(fixture, self.elements / 2)?;
            self.send("RENAME $A $B", 0..1)?;
        }
        self.build_from(fixture, 0)?;
        self.fixture = Some(fixture);
        Ok(())
    }

    fn build_from(&mut self, fixture: &Fixture, first: usize) -> Result<()> {
        for (line, count) in
            [(fixture.before, 1), (fixture.each, self.elements), (fixture.after, 1)]
        {
            let batches = self.encode(line, 0..count, first, |_| ORIGINAL.to_owned())?;
            self.require(&batches).context(line)?;
        }
        Ok(())
    }

    /// Provides the keys for some requests, and returns a connection and the requests once the server is idle.
    fn prepare(&mut self, case: &Case, requests: usize) -> Result<(Client, Vec<Batch>)> {
        if self.fixture.is_none() {
            self.build(case.fixture)?;
        }
        let batches = if case.effect == Effect::Reads {
            self.encode(&case.line, 0..requests, 0, |_| ORIGINAL.to_owned())?
        } else if case.effect == Effect::Writes && self.elements > SMALL {
            if self.copies == 0 || self.sent + requests > self.elements / 4 {
                self.copy(case, 1)?;
            }
            self.sent += requests;
            self.encode(&case.line, self.sent - requests..self.sent, 0, |_| copy_prefix(0))?
        } else {
            self.copy(case, requests)?;
            self.encode(&case.line, 0..requests, 0, copy_prefix)?
        };
        if case.effect != Effect::Reads && !case.fixture.is_one_key() {
            self.fixture = None;
        }
        let mut client = self.server.try_connect()?;
        client.try_ask("PING")?;
        self.fill_up()?;
        Ok((client, batches))
    }

    fn copy(&mut self, case: &Case, copies: usize) -> Result<()> {
        self.remove_copies()?;
        self.copies = copies;
        for key in ["A", "B"] {
            if case.fixture.is_one_key() && case.line.contains(&format!("${key}")) {
                let mut line = format!("COPY {ORIGINAL}{key} ${key}");
                // Larder's COPY shares the memory of other types, so the measured request would pay for the real copy.
                let kind = self.operator.try_ask(format!("TYPE {ORIGINAL}{key}"))?.text();
                if !["hash", "set", "zset"].contains(&kind.as_str()) && !case.line.contains("$DUMP")
                {
                    self.dump(key)?;
                    line = format!("RESTORE ${key} 0 $DUMP");
                }
                let batches = self.encode(&line, 0..copies, 0, copy_prefix)?;
                self.require(&batches)?;
            }
        }
        Ok(())
    }

    /// Lets `$DUMP` stand for the payload of one of the fixture's keys.
    fn dump(&mut self, key: &str) -> Result<()> {
        let payload = self.operator.try_ask(format!("DUMP {ORIGINAL}{key}"))?;
        self.named.retain(|(name, _)| *name != "DUMP");
        self.named.push(("DUMP", payload.bytes().into()));
        Ok(())
    }

    fn encode(
        &self,
        line: &str,
        numbers: Range<usize>,
        first: usize,
        prefix: fn(usize) -> String,
    ) -> Result<Vec<Batch>> {
        let (template, elements, named) = (Template::parse(line)?, self.elements, &self.named);
        let batch = |start: usize| {
            let mut batch = Batch::default();
            for number in start..numbers.end.min(start + DEPTH) {
                let scope = Scope { elements, first, number, prefix: &prefix(number), named };
                template.write(scope, &mut batch)?;
            }
            Ok(batch)
        };
        numbers.clone().step_by(DEPTH).map(batch).collect()
    }

    /// Sends requests that are not measured, in deeper pipelines.
    fn require(&mut self, batches: &[Batch]) -> Result<()> {
        for part in batches.chunks(8) {
            let bytes = part.iter().map(|batch| &batch.bytes[..]).collect::<Vec<_>>().concat();
            let joined = Batch { bytes, commands: part.iter().map(|batch| batch.commands).sum() };
            exchange(&mut self.operator, &[joined])?.map_err(|refusal| anyhow!(refusal))?;
        }
        Ok(())
    }

    fn settle(&mut self) -> Result<()> {
        if let Some(replica) = &self.replica {
            // WAIT covers only what precedes the connection's own last write.
            self.operator.try_pipeline(["INCR mark", "WAIT 1 0"])?;
            wait_until_idle(replica)?;
        }
        wait_until_idle(&self.server)
    }
}

fn copy_prefix(number: usize) -> String {
    format!("{{{number}}}")
}

/// Waits until no thread is runnable. A server that stays busy is measured as it is.
fn wait_until_idle(server: &Server) -> Result<()> {
    let begun = Instant::now();
    while cpu::is_runnable(server.child.id())? && begun.elapsed() < Duration::from_secs(3) {
        std::thread::sleep(Duration::from_micros(200));
    }
    Ok(())
}

/// Sends each batch and skips its RESP2 replies. Building them would take a core from the server and the neighbour.
pub fn exchange(client: &mut Client, batches: &[Batch]) -> Answer<()> {
    let (mut answer, mut line) = (Ok(()), String::new());
    for batch in batches {
        client.try_send_bytes(&batch.bytes)?;
        let mut left = batch.commands;
        while left > 0 {
            line.clear();
            ensure!(client.read_line(&mut line)? > 2, "the server closed the connection");
            left -= 1;
            match line.trim_end().split_at(1) {
                (_, "-1") => {}
                ("*", count) => left += count.parse::<usize>()?,
                ("$", len) => skip(client, len.parse::<usize>()? + 2)?,
                ("-", error) if answer.is_ok() => answer = Err(error.to_owned()),
                _ => {}
            }
        }
    }
    Ok(answer)
}

fn skip(client: &mut Client, mut bytes: usize) -> io::Result<()> {
    while bytes > 0 {
        let available = client.fill_buf()?.len().min(bytes);
        if available == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        client.consume(available);
        bytes -= available;
    }
    Ok(())
}
