//! Random BF commands on Larder and on the reference. It draws none of the deliberate differences: unknown or abbreviated
//! options, sizes that overflow, COPY and keyspace events.

use anyhow::{Result, ensure};
use larder_base::Rng;
use larder_checks::{reference, servers};

use crate::check::conformance::render;

/// A letter after `%` stands for a random word, and a bracket for an optional part.
const TEMPLATES: &[&str] = &[
    "BF.RESERVE %k %e %c",
    "BF.RESERVE %k %e %c [EXPANSION_%x] [NONSCALING]",
    "BF.ADD %k %i",
    "BF.MADD %k %i %i [%i_%i_%i_%i_%i]",
    "BF.INSERT %k [CAPACITY_%c] [ERROR_%e] [EXPANSION_%x] [NONSCALING] ITEMS %i [%i_%i_%i]",
    "BF.INSERT %k [NOCREATE] [CAPACITY_%c] [ITEMS] [items_%i] ITEMS",
    "BF.EXISTS %k %i",
    "BF.MEXISTS %k %i %i %i [%i]",
    "BF.CARD %k",
    "BF.INFO %k [%f]",
    "BF.DEBUG %k",
    "BF.SCANDUMP %k 0",
    "BF.SCANDUMP %k 1",
    "BF.SCANDUMP %k %n",
    "BF.LOADCHUNK %k %n %i",
    "TYPE %k",
    "DEL %k",
    "DEL %k",
];
const BATCH: usize = 200;
const SHOWN_MAX: usize = 20;

fn pick(rng: &mut Rng, words: &[&str]) -> String {
    words[rng.below_usize(words.len())].to_owned()
}

fn word(rng: &mut Rng, pattern: &str) -> String {
    let is_odd = rng.below(25) == 0;
    match pattern {
        "%k" if is_odd => "string".to_owned(),
        "%k" => format!("k{}", rng.below(8)),
        "%e" | "%c" | "%x" | "%n" | "%f" if is_odd => {
            pick(rng, &["0", "-1", "x", "", "1.5", "nan"])
        }
        "%e" => format!("{}e-{}", 1 + rng.below(999), 3 + rng.below(7)),
        "%c" => (1 + rng.below(6).pow(3) + rng.below(3) * rng.below(200)).to_string(),
        "%x" => (1 + rng.below(4)).to_string(),
        "%n" => (2 + rng.below(200)).to_string(),
        "%f" => pick(rng, &["CAPACITY", "size", "FILTERS", "ITEMS", "EXPANSION"]),
        "%i" => rng.below(30).to_string().repeat(rng.below_usize(12)),
        literal => literal.to_owned(),
    }
}

fn command(rng: &mut Rng) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    for part in pick(rng, TEMPLATES).split(' ') {
        if !part.starts_with('[') || rng.below(2) == 0 {
            let patterns = part.trim_matches(['[', ']']).split('_');
            words.extend(patterns.map(|pattern| word(rng, pattern).into_bytes()));
        }
    }
    words
}

/// Compares so many replies, half of them in each version of the protocol.
pub fn run(subject: &str, commands: usize, seed: u64) -> Result<()> {
    let (servers, mut rng) =
        ([servers::start(subject, &[])?, reference::start(&[])?], Rng::new(seed));
    let (mut errors, mut differences) = (0, 0);
    for version in ["2", "3"] {
        let mut clients = [servers[0].try_connect()?, servers[1].try_connect()?];
        for client in &mut clients {
            client.try_ask(["HELLO", version])?;
            client.try_ask("SET string x")?;
        }
        for _ in 0..commands.div_ceil(2 * BATCH) {
            let batch: Vec<_> = (0..BATCH).map(|_| command(&mut rng)).collect();
            clients.iter_mut().try_for_each(|client| client.try_send_all(&batch).map(drop))?;
            for words in &batch {
                let (ours, theirs) = (clients[0].try_read_any()?, clients[1].try_read_any()?);
                if ours != theirs {
                    println!("RESP{version}: {}", words.join(&b' ').escape_ascii());
                    println!("   Larder {}\n   Redis  {}", render(&ours), render(&theirs));
                    differences += 1;
                    ensure!(differences < SHOWN_MAX, "Larder and the reference differ");
                }
                errors += usize::from(ours.as_error().is_some());
            }
            clients.iter_mut().try_for_each(|it| it.try_ask("SET string x").map(drop))?;
        }
    }
    ensure!(differences == 0, "Larder and the reference differ");
    println!("{commands} replies are equal, {errors} of them errors");
    Ok(())
}
