//! What shared keys cost between two regions, beside a plain server: memory, CPU, lag, and the time to catch up after a cut.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use larder_checks::{Subject, servers};
use larder_testing::{Client, Relay, Server};

use crate::foreign;
use crate::saving::set;
use crate::stall::{Request, exchange, request};

const DELAY: Duration = Duration::from_millis(40);
const WAIT: Duration = Duration::from_secs(120);
const BATCH: u64 = 100;
const OPTIONS: [&str; 2] = ["--workers", "1"];
const MEMBERS: u64 = 10;

/// Two regions, and the way to each.
struct Pair {
    servers: [Server; 2],
    relays: [Relay; 2],
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of keys.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(BATCH * MEMBERS..))]
    keys: u64,
    /// Writes per second.
    #[arg(long, default_value_t = 10_000)]
    rate: u64,
}

/// Measures and prints.
pub fn run(args: &Args) -> Result<()> {
    let subject = args.subject.measured()?;
    let Args { keys, rate, .. } = *args;
    let (plain, pair) = (servers::start(&subject, &OPTIONS)?, Pair::join(&subject)?);
    pair.compare(&plain, "SET", keys, |number| set(number, 0))?;
    pair.compare(&plain, "GET", keys, |number| request(&["GET", &format!("key:{number:012}")]))?;
    pair.compare(&plain, "SADD of 10 members", keys / MEMBERS, |number| {
        let mut add = request(&["SADD", &format!("set:{number:012}")]);
        add.extend((0..MEMBERS).map(|member| format!("member:{member}").into_bytes()));
        add
    })?;
    pair.lag(keys, rate)?;
    pair.catch_up(keys, rate)
}

impl Pair {
    fn join(subject: &str) -> Result<Pair> {
        let servers = [servers::start(subject, &OPTIONS)?, servers::start(subject, &OPTIONS)?];
        let relays = [Relay::to(servers[0].port, DELAY)?, Relay::to(servers[1].port, DELAY)?];
        let mut create = Command::new(foreign::absolute(subject)?);
        create.args(["geo", "create", "--yes", "--shared", ""]);
        for (name, (server, relay)) in ["a", "b"].into_iter().zip(servers.iter().zip(&relays)) {
            let port = relay.port.to_string();
            server.try_ask(["CONFIG", "SET", "replica-announce-port", &port])?;
            create.arg(format!("{name}=127.0.0.1:{port}"));
        }
        let output = create.output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Pair { servers, relays })
    }

    /// Prints the CPU time and the memory that a kind of request takes on a plain server and in both regions.
    fn compare(
        &self,
        plain: &Server,
        name: &str,
        count: u64,
        make: impl Fn(u64) -> Request,
    ) -> Result<()> {
        let [writer, receiver] = &self.servers;
        let before = [used(plain)?, used(writer)?, used(receiver)?];
        let mut clients = [plain.try_connect()?, writer.try_connect()?];
        for first in (0..count).step_by(BATCH as usize) {
            let batch: Vec<Request> = (first..first + BATCH).map(&make).collect();
            clients.iter_mut().try_for_each(|client| exchange(client, &batch))?;
        }
        self.until_arrived()?;
        let after = [used(plain)?, used(writer)?, used(receiver)?];
        let each = |at: usize, what: usize| (after[at][what] - before[at][what]) / count as f64;
        let [plain, written, received] = [0, 1, 2].map(|at| each(at, 0) * 1e6);
        println!(
            "{name}: {plain:.2} µs plain, {written:.2} µs shared ({:.2} times), {received:.2} µs in the other region; \
             {:.0} bytes a key plain, {:.0} shared",
            written / plain,
            each(0, 1),
            each(2, 1),
        );
        Ok(())
    }

    /// Waits until the second region has the first one's writes so far.
    fn until_arrived(&self) -> Result<()> {
        let [mut writer, mut reader] =
            [self.servers[0].try_connect()?, self.servers[1].try_connect()?];
        writer.try_ask("INCR marker")?;
        let (count, begun) = (writer.try_ask("GET marker")?, Instant::now());
        // After a comparison the marker can be early, so the link must be up too.
        while reader.try_ask("GET marker")? != count
            || !reader.try_info("regions")?.parse::<String>("region_peer0")?.contains("state=up")
        {
            ensure!(begun.elapsed() < WAIT, "the regions do not agree");
            sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    fn lag(&self, keys: u64, rate: u64) -> Result<()> {
        let mut listener = self.servers[1].try_connect()?;
        listener.try_ask("CONFIG SET notify-keyspace-events Kh")?;
        listener.try_ask(["SUBSCRIBE", "__keyspace@0__:probe"])?;
        let (mut writer, rounds) = (self.servers[0].try_connect()?, 1000);
        let listening = std::thread::spawn(move || -> Result<Vec<Instant>> {
            (0..rounds).map(|_| Ok(listener.try_read().map(|_| Instant::now())?)).collect()
        });
        let sent = write_steadily(&mut writer, keys, rate, rounds)?;
        let heard = listening.join().ok().context("the listener has failed")??;
        let mut lags: Vec<Duration> =
            heard.iter().zip(sent).map(|(heard, sent)| *heard - sent).collect();
        lags.sort_unstable();
        let [median, p99] = [50, 99].map(|percent| lags[lags.len() * percent / 100]);
        println!(
            "Lag at {rate} writes a second over {DELAY:?}: median {median:.1?}, p99 {p99:.1?}"
        );
        Ok(self.servers[1].try_ask(["CONFIG", "SET", "notify-keyspace-events", ""]).map(drop)?)
    }

    fn catch_up(&self, keys: u64, rate: u64) -> Result<()> {
        self.relays.iter().for_each(|relay| relay.set_cut(true));
        write_steadily(&mut self.servers[0].try_connect()?, keys, rate, 2000)?;
        self.relays.iter().for_each(|relay| relay.set_cut(false));
        let begun = Instant::now();
        self.until_arrived()?;
        println!(
            "After a cut of 10 s with {keys} keys, the regions agree in {:.2?}",
            begun.elapsed()
        );
        let digest = |server: &Server| {
            let mut client = server.try_connect()?;
            client.set_timeout(WAIT)?;
            client.try_ask("DEBUG DIGEST")
        };
        ensure!(digest(&self.servers[0])? == digest(&self.servers[1])?, "the regions differ");
        Ok(())
    }
}

/// The CPU seconds and the bytes that a server has used.
fn used(server: &Server) -> Result<[f64; 2]> {
    let client = &mut server.try_connect()?;
    let cpu = client.try_info("cpu")?.parse::<f64>("used_cpu_user")?
        + client.try_info("cpu")?.parse::<f64>("used_cpu_sys")?;
    Ok([cpu, client.try_info("memory")?.parse("used_memory")?])
}

/// Sends a batch that ends with a probe every 5 ms. Returns when each was sent.
fn write_steadily(client: &mut Client, keys: u64, rate: u64, rounds: u32) -> Result<Vec<Instant>> {
    let (begun, mut numbers) = (Instant::now(), (0..keys).cycle());
    let send = |round: u32| {
        sleep((Duration::from_millis(5) * round).saturating_sub(begun.elapsed()));
        let writes = numbers.by_ref().take(rate as usize / 200).map(|it| set(it, rounds.into()));
        let batch: Vec<Request> =
            writes.chain([request(&["HINCRBY", "probe", "count", "1"])]).collect();
        let sent = Instant::now();
        exchange(client, &batch).map(|()| sent)
    };
    (0..rounds).map(send).collect()
}
