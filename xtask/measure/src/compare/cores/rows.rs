//! The loads whose cost is measured.

use larder_base::rng::Rng;
use larder_protocol::encode::encode_command;

use crate::compare::load::SCRIPT_DIGEST;

/// The number of keys, unless the cache is full.
pub const KEYS: u64 = 100_000;

/// What a primary's journal is kept for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Replica {
    None,
    /// A replica has left, so the journal and the changed keys are recorded, but not sent.
    Gone,
    /// A replica is connected. It is stopped during a burst, which its socket must have room for.
    Connected,
}

/// One kind of load.
pub struct Row {
    pub name: &'static str,
    /// The commands of one request; see [`Row::encode`] for their placeholders.
    commands: &'static [&'static str],
    /// The requests of each connection in one burst. They and their replies must fit into the socket.
    pub depth: usize,
    /// The connections of each worker.
    pub connections: usize,
    pub options: &'static [&'static str],
    /// The eviction policy, if the cache is to be full.
    pub policy: Option<&'static str>,
    pub replica: Replica,
    /// The commands that prepare the server.
    pub setup: &'static [&'static str],
    /// The commands that prepare each connection.
    pub greeting: &'static [&'static str],
    /// The number of subscribers of the channel `news`.
    pub subscribers: usize,
}

const fn row(name: &'static str, commands: &'static [&'static str], depth: usize) -> Row {
    Row {
        name,
        commands,
        depth,
        connections: 24,
        options: &[],
        policy: None,
        replica: Replica::None,
        setup: &[],
        greeting: &[],
        subscribers: 0,
    }
}

const SET: &[&str] = &["SET key: VALUE"];

/// Few deep pipelines make long loop turns, in which the work of eviction is hardest to share.
const fn full(name: &'static str, policy: &'static str) -> Row {
    Row { policy: Some(policy), connections: 4, ..row(name, &["SET NEW VALUE"], 8000) }
}

pub const ROWS: &[Row] = &[
    row("get", &["GET key:"], 3000),
    row("set", SET, 2000),
    row("set-varying", &["SET key: VARYING"], 1500),
    Row { replica: Replica::Gone, ..row("journal", SET, 2000) },
    Row { replica: Replica::Connected, ..row("replica", SET, 600) },
    Row {
        options: &["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"],
        ..row("aof", SET, 1500)
    },
    full("lru", "allkeys-lru"),
    Row { replica: Replica::Gone, ..full("lru-journal", "allkeys-lru") },
    full("adaptive", "allkeys-adaptive"),
    row("hot-get", &["GET key:000000000000"], 3000),
    row("half-hot-get", &["GET key:000000000000", "GET key:"], 1500),
    Row { subscribers: 2, ..row("publish", &["PUBLISH news VALUE"], 500) },
    Row { greeting: &["HELLO 3", "CLIENT TRACKING ON"], ..row("tracked", &["GET key:"], 1000) },
    row("evalsha", &["EVALSHA DIGEST 1 lim:"], 400),
    Row {
        setup: &["FT.CREATE index ON HASH PREFIX 1 doc: SCHEMA price NUMERIC kind TAG"],
        ..row("indexed", &["HSET doc: price NUMBER kind NUMBER"], 400)
    },
    row("multi-publish", &["MULTI", "SET key: VALUE", "PUBLISH news VALUE", "EXEC"], 400),
];

/// The load under which a replica's applier is timed.
pub const APPLIER: Row = Row { replica: Replica::Connected, ..row("applier", SET, 2000) };

impl Row {
    /// Appends the requests of one connection. A word that ends in a colon gets the number of a random key.
    pub fn encode(&self, out: &mut Vec<u8>, rng: &mut Rng) {
        let templates = self.commands.iter().map(|command| command.split(' ').collect());
        let templates: Vec<Vec<&str>> = templates.collect();
        let mut words = vec![Vec::new(); templates.iter().map(Vec::len).max().unwrap_or(0)];
        for template in std::iter::repeat_n(&templates, self.depth).flatten() {
            words.iter_mut().zip(template).for_each(|(word, text)| fill(word, text, rng));
            encode_command(out, &words[..template.len()]);
        }
    }
}

/// Replaces a word with the next value of a placeholder. It allocates nothing, or the client would be slower than the servers.
fn fill(word: &mut Vec<u8>, template: &str, rng: &mut Rng) {
    word.clear();
    let (prefix, digits, below) = match template {
        "VALUE" => return word.resize(32, b'y'),
        "VARYING" => return word.resize(16 + rng.below_usize(64), b'y'),
        "DIGEST" => return word.extend_from_slice(SCRIPT_DIGEST.as_bytes()),
        "NUMBER" => ("1", 3, 1000),
        "NEW" => ("new:", 12, 10u64.pow(12)),
        _ if template.ends_with(':') => (template, 12, KEYS),
        _ => return word.extend_from_slice(template.as_bytes()),
    };
    word.extend_from_slice(prefix.as_bytes());
    word.resize(prefix.len() + digits, b'0');
    let mut number = rng.below(below);
    for digit in word[prefix.len()..].iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
}
