//! The generator of the broad table. It keeps one pipeline under way on each connection, and polls instead of sleeping, so that no
//! server pays for waking it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use larder_base::rng::Rng;
use larder_net::{ReadOutcome, Stream, TlsConfig, WriteOutcome};
use larder_protocol::encode::encode_command;
use larder_protocol::response::{Value, parse};
use larder_testing::{PATIENCE, Server};

use super::USER;
use super::rows::{Row, Setting, Traffic};
use super::template::Template;

const SUBSCRIBERS: usize = 10;
/// Random writes into a full cache name this many times the keys that filled it, so nearly all of them evict.
const SPREAD_WHEN_FULL: u64 = 100;

/// The connections to one server.
pub struct Generator<'r> {
    row: &'r Row,
    keys: u64,
    fill: Template,
    request: Template,
    lanes: Vec<Lane>,
    subscribers: Vec<Lane>,
    rng: Rng,
}

impl<'r> Generator<'r> {
    /// Connects, logs in, subscribes and loads the script, as the row needs.
    /// With `tls`, the server's TLS port must follow its client port.
    pub fn connect(
        row: &'r Row,
        server: &Server,
        tls: Option<&TlsConfig>,
        scale: u64,
    ) -> Result<Generator<'r>> {
        let port = server.port + u16::from(tls.is_some());
        let keys = row.keys * scale;
        let digest = match row.script {
            Some(script) => server.try_ask(["SCRIPT", "LOAD", script])?.text(),
            None => String::new(),
        };
        let connect = |count: usize, first: &[&str]| -> Result<Vec<Lane>> {
            (0..count).map(|_| Lane::connect(port, tls, first)).collect()
        };
        let login: &[&str] = if row.setting == Setting::Deployed { &USER } else { &["PING"] };
        let subscribers = if row.traffic == Traffic::Publish { SUBSCRIBERS } else { 0 };
        Ok(Generator {
            row,
            keys,
            fill: Template::parse(row.fill, keys)?,
            request: Template::parse(&row.request.replace("DIGEST", &digest), keys)?,
            lanes: connect(row.connections, login)?,
            subscribers: connect(subscribers, &["SUBSCRIBE", "news"])?,
            rng: Rng::new(7),
        })
    }

    /// Writes the row's data.
    pub fn fill(&mut self) -> Result<()> {
        self.write_keys(self.keys)?;
        if matches!(self.row.setting, Setting::Full(_)) && self.row.request != self.row.fill {
            // A miss is much cheaper than a hit, so all servers must keep the keys that are read. The peers' LRU clock counts seconds.
            std::thread::sleep(Duration::from_secs(2));
            self.write_keys(self.keys / 2)?;
            self.write_keys(self.keys / 2)?;
        }
        Ok(())
    }

    fn write_keys(&mut self, count: u64) -> Result<()> {
        let lane = self.lanes.first_mut().context("a row has a connection")?;
        // Under a Zipf distribution the low numbers are the popular keys, and those must be the newest.
        for key in (0..count).rev().filter(|_| self.fill.requests > 0) {
            self.fill.write(key, &mut self.rng, &mut lane.output);
            lane.owed += self.fill.requests;
            if lane.output.len() > 256 << 10 || key == 0 {
                lane.complete()?;
            }
        }
        Ok(())
    }

    /// Sends requests for this long, takes the last replies, and returns the number of requests.
    pub fn drive(&mut self, time: Duration) -> Result<usize> {
        let (begun, mut requests) = (Instant::now(), 0);
        let mut lanes = std::mem::take(&mut self.lanes);
        loop {
            let (goes_on, mut is_idle) = (begun.elapsed() < time, true);
            for lane in &mut lanes {
                is_idle &= !lane.advance()?;
                if lane.owed == 0 && goes_on {
                    self.write_pipeline(lane)?;
                    requests += lane.owed;
                    lane.advance()?;
                }
            }
            for lane in &mut self.subscribers {
                while lane.receive()? {
                    lane.received = 0;
                }
            }
            if !goes_on && lanes.iter().all(|lane| lane.owed == 0) {
                break;
            }
            ensure!(begun.elapsed() < time + PATIENCE, "the server does not answer");
            if is_idle {
                // A replica may share this core.
                std::thread::yield_now();
            }
        }
        self.lanes = lanes;
        Ok(requests)
    }

    /// Writes a lane's next pipeline, which may depend on the replies to the last one.
    fn write_pipeline(&mut self, lane: &mut Lane) -> Result<()> {
        let replies = &lane.input[..lane.received];
        match self.row.traffic {
            Traffic::Scan => {
                let last = parse(replies)?.map(|(reply, _)| reply);
                let cursor = match &last {
                    Some(Value::Array(parts)) => parts.first().and_then(Value::as_bytes),
                    _ => None,
                };
                let words: [&[u8]; 4] = [b"SCAN", cursor.unwrap_or(b"0"), b"COUNT", b"100"];
                encode_command(&mut lane.output, &words);
                lane.owed += 1;
            }
            Traffic::CacheAside => {
                let mut rest = replies;
                for key in lane.asked.drain(..) {
                    let (reply, used) = parse(rest)?.context("each read has a reply")?;
                    rest = &rest[used..];
                    if reply.as_bytes().is_none() {
                        self.fill.write(key, &mut self.rng, &mut lane.output);
                        lane.owed += 1;
                    }
                }
                // The writes go first, and the next reads follow when they are answered.
                if lane.owed == 0 {
                    for _ in 0..self.row.depth {
                        let key = zipf(10 * self.keys, &mut self.rng);
                        self.request.write(key, &mut self.rng, &mut lane.output);
                        lane.asked.push(key);
                    }
                    lane.owed += self.row.depth;
                }
            }
            Traffic::Repeat | Traffic::Publish | Traffic::Load => {
                let spread = if self.row.setting.is_full() { SPREAD_WHEN_FULL } else { 1 };
                while lane.owed < self.row.depth {
                    let key = self.rng.below(self.keys * spread);
                    self.request.write(key, &mut self.rng, &mut lane.output);
                    lane.owed += self.request.requests;
                }
            }
        }
        (lane.received, lane.scanned) = (0, 0);
        Ok(())
    }
}

/// A number below `count`, where the n-th is about 1/n as likely as the first.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "from 1 to `count`")]
fn zipf(count: u64, rng: &mut Rng) -> u64 {
    (count as f64).powf(rng.unit_f64()) as u64 - 1
}

/// One connection.
struct Lane {
    stream: Stream,
    output: Vec<u8>,
    sent: usize,
    /// The replies to the pipeline under way are its first `received` bytes.
    input: Vec<u8>,
    received: usize,
    scanned: usize,
    /// Values that have yet to arrive: replies, and the elements of arrays that have begun.
    owed: usize,
    /// The keys of the reads under way.
    asked: Vec<u64>,
}

impl Lane {
    fn connect(port: u16, tls: Option<&TlsConfig>, first: &[&str]) -> Result<Lane> {
        let mut stream = Stream::connect("127.0.0.1", port, None, PATIENCE)?;
        if let Some(tls) = tls {
            stream = stream.connect_tls(tls, PATIENCE)?;
        }
        let (mut output, input) = (Vec::new(), vec![0; 64 << 10]);
        encode_command(&mut output, first);
        let mut lane = Lane {
            stream,
            output,
            sent: 0,
            input,
            received: 0,
            scanned: 0,
            owed: 1,
            asked: Vec::new(),
        };
        lane.complete()?;
        Ok(lane)
    }

    /// Waits for all replies, and drops them.
    fn complete(&mut self) -> Result<()> {
        let begun = Instant::now();
        while self.owed > 0 {
            if !self.advance()? {
                ensure!(begun.elapsed() < PATIENCE, "the server does not answer");
                std::thread::yield_now();
            }
        }
        (self.received, self.scanned) = (0, 0);
        Ok(())
    }

    /// Sends or receives once. Returns whether anything moved.
    fn advance(&mut self) -> Result<bool> {
        if self.sent < self.output.len() {
            let count = match self.stream.write(&self.output[self.sent..]) {
                WriteOutcome::Bytes(count) => count,
                WriteOutcome::Failed(error) => return Err(error.into()),
            };
            self.sent += count;
            if self.sent == self.output.len() {
                self.output.clear();
                self.sent = 0;
            }
            return Ok(count > 0);
        }
        let moved = self.owed > 0 && self.receive()?;
        if moved {
            self.scan()?;
        }
        Ok(moved)
    }

    fn receive(&mut self) -> Result<bool> {
        if self.received == self.input.len() {
            self.input.resize(2 * self.received, 0);
        }
        match self.stream.read(&mut self.input[self.received..]) {
            ReadOutcome::Bytes(count) => self.received += count,
            ReadOutcome::WouldBlock => return Ok(false),
            ReadOutcome::Closed => bail!("the server closed the connection"),
            ReadOutcome::Failed(error) => return Err(error.into()),
        }
        Ok(true)
    }

    /// Counts the values that have arrived whole, without building them.
    fn scan(&mut self) -> Result<()> {
        while self.owed > 0 {
            let rest = &self.input[self.scanned..self.received];
            let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { break };
            let count = || {
                larder_base::number::parse_i64(&rest[1..end - 1])
                    .and_then(|count| usize::try_from(count).ok())
            };
            let (elements, bytes) = match rest[0] {
                b'-' => bail!("answered {}", rest[..end].escape_ascii()),
                b'*' => (count().unwrap_or(0), 0),
                b'$' => (0, count().map_or(0, |len| len + 2)),
                _ => (0, 0),
            };
            if end + 1 + bytes > rest.len() {
                break;
            }
            self.scanned += end + 1 + bytes;
            self.owed = self.owed + elements - 1;
        }
        Ok(())
    }
}
