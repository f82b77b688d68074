//! `cargo xtask check memcached-differential`: random requests of all three protocols get the same replies as from memcached.
//!
//! CAS values are compared by the order in which they first appear. Counters are compared without their padding, times to live
//! after rounding, and idle times not at all.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, bail, ensure};
use larder_checks::Subject;
use larder_checks::memcached::{connect, start_peer, start_subject};
use larder_testing::Server;

use super::generator::{Generator, KEYS, packet};

/// Requests that are sent together.
const BATCH: usize = 12;
/// The opaque value of the request that ends a binary batch.
const LAST: u32 = u32::MAX;

/// One server with its requests.
struct Side {
    text: BufReader<TcpStream>,
    binary: BufReader<TcpStream>,
    generator: Generator,
    /// The number of each CAS value seen so far.
    tokens: HashMap<u64, usize>,
    sent: Vec<u8>,
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of replies to compare.
    #[arg(long, default_value_t = 1_000_000)]
    replies: u64,
    /// The seed of the random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs the comparison.
pub fn run(args: &Args) -> Result<()> {
    let (wanted, seed) = (args.replies, args.seed);
    let servers = [start_subject(&args.subject.tested(), &[])?, start_peer(&[])?];
    let [mut ours, mut theirs] = [Side::new(&servers[0], seed)?, Side::new(&servers[1], seed)?];
    let (mut compared, mut before) = ([0u64; 2], Vec::new());
    while compared.iter().sum::<u64>() < wanted {
        let [is_binary, _] = [ours.send()?, theirs.send()?];
        let (found, expected) = (ours.receive(is_binary)?, theirs.receive(is_binary)?);
        if found != expected {
            let at = found.iter().zip(&expected).take_while(|(a, b)| a == b).count();
            let [before, sent] = [&before, &theirs.sent].map(|bytes| shown(bytes));
            bail!(
                "after {compared:?} replies, reply {at} differs\nthe batch before:\n{before}\nthis batch:\n{sent}\n\
                 Larder:    {:?}\nmemcached: {:?}",
                found.get(at),
                expected.get(at)
            );
        }
        compared[usize::from(is_binary)] += found.len() as u64;
        before = std::mem::take(&mut theirs.sent);
    }
    println!(
        "{} text and meta replies and {} binary replies equal memcached's",
        compared[0], compared[1]
    );
    Ok(())
}

fn shown(bytes: &[u8]) -> String {
    let lines = bytes.split(|byte| matches!(byte, b'\n' | 0x80));
    lines.map(|line| format!("  {}\n", line[..line.len().min(70)].escape_ascii())).collect()
}

impl Side {
    fn new(server: &Server, seed: u64) -> Result<Side> {
        let [text, binary] = [connect(server)?, connect(server)?].map(BufReader::new);
        let mut side = Side {
            text,
            binary,
            generator: Generator::new(seed),
            tokens: HashMap::new(),
            sent: Vec::new(),
        };
        // memcached counts its CAS values from 1, which the generator uses as a wrong one.
        side.text.get_mut().write_all(b"ms first 0\r\n\r\nms first 0\r\n\r\nmn\r\n")?;
        side.receive(false)?;
        Ok(side)
    }

    /// Sends a batch, and returns whether it is binary.
    fn send(&mut self) -> Result<bool> {
        let is_binary = self.generator.one_in(3);
        if is_binary {
            self.sent = (0..BATCH).flat_map(|_| self.generator.packet()).collect();
            self.sent.extend(packet(0x0a, LAST, 0, [b""; 3]));
            self.binary.get_mut().write_all(&self.sent)?;
        } else {
            self.sent = ((0..BATCH).map(|_| self.generator.line()).collect::<String>() + "mn\r\n")
                .into_bytes();
            self.text.get_mut().write_all(&self.sent)?;
        }
        Ok(is_binary)
    }

    fn receive(&mut self, is_binary: bool) -> Result<Vec<String>> {
        let mut replies = Vec::new();
        while let Some(reply) = if is_binary { self.packet()? } else { self.line()? } {
            replies.push(reply);
        }
        Ok(replies)
    }

    /// Numbers a CAS value, and remembers it for its key.
    fn token(&mut self, cas: u64, key: Option<usize>) -> usize {
        if cas == 0 {
            return 0;
        }
        if let Some(key) = key.filter(|key| *key < KEYS) {
            self.generator.cas[key] = cas;
        }
        let next = self.tokens.len() + 1;
        *self.tokens.entry(cas).or_insert(next)
    }

    fn line(&mut self) -> Result<Option<String>> {
        let mut line = String::new();
        ensure!(
            self.text.read_line(&mut line)? > 0,
            "the connection was closed after\n{}",
            shown(&self.sent)
        );
        let mut words: Vec<String> = line
            .strip_suffix("\r\n")
            .context("a line end")?
            .split(' ')
            .map(str::to_owned)
            .collect();
        let key = words
            .iter()
            .find_map(|word| word.strip_prefix('k')?.trim_start_matches('k').parse().ok());
        let length_at = match words[0].as_str() {
            "MN" => return Ok(None),
            "VALUE" => Some(3),
            "VA" => Some(1),
            "HD" | "EX" | "NS" | "NF" => None,
            _ => return Ok(Some(line)),
        };
        let is_meta = length_at != Some(3);
        for (at, word) in words.iter_mut().enumerate().skip(1) {
            *word = match word.split_at_checked(1) {
                _ if !is_meta && at == 4 => self.token(word.parse()?, key).to_string(),
                Some(("c", cas)) if is_meta => format!("c{}", self.token(cas.parse()?, key)),
                Some(("t", ttl)) if is_meta && ttl != "-1" => {
                    format!("t{}", (ttl.parse::<u64>()? + 5000) / 10_000)
                }
                Some(("l", _)) if is_meta => "l".to_owned(),
                _ => continue,
            };
        }
        if let Some(at) = length_at {
            let mut block = vec![0; words[at].parse::<usize>()? + 2];
            self.text.read_exact(&mut block)?;
            let value = String::from_utf8(block)?;
            words[at] = value
                .strip_suffix("\r\n")
                .context("the end of a value")?
                .trim_end_matches(' ')
                .to_owned();
        }
        Ok(Some(words.join(" ")))
    }

    fn packet(&mut self) -> Result<Option<String>> {
        let mut header = [0; 24];
        self.binary.read_exact(&mut header)?;
        let word = |at: usize| {
            u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        let (opaque, cas) = (word(12), u64::from(word(16)) << 32 | u64::from(word(20)));
        let mut body = vec![0; word(8) as usize];
        self.binary.read_exact(&mut body)?;
        if opaque == LAST {
            return Ok(None);
        }
        let body = body.escape_ascii().to_string();
        let token = self.token(cas, Some(opaque as usize));
        Ok(Some(format!(
            "{:02x?} k{opaque} cas {token} {}",
            &header[..8],
            body.trim_end_matches(' ')
        )))
    }
}
