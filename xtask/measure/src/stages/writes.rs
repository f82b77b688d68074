//! The pipelined writes that the measurements of stages send.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use larder_base::rng::Rng;
use larder_protocol::encode_command;
use larder_testing::Server;

/// The size of the values that [`fill`] stores.
pub const PLAIN: usize = 1000;
const DEPTH: usize = 32;
const CONNECTIONS: usize = 16;

/// One kind of write.
#[derive(Clone, Copy)]
pub struct Kind {
    pub name: &'static str,
    /// Its requests. `KEY` is a number below `keys`, `NEW` a number that hardly repeats, and `VALUE` has 100 bytes.
    requests: &'static [&'static [&'static str]],
    keys: u64,
}

impl Kind {
    pub const ZADD: Kind =
        Kind { name: "ZADD", requests: &[&["ZADD", "KEY", "NEW", "NEW"]], keys: 1000 };
    pub const SET_WITH_TTL: Kind = Kind {
        name: "SET with TTL",
        requests: &[&["SET", "KEY", "VALUE", "EX", "36000"]],
        keys: 100_000,
    };
    pub const ALL: [Kind; 5] = [
        Kind { name: "SET", requests: &[&["SET", "KEY", "VALUE"]], keys: 1_000_000 },
        Kind { name: "HSET", requests: &[&["HSET", "KEY", "NEW", "VALUE"]], keys: 1000 },
        Kind::ZADD,
        Kind {
            name: "Transaction",
            requests: &[&["MULTI"], &["INCR", "KEY"], &["EXPIRE", "KEY", "36000"], &["EXEC"]],
            keys: 1000,
        },
        Kind { name: "One hot key", keys: 1, ..Kind::ZADD },
    ];

    fn encode(self, rng: &mut Rng, out: &mut Vec<u8>) {
        let key = format!("key:{:012}", rng.below(self.keys));
        for request in self.requests {
            let words = request.iter().map(|word| match *word {
                "KEY" => key.clone(),
                "NEW" => (rng.next_u64() >> 16).to_string(),
                "VALUE" => "v".repeat(100),
                word => word.to_owned(),
            });
            encode_command(out, &words.collect::<Vec<_>>());
        }
    }
}

/// Sends pipelines of `depth` writes on several connections in turn, for as long as `goes_on` says. Returns the number of writes.
fn send(
    server: &Server,
    kind: Kind,
    (seed, depth): (u64, usize),
    goes_on: impl Fn(usize) -> bool,
) -> Result<usize> {
    let mut clients =
        (0..CONNECTIONS / 2).map(|_| server.try_connect()).collect::<Result<Vec<_>, _>>()?;
    let (mut rng, mut bytes, mut count) = (Rng::new(seed), Vec::new(), 0);
    while goes_on(count) {
        for client in &mut clients {
            bytes.clear();
            (0..depth).for_each(|_| kind.encode(&mut rng, &mut bytes));
            client.try_send_bytes(&bytes)?;
        }
        for client in &mut clients {
            (0..depth * kind.requests.len()).try_for_each(|_| client.try_read().map(drop))?;
            count += depth;
        }
    }
    Ok(count)
}

/// Sends at least so many writes.
pub fn write(server: &Server, kind: Kind, count: usize) -> Result<()> {
    send(server, kind, (1, DEPTH), |sent| sent < count).map(drop)
}

/// Writes as fast as possible for some time, and returns the number of acknowledged writes.
pub fn write_for(server: &Server, kind: Kind, time: Duration) -> Result<usize> {
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let spawn =
            |seed| scope.spawn(move || send(server, kind, (seed, 200), |_| begun.elapsed() < time));
        let threads = [1, 2].map(spawn);
        threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("a writer has failed"))?).sum()
    })
}

/// Stores so much text that compresses to about half.
pub fn fill(server: &Server, megabytes: usize) -> Result<()> {
    let (mut client, mut rng) = (server.try_connect()?, Rng::new(1));
    let text: String = (0..1 << 16)
        .map(|_| format!("\"field{}\":{},", rng.below(20), rng.below(1 << 20)))
        .collect();
    for batch in 0..(megabytes << 20) / PLAIN / 500 {
        let mut bytes = Vec::new();
        for number in 0..500 {
            let start = rng.below_usize(text.len() - PLAIN);
            encode_command(
                &mut bytes,
                &["SET", &format!("key:{batch}:{number}"), &text[start..start + PLAIN]],
            );
        }
        client.try_send_bytes(&bytes)?;
        (0..500).try_for_each(|_| client.try_read().map(drop))?;
    }
    Ok(())
}
