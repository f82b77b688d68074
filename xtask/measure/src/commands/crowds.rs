//! Scenes in which many small pieces of work compete with the neighbour. Each round starts its own servers.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};
use larder_net::{ReadOutcome, Stream, TlsConfig, Until, WriteOutcome};
use larder_testing::{Client, Folder, PATIENCE, Request, Setup, free_port};

use super::bench::{Bench, Surroundings, exchange};
use super::neighbour::Waits;
use super::template::Batch;

/// Without a pause, the many fast requests between two stalls would hide the stalls.
const PAUSE: Duration = Duration::from_millis(1);
/// The length of a scene that has no end of its own.
const LENGTH: Duration = Duration::from_secs(2);

/// Plays one round with this many keys.
pub type Crowd = fn(&Setup, Surroundings, usize) -> Result<Waits>;

pub const CROWDS: &[(&str, Crowd)] = &[
    ("nothing", nothing),
    ("tls", tls_storm),
    ("pipelines", pipelines),
    ("expiry", mass_expiry),
    ("maxmemory", lowered_maxmemory),
    ("slot-move", slot_move),
];

fn nothing(setup: &Setup, surroundings: Surroundings, _: usize) -> Result<Waits> {
    clients(Bench::start(setup, surroundings, 0)?, 1, |_, _| {
        thread::sleep(LENGTH);
        Ok(())
    })
}

/// 100 clients keep opening TLS connections, each with a full handshake and one PING.
fn tls_storm(setup: &Setup, surroundings: Surroundings, _: usize) -> Result<Waits> {
    const CERTIFY: &str = "req -x509 -newkey rsa:2048 -nodes -keyout key -out certificate -subj /CN=localhost \
                           -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    let (folder, port) = (Folder::new("tls-storm"), free_port());
    let made = Command::new("openssl").args(CERTIFY.split(' ')).current_dir(&folder).output()?;
    ensure!(made.status.success(), "openssl: {}", String::from_utf8_lossy(&made.stderr));
    let setup = (setup.clone().option("tls-port", port))
        .option("tls-cert-file", folder.path("certificate").display())
        .option("tls-key-file", folder.path("key").display())
        .option("tls-auth-clients", "no")
        .option("tls-session-caching", "no");
    clients(Bench::start(&setup, surroundings, 0)?, 100, |_, end| {
        while Instant::now() < end {
            // A new configuration has no session to resume.
            let tls = TlsConfig::to_connect(&folder.path("certificate"), None);
            ping_over_tls(port, &tls.map_err(|error| anyhow!(error))?)?;
        }
        Ok(())
    })
}

fn ping_over_tls(port: u16, tls: &TlsConfig) -> Result<()> {
    let stream = Stream::connect("127.0.0.1", port, None, PATIENCE)?;
    stream.set_nodelay(true);
    let (stream, begun) = (stream.connect_tls(tls, PATIENCE)?, Instant::now());
    ensure!(matches!(stream.write(b"PING\r\n"), WriteOutcome::Bytes(6)), "PING was not sent");
    loop {
        match stream.read(&mut [0; 16]) {
            ReadOutcome::Bytes(_) => return Ok(()),
            ReadOutcome::WouldBlock if begun.elapsed() < PATIENCE => {
                stream.wait(Until::Readable, PATIENCE);
            }
            _ => bail!("PING over TLS got no reply"),
        }
    }
}

/// 20 clients keep sending pipelines of 2,000 writes.
fn pipelines(setup: &Setup, surroundings: Surroundings, _: usize) -> Result<Waits> {
    let bench = Bench::start(setup, surroundings, 0)?;
    let port = bench.server.port;
    clients(bench, 20, |number, end| {
        let mut batch = Batch { bytes: Vec::new(), commands: 2000 };
        for key in 0..batch.commands {
            format!("SET key:{number}:{key} {key:064}").encode_into(&mut batch.bytes)?;
        }
        let (mut client, batches) = (Client::try_to(port)?, [batch]);
        while Instant::now() < end {
            exchange(&mut client, &batches)?.map_err(|refusal| anyhow!(refusal))?;
        }
        Ok(())
    })
}

/// Runs clients, each of which gets its number and the time at which to stop.
fn clients(
    mut bench: Bench,
    count: usize,
    client: impl Fn(usize, Instant) -> Result<()> + Sync,
) -> Result<Waits> {
    bench.fill_up()?;
    let end = Instant::now() + LENGTH;
    let run = &|number| {
        // Real clients have their own machines. On Linux this lowers only the calling thread's priority.
        rustix::process::nice(19)?;
        client(number, end)
    };
    bench.beside(PAUSE, |_| {
        thread::scope(|scope| {
            let all: Vec<_> = (0..count).map(|number| scope.spawn(move || run(number))).collect();
            all.into_iter().try_for_each(|one| one.join().ok().context("a client has panicked")?)
        })
    })
}

/// All keys expire in the same millisecond.
fn mass_expiry(setup: &Setup, surroundings: Surroundings, keys: usize) -> Result<Waits> {
    let mut bench = Bench::start(setup, surroundings, keys)?;
    bench.fill_up()?;
    let begun = Instant::now();
    bench.send("SET key:$I $VALUE EX 100000", 0..keys)?;
    let due = SystemTime::now() + 2 * begun.elapsed();
    let line = format!("PEXPIREAT key:$I {}", due.duration_since(UNIX_EPOCH)?.as_millis());
    bench.send(&line, 0..keys)?;
    thread::sleep(due.duration_since(SystemTime::now()).context("setting the TTLs took too long")?);
    bench.beside(PAUSE, |bench| {
        poll(|| {
            let expired: usize = bench.operator.try_info("stats")?.parse("expired_keys")?;
            Ok(expired >= keys * 9 / 10 || expired > 0 && due.elapsed()? > LENGTH)
        })
    })
}

/// `maxmemory` falls to half of the used memory.
fn lowered_maxmemory(setup: &Setup, surroundings: Surroundings, keys: usize) -> Result<Waits> {
    let mut bench = Bench::start(setup, surroundings, keys)?;
    bench.send("SET key:$I $VALUE", 0..keys)?;
    bench.fill_up()?;
    let used = |client: &mut Client| {
        let info = client.try_info("memory")?;
        anyhow::Ok(
            info.parse::<u64>("used_memory")? - info.parse::<u64>("mem_not_counted_for_evict")?,
        )
    };
    let limit = used(&mut bench.operator)? / 2;
    bench.beside(PAUSE, |Bench { operator, .. }| {
        operator.try_ask(format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {limit}"))?;
        poll(|| Ok(used(operator)? <= limit + limit / 10))
    })
}

/// A slot with all keys moves to another node, and the source deletes them. The nodes have no other surroundings.
fn slot_move(setup: &Setup, _: Surroundings, keys: usize) -> Result<Waits> {
    let mut nodes = setup.cluster(2, 0).try_start()?.nodes;
    let mut source = Bench::of(nodes.remove(0))?;
    source.send("FUNCTION FLUSH", 0..1)?;
    source.send("SET {b}$I $VALUE", 0..keys)?;
    let request = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", nodes[0].id());
    source.beside(PAUSE, |Bench { operator, .. }| {
        operator.try_ask(request)?;
        poll(|| Ok(operator.try_ask("DBSIZE")? == 1))?;
        thread::sleep(LENGTH / 10);
        Ok(())
    })
}

fn poll(mut is_over: impl FnMut() -> Result<bool>) -> Result<()> {
    let begun = Instant::now();
    while !is_over()? {
        ensure!(begun.elapsed() < PATIENCE, "the scene does not end");
        thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
