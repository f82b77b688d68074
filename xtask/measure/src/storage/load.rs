//! The clients of the measurement, in RESP and in memcached's text protocol. A value derives from its key and a version, so each
//! reply can be verified without a copy of the data.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use larder_base::Rng;
use larder_testing::{PATIENCE, Server};

pub const VALUE_BYTES: usize = 1024;
/// The connections that fill or verify, and the requests that each sends at once.
const BULK_CONNECTIONS: usize = 4;
const BULK_DEPTH: usize = 64;

/// The number of a key, and the version of its value.
pub type Item = (u64, u32);

/// A server's port and protocol.
#[derive(Clone, Copy)]
pub struct Target {
    pub port: u16,
    pub is_memcached: bool,
}

impl Target {
    pub fn resp(server: &Server) -> Target {
        Target { port: server.port, is_memcached: false }
    }
}

/// One connection.
pub struct Link {
    stream: BufReader<TcpStream>,
    is_memcached: bool,
    requests: Vec<u8>,
    line: Vec<u8>,
}

/// The value of an item. It cannot be compressed.
fn value_of((key, version): Item) -> [u8; VALUE_BYTES] {
    let (mut value, mut rng) = ([0; VALUE_BYTES], Rng::new(key << 24 ^ u64::from(version)));
    value.as_chunks_mut().0.iter_mut().for_each(|word| *word = rng.next_u64().to_le_bytes());
    value
}

impl Link {
    pub fn open(Target { port, is_memcached }: Target) -> Result<Link> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let stream = BufReader::with_capacity(128 << 10, stream);
        Ok(Link { stream, is_memcached, requests: Vec::new(), line: Vec::new() })
    }

    fn send(&mut self) -> Result<()> {
        self.stream.get_mut().write_all(&self.requests)?;
        self.requests.clear();
        Ok(())
    }

    fn line(&mut self) -> Result<&[u8]> {
        self.line.clear();
        ensure!(self.stream.read_until(b'\n', &mut self.line)? > 0, "the connection was closed");
        Ok(self.line.trim_ascii_end())
    }

    /// Stores the items in one pipeline. Only memcached may refuse some.
    pub fn set(&mut self, items: &[Item]) -> Result<()> {
        for item in items {
            let (key, out) = (item.0, &mut self.requests);
            match self.is_memcached {
                true => write!(out, "set key:{key:012} 0 0 {VALUE_BYTES}\r\n")?,
                false => {
                    write!(out, "*3\r\n$3\r\nSET\r\n$16\r\nkey:{key:012}\r\n${VALUE_BYTES}\r\n")?
                }
            }
            out.extend_from_slice(&value_of(*item));
            out.extend_from_slice(b"\r\n");
        }
        self.send()?;
        for (key, _) in items {
            match self.line()? {
                b"+OK" | b"STORED" => {}
                reply if reply.starts_with(b"SERVER_ERROR out of memory") => {}
                reply => bail!("SET of key {key}: {}", reply.escape_ascii()),
            }
        }
        Ok(())
    }

    /// Reads and verifies the items in one pipeline, and returns the number of hits. Only memcached may lack some.
    pub fn get(&mut self, items: &[Item]) -> Result<u64> {
        for (key, _) in items {
            match self.is_memcached {
                true => write!(self.requests, "get key:{key:012}\r\n")?,
                false => write!(self.requests, "*2\r\n$3\r\nGET\r\n$16\r\nkey:{key:012}\r\n")?,
            }
        }
        self.send()?;
        let (mut hits, mut value) = (0, [0; VALUE_BYTES + 2]);
        for item in items {
            match self.line()? {
                b"END" => continue,
                reply if reply == b"$1024" || reply.starts_with(b"VALUE ") => {}
                reply => bail!("GET of key {}: {}", item.0, reply.escape_ascii()),
            }
            self.stream.read_exact(&mut value)?;
            ensure!(value[..VALUE_BYTES] == value_of(*item), "key {} has a wrong value", item.0);
            ensure!(!self.is_memcached || self.line()? == b"END", "a reply has no END");
            hits += 1;
        }
        Ok(hits)
    }

    /// Divides keys into those that memcached has and those that it lacks, without reading their values.
    pub fn partition(&mut self, keys: &[u64]) -> Result<[Vec<u64>; 2]> {
        let mut parts = [Vec::new(), Vec::new()];
        for batch in keys.chunks(1024) {
            batch.iter().try_for_each(|key| write!(self.requests, "mg key:{key:012}\r\n"))?;
            self.send()?;
            for key in batch {
                parts[usize::from(self.line()? == b"EN")].push(*key);
            }
        }
        Ok(parts)
    }
}

/// Runs `work` on so many threads, and returns their results in order.
pub fn on_threads<T: Send>(
    count: usize,
    work: impl Fn(usize) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || work(number))).collect();
        let results: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
        results
            .into_iter()
            .map(|result| result.map_err(|_| anyhow!("a client panicked"))?)
            .collect()
    })
}

fn in_bulk(
    target: Target,
    items: &[Item],
    work: impl Fn(&mut Link, &[Item]) -> Result<()> + Sync,
) -> Result<()> {
    let share = |number| {
        let mut link = Link::open(target)?;
        let mut batches = items.chunks(BULK_DEPTH).skip(number).step_by(BULK_CONNECTIONS);
        batches.try_for_each(|batch| work(&mut link, batch))
    };
    on_threads(BULK_CONNECTIONS, share).map(drop)
}

/// Stores version 0 of these keys, as fast as the server takes them.
pub fn fill(target: Target, keys: &[u64]) -> Result<()> {
    in_bulk(target, &keys.iter().map(|key| (*key, 0)).collect::<Vec<_>>(), Link::set)
}

/// Reads every key, and fails unless it has the version at its position.
pub fn verify(target: Target, versions: &[u32]) -> Result<()> {
    let (began, items): (_, Vec<Item>) = (Instant::now(), (0..).zip(versions.to_vec()).collect());
    in_bulk(target, &items, |link, batch| link.get(batch).map(drop))?;
    println!("verified all {} values in {:.1?}", items.len(), began.elapsed());
    Ok(())
}

/// What a timed load has achieved.
pub struct Timed {
    pub operations: u64,
    pub per_second: f64,
    /// The time of each step, in ascending order.
    latencies: Vec<Duration>,
}

impl Timed {
    /// The time within which this percentage of the steps has ended.
    pub fn percentile(&self, percent: usize) -> Duration {
        self.latencies.get(self.latencies.len() * percent / 100).copied().unwrap_or_default()
    }
}

/// Repeats a step on each of so many threads. A thread begins one step in each `period` at most, and the threads begin at
/// evenly spread times. A step returns the number of its operations.
pub fn timed<Step: FnMut(&mut Rng) -> Result<u64>>(
    threads: usize,
    duration: Duration,
    period: Duration,
    prepare: impl Fn() -> Result<Step> + Sync,
) -> Result<Timed> {
    let began = Instant::now();
    // Each load draws other keys, or else it would find those of the load before in memory.
    let seed = u64::from(std::time::UNIX_EPOCH.elapsed()?.subsec_nanos());
    let results = on_threads(threads, |number| {
        let (mut step, mut rng) = (prepare()?, Rng::new(seed << 16 | number as u64));
        let (mut operations, mut latencies) = (0, Vec::new());
        let mut due = began + period.mul_f64(number as f64 / threads as f64);
        while began.elapsed() < duration {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            due += period;
            let sent = Instant::now();
            operations += step(&mut rng)?;
            latencies.push(sent.elapsed());
        }
        Ok((operations, latencies))
    })?;
    let seconds = began.elapsed().as_secs_f64();
    let operations = results.iter().map(|(count, _)| count).sum();
    let mut latencies: Vec<Duration> = results.into_iter().flat_map(|(_, all)| all).collect();
    latencies.sort_unstable();
    Ok(Timed { operations, per_second: operations as f64 / seconds, latencies })
}
