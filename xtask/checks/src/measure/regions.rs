//! What shared keys cost between two regions, beside a plain server: memory, CPU, lag, and the time to catch up after a cut.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_testing::Relay;

use crate::foreign;
use crate::measure::hit_ratio::info;
use crate::measure::saving::set;
use crate::measure::stall::{Request, exchange, request};
use crate::process::{Client, Server};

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

/// Measures and prints.
pub fn run(args: &[String]) -> Result<()> {
    let subject = foreign::measured(args)?;
    let (mut keys, mut rate) = (1_000_000, 10_000);
    let mut words = args.iter();
    while let Some(word) = words.next() {
        let value = words.next().with_context(|| format!("{word} wants a value"))?;
        match word.as_str() {
            "--subject" => {}
            "--keys" => keys = value.parse::<u64>()?.max(BATCH * MEMBERS),
            "--rate" => rate = value.parse()?,
            other => bail!("no option {other}"),
        }
    }
    let (plain, pair) = (Server::start_with(&subject, &OPTIONS)?, Pair::join(&subject)?);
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
        let servers =
            [Server::start_with(subject, &OPTIONS)?, Server::start_with(subject, &OPTIONS)?];
        let relays = [Relay::to(servers[0].port, DELAY)?, Relay::to(servers[1].port, DELAY)?];
        let mut create = Command::new(foreign::absolute(subject)?);
        create.args(["geo", "create", "--yes", "--shared", ""]);
        for (name, (server, relay)) in ["a", "b"].into_iter().zip(servers.iter().zip(&relays)) {
            let port = relay.port.to_string();
            server.connect()?.expect(&["CONFIG", "SET", "replica-announce-port", &port])?;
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
        let mut clients = [plain.connect()?, writer.connect()?];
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
        let [mut writer, mut reader] = [self.servers[0].connect()?, self.servers[1].connect()?];
        writer.expect(&["INCR", "marker"])?;
        let (count, begun) = (writer.expect(&["GET", "marker"])?, Instant::now());
        // After a comparison the marker can be early, so the link must be up too.
        while reader.call(&["GET", "marker"])? != count
            || !info::<String>(&mut reader, "regions", "region_peer0")?.contains("state=up")
        {
            ensure!(begun.elapsed() < WAIT, "the regions do not agree");
            sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    fn lag(&self, keys: u64, rate: u64) -> Result<()> {
        let mut listener = self.servers[1].connect()?;
        listener.expect(&["CONFIG", "SET", "notify-keyspace-events", "Kh"])?;
        listener.expect(&["SUBSCRIBE", "__keyspace@0__:probe"])?;
        let (mut writer, rounds) = (self.servers[0].connect()?, 1000);
        let listening = std::thread::spawn(move || -> Result<Vec<Instant>> {
            (0..rounds).map(|_| listener.read(WAIT).map(|_| Instant::now())).collect()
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
        self.servers[1]
            .connect()?
            .expect(&["CONFIG", "SET", "notify-keyspace-events", ""])
            .map(drop)
    }

    fn catch_up(&self, keys: u64, rate: u64) -> Result<()> {
        self.relays.iter().for_each(|relay| relay.set_cut(true));
        write_steadily(&mut self.servers[0].connect()?, keys, rate, 2000)?;
        self.relays.iter().for_each(|relay| relay.set_cut(false));
        let begun = Instant::now();
        self.until_arrived()?;
        println!(
            "After a cut of 10 s with {keys} keys, the regions agree in {:.2?}",
            begun.elapsed()
        );
        let digest = |server: &Server| {
            let mut client = server.connect()?;
            client.send(&["DEBUG", "DIGEST"])?;
            client.read(WAIT)
        };
        ensure!(digest(&self.servers[0])? == digest(&self.servers[1])?, "the regions differ");
        Ok(())
    }
}

/// The CPU seconds and the bytes that a server has used.
fn used(server: &Server) -> Result<[f64; 2]> {
    let client = &mut server.connect()?;
    let cpu =
        info::<f64>(client, "cpu", "used_cpu_user")? + info::<f64>(client, "cpu", "used_cpu_sys")?;
    Ok([cpu, info(client, "memory", "used_memory")?])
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
